//! The port for other nodes: accepts their connections, checks the cluster secret, and answers errors.
//!
//! `axum::serve` has the limits of HTTP/2 for strangers: a client that cancels more than twenty requests before the
//! server has looked at them is cut off. Here that is a follower whose clients went away while the leader stood still.
//! All calls that it forwarded would end with it, and nobody could know if they were applied.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use http::StatusCode;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use parking_lot::Mutex;
use serde::Serialize;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};

use super::connector::WINDOW_BYTES;
use super::identity::{PeerIdentity, say_version, sender};
use super::wire_error::WireError;
use crate::tls::{Certificate, Keys, begins_with_tls};

/// Maximum connections at a time. Each peer has a handful.
const CONNECTIONS_MAX: usize = 128;
/// Maximum requests at a time on a connection: as many as a node has clients.
const STREAMS_MAX: u32 = 10_000;
/// Maximum requests that a peer may cancel before this node has looked at them.
const CANCELLED_MAX: usize = 100_000;
/// Maximum time until a new connection sends something.
const FIRST_BYTES_TIME: Duration = Duration::from_secs(5);
/// Pause after a failure to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Maximum time for which a peer's machine may be silent.
const SILENCE_MAX: Duration = Duration::from_secs(11);

/// Maximum time for a TLS handshake.
const HANDSHAKE_TIME: Duration = Duration::from_secs(1);
/// Maximum time for calls under way when the CA of a peer's certificate is not trusted any more.
const FINISH_TIME: Duration = Duration::from_secs(5);
/// Minimum time between two log lines about refused peers: they try again several times a second.
const WARN_EVERY: Duration = Duration::from_secs(10);
/// The time of the last such line.
static WARNED: Mutex<Option<Instant>> = Mutex::new(None);

/// Serves routes to peers at an address, in the background.
pub async fn listen(address: &str, routes: Router, tls: Option<Arc<Keys>>) -> Result<()> {
    let listener = TcpListener::bind(address)
        .await
        .map_err(|e| Error::Io(format!("cannot listen on --peer-listen {address}: {e}")))?;
    tokio::spawn(accept_all(listener, routes, tls));
    Ok(())
}

async fn accept_all(listener: TcpListener, routes: Router, tls: Option<Arc<Keys>>) {
    let port = Arc::new(Port { builder: builder(), routes, tls });
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    // Nothing closes the semaphore.
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let port = Arc::clone(&port);
        tokio::spawn(async move {
            let _permit = permit;
            set_options(&stream);
            if let Ok(Ok(())) = tokio::time::timeout(FIRST_BYTES_TIME, stream.readable()).await {
                port.serve(stream, from).await;
            }
        });
    }
}

/// The parts that all connections share.
struct Port {
    builder: Builder<TokioExecutor>,
    routes: Router,
    tls: Option<Arc<Keys>>,
}

impl Port {
    /// Serves a connection on which something has arrived.
    async fn serve(&self, stream: TcpStream, from: SocketAddr) {
        let forever = std::future::pending::<()>;
        let Some(keys) = &self.tls else {
            return self.respond(stream, self.routes.clone(), forever()).await;
        };
        if !begins_with_tls(&stream).await {
            let routes = match keys.takes_plain() {
                true => self.routes.clone(),
                false => Router::new().fallback(async move || reject_plain(from)),
            };
            return self.respond(stream, routes, forever()).await;
        }
        match keys.accept(stream, HANDSHAKE_TIME).await {
            Ok(accepted) => {
                let sender =
                    Sender { certificate: accepted.certificate.clone(), is_wrong: Arc::default() };
                let is_wrong = Arc::clone(&sender.is_wrong);
                let (stream, distrusted) = accepted.split();
                let over = async {
                    tokio::select! {
                        () = distrusted => {}
                        () = is_wrong.notified() => {}
                    }
                };
                self.respond(stream, self.routes.clone().layer(Extension(sender)), over).await;
            }
            Err(why) => warn(from, why),
        }
    }

    /// Answers requests until the connection ends, or until `over` does. Then the peer makes a new connection, with the
    /// certificate that it has by then.
    async fn respond<S>(&self, stream: S, routes: Router, over: impl Future<Output = ()>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let service = TowerToHyperService::new(routes);
        let connection = self.builder.serve_connection(TokioIo::new(stream), service);
        tokio::pin!(connection);
        // An error means that the peer is gone, and its requests with it.
        tokio::select! {
            _ = connection.as_mut() => {}
            () = over => {
                connection.as_mut().graceful_shutdown();
                let _ = tokio::time::timeout(FINISH_TIME, connection).await;
            }
        }
    }
}

/// The answer to a request without TLS, if the node takes none.
fn reject_plain(from: SocketAddr) -> (StatusCode, &'static str) {
    warn(from, "it speaks without TLS: give that node --peer-tls-ca");
    let text = "this node speaks only TLS to its peers: give the sender --peer-tls-ca";
    (StatusCode::UPGRADE_REQUIRED, text)
}

