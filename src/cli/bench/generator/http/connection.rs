//! A connection that follows redirects, and finds another node after a failure.

use std::io::Write;
use std::time::Duration;

use kvdb_replica::tls::{self, ClientTls, Stream};
use memchr::memchr;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::message::{Head, Request, Response, read_response};

/// Maximum time to connect.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Maximum number of redirects in a call.
pub(super) const HOPS_MAX: usize = 3;
/// Initial size of the buffers: enough for most answers.
const BUFFER: usize = 8 * 1024;

/// A connection to one of several nodes, or to the node that one of them redirected to.
#[derive(Debug)]
pub struct Connection {
    nodes: Vec<Target>,
    /// Index of the node in use.
    node: usize,
    /// The node that a redirect led to; used instead of `nodes`.
    leader: Option<Target>,
    tls: ClientTls,
    /// Header lines of every request.
    headers: String,
    /// `None` before the first call, after an error, and during a call. So a call that is dropped half-way
    /// closes its connection, and the next call cannot read its answer.
    pub(super) stream: Option<Stream>,
    output: Vec<u8>,
    input: Vec<u8>,
}

/// A node that requests go to.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    speaks_tls: bool,
    /// `HOST:PORT`.
    host: String,
}

impl Connection {
    /// Connects to one of these nodes (`http://HOST:PORT` or `https://HOST:PORT`): to `urls[first]`, modulo their number, or
    /// else to the next one that can be reached. Every request will have these headers.
    pub async fn new(
        urls: &[String],
        first: usize,
        headers: &[(&str, &str)],
    ) -> Result<Self, String> {
        Self::with_tls(urls, first, headers, ClientTls::default()).await
    }

    /// The same, with a certificate and CAs of its own.
    pub async fn with_tls(
        urls: &[String],
        first: usize,
        headers: &[(&str, &str)],
        tls: ClientTls,
    ) -> Result<Self, String> {
        let nodes = urls.iter().map(|url| target(url)).collect::<Result<Vec<_>, _>>()?;
        if nodes.is_empty() {
            return Err("no node to connect to".to_owned());
        }
        let lines = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n"));
        let mut connection = Connection {
            node: first % nodes.len(),
            nodes,
            leader: None,
            tls,
            headers: lines.collect(),
            stream: None,
            output: Vec::with_capacity(BUFFER),
            input: Vec::with_capacity(BUFFER),
        };
        connection.connect_to_any().await?;
        Ok(connection)
    }

    async fn connect_to_any(&mut self) -> Result<(), String> {
        let mut result = Ok(());
        for _ in 0..self.nodes.len() {
            match self.connect().await {
                Ok(stream) => {
                    self.stream = Some(stream);
                    return Ok(());
                }
                Err(why) => result = Err(why),
            }
            self.try_next_node();
        }
        result
    }

