//! One HTTP/1.1 connection per node, kept open, by hyper.
//!
//! Nothing is pooled, retried or sent twice, so a call that failed says if it may have arrived. And it takes
//! little processor time: under load the test shares two cores with the cluster, and must not be what is
//! measured.

use std::collections::BTreeMap;
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use crate::http::{Failure, Reply};

/// Default timeout of a connection, and of an exchange.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of redirects of a call.
const HOPS_MAX: u32 = 5;

type Connection = SendRequest<Full<Bytes>>;

/// A client's connections, by `host:port`.
pub struct Connections {
    open: BTreeMap<String, Connection>,
    connect_timeout: Duration,
    exchange_timeout: Duration,
}

impl Default for Connections {
    fn default() -> Self {
        Connections::with_timeouts(TIMEOUT, TIMEOUT)
    }
}

/// A request, without the node that it goes to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The HTTP method.
    pub method: &'static str,
    /// Path and query.
    pub path: String,
    /// Headers beside `Host` and `Content-Length`.
    pub headers: Vec<(&'static str, String)>,
    pub body: String,
}

impl Connections {
    /// Sets the timeout of making a connection, and that of each exchange.
    pub fn with_timeouts(connect_timeout: Duration, exchange_timeout: Duration) -> Self {
        Connections { open: BTreeMap::new(), connect_timeout, exchange_timeout }
    }

    /// Sends a request without headers to a node's URL, as [`Connections::send`] does.
    pub async fn call(
        &mut self,
        method: &'static str,
        url: &str,
        path: &str,
        body: &str,
    ) -> Result<Reply, Failure> {
        let (path, body) = (path.to_owned(), body.to_owned());
        self.send(url, Request { method, path, headers: Vec::new(), body }).await
    }

    /// Sends a request to a node's URL and follows its redirects. Never sends one twice.
    pub async fn send(&mut self, url: &str, mut request: Request) -> Result<Reply, Failure> {
        let mut host = host_of(url)?.to_owned();
        for hops in 0..=HOPS_MAX {
            let mut reply = self.exchange(&host, &request).await?;
            reply.hops = hops;
            if reply.status != 307 {
                return Ok(reply);
            }
            let location = reply.header("location");
            let location = location.ok_or_else(|| unsent(format!("to nowhere: {reply}")))?;
            (host, request.path) = split(location)?;
        }
        Err(unsent("too many redirects"))
    }

    async fn exchange(&mut self, host: &str, request: &Request) -> Result<Reply, Failure> {
        let message = message(host, request)?;
        let mut connection = self.connection(host).await?;
        let answer =
            tokio::time::timeout(self.exchange_timeout, response(&mut connection, message));
        let (sent, why) = match answer.await {
            Ok(Ok(reply)) => {
                self.open.insert(host.to_owned(), connection);
                return Ok(reply);
            }
            // hyper cancels a request that it has not begun to send.
            Ok(Err(error)) => {
                let source = std::error::Error::source(&error).map(ToString::to_string);
                (!error.is_canceled(), format!("{error}: {}", source.unwrap_or_default()))
            }
            Err(_) => (true, "no answer".to_owned()),
        };
        Err(Failure { sent, reason: format!("{} {host}{}: {why}", request.method, request.path) })
    }

    /// The open connection to a node, or a new one if there is none or the node has closed it.
    async fn connection(&mut self, host: &str) -> Result<Connection, Failure> {
        if let Some(mut open) = self.open.remove(host)
            && open.ready().await.is_ok()
        {
            return Ok(open);
        }
        connect(host, self.connect_timeout).await
    }
}

fn message(host: &str, request: &Request) -> Result<hyper::Request<Full<Bytes>>, Failure> {
    let mut message =
        hyper::Request::builder().method(request.method).uri(&request.path).header(HOST, host);
    for (name, value) in &request.headers {
        message = message.header(*name, value);
    }
    let body = Full::new(Bytes::from(request.body.clone()));
    message.body(body).map_err(|error| unsent(format!("{request:?}: {error}")))
}

