//! The overlay of a bucket: the writes of commands that its leader has proposed and not yet seen applied.
//!
//! The leader executes the next command on top of the overlay, without waiting for the commands in it. Views
//! of the store are older than the overlay, and each new one is a little newer: [`Overlay::trim`] then drops
//! what that view already holds.

use std::collections::VecDeque;

use kvdb_rows::kv::command::Write;
use kvdb_rows::kv::id::{BucketId, CommandId};
use kvdb_rows::kv::meta::{BucketMeta, Counts};

use super::caches::Caches;
use super::proposed_rows::ProposedRows;

/// The merged writes of a bucket's proposed commands.
#[derive(Debug, Default)]
pub struct Overlay {
    /// The head of the state below: the predecessor of the oldest command.
    base: CommandId,
    /// The proposed commands, oldest first.
    commands: VecDeque<Proposed>,
    /// The newest value of each written row, and the command that wrote it.
    pub(crate) rows: ProposedRows,
    /// The lookups that earlier transactions have made.
    pub caches: Caches,
    /// The bucket's revision after the newest command.
    revision: u64,
    /// The bucket's time after the newest command.
    now: u64,
    /// The bucket's counts in the view.
    view_counts: Counts,
    /// The sum of the commands' changes of those counts.
    delta: Counts,
    /// The number that the bucket had when it was created, if it has moved since.
    pub(super) first_number: Option<BucketId>,
    /// The last proposed command that changes the bucket's placement. The overlay does not have its effect.
    placing: Option<CommandId>,
}

/// A proposed command in an overlay.
#[derive(Debug)]
struct Proposed {
    id: CommandId,
    /// The rows that it wrote, without their values.
    writes: Vec<Write>,
    /// Its change of the bucket's counts.
    delta: Counts,
}

impl Overlay {
    /// Drops the commands that a view already holds. The bucket's head *in that view* tells which ones:
    /// notifications could come early or late. If the head is none of the proposed commands, another leader's
    /// command was applied, no proposed one can apply any more, and all of them go.
    pub fn trim(&mut self, meta: &BucketMeta) {
        if self.commands.is_empty() || meta.head != self.base {
            // If the view holds the newest command, all go, and no row has to be searched.
            if self.head() != meta.head
                && self.commands.iter().any(|command| command.id == meta.head)
            {
                while self.commands.front().is_some_and(|_| self.base != meta.head) {
                    self.pop_oldest();
                }
            } else {
                self.clear();
            }
        }
        self.caches.note_new_view();
        self.base = meta.head;
        self.first_number =
            meta.placed.as_ref().and_then(|placed| Some(placed.birth.as_ref()?.bucket));
        if self.commands.is_empty() {
            (self.revision, self.now) = (meta.revision, meta.now);
        }
        self.view_counts = meta.counts;
    }

    fn clear(&mut self) {
        *self = Overlay::default();
    }

    fn pop_oldest(&mut self) {
        let Some(Proposed { id, writes, delta }) = self.commands.pop_front() else { return };
        self.base = id;
        self.delta = self.delta.minus(delta);
        writes.into_iter().for_each(|write| self.rows.remove(write.row, id));
    }

    /// Adds a proposed command on top. `delta` is its change of the bucket's counts.
    pub fn push(&mut self, id: CommandId, now: u64, writes: impl Into<Vec<Write>>, delta: Counts) {
        let mut writes = writes.into();
        self.caches.note_command(self.head(), id, &writes);
        self.revision += 1;
        self.now = self.now.max(now);
        self.delta = self.delta.plus(delta);
        for write in &mut writes {
            self.rows.insert(write.row.clone(), (id, write.value.take()));
        }
        self.commands.push_back(Proposed { id, writes, delta });
    }

    /// Notes that the newest command sets the bucket's time back.
    pub fn reset_time(&mut self, now: u64) {
        self.now = now;
        self.caches.note_new_view();
    }

    /// Notes that the newest command changes the bucket's placement.
    pub fn note_placing(&mut self) {
        self.placing = Some(self.head());
        self.caches.note_placing();
    }

    /// Returns true while such a command is ahead of the view. Nothing may run on top of it.
    pub fn is_placing(&self) -> bool {
        self.placing.is_some() && self.placing == self.commands.back().map(|command| command.id)
    }

    /// The predecessor of the next command.
    pub fn head(&self) -> CommandId {
        self.commands.back().map_or(self.base, |command| command.id)
    }

    /// The bucket's revision after the newest command.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The bucket's time after the newest command.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// The bucket's counts after the newest command.
    pub fn counts(&self) -> Counts {
        self.view_counts.plus(self.delta)
    }

    /// Returns true if no proposed command is ahead of the view.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }
}
