//! The log entries that are kept for followers which catch up from a snapshot, and for the backup.
//!
//! Such a follower needs every entry after its snapshot, however long the transfer takes. So a *hold* protects these entries
//! from the start of the transfer until the follower has replayed them. It ends early if the transfer fails or the replay
//! stalls, so a dead follower holds nothing.
//!
//! The backup needs the entries that are not in its store yet. Its hold lasts through an outage of the store.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::peer::NodeId;

/// A hold ends if its follower acknowledges no entry for this long.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// The reason why held entries were purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldLimit {
    /// The disk has no space for a longer log.
    Disk,
    /// The log's index would take too much memory.
    Entries,
    /// An operator purged the log.
    Operator,
}

#[derive(Debug)]
struct Hold {
    node: NodeId,
    /// The follower needs the entries after this one.
    index: u64,
    /// The time of the follower's last progress; `None` during the transfer.
    replayed_at: Option<Instant>,
}

/// Identifies a hold. A cancelled transfer can overlap with the next one to the same follower.
pub(super) type HoldId = u64;

#[derive(Debug, Default)]
pub(super) struct Holds {
    holds: BTreeMap<HoldId, Hold>,
    last_id: HoldId,
    /// The backup needs the entries after this one. Once some of them are purged, the rest is useless to it.
    backup: Option<u64>,
    /// The last entry that was purged before the process started.
    purged_at_start: u64,
    /// The last entry that was ever given up. openraft may purge it much later.
    purged: u64,
    /// Followers that have lost their hold, and have not caught up since.
    lost: BTreeMap<NodeId, HoldLimit>,
}

impl Holds {
    /// No holds, in a log that has the entries after an index.
    pub(super) fn new(purged: u64) -> Self {
        Holds { purged, purged_at_start: purged, ..Holds::default() }
    }

    /// Holds the entries after an index for the backup; `None` ends that. An index that was saved before a restart may be
    /// outdated, and the backup may then need all that the log has.
    pub(super) fn hold_for_backup(&mut self, after: Option<u64>) {
        self.backup = after.map(|after| after.max(self.purged_at_start));
    }

    /// Returns true if the log still has all entries after an index.
    pub(super) fn has_log_after(&self, index: u64) -> bool {
        index >= self.purged
    }

    /// Holds the entries after an index. Returns `None` if some are purged already.
    pub(super) fn begin(&mut self, node: NodeId, index: u64) -> Option<HoldId> {
        self.has_log_after(index).then(|| {
            self.last_id += 1;
            self.holds.insert(self.last_id, Hold { node, index, replayed_at: None });
            self.last_id
        })
    }

    /// Notes that the follower has installed the snapshot, and replays the log from now on.
    pub(super) fn transferred(&mut self, id: HoldId, now: Instant) {
        if let Some(hold) = self.holds.get_mut(&id) {
            hold.replayed_at = Some(now);
        }
    }

    /// Ends a hold unless its transfer has succeeded.
    pub(super) fn end_transfer(&mut self, id: HoldId) {
        self.holds.retain(|own, hold| *own != id || hold.replayed_at.is_some());
    }

    /// Updates the holds from the last entry that each follower has acknowledged. One that has reached `caught_up` needs none.
    pub(super) fn advance(
        &mut self,
        acknowledged: &BTreeMap<NodeId, u64>,
        caught_up: u64,
        now: Instant,
    ) {
        let behind =
            |node: &NodeId| acknowledged.get(node).copied().filter(|index| *index < caught_up);
        self.lost.retain(|node, _| behind(node).is_some());
        self.holds.retain(|_, hold| {
            let Some(replayed_at) = &mut hold.replayed_at else { return true };
            let Some(index) = behind(&hold.node) else { return false };
            if index > hold.index {
                (hold.index, *replayed_at) = (index, now);
            }
            now.saturating_duration_since(*replayed_at) < STALLED_AFTER
        });
    }

    /// Gives up the entries up to an index, and ends the holds that need them.
    pub(super) fn purge(&mut self, upto: u64, limit: HoldLimit) {
        self.purged = self.purged.max(upto);
        let broken = self.holds.values().filter(|hold| hold.index < upto);
        self.lost.extend(broken.map(|hold| (hold.node, limit)));
        self.holds.retain(|_, hold| hold.index >= upto);
    }