async fn response(
    connection: &mut Connection,
    message: hyper::Request<Full<Bytes>>,
) -> hyper::Result<Reply> {
    let (head, body) = connection.send_request(message).await?.into_parts();
    let body = body.collect().await?.to_bytes().to_vec();
    Ok(Reply { status: head.status.as_u16(), headers: head.headers, body, hops: 0 })
}

async fn connect(host: &str, limit: Duration) -> Result<Connection, Failure> {
    let connect = tokio::time::timeout(limit, TcpStream::connect(host)).await;
    let stream = match connect {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Err(unsent(format!("connect {host}: {error}"))),
        Err(_) => return Err(unsent(format!("connect {host}: no answer"))),
    };
    stream.set_nodelay(true).map_err(|error| unsent(error.to_string()))?;
    let (connection, work) =
        http1::handshake(TokioIo::new(stream)).await.map_err(|error| unsent(error.to_string()))?;
    // It ends when the connection is dropped.
    tokio::spawn(work);
    Ok(connection)
}

fn host_of(url: &str) -> Result<&str, Failure> {
    let rest = url.strip_prefix("http://").ok_or_else(|| unsent(format!("no http URL: {url}")))?;
    Ok(rest.split('/').next().unwrap_or(rest))
}

/// A URL as `host:port` and path with query.
fn split(url: &str) -> Result<(String, String), Failure> {
    let host = host_of(url)?;
    let path = url.get("http://".len() + host.len()..).filter(|path| !path.is_empty());
    Ok((host.to_owned(), path.unwrap_or("/").to_owned()))
}

fn unsent(reason: impl Into<String>) -> Failure {
    Failure { sent: false, reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::fake_node::FakeNode;

    #[test]
    fn splits_urls() {
        let (host, path) = split("http://127.0.0.1:7400/b/scripts/s?a=b").unwrap();
        assert_eq!((host.as_str(), path.as_str()), ("127.0.0.1:7400", "/b/scripts/s?a=b"));
        assert_eq!(split("http://h:1").unwrap().1, "/");
        assert!(split("ftp://h").is_err());
    }

    #[tokio::test]
    async fn writes_requests() {
        let seen = Arc::new(Mutex::new(String::new()));
        let written = Arc::clone(&seen);
        let node = FakeNode::start(move |request| {
            request.clone_into(&mut written.lock().unwrap());
            "HTTP/1.1 204 No Content\r\n\r\n".to_owned()
        })
        .await;
        let request = Request {
            method: "PUT",
            path: "/b/k".into(),
            headers: vec![("if-match", "\"7\"".into())],
            body: "v".into(),
        };
        Connections::default().send(&node.url, request).await.unwrap();
        let host = host_of(&node.url).unwrap();
        assert_eq!(
            *seen.lock().unwrap(),
            format!(
                "PUT /b/k HTTP/1.1\r\nhost: {host}\r\nif-match: \"7\"\r\ncontent-length: 1\r\n\r\nv"
            )
        );
    }

    #[tokio::test]
    async fn reads_heads() {
        let unavailable = "HTTP/1.1 503 Service Unavailable\r\nX-Kvdb-Applied: no\r\n\
                           content-length: 12\r\n\r\nunavailable\n";
        let unchanged = "HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n";
        let node = FakeNode::start(move |request| {
            let answer = if request.starts_with("PUT") { unavailable } else { unchanged };
            answer.to_owned()
        })
        .await;
        let mut connections = Connections::default();
        let reply = connections.call("PUT", &node.url, "/", "").await.unwrap();
        assert_eq!((reply.status, reply.body.len()), (503, 12));
        assert_eq!(reply.header("x-kvdb-applied"), Some("no"));
        let reply = connections.call("GET", &node.url, "/", "").await.unwrap();
        assert_eq!((reply.status, reply.body.len()), (304, 0));
        assert_eq!(node.connections(), 1, "the connection is kept");
    }
}