fn warn(from: impl Display, why: impl Display) {
    let mut warned = WARNED.lock();
    if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
        *warned = Some(Instant::now());
        tracing::warn!(%from, %why, "refused a peer's connection");
    }
}

/// The other end of a connection with TLS.
#[derive(Clone)]
struct Sender {
    certificate: Option<Certificate>,
    /// Told if the certificate is not that of the node that a request names.
    is_wrong: Arc<Notify>,
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new());
    builder
        .http2()
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        // Counts what arrives for requests that have ended, for as long as the connection lasts.
        .max_local_error_reset_streams(None);
    builder
}

fn set_options(stream: &TcpStream) {
    // Appends are small and wait for their answers: Nagle's algorithm would add 40 ms.
    let _ = stream.set_nodelay(true);
    // A peer that is cut off closes nothing. Without these, its streams would stay open for ever, or for a quarter of
    // an hour if it has not acknowledged something.
    let second = Duration::from_secs(1);
    let probes = TcpKeepalive::new().with_time(5 * second).with_interval(2 * second);
    let _ = SockRef::from(stream).set_tcp_keepalive(&probes.with_retries(3));
    let _ = crate::platform::set_tcp_user_timeout(stream, SILENCE_MAX);
}

/// Lets only requests through that are signed with the cluster secret, before any of their bodies is read.
pub async fn authenticate(
    State(identity): State<Arc<PeerIdentity>>,
    request: Request,
    next: Next,
) -> PeerResponse {
    let headers = request.headers();
    identity.check_secret(headers).inspect_err(|error| match sender(headers) {
        Ok(id) => warn(format_args!("node {id}"), error),
        Err(_) => warn("a stranger", error),
    })?;
    if let Some(Sender { certificate: Some(certificate), is_wrong }) = request.extensions().get() {
        let checked = certificate.check_node(sender(request.headers())?);
        checked.inspect_err(|_| is_wrong.notify_one())?;
    }
    let mut response = next.run(request).await;
    say_version(response.headers_mut());
    Ok(response)
}

/// A response to a peer, or the reason for a refusal.
pub type PeerResponse = std::result::Result<Response, Rejection>;

/// An error as a peer sees it. Peers act on the status; the text is for their log.
pub struct Rejection(Error);

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Rejection(error)
    }
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        let status = match self.0 {
            Error::Unauthorized(_) => StatusCode::UNAUTHORIZED,
            Error::Forbidden(_) => StatusCode::FORBIDDEN,
            Error::Corrupt { .. } | Error::Invalid(_) => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        tracing::debug!(error = %self.0, "refused a peer");
        (status, self.0.to_string()).into_response()
    }
}

/// Encodes a result for [`PeerClient`](super::PeerClient): an error travels as a value, so that the caller can
/// act on its kind.
pub fn encode_response<T: Serialize>(result: Result<T>) -> PeerResponse {
    let result = result.map_err(WireError::from);
    Ok(encoding::encode(&result)?.into_response())
}

#[cfg(test)]
mod tests {
    use axum::routing::post;
    use tokio::runtime::Builder as RuntimeBuilder;

    use super::*;
    use crate::peer::Connector;

    /// Calls that are cancelled while a node stands still.
    const CANCELLED: usize = 300;

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn a_peer_that_vanishes_is_noticed_while_something_is_unacknowledged() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        set_options(&stream);
        assert_eq!(SockRef::from(&stream).tcp_user_timeout().unwrap(), Some(SILENCE_MAX));
    }

    mod ci {
        use super::*;

        mod alone {
            use super::*;

            /// The server has a single thread, and one request keeps it for a second.
            #[tokio::test]
            async fn cancelled_calls_do_not_end_others() {
                let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
                listener.set_nonblocking(true).unwrap();
                let address = listener.local_addr().unwrap().to_string();
                std::thread::spawn(move || {
                    let stop = || async { std::thread::sleep(Duration::from_secs(1)) };
                    let routes =
                        Router::new().route("/stop", post(stop)).route("/", post(async || "done"));
                    let runtime =
                        RuntimeBuilder::new_current_thread().enable_all().build().unwrap();
                    runtime.block_on(async {
                        accept_all(TcpListener::from_std(listener).unwrap(), routes, None).await
                    });
                });
                let identity = PeerIdentity::new(1, "a".to_owned(), None, "s");
                let client = Connector::new(Arc::new(identity), None).client().unwrap();
                let call =
                    |path| tokio::spawn(client.post(format!("http://{address}{path}")).send());
                call("/").await.unwrap().unwrap();
                let stopped = call("/stop");
                tokio::time::sleep(Duration::from_millis(100)).await;
                let cancelled: Vec<_> = (0..CANCELLED).map(|_| call("/")).collect();
                let other = call("/");
                tokio::time::sleep(Duration::from_millis(200)).await;
                cancelled.iter().for_each(tokio::task::JoinHandle::abort);
                assert!(!stopped.is_finished(), "the server stands still");
                assert_eq!(stopped.await.unwrap().unwrap().status(), 200);
                assert_eq!(other.await.unwrap().unwrap().status(), 200);
            }
        }
    }
}