    /// Sends a request, follows redirects, and reads the answer.
    ///
    /// # Errors
    /// When the connection fails, or the answer is not valid. The next call connects again.
    pub async fn call(&mut self, request: &Request) -> Result<Response<'_>, String> {
        let mut moved: Option<String> = None;
        for _ in 0..=HOPS_MAX {
            let path = moved.as_deref().unwrap_or(&request.path);
            let head = match self.exchange(request, path).await {
                Ok(head) => head,
                Err(why) => {
                    let what = format!("{} {}: {why}", request.method, self.host());
                    self.try_next_node();
                    return Err(what);
                }
            };
            if head.status != 307 {
                return Ok(self.response(head));
            }
            let location = self.response(head).header("location").unwrap_or_default();
            let (leader, path) = split_location(location)?;
            (self.leader, moved) = (Some(leader), Some(path.to_owned()));
            self.stream = None;
        }
        self.try_next_node();
        Err(format!("redirected {HOPS_MAX} times and more"))
    }

    fn response(&self, head: Head) -> Response<'_> {
        Response {
            status: head.status,
            head: self.input.get(..head.body).unwrap_or_default(),
            body: self.input.get(head.body..head.end).unwrap_or_default(),
        }
    }

    /// Returns the node that requests go to.
    fn target(&self) -> Option<&Target> {
        self.leader.as_ref().or_else(|| self.nodes.get(self.node))
    }

    /// Returns the `HOST:PORT` that requests go to.
    fn host(&self) -> &str {
        self.target().map_or("", |target| &target.host)
    }

    /// Forgets the leader after it failed, or switches to the next node.
    pub(super) fn try_next_node(&mut self) {
        self.stream = None;
        if self.leader.take().is_none() {
            self.node = (self.node + 1) % self.nodes.len();
        }
    }

    async fn exchange(&mut self, request: &Request, path: &str) -> Result<Head, String> {
        let mut stream = self.open().await?;
        self.write_out(request, path);
        let broken = |error: std::io::Error| error.to_string();
        stream.write_all(&self.output).await.map_err(broken)?;
        // TLS may keep the end of it.
        stream.flush().await.map_err(broken)?;
        let head = read_response(&mut stream, &mut self.input).await?;
        if !head.close {
            self.stream = Some(stream);
        }
        Ok(head)
    }

    /// Takes the open connection, or makes one, for a request that this does not send itself.
    pub(super) async fn open(&mut self) -> Result<Stream, String> {
        match self.stream.take() {
            Some(stream) if still_open(&stream) => Ok(stream),
            _ => self.connect().await,
        }
    }

    /// Has further requests go to the node that a redirect names.
    pub(super) fn follow(&mut self, location: &str) -> Result<(), String> {
        self.leader = Some(split_location(location)?.0);
        Ok(())
    }

    /// The head of a request, without the length of its body and the empty line.
    pub(super) fn head(&self, method: &str, path: &str) -> Vec<u8> {
        let mut head = Vec::new();
        self.push_head(&mut head, method, path);
        head
    }

    fn push_head(&self, output: &mut Vec<u8>, method: &str, path: &str) {
        for part in [method, " ", path, " HTTP/1.1\r\nhost: ", self.host(), "\r\n", &self.headers] {
            output.extend_from_slice(part.as_bytes());
        }
    }

    fn write_out(&mut self, request: &Request, path: &str) {
        let mut output = std::mem::take(&mut self.output);
        output.clear();
        self.push_head(&mut output, request.method, path);
        output.extend_from_slice(request.headers.as_bytes());
        // Writing to memory cannot fail.
        let _ = write!(output, "content-length: {}\r\n\r\n", request.body.len());
        output.extend_from_slice(&request.body);
        self.output = output;
    }

    async fn connect(&self) -> Result<Stream, String> {
        let target = self.target().ok_or("no node to connect to")?;
        let failed = |why: String| format!("cannot connect to {}: {why}", target.host);
        let connected = async {
            let stream = TcpStream::connect(&target.host).await.map_err(|why| why.to_string())?;
            stream.set_nodelay(true).map_err(|error| error.to_string())?;
            if !target.speaks_tls {
                return Ok(Stream::Left(stream));
            }
            let config = self.tls.config(&[b"http/1.1"]).map_err(|why| why.to_string())?;
            let name = target.host.rsplit_once(':').map_or("", |(host, _)| host);
            tls::connect(config, name.trim_matches(['[', ']']), stream).await
        };
        let connected = tokio::time::timeout(CONNECT_MAX, connected).await;
        connected.map_err(|_| failed("no answer".to_owned()))?.map_err(failed)
    }
}

/// Returns false if the server closed the connection while it was idle. Costs no system call while nothing
/// arrived.
fn still_open(stream: &Stream) -> bool {
    let mut byte = [0];
    let read = tls::tcp(stream).try_read(&mut byte);
    matches!(read, Err(error) if error.kind() == std::io::ErrorKind::WouldBlock)
}

/// Returns the node that a URL names.
fn target(url: &str) -> Result<Target, String> {
    let wrong = || format!("`{url}`: write http://HOST:PORT");
    let (speaks_tls, rest) = split_scheme(url).ok_or_else(wrong)?;
    let host = rest.trim_end_matches('/');
    if host.is_empty() || host.contains(['/', '?', '@', ' ']) {
        return Err(wrong());
    }
    let port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let default = if speaks_tls { 443 } else { 80 };
    Ok(Target {
        speaks_tls,
        host: if port { host.to_owned() } else { format!("{host}:{default}") },
    })
}

/// Splits the target of a redirect into the node and the path with its query.
fn split_location(location: &str) -> Result<(Target, &str), String> {
    let parts = || {
        let (_, rest) = split_scheme(location)?;
        let slash = location.len() - rest.len() + memchr(b'/', rest.as_bytes())?;
        location.split_at_checked(slash)
    };
    let (node, path) = parts().ok_or_else(|| format!("a redirect to `{location}`"))?;
    Ok((target(node)?, path))
}

/// Returns true for `https`, and the rest of the URL.
fn split_scheme(url: &str) -> Option<(bool, &str)> {
    let plain = url.strip_prefix("http://").map(|rest| (false, rest));
    plain.or_else(|| Some((true, url.strip_prefix("https://")?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_urls() {
        let node = |speaks_tls, host: &str| Target { speaks_tls, host: host.to_owned() };
        assert_eq!(target("http://127.0.0.1:7400/"), Ok(node(false, "127.0.0.1:7400")));
        assert_eq!(target("http://db"), Ok(node(false, "db:80")));
        assert_eq!(target("https://db"), Ok(node(true, "db:443")));
        for wrong in ["ftp://db", "db:80", "http://", "http://db/x", "http://a@b"] {
            assert!(target(wrong).is_err(), "{wrong}");
        }
        let split = split_location("https://h:1/b/k?a=http://x/");
        assert_eq!(split, Ok((node(true, "h:1"), "/b/k?a=http://x/")));
        assert!(split_location("/b/k").is_err());
    }
}
