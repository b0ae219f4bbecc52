//! Space on the nodes' disks: refuses writes in time, hands leadership to a node with space, and frees what can be freed.
//!
//! Every node applies the same log, and a follower cannot refuse what the leader has appended. So the leader must know
//! the disks of the others. Each node keeps a *reserve* free (`--disk-reserve-bytes`) and measures its space in percent
//! of it, its *share*. The leader asks the voters for theirs every second.
//!
//! | disks | what happens |
//! |---|---|
//! | the leader's alone has less than the reserve | it hands leadership to a voter with space, and goes on until then |
//! | a voter has less than [`COPIES`] percent of the reserve | moves and restores stop growing |
//! | no majority of the voters has the reserve | only deletions are taken: they need entries in the log, too |
//! | no majority has [`DELETIONS`] percent of it | not even deletions |
//! | a follower's alone is full to the last byte | its log waits for space (`storage/full_disk.rs`); the others go on |
//!
//! A node with less than twice the reserve keeps its log as short as the reserve. With less than the reserve, it also removes deleted rows
//! from its files, which RocksDB would do much later. So writes come back by themselves.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use kvdb_engine::eval::Allowed;
use kvdb_replica::peer::{MemberInfo, NodeId};
use kvdb_replica::storage::Space;
use kvdb_rows::error::{MAKE_SPACE, Result};
use parking_lot::Mutex;

use super::Database;
use super::runner::Next;
use crate::config::Config;

/// Asks a voter for its share.
pub const DISK: &str = "/peer/disk";
/// The share from which on a node has space.
const ENOUGH: u64 = 100;
/// The share that a full node must reach to have space again. Merging files takes space for a moment, and gives it back.
const AGAIN: u64 = 150;
/// The share below which a leader refuses writes, although it could hand leadership on: it did not succeed.
const ALONE: u64 = 50;
/// The share down to which deletions are taken.
const DELETIONS: u64 = 25;
/// The share below which a move or a restore stops, long before other writes fail.
const COPIES: u64 = 175;
/// The share below which a node saves space.
const LOW: u64 = 200;
/// Time between two looks at the disk while it is nearly full. The reserve must hold what is written meanwhile.
const LOOK_OFTEN: Duration = Duration::from_millis(100);
/// The share below which a node looks often, and merges its files in small steps.
const NEAR: u64 = 1000;
/// Such a step takes about `1 / COMPACTION_SHARE` of the reserve.
const COMPACTION_SHARE: u64 = 4;
/// Minimum bytes of such a step.
const COMPACTION_MIN: u64 = 4 << 20;
/// Time between two questions to the voters while this leader's disk is nearly full. It must hand leadership on before
/// the rest of the reserve is written.
const ASK_OFTEN: Duration = Duration::from_millis(200);
/// Time for a voter to take leadership over.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for a voter's answer.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for which the last answer of a silent voter counts.
const REMEMBERED: Duration = Duration::from_secs(3);
/// A compaction of all files is followed by a pause of this many times its duration.
const COMPACT_PAUSE: u32 = 3;
/// Minimum pause after a failed one. RocksDB takes up to five seconds to recover, and each failure fills the disk for a moment.
const COMPACT_RETRY: Duration = Duration::from_secs(10);

/// The disk of the node's data, as it was at the last look.
pub(super) struct Disk {
    dir: PathBuf,
    reserve: u64,
    /// Free space in percent of the reserve: below [`ENOUGH`] if the node counts as full, else not.
    share: AtomicU64,
    /// The space at the last look; `None` before the first.
    space: Mutex<Option<Space>>,
    /// The last answers of the other voters with their times. Those whom this leader has not asked yet have none.
    others: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
}

impl Disk {
    pub(super) fn new(config: &Config) -> Self {
        let (dir, reserve) = (config.data().to_owned(), config.disk_reserve_bytes);
        Disk {
            dir,
            reserve,
            share: AtomicU64::new(u64::MAX),
            space: Mutex::default(),
            others: Mutex::default(),
        }
    }

    fn share(&self) -> u64 {
        self.share.load(Ordering::Relaxed)
    }

