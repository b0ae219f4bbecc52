//! The handle on a Raft group: starts it, and gives access to reads, leadership and status.
//!
//! Changes of the members are in [`membership`](super::membership).

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::FutureExt;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::mutant::{self, Mutant};
use kvdb_rows::progress::Progress;
use openraft::async_runtime::WatchReceiver;
use openraft::storage::RaftLogStorage;

use tokio::sync::watch;

use super::compaction::{self, Compaction, Rules};
use super::confirmation::{Confirmations, question_spacing};
use super::election::{Candidacy, EarlyElection, LeaderContact, Quiet};
use super::errors::raft_failed;
use super::feed::Feed;
use super::io_timer::IoTimer;
use super::log::LogStore;
use super::read_index::{ConfirmLeadership, READ_TIMEOUT, read_index};
use super::replication::snapshot::Receiver;
use super::replication::{Context, Network, ReadFlag, Server, Traffic, routes};
use super::round_trips::RoundTrips;
use super::shared_query::SharedQuery;
use super::state_machine::StateMachine;
use super::status::{
    HeardLeader, Leadership, RaftStatus, follow_leadership, follow_members, has_everything,
    quorum_age,
};
use super::timing::Timing;
use super::types::{LogId, Raft};
use super::wire;
use crate::peer::{Addresses, Connector, PeerIdentity};
use crate::peer::{NodeId, Peer};
use crate::storage::Pace;

/// A handle on a Raft group. Cheap to clone.
#[derive(Clone)]
pub struct RaftGroup {
    pub(super) raft: Raft<StateMachine>,
    pub(super) log: LogStore,
    pub(super) state_machine: StateMachine,
    pub(super) identity: Arc<PeerIdentity>,
    /// Time in which a member that is there answers a heartbeat, whatever their interval.
    pub(super) answer_time: Duration,
    /// Held during a change of the members.
    pub(super) changes: Arc<tokio::sync::Mutex<()>>,
    pub(super) addresses: Arc<Addresses>,
    pub(super) leadership: Arc<watch::Sender<Leadership>>,
    pub(super) early_election: EarlyElection,
    candidacy: Arc<Candidacy>,
    heard: HeardLeader,
    pub(super) round_trips: Arc<RoundTrips>,
    /// Restarted regularly by a task on Raft's thread.
    pub(super) pulse: Arc<IoTimer>,
    snapshot_pace: Pace,
    /// Receives snapshots of other members.
    pub(super) snapshots: Arc<Receiver>,
    /// True while the state is known to be damaged: no other node gets it.
    pub(super) keeps_state_back: Arc<AtomicBool>,
    /// True while this node takes no entries.
    pub(super) pauses: watch::Sender<bool>,
    traffic: Arc<Traffic>,
    reads: Arc<ReadFlag>,
    pub(super) confirmations: Arc<Confirmations>,
    /// Shares read indexes: the index to read at, and the term.
    read_indexes: SharedQuery<(u64, u64)>,
}

