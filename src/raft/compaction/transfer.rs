//! Keeps the log for a follower while it gets a snapshot, and shares the leader between that snapshot and the clients.
//!
//! A snapshot at full speed takes the processors, the disk and the network from a busy leader's clients. A slow one needs
//! a long log. So the sender rests while clients write much, but only until the log has used a part of its room. The other
//! part is for the remaining files and for the receiver's check.

use std::sync::Arc;
use std::time::Duration;

use super::Compaction;
use crate::storage::Throttle;

/// A busy leader rests this many times as long as it has sent.
const REST_FACTOR: u32 = 7;
/// Rests end when the log has used `1 / ROOM_SHARE` of its room.
const ROOM_SHARE: u64 = 3;

/// The transfer of one snapshot. Until it is dropped, the log is purged only for its size.
pub(in crate::raft) struct Transfer {
    compaction: Arc<Compaction>,
    /// With less room in the log, the sender does not rest.
    room_min: u64,
}

impl Transfer {
    pub(in crate::raft) fn begin(compaction: &Arc<Compaction>) -> Self {
        let mut plan = compaction.plan();
        plan.transfers += 1;
        let room_min = plan.room() - plan.room() / ROOM_SHARE;
        Transfer { compaction: Arc::clone(compaction), room_min }
    }

    /// Returns a function that says how long to rest, after the sender has worked for some time since its last rest.
    pub(in crate::raft) fn rests(&self) -> impl FnMut(Duration) -> Duration + Send + use<> {
        let (compaction, room_min) = (Arc::clone(&self.compaction), self.room_min);
        let mut throttle = Throttle::new(REST_FACTOR, compaction.plan().applied_index());
        let mut has_room = true;
        move |worked| {
            let plan = compaction.plan();
            has_room &= plan.room() > room_min;
            if has_room { throttle.pause(worked, plan.applied_index()) } else { Duration::ZERO }
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.compaction.plan().transfers -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::compaction::Rules;

    const LOG_BYTES: usize = 1 << 20;

    fn compaction() -> Arc<Compaction> {
        let compaction = Arc::new(Compaction::default());
        compaction.begin(Rules::new(0, 100, LOG_BYTES as u64), 0, 0, 0);
        compaction
    }

    #[test]
    fn during_a_transfer_a_snapshot_is_due_only_for_the_size_of_the_log() {
        let compaction = compaction();
        let transfer = Transfer::begin(&compaction);
        compaction.applied(500, 500, 0);
        assert_eq!(compaction.due_index(0), None);
        drop(transfer);
        assert_eq!(compaction.due_index(0), Some(500));
        let _transfer = Transfer::begin(&compaction);
        compaction.applied(501, 1, LOG_BYTES);
        assert_eq!(compaction.due_index(0), Some(501));
    }

    #[test]
    fn a_sender_rests_only_while_clients_write_much_and_the_log_has_room() {
        let (compaction, worked) = (compaction(), Duration::from_millis(10));
        let mut rest = Transfer::begin(&compaction).rests();
        compaction.applied(5, 5, 0);
        assert_eq!(rest(worked), Duration::ZERO);
        compaction.applied(105, 100, 0);
        assert_eq!(rest(worked), REST_FACTOR * worked);
        compaction.applied(1105, 1000, LOG_BYTES / 2);
        assert_eq!(rest(worked), Duration::ZERO);
    }
}
