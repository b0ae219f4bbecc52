//! Digests of the state at indexes that the members choose alike, without a message or a log entry.
//!
//! A busy node takes one at each multiple of a power of two that follows the rate of entries. If two nodes choose different powers,
//! they still share the multiples of the larger. An idle node takes one where it stands. Only the buckets' totals are read.

use std::collections::BTreeMap;
use std::time::Instant;

use kvdb_replica::raft::applied_index;
use kvdb_rows::error::Result;
use kvdb_rows::kv::store;

use super::Database;
use super::runner::Next;

/// A busy node takes a digest after at least this many rounds.
const ROUNDS: u64 = 4;
const DIGESTS_MAX: usize = 8;
/// A digest is followed by a pause of this many times its duration.
const PAUSE: u32 = 20;

impl Database {
    /// The latest digests by index.
    pub fn digests(&self) -> BTreeMap<u64, String> {
        self.0.digests.lock().clone()
    }

    /// Takes a digest if one is due. `last` is the applied index of the round before.
    pub(super) async fn take_digest(&self, last: &mut u64) -> Next {
        let applied = *self.0.raft.applied_index().borrow();
        let entries = applied.saturating_sub(std::mem::replace(last, applied));
        let next = (applied + 1).next_multiple_of((ROUNDS * entries.max(1)).next_power_of_two());
        let is_idle = entries == 0 && !self.0.digests.lock().contains_key(&applied);
        if is_idle {
            // After a crash, a node can defend only the entries that it knows to be committed. Raft reports a failed log.
            let _ = self.0.log.sync().await;
        }
        let begun = Instant::now();
        let view = self.0.raft.sample_at(next).or_else(|| is_idle.then(|| self.0.state.view()));
        let Some(view) = view else { return Next::Interval };
        let digest = move || -> Result<_> {
            Ok((applied_index(&*view)?, store::digest(&store::buckets(&*view)?)?))
        };
        // A scrub reports rows that cannot be read.
        if let Ok(Ok((index, digest))) = tokio::task::spawn_blocking(digest).await {
            let mut digests = self.0.digests.lock();
            digests.insert(index, digest.chars().take(12).collect());
            if digests.len() > DIGESTS_MAX {
                digests.pop_first();
            }
        }
        Next::NotBefore(begun.elapsed() * PAUSE)
    }
}