    /// Notes the free space, and returns the shares before and after.
    fn note(&self, free: u64) -> (u64, u64) {
        let now = share(free, self.reserve, self.share() < ENOUGH);
        (self.share.swap(now, Ordering::Relaxed), now)
    }
}

/// Returns free space in percent of the reserve. A node that was full counts as full until it has somewhat more.
fn share(free: u64, reserve: u64, was_full: bool) -> u64 {
    let share = free.saturating_mul(100).checked_div(reserve).unwrap_or(u64::MAX);
    if was_full && share < AGAIN { share.min(ENOUGH - 1) } else { share }
}

/// Returns true if a majority of the voters has a share. Voters that are silent do not, but they count only if another one
/// is known to have less: a lost connection fills no disk.
fn majority_has(least: u64, own: u64, others: &[u64], voters: usize) -> bool {
    let known = || others.iter().chain([&own]);
    let able = known().filter(|share| **share >= least).count();
    able > voters / 2 || known().all(|share| *share >= least)
}

/// Returns the commands that a leader may take.
fn allowed(own: u64, others: &[u64], voters: usize) -> Allowed {
    if own >= ALONE && majority_has(ENOUGH, own, others, voters) {
        Allowed::Everything
    } else if own >= DELETIONS && majority_has(DELETIONS, own, others, voters) {
        Allowed::Deletions
    } else {
        Allowed::Nothing
    }
}

impl Database {
    /// Returns true if this node has less space on its disk than its reserve.
    pub fn disk_is_full(&self) -> bool {
        self.disk_share() < ENOUGH
    }

    /// Returns true if this node is so close to its reserve that it saves space.
    pub fn saves_space(&self) -> bool {
        self.disk_share() < LOW
    }

    /// Returns true if this node has less than ten times its reserve.
    pub fn disk_is_low(&self) -> bool {
        self.disk_share() < NEAR
    }

    /// Returns true if this leader rejects writes for lack of space.
    pub fn rejects_writes(&self) -> bool {
        !self.0.executor.takes_writes()
    }

    /// Describes why this node makes no progress, if its log or its state is waiting for space.
    pub fn space_wait(&self) -> Option<String> {
        (self.0.log.waits_for_space() || self.0.state.waits_for_space()).then(|| {
            format!(
                "the disk of node {} is or was just full, and the node is waiting to write to it: {MAKE_SPACE}. If it has free bytes, check its inodes and quotas",
                self.0.host.identity.node_id
            )
        })
    }

    /// The space on the disk of this node's data; `None` until it is known.
    pub fn disk_space(&self) -> Option<Space> {
        *self.0.disk.space.lock()
    }

    /// Free space on this node's disk, in percent of its reserve.
    pub fn disk_share(&self) -> u64 {
        self.0.disk.share()
    }

    /// The bytes that a copy may still take on the fullest disk of the voters. They are assumed to have the same reserve.
    pub async fn room_for_copies(&self) -> u64 {
        let voters = self.other_voters();
        let others = join_all(voters.iter().map(|voter| self.space_of(voter))).await;
        self.room_beside(others.into_iter().flatten().map(|(_, share)| share))
    }

    /// The same by the answers that this leader has already.
    pub fn known_room_for_copies(&self) -> u64 {
        self.room_beside(self.others_shares().into_iter())
    }

    fn room_beside(&self, others: impl Iterator<Item = u64>) -> u64 {
        let percent = self.0.disk.reserve / 100;
        // These rows will take space before the log gives any back.
        let unflushed = self.0.state.unflushed_bytes();
        let own = self.disk_space().map_or(u64::MAX, |space| space.free);
        // Exactly this share stands for a voter that has not said its own.
        let others = others.filter(|share| *share != ENOUGH && percent > 0);
        others
            .map(|share| share.saturating_mul(percent))
            .fold(own, u64::min)
            .saturating_sub(COPIES * percent + unflushed)
    }

    /// Measures the free space before the node serves clients. It would otherwise accept writes on a full disk for a moment.
    pub(super) fn note_first_space(&self) {
        // The periodic task reports an error.
        if let Ok(space) = Space::of(&self.0.disk.dir) {
            self.note_space(space);
        }
    }

