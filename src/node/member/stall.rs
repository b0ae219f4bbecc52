//! Decides when this node's disk counts as stalled.

use std::time::Duration;

use super::Node;
use crate::database::Next;

/// Duration of one write from which the disk counts as stalled. A disk that is merely busy stays below it.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(3);
/// Time for which Raft's thread may be blocked before the process should be restarted.
const DEAD_AFTER: Duration = Duration::from_secs(30);

impl Node {
    /// The time for which the disk has hung, if it counts as stalled. Waiting for space is reported as a full disk instead.
    pub fn disk_stall(&self) -> Option<Duration> {
        let stall = self.database().raft().stall();
        (stall >= STALLED_AFTER && self.database().space_wait().is_none()).then_some(stall)
    }

    /// Returns false if Raft's thread has been blocked for so long that only a restart may help.
    pub fn is_live(&self) -> bool {
        self.database().raft().thread_stall() < DEAD_AFTER
    }

    pub(super) async fn log_stall(&self, was_stalled: &mut bool) -> Next {
        let is_stalled = self.disk_stall().is_some();
        match (std::mem::replace(was_stalled, is_stalled), is_stalled) {
            (false, true) => tracing::warn!(
                "the disk is stalled: a write has not finished in {} s",
                STALLED_AFTER.as_secs()
            ),
            (true, false) => tracing::info!("the disk responds again"),
            _ => {}
        }
        Next::Interval
    }
}
