//! Counts the Raft messages that this node has sent to others, and their bytes.
//!
//! Each node counts its requests and its answers, so the sum over all nodes is the whole traffic between
//! them. Bytes are those of message bodies, without the frames and headers of HTTP/2. Snapshots are left out:
//! they would hide everything else.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counters since the start.
#[derive(Debug, Default)]
pub(in crate::raft) struct Traffic {
    messages: AtomicU64,
    bytes: AtomicU64,
}

impl Traffic {
    /// Counts a message that was given to a connection.
    pub(super) fn count(&self, bytes: usize) {
        self.messages.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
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