impl RaftGroup {
    /// Starts Raft with the log and the state on disk. Snapshots are received into the directory `incoming`.
    pub async fn start(
        timing: &Timing,
        connector: Arc<Connector>,
        log: LogStore,
        state_machine: StateMachine,
        incoming: PathBuf,
    ) -> Result<Self> {
        let config = Arc::new(timing.openraft_config()?);
        let (context, snapshot_pace) =
            (peer_context(timing, &connector, &log, &state_machine)?, timing.snapshot_pace);
        let Context { traffic, keeps_state_back, candidacy, .. } = context.clone();
        let network = Network::new(context.clone())?;
        let identity = Arc::clone(&connector.identity);
        if let Some(applied) = state_machine.applied_log_id()? {
            log.drop_overwritten(applied)?;
        }
        let compaction = Arc::clone(state_machine.compaction());
        begin_compaction(&compaction, identity.node_id, timing, log.clone()).await?;
        let raft =
            Raft::new(identity.node_id, config, network, log.clone(), state_machine.clone()).await;
        let raft = raft.map_err(raft_failed)?;
        let leadership = Arc::new(watch::Sender::new(Leadership::default()));
        let (heard, round_trips, pulse): (HeardLeader, Arc<RoundTrips>, Arc<IoTimer>) =
            Default::default();
        tokio::spawn(follow_leadership(raft.clone(), heard.clone(), Arc::clone(&leadership)));
        tokio::spawn(follow_members(raft.clone(), Arc::clone(&connector.addresses)));
        tokio::spawn(context.quiet.clone().follow(raft.clone(), timing.election_timeout()));
        tokio::spawn(Arc::clone(&round_trips).measure(raft.clone(), context.clone()));
        tokio::spawn(IoTimer::pulse(Arc::downgrade(&pulse)));
        tokio::spawn(compaction::run(raft.clone(), compaction));
        let contact = Arc::new(LeaderContact::new(timing.election_timeout()));
        let early_election = EarlyElection::start(
            raft.clone(),
            Arc::clone(&connector),
            contact,
            timing.heartbeat_timeout(),
        );
        let snapshots = Arc::new(Receiver::new(incoming, state_machine.directory(), snapshot_pace));
        tokio::spawn(Arc::clone(&snapshots).clear_when_replicating(log.appended()));
        Ok(RaftGroup {
            raft,
            log,
            state_machine,
            identity,
            answer_time: timing.election_timeout() / 2,
            changes: Arc::default(),
            addresses: Arc::clone(&connector.addresses),
            leadership,
            early_election,
            candidacy,
            heard,
            round_trips,
            pulse,
            snapshot_pace,
            snapshots,
            keeps_state_back,
            pauses: watch::Sender::new(false),
            traffic,
            read_indexes: SharedQuery::default(),

            reads: Arc::default(),
            confirmations: Arc::new(Confirmations::new(context, 2 * timing.election_timeout())),
        })
    }

    /// The openraft handle, for the proposer.
    pub fn raft(&self) -> &Raft<StateMachine> {
        &self.raft
    }

    /// The HTTP routes for the other members.
    pub fn routes(&self) -> axum::Router {
        let group = self.clone();
        routes(Server {
            raft: self.raft.clone(),
            log: self.log.clone(),
            candidacy: Arc::clone(&self.candidacy),
            divergence: Arc::clone(&self.state_machine.divergence),
            heard: self.heard.clone(),
            applied: self.state_machine.applied(),
            reads: Arc::clone(&self.reads),
            feed: self.feed().clone(),
            identity: Arc::clone(&self.identity),
            snapshots: Arc::clone(&self.snapshots),
            snapshot_pace: self.snapshot_pace,
            compaction: Arc::clone(self.state_machine.compaction()),
            take_checkpoint: Arc::new(move || group.clone().take_checkpoint().boxed()),
            pauses: self.pauses.subscribe(),
            election: self.early_election.clone(),
            traffic: Arc::clone(&self.traffic),
        })
    }

    /// Number of messages that this node has sent to peers since the start, and their bytes, without
    /// snapshots.
    pub fn traffic(&self) -> (u64, u64) {
        self.traffic.total()
    }

    /// Returns true while large entries arrive from a leader, however slowly.
    pub fn is_receiving(&self) -> bool {
        self.traffic.is_receiving()
    }

    /// Reports the evidence that this node has applied an entry which the leader lacks.
    pub fn divergence(&self) -> watch::Receiver<Option<String>> {
        self.state_machine.divergence.found.subscribe()
    }

    /// The term in which this node leads, with the index of its last entry.
    pub fn log_end_as_leader(&self) -> Option<wire::LogId> {
        // The news of a change of leadership may be late, but the log's term is not.
        let term = self.leadership.borrow().own_term.filter(|own| self.log.term() == Ok(*own))?;
        Some(wire::LogId { term, index: *self.log.appended().borrow() })
    }

    /// Returns a check for the [end of a leader's log](RaftGroup::log_end_as_leader), which must be requested after this call.
    pub fn log_end_check(&self) -> impl FnOnce(NodeId, wire::LogId) {
        let divergence = &self.state_machine.divergence;
        let applied = *divergence.applied.lock();
        let vote = self.log.vote();
        move |leader, end| {
            if let Some((applied, vote)) = applied.zip(vote) {
                divergence.compare_end(applied, vote, leader, end);
            }
        }
    }