    /// The last entry that no hold needs; `None` without holds.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.indexes().min()
    }

    /// The same without the oldest hold.
    pub(super) fn second_oldest(&self) -> Option<u64> {
        let oldest = self.oldest()?;
        self.indexes().filter(|index| *index > oldest).min()
    }

    fn indexes(&self) -> impl Iterator<Item = u64> {
        let backup = self.backup.filter(|index| self.has_log_after(*index));
        self.holds.values().map(|hold| hold.index).chain(backup)
    }

    /// Notes that the log has no entries up to an index, because a snapshot was installed.
    pub(super) fn begin_log(&mut self, purged: u64) {
        self.purged = self.purged.max(purged);
    }

    /// Returns true if no follower is catching up from a snapshot.
    pub(super) fn is_empty(&self) -> bool {
        self.holds.is_empty() && self.lost.is_empty()
    }

    pub(super) fn is_transferring(&self) -> bool {
        self.holds.values().any(|hold| hold.replayed_at.is_none())
    }

    /// A follower that has lost its hold and is still behind.
    pub(super) fn lost(&self) -> Option<(NodeId, HoldLimit)> {
        self.lost.first_key_value().map(|(node, limit)| (*node, *limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replaying(now: Instant) -> Holds {
        let mut holds = Holds::default();
        let id = holds.begin(2, 100).unwrap();
        holds.transferred(id, now);
        holds.end_transfer(id);
        holds
    }

    #[test]
    fn a_hold_follows_the_replay_until_the_follower_has_caught_up() {
        let now = Instant::now();
        let mut holds = replaying(now);
        for (acknowledged, oldest) in [(0, Some(100)), (500, Some(500)), (900, None)] {
            holds.advance(&[(2, acknowledged)].into(), 900, now);
            assert_eq!(holds.oldest(), oldest);
        }
    }

    #[test]
    fn a_hold_lasts_for_its_whole_transfer() {
        let (mut holds, later) = (Holds::default(), Instant::now() + 9 * STALLED_AFTER);
        let id = holds.begin(2, 100).unwrap();
        for acknowledged in [[(2, 0)].into(), BTreeMap::new()] {
            holds.advance(&acknowledged, 900, later);
            assert_eq!(
                (holds.oldest(), holds.is_transferring(), holds.is_empty()),
                (Some(100), true, false)
            );
        }
        holds.transferred(id, later);
        assert!(!holds.is_transferring());
    }

    #[test]
    fn a_stalled_or_removed_follower_holds_nothing() {
        let now = Instant::now();
        let mut holds = replaying(now);
        for (periods, oldest) in [(1, Some(101)), (2, None)] {
            holds.advance(&[(2, 101)].into(), 900, now + periods * STALLED_AFTER);
            assert_eq!(holds.oldest(), oldest);
        }
        let mut holds = replaying(now);
        holds.advance(&[(3, 101)].into(), 900, now);
        assert_eq!((holds.oldest(), holds.lost()), (None, None));
    }

    #[test]
    fn an_outdated_index_of_the_backup_holds_the_whole_log_until_a_limit_is_reached() {
        let mut holds = Holds::new(100);
        holds.hold_for_backup(Some(40));
        assert_eq!(holds.oldest(), Some(100));
        holds.purge(101, HoldLimit::Disk);
        holds.hold_for_backup(Some(40));
        assert_eq!(holds.oldest(), None);
    }

    #[test]
    fn a_failed_transfer_ends_only_its_own_hold() {
        let mut holds = Holds::default();
        let (failed, _next) = (holds.begin(2, 100).unwrap(), holds.begin(2, 200));
        holds.end_transfer(failed);
        assert_eq!(holds.oldest(), Some(200));
    }

    #[test]
    fn a_lost_hold_is_reported_until_the_follower_has_caught_up() {
        let now = Instant::now();
        let mut holds = replaying(now);
        holds.purge(100, HoldLimit::Disk);
        assert_eq!(holds.lost(), None);
        holds.purge(101, HoldLimit::Disk);
        assert_eq!(holds.begin(2, 100), None, "that snapshot is useless now");
        for (acknowledged, lost) in [(500, Some((2, HoldLimit::Disk))), (900, None)] {
            holds.advance(&[(2, acknowledged)].into(), 900, now);
            assert_eq!((holds.oldest(), holds.lost()), (None, lost));
        }
    }
}
