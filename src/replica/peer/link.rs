//! The network as Raft uses it. The simulation replaces it by one that loses and delays messages.

use std::io::ErrorKind;
use std::net::SocketAddr;

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use reqwest::{RequestBuilder, Response};
use tokio::net::TcpStream;

pub(crate) type Sent = Result<Response, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) trait Link: Send + Sync {
    fn send(&self, request: RequestBuilder) -> BoxFuture<'static, Sent>;
    /// Returns true if the machine refuses a connection. Any other error proves nothing.
    fn refuses<'a>(&'a self, address: &'a [SocketAddr]) -> BoxFuture<'a, bool>;
}

pub(super) struct Tcp;

impl Link for Tcp {
    fn send(&self, request: RequestBuilder) -> BoxFuture<'static, Sent> {
        request.send().err_into().boxed()
    }

    fn refuses<'a>(&'a self, address: &'a [SocketAddr]) -> BoxFuture<'a, bool> {
        TcpStream::connect(address)
            .map(|stream| stream.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused))
            .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_refused_connection_proves_that_no_process_listens() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = [listener.local_addr().unwrap()];
        // The connection is never accepted, as by a process that is paused.
        assert!(!Tcp.refuses(&address).await);
        drop(listener);
        assert!(Tcp.refuses(&address).await);
        assert!(!Tcp.refuses(&[]).await);
    }
}
