//! Sends the same requests as bytes over a connection, with damage anywhere in them.

use std::net::SocketAddr;

use kvdb_rows::testing::{corrupted, corruption};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::request::request;
use super::*;

/// Maximum wait for more of an answer, if the server does not end the connection.
const ANSWER_WAIT: Duration = Duration::from_millis(200);

/// Sends bytes and returns the answer. If the server keeps the connection open, it is closed after `wait`.
async fn exchange(address: SocketAddr, bytes: &[u8], wait: Duration) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let mut response = Vec::new();
    let whole = async {
        // The server does not read all of a request that it refuses early.
        let _ = stream.write_all(bytes).await;
        let _ = stream.read_to_end(&mut response).await;
    };
    if tokio::time::timeout(wait, whole).await.is_err() {
        let _ = stream.shutdown().await;
        let _ = stream.read_to_end(&mut response).await;
    }
    String::from_utf8_lossy(&response).into_owned()
}

/// The status of the first answer, and the text behind it.
fn status(response: &str) -> Option<(u16, &str)> {
    let (status, rest) = response.strip_prefix("HTTP/1.1 ")?.split_at_checked(3)?;
    Some((status.parse().ok()?, rest))
}

#[test]
fn any_bytes_are_answered_or_the_connection_ends() {
    let runtime = runtime();
    let (subject, address, stop) = runtime.block_on(async {
        let subject = Subject::start().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        tokio::spawn(subject.edge.service.clone().serve(listener, None, async {
            let _ = stopped.await;
        }));
        (subject, address, stop)
    });
    fuzz(60, (request(), corruption(3)), |(ask, corruption)| {
        let bytes = corrupted(ask.bytes(&subject.names), &corruption);
        runtime.block_on(async {
            let response = exchange(address, &bytes, ANSWER_WAIT);
            // A watch ends only once the node notices that the client is gone.
            let Ok(response) = tokio::time::timeout(2 * ANSWER_TIME, response).await else {
                return Err(TestCaseError::fail("the connection did not end"));
            };
            if let Some((status, rest)) = status(&response) {
                check_status(status, ask.uri.contains("scripts"), rest)?;
            }
            prop_assert_eq!(PANICS.load(Ordering::Relaxed), 0, "something panicked");
            Ok(())
        })
    });
    let good = exchange(
        address,
        b"GET /livez HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
        ANSWER_TIME,
    );
    let good = runtime.block_on(good);
    assert_eq!(status(&good).unwrap().0, 200, "{good}");
    drop(stop);
}