    /// Stops leading in favour of a voter, even one that lacks the last entries, and stays out of the election.
    pub async fn resign(&self, to: NodeId) -> Result<()> {
        self.candidacy.abstain();
        self.raft.trigger().transfer_leader(to).await.map_err(raft_failed)
    }

    /// Founds the cluster with these voters. One node does it, once in a cluster's life.
    pub async fn found_cluster(&self, voters: BTreeMap<NodeId, Peer>) -> Result<()> {
        let voters: BTreeMap<_, _> =
            voters.into_iter().map(|(id, peer)| (id, Arc::new(peer))).collect();
        let founded = self.raft.initialize(voters).await;
        founded.map_err(|e| Error::Internal(format!("cluster bootstrap: {e}")))
    }

    /// Returns true if the log holds a membership.
    pub async fn is_founded(&self) -> Result<bool> {
        self.raft.is_initialized().await.map_err(raft_failed)
    }

    /// Asks a majority whether this node still leads. Returns the index to read at, and the term. Only the
    /// leader can do this. All calls that arrive while a question is under way share the next one: reads
    /// here, answers of scripts that wrote nothing, and reads of followers.
    pub async fn read_index(&self) -> Result<(u64, u64)> {
        self.read_indexes.request(self, Self::confirm_with_majority).await
    }

    async fn confirm_with_majority(self) -> Result<(u64, u64)> {
        // A leader whose heartbeats fail can commit nothing, so it must not appear ready.
        if self.read_indexes.overlaps()
            && self.quorum_age().is_some_and(|age| {
                age < self.confirmations.timeout || mutant::is(Mutant::ConfirmationReused)
            })
            && let Some(confirmed) = self.confirmations.read_index(&self.raft).boxed().await
        {
            return Ok(confirmed);
        }
        read_index(self.raft).await
    }

    /// Adapts the confirmation of reads to the round trip to a quorum.
    pub fn note_round_trip(&self, time: Duration) {
        self.read_indexes.set_spacing(question_spacing(time));
    }

    /// Notes that a client reads from this node, which must therefore apply each commit at once.
    pub fn note_read(&self) {
        self.reads.set();
    }

