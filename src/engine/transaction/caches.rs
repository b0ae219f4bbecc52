//! The caches that travel with an overlay from one transaction to the next. No result depends on them.

use kvdb_rows::kv::command::Write;
use kvdb_rows::kv::id::CommandId;
use kvdb_rows::kv::keyspace::Row;

use super::call_cache::CallCache;
use crate::features::state::LastingCache;

/// The caches of an overlay.
#[derive(Debug, Default)]
pub struct Caches {
    /// Set while several transactions run on one view.
    pub(super) calls: Option<Box<CallCache>>,
    /// Set if the overlay's owner keeps such a cache for the bucket.
    pub ranks: Option<LastingCache>,
    /// True once a rank has missed that cache.
    pub wants_ranks: bool,
}

impl Caches {
    /// Lets the next transactions share their policy, permissions and scripts, for as long as those stay the same.
    pub fn share_between_calls(&mut self) {
        self.calls.get_or_insert_default();
    }

    /// Drops what a transaction's write of this row outdates.
    #[inline]
    pub(super) fn note_write(&mut self, row: &Row) {
        self.calls.take_if(|_| !CallCache::survives(row));
    }

    /// Follows the proposed command `id`, whose predecessor is `prev`.
    pub(super) fn note_command(&self, prev: CommandId, id: CommandId, writes: &[Write]) {
        if let Some(ranks) = &self.ranks {
            ranks.advance(prev, id, writes);
        }
    }

    /// Drops what holds only for one view, and while the bucket's time does not go back.
    pub(super) fn note_new_view(&mut self) {
        self.calls = None;
    }

    /// Drops what a command outdates that changes rows without listing them.
    pub(super) fn note_placing(&self) {
        if let Some(ranks) = &self.ranks {
            ranks.clear();
        }
    }

    /// Stops using all caches, so that every read reaches the view.
    pub(super) fn detach(&mut self) {
        self.calls = None;
        self.ranks = None;
    }
}