    /// Measures the free space.
    pub(super) async fn watch_disk(&self) -> Next {
        let database = self.clone();
        // On another thread: a disk that does not answer must not hold up Raft.
        match tokio::task::spawn_blocking(move || database.look_at_disk()).await {
            Ok(Ok(space)) => self.note_space(space),
            Ok(Err(error)) => {
                tracing::warn!(%error, "the space on the disk is not known")
            }
            // The runtime ends.
            Err(_) => {}
        }
        if self.disk_share() < NEAR { Next::Within(LOOK_OFTEN) } else { Next::Interval }
    }

    /// Reads the space on the disk, and sets how much of it the database may take for a moment.
    fn look_at_disk(&self) -> Result<Space> {
        let Disk { dir, reserve, .. } = &self.0.disk;
        let space = Space::of(dir)?;
        let is_near = share(space.free, *reserve, false) < NEAR;
        let step = (reserve / COMPACTION_SHARE).max(COMPACTION_MIN);
        // An error comes from a full disk. The next look tries again.
        if let Err(error) = self.0.state.limit_compactions(is_near.then_some(step), space.free) {
            tracing::debug!(%error, "files are still merged in large steps");
        }
        // Only the leader, whose reads delay a bucket's writes, spends memory on rows that nobody has read yet.
        if let Err(error) = self.0.state.keep_cache_warm(self.leads()) {
            tracing::debug!(%error, "the cache keeps its setting");
        }
        Ok(space)
    }

    fn note_space(&self, space: Space) {
        *self.0.disk.space.lock() = Some(space);
        let free = space.free;
        self.0.raft.note_free_space(free);
        let (before, now) = self.0.disk.note(free);
        let reserve = self.0.disk.reserve;
        match (before < ENOUGH, now < ENOUGH) {
            (false, true) => tracing::warn!(
                free,
                reserve,
                "the disk is nearly full: delete keys or other files, or enlarge it"
            ),
            (true, false) => tracing::info!(free, reserve, "the disk has space again"),
            _ => {}
        }
        if now < LOW || before < LOW {
            self.0.raft.save_space((now < LOW).then_some(reserve));
        }
        self.allow();
    }

    /// Tells the executor which commands it may propose.
    fn allow(&self) {
        let (others, voters) = (self.others_shares(), self.other_voters().len() + 1);
        self.0.executor.allow(allowed(self.disk_share(), &others, voters));
    }

    fn other_voters(&self) -> Vec<MemberInfo> {
        let mut voters = self.0.raft.members();
        voters.retain(|member| member.voter && member.id != self.0.host.identity.node_id);
        voters
    }

    /// The shares of the other voters, without those who are silent. Those who were not asked yet count as having space.
    fn others_shares(&self) -> Vec<u64> {
        let said = self.0.disk.others.lock();
        let share = |voter: &MemberInfo| match said.get(&voter.id) {
            Some((share, at)) => (at.elapsed() <= REMEMBERED).then_some(*share),
            None => Some(ENOUGH),
        };
        self.other_voters().iter().filter_map(share).collect()
    }

    /// Asks the other voters for their space while this node leads, and hands leadership on if only they have any.
    pub(super) async fn compare_disks(&self, rounds: &mut usize) -> Next {
        if self.leads() {
            self.request_space().await;
            self.allow();
            // Not at once: a compaction takes space for a moment.
            *rounds = if self.disk_is_full() { *rounds + 1 } else { 0 };
            if *rounds > 1 {
                self.hand_to_space(*rounds - 2).await;
            }
        } else {
            self.0.disk.others.lock().clear();
        }
        if self.disk_share() < NEAR { Next::Within(ASK_OFTEN) } else { Next::Interval }
    }

    async fn request_space(&self) {
        let voters = self.other_voters();
        let said = join_all(voters.iter().map(|voter| self.space_of(voter))).await;
        let now = Instant::now();
        let mut others = self.0.disk.others.lock();
        others.retain(|id, _| voters.iter().any(|voter| voter.id == *id));
        // A voter who does not answer the first question may be busy with the election: it has some time.
        for voter in &voters {
            others.entry(voter.id).or_insert((ENOUGH, now));
        }
        others.extend(said.into_iter().flatten().map(|(id, share)| (id, (share, now))));
    }

