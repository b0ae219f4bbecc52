//! The rules by which snapshots are due and the log is purged. Pure arithmetic, without I/O.
//!
//! **By entries.** A snapshot is due every so many entries, but at other indexes on each node. All replicas
//! apply the same entries at about the same time, and a snapshot makes the database write out what it has in
//! memory. If all nodes did that at once, every majority would be slow. So the indexes follow from the node's
//! id, and from nothing that a restart forgets. The entries that are more than
//! `keep_entries` behind the snapshot are then purged.
//!
//! **By bytes.** Entries differ in size, and disks are measured in bytes. If the log exceeds its limit, a
//! snapshot is due as well, and the log is purged to half the limit, however few entries that keeps. To know
//! where the newer half begins, the plan counts the bytes of applied entries in some *parts*. Of the entries
//! that the log held at the start only the sum is known, so they count as equally large.
//!
//! **While a follower catches up or the backup is behind,** no purge passes its [hold](super::holds), and the log can exceed its limit. Otherwise a
//! follower could get one snapshot after the other under load, and never catch up. The excess may take half of the disk's
//! free space. No snapshot is due by entries during a transfer: it would pin more files and allow no purge.
//!
//! **To save space.** While the disk is nearly full, a much lower limit holds for the bytes.

use std::collections::VecDeque;

use super::holds::{HoldLimit, Holds};

/// Maximum number of held entries. The log's index takes 24 bytes of memory for each.
const HELD_ENTRIES_MAX: u64 = 16_000_000;
/// Number of parts in which the log's bytes are counted. There are more while the log exceeds its limit.
const PARTS: u64 = 16;
/// 2⁶⁴ divided by the golden ratio. Its multiples, modulo 2⁶⁴, lie far apart, however many there are.
const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;

/// Returns a fraction of a number that differs for each node id: ids 1, 2 and 3 get 62 %, 24 % and 85 %.
fn share(id: u64, of: u64) -> u64 {
    let product = u128::from(id.wrapping_mul(GOLDEN)) * u128::from(of);
    u64::try_from(product >> 64).unwrap_or(of)
}

/// The limits of a node.
#[derive(Clone, Copy, Debug)]
pub(in crate::raft) struct Rules {
    /// Number of entries from one snapshot to the next.
    entries: u64,
    /// A snapshot is due at indexes with this remainder, divided by `entries`.
    offset: u64,
    /// Maximum bytes of the log. It differs between the replicas, so that their snapshots do not coincide.
    bytes_max: u64,
    /// Bytes that remain after a purge.
    bytes_kept: u64,
    /// Entries that remain before a snapshot.
    entries_kept: u64,
}

impl Rules {
    /// The rules of a node. With `bytes` 0 the size of the log is not limited.
    pub(in crate::raft) fn new(id: u64, entries: u64, bytes: u64) -> Self {
        let bytes = if bytes == 0 { u64::MAX } else { bytes };
        let entries = entries.max(1);
        Rules {
            entries,
            offset: share(id, entries),
            bytes_max: bytes - share(id, bytes / 4),
            bytes_kept: bytes / 2,
            entries_kept: u64::MAX,
        }
    }

    /// Purges the entries that are more than this far behind a snapshot.
    pub(in crate::raft) fn keeping(self, entries_kept: u64) -> Self {
        Rules { entries_kept, ..self }
    }

    /// Returns the first index after a snapshot at which the next is due.
    fn next_index(&self, snapshot: u64) -> u64 {
        let next = snapshot.saturating_add(1);
        let remainder = next % self.entries;
        let gap = match self.offset.checked_sub(remainder) {
            Some(gap) => gap,
            None => self.entries - (remainder - self.offset),
        };
        next.saturating_add(gap)
    }
}

/// A part of the log: consecutive entries and their bytes.
#[derive(Clone, Copy, Debug)]
struct Part {
    first: u64,
    last: u64,
    bytes: u64,
}

/// A purge that the plan has decided on.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Purge {
    pub(super) upto: u64,
    pub(super) is_for_size: bool,
}

/// The size of the log, and what has to happen next.
#[derive(Debug)]
pub(super) struct Plan {
    rules: Rules,
    applied: u64,
    /// The index at which the next snapshot is due.
    next_index: u64,
    /// Oldest first, without gaps.
    parts: VecDeque<Part>,
    /// Bytes of all parts.
    bytes: u64,
    /// The last entry that was ever counted in a part.
    counted: u64,
    /// A lower limit for the bytes of the log, while the disk is nearly full.
    saving: Option<u64>,
    /// Free space on the log's disk.
    pub(super) free_bytes: u64,
    pub(super) holds: Holds,
}

impl Plan {
    /// Begins with a log that holds the entries after `purged` up to `last`, which take `bytes`.
    pub(super) fn new(rules: Rules, purged: u64, last: u64, bytes: u64) -> Self {
        let mut plan = Plan {
            rules,
            applied: 0,
            next_index: rules.next_index(0),
            parts: VecDeque::new(),
            bytes: 0,
            counted: purged,
            saving: None,
            free_bytes: u64::MAX,
            holds: Holds::new(purged),
        };
        if last > purged {
            plan.count(last, bytes);
        }
        plan
    }

    pub(super) fn applied(&mut self, last: u64, bytes: u64) {
        self.applied = self.applied.max(last);
        // Entries that the log held at the start may be applied again. They are counted already.
        if last > self.counted {
            self.count(last, bytes);
        }
    }

