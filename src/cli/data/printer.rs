//! Prints on a thread of its own, so that a slow reader does not hold up the request, and with it a view of the node.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;

use crate::cli::terminal::error::CliError;

/// The output that may wait for the reader in memory. The rest waits in a temporary file.
const BUFFER_BYTES: usize = 8 << 20;

/// A piece of the output that waits for the reader.
enum Part {
    InMemory { text: Vec<u8>, _room: OwnedSemaphorePermit },
    Spooled { file: Arc<File>, offset: u64, length: usize },
}

/// Output on its way to the reader.
pub(super) struct Printer {
    /// The permits of `room` bound its texts.
    queue: mpsc::UnboundedSender<Part>,
    room: Arc<Semaphore>,
    /// It has no name, so no other user can open it, and it ends with the process.
    spool: Option<Arc<File>>,
    spooled_bytes: u64,
    thread: JoinHandle<Result<(), CliError>>,
}

impl Printer {
    pub(super) fn start(
        mut print: impl FnMut(&[u8]) -> Result<(), CliError> + Send + 'static,
    ) -> Self {
        let (queue, mut queued) = mpsc::unbounded_channel();
        let thread = tokio::task::spawn_blocking(move || {
            while let Some(part) = queued.blocking_recv() {
                match part {
                    Part::InMemory { ref text, .. } => print(text)?,
                    Part::Spooled { file, offset, length } => {
                        let mut text = vec![0; length];
                        file.read_exact_at(&mut text, offset).map_err(spool_error)?;
                        print(&text)?;
                    }
                }
            }
            Ok(())
        });
        Printer {
            queue,
            room: Arc::new(Semaphore::new(BUFFER_BYTES)),
            spool: None,
            spooled_bytes: 0,
            thread,
        }
    }

    /// Queues a text. Returns false if the reader is gone, and then [`Printer::finish`] has the cause.
    pub(super) fn push(&mut self, text: Vec<u8>) -> Result<bool, CliError> {
        let bytes = u32::try_from(text.len()).unwrap_or(u32::MAX);
        let part = match Arc::clone(&self.room).try_acquire_many_owned(bytes) {
            Ok(room) => Part::InMemory { text, _room: room },
            Err(_) => self.spool(&text).map_err(spool_error)?,
        };
        Ok(self.queue.send(part).is_ok())
    }

    fn spool(&mut self, text: &[u8]) -> std::io::Result<Part> {
        let file = match &self.spool {
            Some(file) => file,
            None => self.spool.insert(Arc::new(tempfile::tempfile()?)),
        };
        (&**file).write_all(text)?;
        let offset = self.spooled_bytes;
        self.spooled_bytes += text.len() as u64;
        Ok(Part::Spooled { file: Arc::clone(file), offset, length: text.len() })
    }

    /// Waits until everything is printed.
    pub(super) async fn finish(self) -> Result<(), CliError> {
        drop(self.queue);
        self.thread.await.map_err(|error| CliError::Other(format!("cannot write: {error}")))?
    }
}

fn spool_error(error: std::io::Error) -> CliError {
    let directory = std::env::temp_dir();
    CliError::Other(format!(
        "the list is incomplete, because {} cannot hold it for a slow reader: {error}. Set TMPDIR, or write the list to a file",
        directory.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stalled_reader_holds_up_nothing_and_gets_everything_in_order() {
        let (sender, printed) = std::sync::mpsc::sync_channel(0);
        let mut printer =
            Printer::start(move |text| sender.send(text.to_vec()).map_err(|_| CliError::Closed));
        let texts =
            || (0..40u8).map(|number| vec![number; if number % 2 == 0 { 1 << 20 } else { 9 }]);
        assert!(texts().all(|text| printer.push(text).unwrap()));
        assert!(printer.spooled_bytes >= 12 << 20);
        assert!(texts().all(|text| printed.recv().unwrap() == text));
        printer.finish().await.unwrap();
    }
}
