//! Decides when this node may serve as the leader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_engine::clock::{ClockAndRandom, Skew, is_skewed};
use kvdb_replica::raft::{Leadership, RaftGroup};
use kvdb_replica::storage::State;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{Command, CommandId, DIRECTORY, Effect, Row, Write, store};
use kvdb_rows::version::{FLOOR, VERSION};
use tokio::sync::watch;

use super::Database;
use super::integrity::until_corrupt_is;

/// Pause before something is tried again that an election settles.
pub(super) const RETRY: Duration = Duration::from_millis(50);
/// Time for which a new leader waits for the clocks of a majority.
const CLOCKS_TIMEOUT: Duration = Duration::from_secs(1);
/// The age of a quorum's answer up to which a leader that does not serve is only catching up.
const ANSWERED_LATELY: Duration = Duration::from_secs(1);
/// Time between two looks at whether a quorum still answers.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Time without a commit, while entries wait, after which a leader reports that it takes no writes.
const STALLED_AFTER: Duration = Duration::from_secs(3);

/// The reason why a leader with a quorum accepts no writes. Other nodes recognize this text.
pub const DISKS_FULL: &str = "the disks of a majority are nearly full: free space on them";

/// The reason why the cluster takes no writes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoWrites {
    /// A majority lacks disk space.
    #[error("{DISKS_FULL}")]
    DisksFull,
    /// There is no leader that can commit.
    #[error("{0}")]
    Other(String),
}

impl NoWrites {
    /// Reads the reason from a leader's report, which has it as text.
    pub fn of_report(text: String) -> Self {
        if text == DISKS_FULL { NoWrites::DisksFull } else { NoWrites::Other(text) }
    }
}

impl Database {
    /// Notes for how long this leader's entries have been waiting to be committed and applied.
    pub(super) fn note_commits(&self) {
        let status = self.0.raft.status();
        let is_waiting = self.leads() && status.applied_index < status.last_log_index;
        let mut noted = self.0.uncommitted.lock();
        let same = noted.filter(|(index, _)| *index == status.applied_index);
        *noted = is_waiting.then(|| same.unwrap_or((status.applied_index, Instant::now())));
    }

    /// The time for which this leader has completed none of its waiting writes, if that is long. Heartbeats do not show it.
    pub fn write_stall(&self) -> Option<Duration> {
        let (index, since) = (*self.0.uncommitted.lock())?;
        Some(since.elapsed())
            .filter(|time| *time > STALLED_AFTER && index == *self.0.raft.applied_index().borrow())
    }

    /// Fails with the reason if this node leads and can commit nothing.
    pub fn check_leader(&self) -> std::result::Result<(), NoWrites> {
        if self.0.ready_term.borrow().is_some() {
            return match self.0.executor.takes_writes() {
                true => Ok(()),
                false => Err(NoWrites::DisksFull),
            };
        }
        let id = self.0.host.identity.node_id;
        if is_skewed(*self.0.host.skew.borrow()) {
            return Err(NoWrites::Other(format!(
                "the clock of the leader, node {id}, is off: set it right"
            )));
        }
        if self.corruption().is_some() {
            return Err(NoWrites::Other(format!(
                "the data of the leader, node {id}, is corrupt: it hands over"
            )));
        }
        let voters = self.0.raft.members().iter().filter(|member| member.voter).count();
        if voters < 2 || self.0.raft.quorum_age().is_some_and(|age| age < ANSWERED_LATELY) {
            return Err(NoWrites::Other(format!(
                "node {id} leads, and has not applied the whole log yet: wait"
            )));
        }
        Err(NoWrites::Other(format!(
            "no quorum: node {id} leads, and fewer than {} of the {voters} voters respond: start the others, or fix the \
             network between them. If they are quarantined, see docs/guides/recovery.md",
            voters / 2 + 1
        )))
    }
}

/// The signs by which a leader knows that it must not serve.
pub(super) struct Signs {
    /// Maximum time without an answer of a quorum.
    pub(super) quorum_age_max: Duration,
    pub(super) skew: watch::Receiver<Option<Skew>>,
    /// The reason why this node's data counts as damaged.
    pub(super) damage: watch::Receiver<Option<String>>,
}

impl Signs {
    /// Returns true if this node may lead, as far as its clock and its data go.
    fn are_good(&self) -> bool {
        !is_skewed(*self.skew.borrow()) && self.damage.borrow().is_none()
    }

    async fn become_good(&mut self) {
        while !self.are_good() {
            until_skewed_is(&mut self.skew, false).await;
            until_corrupt_is(&mut self.damage, false).await;
        }
    }

