//! Many open watches on one thread, with little work for each event.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Watches that are opened at the same time.
pub(super) const OPENING_MAX: usize = 64;
/// Size of a connection's buffer.
const BUFFER_BYTES: usize = 2048;

/// Open watches. Dropping this closes them.
pub struct Watchers {
    readers: JoinSet<()>,
    received: Arc<Received>,
}

#[derive(Default)]
struct Received {
    /// The revision of each `commit` event, and when it arrived.
    commits: Mutex<Vec<(u64, Instant)>>,
    ended: AtomicU64,
}

impl Watchers {
    /// Opens a watch for each path at a node, and waits for the first event of each.
    pub async fn open(url: &str, paths: impl Iterator<Item = String>) -> Result<Self, String> {
        // Raises the limit.
        let _files = kvdb_replica::storage::open_files_max();
        let address = url.trim_start_matches("http://");
        let mut watchers = Watchers { readers: JoinSet::new(), received: Arc::default() };
        let (mut opening, mut paths) = (JoinSet::new(), paths.fuse());
        loop {
            for path in paths.by_ref().take(OPENING_MAX - opening.len()) {
                opening.spawn(connect(address.to_owned(), path, "event: at"));
            }
            let Some(opened) = opening.join_next().await else { return Ok(watchers) };
            let stream = opened.map_err(|error| error.to_string())??;
            watchers.readers.spawn(read(stream, Arc::clone(&watchers.received)));
        }
    }

    /// Counts the `commit` events of all watches so far.
    pub fn count(&self) -> usize {
        self.received.commits.lock().len()
    }

    /// Closes the watches, and returns the revision and arrival of each `commit`. Fails if the node ended a watch.
    pub async fn close(mut self) -> Result<Vec<(u64, Instant)>, String> {
        self.readers.shutdown().await;
        match self.received.ended.load(Ordering::Relaxed) {
            0 => Ok(std::mem::take(&mut self.received.commits.lock())),
            ended => Err(format!("{ended} watches ended early")),
        }
    }
}

/// Opens an event stream, and reads it to the end of the first line that begins with `first`.
pub(super) async fn connect(
    address: String,
    path: String,
    first: &str,
) -> Result<BufReader<TcpStream>, String> {
    let failed = |error: std::io::Error| format!("a stream: {error}");
    let mut stream = TcpStream::connect(&address).await.map_err(failed)?;
    let request =
        format!("GET {path} HTTP/1.1\r\nhost: {address}\r\naccept: text/event-stream\r\n\r\n");
    stream.write_all(request.as_bytes()).await.map_err(failed)?;
    let (mut stream, mut head) = (BufReader::with_capacity(BUFFER_BYTES, stream), String::new());
    while !head.lines().next_back().is_some_and(|line| line.starts_with(first)) {
        if stream.read_line(&mut head).await.map_err(failed)? == 0
            || !head.starts_with("HTTP/1.1 200")
        {
            return Err(format!("a stream was rejected: {}", head.trim_end()));
        }
    }
    Ok(stream)
}

/// Reads lines. A small event is one chunk, so the lines of the chunked encoding never split one.
async fn read(mut stream: BufReader<TcpStream>, received: Arc<Received>) {
    let (mut line, mut is_commit) = (String::new(), false);
    while stream.read_line(&mut line).await.is_ok_and(|bytes| bytes > 0) && line != "event: end\n" {
        if is_commit
            && let Some(Ok(revision)) = line.trim_end().strip_prefix("id: ").map(str::parse)
        {
            received.commits.lock().push((revision, Instant::now()));
        }
        is_commit = line == "event: commit\n";
        line.clear();
    }
    received.ended.fetch_add(1, Ordering::Relaxed);
}
