//! Counts the Raft messages that this node has sent to others, and their bytes.
//!
//! Each node counts its requests and its answers, so the sum over all nodes is the whole traffic between
//! them. Bytes are those of message bodies, without the frames and headers of HTTP/2. Snapshots are left out:
//! they would hide everything else.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A piece of a stream with more bytes than this is no heartbeat, and took several packets.
const SMALL_BYTES_MAX: usize = 4096;
const RECENT: Duration = Duration::from_secs(5);

/// Counters since the start.
#[derive(Debug, Default)]
pub(in crate::raft) struct Traffic {
    messages: AtomicU64,
    bytes: AtomicU64,
    received_at: Mutex<Option<Instant>>,
}

impl Traffic {
    /// Counts a message that was given to a connection.
    pub(super) fn count(&self, bytes: usize) {
        self.messages.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn note_received(&self, bytes: usize) {
        if bytes > SMALL_BYTES_MAX {
            *self.received_at.lock() = Some(Instant::now());
        }
    }

    /// Returns true while large entries arrive, however slowly.
    pub(in crate::raft) fn is_receiving(&self) -> bool {
        self.received_at.lock().is_some_and(|at| at.elapsed() < RECENT)
    }

    /// Returns the number of messages and their bytes.
    pub(in crate::raft) fn total(&self) -> (u64, u64) {
        (self.messages.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_and_their_bytes_are_counted() {
        let traffic = Traffic::default();
        traffic.count(300);
        traffic.count(0);
        assert_eq!(traffic.total(), (2, 300));
    }
}