    fn count(&mut self, last: u64, bytes: u64) {
        let part_bytes = self.rules.bytes_kept / PARTS;
        match self.parts.back_mut() {
            Some(part) if part.bytes.saturating_add(bytes) <= part_bytes => {
                (part.last, part.bytes) = (last, part.bytes + bytes);
            }
            _ => self.parts.push_back(Part { first: self.counted + 1, last, bytes }),
        }
        self.counted = last;
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub(super) fn snapshot_taken(&mut self, index: u64) {
        self.next_index = self.next_index.max(self.rules.next_index(index));
    }

    /// A received snapshot replaces the state and the log.
    pub(super) fn snapshot_installed(&mut self, index: u64) {
        self.snapshot_taken(index);
        self.applied = self.applied.max(index);
        self.holds.begin_log(index);
        self.parts.clear();
        (self.bytes, self.counted) = (0, index);
    }

    /// Sets a lower limit for the bytes of the log, or removes it.
    pub(super) fn save_space(&mut self, bytes: Option<u64>) {
        self.saving = bytes;
    }

    pub(super) fn saves_space(&self) -> bool {
        self.saving.is_some()
    }

    /// Maximum bytes of the log, and the bytes that remain after a purge.
    fn bytes_max(&self) -> (u64, u64) {
        let Rules { bytes_max, bytes_kept, .. } = self.rules;
        let saving = self.saving.unwrap_or(u64::MAX);
        (bytes_max.min(saving), bytes_kept.min(saving / 2))
    }

    pub(super) fn is_due(&self) -> bool {
        let held = self.held();
        let by_entries =
            self.applied >= self.next_index && !(held.is_some() && self.holds.is_transferring());
        let may_purge = |held| self.purge_to() <= Some(held) || self.hold_limit().is_some();
        by_entries || (self.room() == 0 && held.is_none_or(may_purge))
    }

    /// The index beyond which the log must not be purged. At a limit, the holds end one by one, the oldest first.
    fn held(&self) -> Option<u64> {
        match self.hold_limit() {
            None => self.holds.oldest(),
            Some(_) => self.holds.second_oldest(),
        }
    }

    fn hold_limit(&self) -> Option<HoldLimit> {
        let excess = self.bytes.checked_sub(self.bytes_max().0);
        if excess.is_some_and(|excess| self.saves_space() || excess > self.free_bytes) {
            return Some(HoldLimit::Disk);
        }
        (self.applied.saturating_sub(self.holds.oldest()?) > HELD_ENTRIES_MAX)
            .then_some(HoldLimit::Entries)
    }

    /// Decides how far to purge a log that is purged up to one index, and has a snapshot at another.
    pub(super) fn begin_purge(&mut self, purged: u64, snapshot: u64) -> Option<Purge> {
        let by_entries = snapshot.saturating_sub(self.rules.entries_kept);
        let by_size = self.purge_to().map_or(0, |upto| upto.min(snapshot));
        let upto = by_entries.max(by_size).min(self.held().unwrap_or(u64::MAX));
        // Without a limit, the purge passes no hold.
        let limit = self.hold_limit();
        self.holds.purge(upto, limit.unwrap_or(HoldLimit::Disk));
        let is_for_size = by_size > purged && (upto >= by_size || limit.is_some());
        (upto > purged).then_some(Purge { upto, is_for_size })
    }

    /// The bytes by which the log may grow before it is purged for its size.
    pub(super) fn room(&self) -> u64 {
        self.bytes_max().0.saturating_sub(self.bytes)
    }

    pub(super) fn applied_index(&self) -> u64 {
        self.applied
    }

    /// Returns the index that a snapshot must cover, if one is due.
    pub(super) fn due_index(&self) -> Option<u64> {
        self.is_due().then_some(self.applied)
    }

    /// Notes that the log is purged up to an index.
    pub(super) fn purged(&mut self, purged: u64) {
        while let Some(part) = self.parts.front_mut() {
            if part.last > purged {
                let (left, all) = (part.last - purged, part.last - part.first + 1);
                if left < all {
                    let rest = portion(part.bytes, left, all);
                    self.bytes = self.bytes.saturating_sub(part.bytes - rest);
                    (part.first, part.bytes) = (purged + 1, rest);
                }
                return;
            }
            self.bytes = self.bytes.saturating_sub(part.bytes);
            self.parts.pop_front();
        }
    }

    /// Returns the index up to which the log must be purged because of its size, if it is too large.
    pub(super) fn purge_to(&self) -> Option<u64> {
        let (max, kept) = self.bytes_max();
        if self.bytes < max {
            return None;
        }
        let (mut excess, mut upto) = (self.bytes - kept, None);
        for part in &self.parts {
            if part.bytes > excess {
                let entries = portion(part.last - part.first + 1, excess, part.bytes);
                return (entries > 0).then(|| part.first + entries - 1).or(upto);
            }
            excess -= part.bytes;
            upto = Some(part.last);
        }
        upto
    }
}

/// Returns `number * part / whole` without overflow.
fn portion(number: u64, part: u64, whole: u64) -> u64 {
    let portion = u128::from(number) * u128::from(part) / u128::from(whole.max(1));
    u64::try_from(portion).unwrap_or(number)
}

#[cfg(test)]
mod tests;
