//! Keeps the log for a follower while it gets a snapshot, and shares the leader between that snapshot and the clients.
//!
//! A snapshot at full speed takes the processors, the disk and the network from a busy leader's clients. A slow one needs
//! a long log. So the sender rests while clients write much, but only until the log has used a part of its usual room.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Compaction;
use super::holds::HoldId;
use crate::peer::NodeId;
use crate::storage::Throttle;

/// A busy leader rests this many times as long as it has sent.
const REST_FACTOR: u32 = 7;
/// Rests end when the log has used `1 / ROOM_SHARE` of its room.
const ROOM_SHARE: u64 = 3;

/// The transfer of one snapshot. It holds the log after the snapshot. Dropping it unfinished ends the hold.
pub(in crate::raft) struct Transfer {
    compaction: Arc<Compaction>,
    /// With less room in the log, the sender does not rest.
    room_min: u64,
    hold: HoldId,
}

impl Transfer {
    /// Returns `None` if the log after the snapshot at `index` is purged already.
    pub(in crate::raft) fn begin(
        compaction: &Arc<Compaction>,
        node: NodeId,
        index: u64,
    ) -> Option<Self> {
        let mut plan = compaction.plan();
        let hold = plan.holds.begin(node, index)?;
        let room_min = plan.room() - plan.room() / ROOM_SHARE;
        Some(Transfer { compaction: Arc::clone(compaction), room_min, hold })
    }

    /// Keeps the hold while the follower replays the log.
    pub(in crate::raft) fn finish(self) {
        self.compaction.plan().holds.transferred(self.hold, Instant::now());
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
        self.compaction.update(|plan| plan.holds.end_transfer(self.hold));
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
    fn the_log_is_held_after_a_transfer_only_if_it_has_finished() {
        for finishes in [false, true] {
            let compaction = compaction();
            let transfer = Transfer::begin(&compaction, 2, 0).unwrap();
            compaction.applied(500, 500, LOG_BYTES);
            assert_eq!(compaction.due_index(0), None);
            if finishes {
                transfer.finish()
            } else {
                drop(transfer)
            }
            assert_eq!(compaction.due_index(0), Some(500));
            assert_eq!(compaction.begin_purge(0, 500).is_none(), finishes);
        }
    }

    #[test]
    fn a_sender_rests_only_while_clients_write_much_and_the_log_has_room() {
        let (compaction, worked) = (compaction(), Duration::from_millis(10));
        let mut rest = Transfer::begin(&compaction, 2, 0).unwrap().rests();
        compaction.applied(5, 5, 0);
        assert_eq!(rest(worked), Duration::ZERO);
        compaction.applied(105, 100, 0);
        assert_eq!(rest(worked), REST_FACTOR * worked);
        compaction.applied(1105, 1000, LOG_BYTES / 2);
        assert_eq!(rest(worked), Duration::ZERO);
    }
}