    /// Waits until leadership changes, which returns `None`, or until this leader is unfit, which returns the reason.
    async fn until_unfit(
        &mut self,
        raft: &RaftGroup,
        leadership: &mut watch::Receiver<Leadership>,
    ) -> Option<&'static str> {
        loop {
            tokio::select! {
                biased;
                _ = leadership.changed() => return None,
                () = until_skewed_is(&mut self.skew, true) => return Some("its clock is off"),
                () = until_corrupt_is(&mut self.damage, true) => return Some("its data is damaged"),
                () = tokio::time::sleep(CHECK_EVERY) => {
                    if raft.quorum_age().is_some_and(|age| age > self.quorum_age_max) {
                        return Some("no quorum answers");
                    }
                }
            }
        }
    }
}

/// Keeps `ready` at the term in which this node leads and may serve: from when it has applied everything before
/// its own first entry and the cluster version has reached the floor, for as long as a quorum answers it and its clock and its data are good.
pub(super) async fn keep_ready_term(
    raft: RaftGroup,
    state: Arc<State>,
    clock: Arc<ClockAndRandom>,
    mut signs: Signs,
    ready: watch::Sender<Option<u64>>,
) {
    let mut leadership = raft.leadership();
    loop {
        let own_term = leadership.borrow_and_update().own_term;
        ready.send_replace(None);
        if own_term.is_some() && signs.are_good() {
            let (caught_up, ()) = tokio::join!(catch_up(&raft), clocks_known(&mut signs.skew));
            let caught_up = match caught_up {
                Ok(term) if signs.are_good() => {
                    reach_floor(&raft, &state, term, clock.now_ms()).await.map(|()| term)
                }
                other => other,
            };
            match caught_up {
                Ok(term) if leadership.borrow().own_term == Some(term) && signs.are_good() => {
                    tracing::info!(term, "leading");
                    ready.send_replace(Some(term));
                    if let Some(why) = signs.until_unfit(&raft, &mut leadership).await {
                        tracing::warn!(term, "{why}: this leader can commit nothing");
                        continue;
                    }
                }
                // The next change of leadership settles it, or another try.
                _ if leadership.has_changed().unwrap_or(true) => {}
                _ => tokio::time::sleep(RETRY).await,
            }
            continue;
        }
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() {
                ready.send_replace(None);
                return;
            },
            () = signs.become_good(), if own_term.is_some() => {}
        }
    }
}

/// Waits until the clocks of a majority are known, but not for long. Without this wait, the leader of a cluster that
/// has just started would stamp commands before it can know that its clock is off.
async fn clocks_known(skew: &mut watch::Receiver<Option<Skew>>) {
    // After a timeout the clock counts as good.
    let _ = tokio::time::timeout(CLOCKS_TIMEOUT, skew.wait_for(Option::is_some)).await;
}

/// Waits until this node's clock is too far from the voters', or until it is good again.
async fn until_skewed_is(skew: &mut watch::Receiver<Option<Skew>>, skewed: bool) {
    if skew.wait_for(|skew| is_skewed(*skew) == skewed).await.is_err() {
        // The node is gone, and nobody compares clocks any more.
        std::future::pending::<()>().await;
    }
}

/// Applies everything that was committed before, and returns the term in which this node leads.
async fn catch_up(raft: &RaftGroup) -> Result<u64> {
    let (index, term) = raft.read_index().await?;
    raft.wait_applied(index).await?;
    Ok(term)
}

/// Raises the cluster version to the floor, unless it is there. The executor serves only a ready leader, so this appends the command
/// itself. It needs a majority and no more, and not even space for writes: a cluster that waited for those could not be repaired.
async fn reach_floor(raft: &RaftGroup, state: &State, term: u64, now: u64) -> Result<()> {
    let is_reached = || store::cluster_version(&state.latest()).map(|version| version >= FLOOR);
    if is_reached()? {
        return Ok(());
    }
    let directory = store::meta(&state.latest(), DIRECTORY)?.unwrap_or_default();
    // A new cluster has no earlier release to go back to.
    let to = if directory.revision == 0 { VERSION } else { FLOOR };
    tracing::info!(to, "raising the cluster version");
    let row = Write { row: Row::cluster_version(), value: Some(to.to_string().into()) };
    let command = Command {
        bucket: DIRECTORY,
        prev: directory.head,
        // The executor counts from 1.
        id: CommandId { term, seq: 0 },
        now,
        seed: 0,
        replaced: None,
        effect: Effect::Write(vec![row]),
    };
    raft.append_command(&command).await?;
    match is_reached()? {
        true => Ok(()),
        false => Err(Error::NotLeader { leader: None }),
    }
}
