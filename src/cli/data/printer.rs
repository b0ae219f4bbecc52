//! Prints on a thread of its own, so that a command can drop its request if the reader of its output is slow.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::cli::terminal::error::CliError;

/// The output that may wait for the reader. A list of this size comes from one request, however slowly it is read.
const BUFFER_BYTES: u32 = 8 << 20;
/// The total time for which one request waits for the reader. Meanwhile it holds a view, and one of its bucket's places for lists.
const PATIENCE: Duration = Duration::from_secs(1);

/// The state of the program that reads the output.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reader {
    KeepsUp,
    /// The request must be dropped, and then [`Printer::drain`] called.
    IsSlow,
    /// [`Printer::finish`] returns the cause.
    Gone,
}

/// Output on its way to the reader.
pub(super) struct Printer {
    /// The permits of `room` bound it.
    queue: mpsc::UnboundedSender<(Vec<u8>, Option<OwnedSemaphorePermit>)>,
    room: Arc<Semaphore>,
    patience: Duration,
    thread: JoinHandle<Result<(), CliError>>,
}

impl Printer {
    pub(super) fn start(print: fn(&[u8]) -> Result<(), CliError>) -> Self {
        let (queue, mut queued) = mpsc::unbounded_channel::<(Vec<u8>, _)>();
        let thread = tokio::task::spawn_blocking(move || {
            while let Some((text, _room)) = queued.blocking_recv() {
                print(&text)?;
            }
            Ok(())
        });
        Printer {
            queue,
            room: Arc::new(Semaphore::new(BUFFER_BYTES as usize)),
            patience: PATIENCE,
            thread,
        }
    }

    /// Queues a text. It waits for room only until its patience has run out, and then queues the text without.
    pub(super) async fn push(&mut self, text: Vec<u8>) -> Reader {
        let bytes = u32::try_from(text.len()).unwrap_or(u32::MAX).min(BUFFER_BYTES);
        let begun = Instant::now();
        let room = timeout(self.patience, Arc::clone(&self.room).acquire_many_owned(bytes)).await;
        self.patience = self.patience.saturating_sub(begun.elapsed());
        let room = room.ok().and_then(Result::ok);
        let is_slow = room.is_none();
        match self.queue.send((text, room)) {
            Err(_) => Reader::Gone,
            Ok(()) if is_slow => Reader::IsSlow,
            Ok(()) => Reader::KeepsUp,
        }
    }

    /// Waits until the buffer is free, and renews the patience for the next request.
    pub(super) async fn drain(&mut self) -> Reader {
        drop(self.room.acquire_many(BUFFER_BYTES).await);
        self.patience = PATIENCE;
        if self.queue.is_closed() { Reader::Gone } else { Reader::KeepsUp }
    }

    /// Waits until everything is printed.
    pub(super) async fn finish(self) -> Result<(), CliError> {
        drop(self.queue);
        self.thread.await.map_err(|error| CliError::Other(format!("cannot write: {error}")))?
    }
}
