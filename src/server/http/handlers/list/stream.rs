//! Sends a long list in chunks, for as long as its client reads.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::Stream;
use kvdb_node::member::Node;
use kvdb_rows::error::{Error, Result};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::listing::Listing;
use super::walk::Stop;

/// Bytes of a chunk. An entry is never divided, so a chunk may be longer.
const CHUNK_BYTES: usize = 64 << 10;
/// The time that a client may keep a list waiting: at the beginning, and at most.
pub(super) const READER_WAIT: Duration = Duration::from_secs(30);
/// For this many bytes that it reads, a client may keep the list waiting for another second.
pub(super) const BYTES_PER_SECOND: u64 = 64 << 10;
/// Maximum time of a list. As long as its view exists, old files and old values cannot be removed.
pub(super) const LIST_TIME: Duration = Duration::from_secs(600);

/// Returns a body that streams a list. A task reads the list and sends it, beginning with the text that is
/// written already.
pub(super) fn stream_list(node: Node, listing: Listing) -> Body {
    let (sender, receiver) = mpsc::channel(1);
    let sending = send_chunks(listing, sender, ReadTime::default());
    tokio::spawn(async move {
        let sent = tokio::select! {
            sent = sending => sent,
            () = node.database().until_corrupt() => Err(Error::Conflict("the node's data is corrupt".to_owned())),
        };
        if let Err(error) = sent {
            node.stop_if_corrupt(&error);
            tracing::debug!(%error, "a list broke off");
        }
    });
    Body::from_stream(receive_chunks(receiver))
}

/// A part of a list. If no chunk is marked as the last, the list broke off.
pub(super) struct Chunk {
    text: Bytes,
    is_last: bool,
}

pub(super) async fn send_chunks(
    mut listing: Listing,
    sender: mpsc::Sender<Chunk>,
    mut time: ReadTime,
) -> Result<()> {
    let mut is_last = false;
    loop {
        let text = listing.take_text();
        time.send(&sender, Chunk { text, is_last }).await?;
        if is_last {
            return Ok(());
        }
        let (written, stop) = listing.write_until(CHUNK_BYTES).await?;
        (listing, is_last) = (written, stop != Stop::Pause);
    }
}

/// The chunks as the stream of a body, which ends with an error if the last one is missing.
pub(super) fn receive_chunks(receiver: mpsc::Receiver<Chunk>) -> impl Stream<Item = Result<Bytes>> {
    futures::stream::unfold(Some(receiver), async |receiver| {
        let mut receiver = receiver?;
        match receiver.recv().await {
            Some(Chunk { text, is_last }) => Some((Ok(text), (!is_last).then_some(receiver))),
            None => Some((Err(Error::Internal("the list was cut".to_owned())), None)),
        }
    })
}

/// The time that a client may still keep a list waiting. It grows with the bytes that the client reads.
pub(super) struct ReadTime {
    pub(super) max: Duration,
    pub(super) left: Duration,
    /// The list is cut at this time in any case.
    pub(super) end: Instant,
}

impl Default for ReadTime {
    fn default() -> Self {
        ReadTime { max: READER_WAIT, left: READER_WAIT, end: Instant::now() + LIST_TIME }
    }
}

impl ReadTime {
    /// Sends a chunk, or fails if the client does not take it in time.
    async fn send(&mut self, sender: &mpsc::Sender<Chunk>, chunk: Chunk) -> Result<()> {
        let (began, bytes) = (Instant::now(), chunk.text.len() as u64);
        let wait = self.left.min(self.end.saturating_duration_since(began));
        let gone = |_| Error::Overloaded("its reader is gone".to_owned());
        let slow = |_| Error::Overloaded("its reader is too slow".to_owned());
        tokio::time::timeout(wait, sender.send(chunk)).await.map_err(slow)?.map_err(gone)?;
        self.update(began.elapsed(), bytes);
        Ok(())
    }

    /// Subtracts the time that a chunk has waited, and adds what its bytes are worth.
    pub(super) fn update(&mut self, waited: Duration, bytes: u64) {
        let earned = Duration::from_millis(bytes.saturating_mul(1000) / BYTES_PER_SECOND);
        self.left = (self.left.saturating_sub(waited) + earned).min(self.max);
    }
}