    /// Waits until this node has applied an index.
    pub async fn wait_applied(&self, index: u64) -> Result<()> {
        let mut applied = self.state_machine.applied();
        let reached = applied.wait_for(|applied| *applied >= index);
        match tokio::time::timeout(READ_TIMEOUT, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::NoLeader("the node is shutting down".to_owned())),
            Err(_) => Err(Error::NoLeader(format!("this node has not applied {index} yet"))),
        }
    }

    /// Passes applied commands on to watches.
    pub fn feed(&self) -> &Feed {
        self.state_machine.feed()
    }

    /// Reports the index of the last applied entry, as soon as views hold it.
    pub fn applied_index(&self) -> watch::Receiver<u64> {
        self.state_machine.applied()
    }

    /// Reports the leader, as far as this node knows, and every change.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// Time since a majority last confirmed that this node leads. `None` if it does not lead, or is the only
    /// voter. A leader that is cut off goes on as leader, but can commit nothing; this time shows it.
    pub fn quorum_age(&self) -> Option<Duration> {
        quorum_age(&self.raft.metrics().borrow_watched())
    }

    /// Returns true if this node's state has everything that is committed, because it is the only voter.
    pub fn has_everything(&self) -> bool {
        has_everything(&self.raft.metrics().borrow_watched())
    }

    /// The reason why Raft has stopped for good, if it has.
    pub fn failure(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let state = metrics.borrow_watched().running_state.clone();
        state.err().map(|error| error.to_string())
    }

    /// The status of this node in its group.
    pub fn status(&self) -> RaftStatus {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let applied_index = *self.state_machine.applied().borrow();
        RaftStatus::new(&metrics, applied_index, &self.heard)
    }

    /// Has Raft take little space, with a log of at most so many bytes, or as much as usual again.
    pub fn save_space(&self, log_bytes: Option<u64>) {
        self.state_machine.save_space(log_bytes);
    }

    /// Notes the free space on the disk, which limits how much log is kept for followers that catch up.
    pub fn note_free_space(&self, bytes: u64) {
        self.state_machine.compaction().note_free_space(bytes);
    }

    /// A follower that is still behind, and whose entries this leader had to purge while it was catching up.
    pub fn lost_hold(&self) -> Option<(NodeId, compaction::HoldLimit)> {
        self.state_machine.compaction().lost_hold()
    }

    /// Keeps the log after an index for the backup, within the limits of all holds; `None` ends that.
    pub fn hold_for_backup(&self, after: Option<u64>) {
        self.state_machine.compaction().hold_for_backup(after);
    }

    /// The progress of a snapshot that this node is receiving or verifying.
    pub fn snapshot_progress(&self) -> impl Iterator<Item = Progress> {
        self.snapshots.progress()
    }

    /// Takes a snapshot now and purges the whole log behind it, regardless of the entries that usually stay.
    pub async fn snapshot(&self) -> Result<()> {
        let index = *self.state_machine.applied().borrow();
        let upto = compaction::take_snapshot(&self.raft, index).await?;
        self.state_machine.compaction().force_purge(upto);
        self.raft.trigger().purge_log(upto).await.map_err(raft_failed)
    }

    /// Returns true if the backup, or a follower that is receiving a snapshot, needs an entry up to this index.
    pub fn holds_log(&self, index: u64) -> bool {
        self.state_machine.compaction().oldest_hold().is_some_and(|after| after < index)
    }

    /// Purges the log up to an applied index, and replaces the checkpoint, which has older files.
    pub async fn purge(&self, upto: u64) -> Result<()> {
        compaction::take_snapshot(&self.raft, upto).await?;
        self.state_machine.build_checkpoint().await?;
        self.state_machine.compaction().force_purge(upto);
        self.raft.trigger().purge_log(upto).await.map_err(raft_failed)
    }

    /// Stops Raft. From then on, this node counts for no quorum.
    pub async fn shutdown(&self) -> Result<()> {
        self.pauses.send_replace(true);
        self.raft.shutdown().await.map_err(raft_failed)
    }
}

impl ConfirmLeadership for RaftGroup {
    fn confirm_leadership(&self) -> impl Future<Output = Result<u64>> + Send + 'static {
        let group = self.clone();
        async move { group.read_index().await.map(|(_, term)| term) }
    }
}

/// Tells the compaction what the log holds before anything is applied.
async fn begin_compaction(
    compaction: &Compaction,
    node: NodeId,
    timing: &Timing,
    mut log: LogStore,
) -> Result<()> {
    let state = log.get_log_state().await.map_err(|e| Error::Io(format!("raft log: {e}")))?;
    let index = |log_id: Option<LogId>| log_id.map_or(0, |id| id.index());
    let rules =
        Rules::new(node, timing.snapshot_entries, timing.log_bytes).keeping(timing.keep_entries);
    let (purged, last) = (index(state.last_purged_log_id), index(state.last_log_id));
    compaction.begin(rules, purged, last, log.disk_bytes()?);
    // The entries that are replayed at the start could cause a purge before the backup has said what it needs.
    compaction.hold_for_backup(timing.has_backup.then_some(purged));
    Ok(())
}

fn peer_context(
    timing: &Timing,
    connector: &Arc<Connector>,
    log: &LogStore,
    state_machine: &StateMachine,
) -> Result<Context> {
    Ok(Context {
        quiet: Quiet::default(),
        control: connector.client()?,
        candidacy: Arc::new(Candidacy::new(Arc::clone(log.vote_timer()))),
        connector: Arc::clone(connector),
        snapshot_pace: timing.snapshot_pace,
        compaction: Arc::clone(state_machine.compaction()),
        keeps_state_back: Arc::default(),
        traffic: Arc::default(),
        appended: log.appended(),
    })
}
