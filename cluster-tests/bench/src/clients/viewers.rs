//! Many streams of live queries on one thread, with little work for each event.

use std::sync::Arc;
use std::time::Instant;

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::watchers::{OPENING_MAX, connect};

/// Open streams of queries whose body is one short line. Dropping this closes them.
pub struct Viewers {
    readers: JoinSet<()>,
    views: Vec<Arc<Mutex<View>>>,
}

/// The events of one stream.
#[derive(Debug, Default)]
pub struct View {
    /// The body of its last event.
    pub body: String,
    /// The revision and the arrival of each event after the first.
    pub events: Vec<(u64, Instant)>,
    has_ended: bool,
}

impl Viewers {
    /// Opens a stream for each path at a node, and waits until the first event of each begins.
    pub async fn open(url: &str, paths: impl Iterator<Item = String>) -> Result<Self, String> {
        // Raises the limit.
        let _files = kvdb_replica::storage::open_files_max();
        let address = url.trim_start_matches("http://");
        let open = |path| connect(address.to_owned(), path, "id: ");
        let mut opened = stream::iter(paths).map(open).buffered(OPENING_MAX);
        let mut viewers = Viewers { readers: JoinSet::new(), views: Vec::new() };
        while let Some(stream) = opened.next().await {
            let view = Arc::default();
            viewers.readers.spawn(read(stream?, Arc::clone(&view)));
            viewers.views.push(view);
        }
        Ok(viewers)
    }

    /// Returns `Ok` if each stream's last body is the one that is expected for its position among the paths.
    pub fn show<'b>(&self, expected: impl Fn(usize) -> &'b str) -> Result<(), String> {
        for (number, view) in self.views.iter().enumerate() {
            let (view, expected) = (view.lock(), expected(number));
            if view.body != expected {
                return Err(format!("stream {number} shows {:?}, not {expected:?}", view.body));
            }
        }
        Ok(())
    }

    /// Closes the streams, and returns their views in the order of the paths. Fails if the node ended one.
    pub async fn close(mut self) -> Result<Vec<View>, String> {
        self.readers.shutdown().await;
        let views: Vec<_> =
            self.views.iter().map(|view| std::mem::take(&mut *view.lock())).collect();
        match views.iter().filter(|view| view.has_ended).count() {
            0 => Ok(views),
            ended => Err(format!("{ended} streams ended early")),
        }
    }
}

/// Reads lines. A small event is one chunk, so the lines of the chunked encoding never split one.
async fn read(mut stream: BufReader<TcpStream>, view: Arc<Mutex<View>>) {
    let mut line = String::new();
    while stream.read_line(&mut line).await.is_ok_and(|bytes| bytes > 0) && line != "event: end\n" {
        match line.trim_end().split_once(": ") {
            Some(("id", id)) => {
                view.lock().events.extend(id.parse().map(|id| (id, Instant::now())))
            }
            Some(("data", body)) => body.clone_into(&mut view.lock().body),
            _ => {}
        }
        line.clear();
    }
    view.lock().has_ended = true;
}