    async fn space_of(&self, voter: &MemberInfo) -> Option<(NodeId, u64)> {
        let peers = &self.0.host.peers;
        let ask = peers.request_member::<_, u64>(voter, DISK, &());
        let share =
            tokio::time::timeout(self.0.raft.with_distance(ASK_TIMEOUT), ask).await.ok()?.ok()?;
        Some((voter.id, share))
    }

    /// Hands leadership to a voter with space, if a majority has some. Each try takes another voter, since one may be
    /// unable to lead.
    async fn hand_to_space(&self, attempt: usize) {
        let mut able: Vec<NodeId> = {
            let others = self.0.disk.others.lock();
            let able = others
                .iter()
                .filter(|(_, (share, at))| *share >= ENOUGH && at.elapsed() <= REMEMBERED);
            able.map(|(id, _)| *id).collect()
        };
        let voters = self.0.raft.members().iter().filter(|member| member.voter).count();
        able.sort_by_cached_key(|id| (self.0.host.avoids_leading(*id), self.0.raft.distance(*id)));
        let Some(to) = able.get(attempt % able.len().max(1)) else { return };
        if able.len() <= voters / 2 {
            return;
        }
        match tokio::time::timeout(
            self.0.raft.with_distance(HANDOVER_TIMEOUT),
            self.0.raft.transfer_leader(*to),
        )
        .await
        {
            Ok(Ok(())) => {
                tracing::info!(to, "handed over leadership to a node with space")
            }
            _ => {
                tracing::warn!(to, "could not hand over leadership to a node with space yet")
            }
        }
    }

    /// Removes deleted rows from the files of a full node. `compacted` is the applied index at which it last did.
    pub(super) async fn free_space(&self, compacted: &mut u64) -> Next {
        let applied = *self.0.raft.applied_index().borrow();
        if !self.disk_is_full() || applied == *compacted {
            return Next::Interval;
        }
        let (state, begun) = (self.0.state.clone(), Instant::now());
        match tokio::task::spawn_blocking(move || state.compact()).await {
            Ok(Err(error)) => {
                tracing::warn!(%error, "the space of deleted rows is not free yet");
                return Next::NotBefore(COMPACT_RETRY.max(begun.elapsed() * COMPACT_PAUSE));
            }
            _ => *compacted = applied,
        }
        Next::NotBefore(begun.elapsed() * COMPACT_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_node_needs_more_than_the_reserve_to_take_writes_again() {
        let disk = |free, was_full| share(free, 1000, was_full);
        assert_eq!((disk(1000, false), disk(999, false)), (100, 99));
        assert_eq!((disk(1499, true), disk(1500, true)), (99, 150));
        assert_eq!(disk(300, true), 30);
        assert_eq!(share(0, 0, false), u64::MAX, "without a reserve, a disk is never full");
    }

    #[test]
    fn a_majority_must_have_space() {
        use kvdb_engine::eval::Allowed::{Deletions, Everything, Nothing};
        for (own, others, voters, expected) in [
            (100, vec![], 1, Everything),
            (99, vec![], 1, Deletions),
            (24, vec![], 1, Nothing),
            (100, vec![99, 100], 3, Everything),
            (100, vec![0, 100], 3, Everything),
            (100, vec![99, 99], 3, Deletions),
            (100, vec![24, 24], 3, Nothing),
            // The leader alone is full: it hands leadership on, or refuses writes if that takes too long.
            (99, vec![100, 100], 3, Everything),
            (49, vec![100, 100], 3, Deletions),
            // One or both of the others are silent.
            (100, vec![99], 3, Deletions),
            (100, vec![100], 3, Everything),
            (100, vec![], 3, Everything),
            (99, vec![], 3, Deletions),
        ] {
            assert_eq!(allowed(own, &others, voters), expected, "{own} {others:?} of {voters}");
        }
    }
}
