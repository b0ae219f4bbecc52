//! The simulated machines, and the loop that advances them. Times are in milliseconds.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fastrand::Rng;
use openraft::async_runtime::WatchReceiver;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use super::clients::Clients;
use super::network::{Network, Port};
use super::observer::Observer;
use super::rare::{Moment, Rare};
use crate::peer::{Connector, HELLO, NodeId, Peer, PeerIdentity, authenticate};
use crate::raft::log::lossy_disk::LossyDisk;
use crate::raft::log::writer::Writer;
use crate::raft::log::{Batch, LogStore, Options};
use crate::raft::{RaftGroup, StateMachine, Timing, applied_entry};
use crate::storage::{DataDir, Pace, State, Tuning};

const TICK: u64 = 5;
/// The nodes ask each other this often where their leader's log ends.
const POLL: u64 = 500;

#[derive(Default)]
pub(super) struct Machine {
    process: Option<Process>,
    pub(super) disk: LossyDisk,
    /// The disk that it had before it got another. What that has synced still counts for a commit.
    earlier_disk: LossyDisk,
    /// Tells its data directory from an earlier one.
    generation: u64,
    state: Option<(Arc<State>, DataDir, TempDir)>,
    pub(super) sync_max: u64,
    pub(super) paused_until: u64,
    /// The last term in which it has acted on its vote.
    voted: u64,
}

struct Process {
    runtime: Runtime,
    group: Arc<OnceLock<RaftGroup>>,
    log: LogStore,
    writer: Writer,
    /// The batch that is being synced, the end of that, and its term.
    syncing: Option<(Batch, u64, u64)>,
    synced_term: u64,
    /// True once its log has met an error of the disk.
    has_failed: bool,
    ran_until: u64,
    checked: u64,
}

/// Counts the changes of the members at all nodes, so that one can tell whether another has overlapped it.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) begun: AtomicU64,
    pub(super) ended: AtomicU64,
}

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) machines: BTreeMap<NodeId, Machine>,
    pub(super) network: Network,
    /// The machines that were replaced.
    pub(super) retired: BTreeMap<NodeId, Machine>,
    pub(super) observer: Observer,
    pub(super) clients: Clients,
    pub(super) changes: Arc<Changes>,
    /// True once voters have forgotten what they had acknowledged. Nodes may then disagree, until they notice it.
    pub(super) has_lost_history: bool,
    pub(super) random: Rng,
    pub(super) now: u64,
    pub(super) election_ms: u64,
    /// True if reads are confirmed as they are between regions.
    pub(super) is_distant: bool,
    /// The chance of a write at each leader in each tick, and that of a read.
    pub(super) load: f32,
}

fn empty_state() -> (Arc<State>, DataDir, tempfile::TempDir) {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let data = DataDir::open(dir.path()).unwrap();
    (Arc::new(State::open(&data, Tuning::default()).unwrap()), data, dir)
}

fn timing(election_ms: u64) -> Timing {
    Timing {
        heartbeat_ms: 100,
        election_ms,
        snapshot_entries: 1 << 40,
        log_bytes: 0,
        keep_entries: 1 << 40,
        snapshot_pace: Pace::default(),
        has_backup: false,
    }
}

impl Cluster {
    pub(super) fn trace(&self, event: std::fmt::Arguments<'_>) {
        let (checksum, writes) = (
            self.network.0.lock().checksum as u16,
            self.clients.outcomes.lock().acknowledged.len(),
        );
        println!("{:>6} ms  {checksum:04x} {writes:>4} writes  {event}", self.now);
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.machines.keys().copied().collect()
    }

    pub(super) fn machine(&mut self, id: NodeId) -> &mut Machine {
        self.machines.entry(id).or_default()
    }

    pub(super) fn peer(&self, id: NodeId) -> Peer {
        let successors = &self.network.0.lock().successors;
        let port = successors.iter().find(|(_, own)| **own == id).map_or(id, |(port, _)| *port);
        let instance = format!("{id}-{}", self.machines[&id].generation);
        Peer { peer_addr: format!("127.0.0.1:{port}"), url: String::new(), instance }
    }

    pub(super) fn state(&self, id: NodeId) -> &Arc<State> {
        &self.machines[&id].state.as_ref().unwrap().0
    }

    /// Gives a stopped node an old copy of its disk, or else an empty one.
    pub(super) fn replace_disk(&mut self, id: NodeId, copy: Option<LossyDisk>) {
        let (kind, rare) =
            if copy.is_some() { ("an old", Rare::OldDisk) } else { ("an empty", Rare::EmptyDisk) };
        self.trace(format_args!("fault: node {id} gets {kind} disk"));
        rare.note();
        let machine = self.machine(id);
        machine.generation += u64::from(copy.is_none());
        machine.earlier_disk = std::mem::replace(&mut machine.disk, copy.unwrap_or_default());
        (machine.state, machine.voted) = (None, 0);
    }

    pub(super) fn has_failed(&self, id: NodeId) -> bool {
        self.machines[&id].process.as_ref().is_some_and(|process| process.has_failed)
    }

    pub(super) fn group(&self, id: NodeId) -> Option<&RaftGroup> {
        self.machines[&id].process.as_ref()?.group.get()
    }

    /// The newest term in which a running node believes that it leads, and that node.
    pub(super) fn leader(&self) -> Option<(u64, NodeId)> {
        self.machines
            .keys()
            .filter(|id| !self.has_failed(**id))
            .filter_map(|id| Some((self.group(*id)?.leadership.borrow().own_term?, *id)))
            .max()
    }

    /// The nodes that are waiting for a sync, or only for that of a vote.
    pub(super) fn syncing(&self, only_votes: bool) -> Vec<NodeId> {
        let waits = |own: &Process| {
            own.syncing.as_ref().is_some_and(|(.., term)| !only_votes || *term > own.synced_term)
        };
        self.ids()
            .into_iter()
            .filter(|id| self.machines[id].process.as_ref().is_some_and(waits))
            .collect()
    }

    pub(super) fn spawn<F: Future<Output: Send> + Send + 'static>(
        &self,
        id: NodeId,
        work: impl FnOnce(RaftGroup) -> F,
    ) {
        if let (Some(process), Some(group)) = (&self.machines[&id].process, self.group(id)) {
            process.runtime.spawn(work(group.clone()));
        }
    }

    /// Starts a node unless it is running. One whose log has failed is restarted, as a supervisor would do it.
    pub(super) fn start(&mut self, id: NodeId) {
        self.machine(id).disk.stop_after(None);
        if self.has_failed(id) {
            let cuts_power = self.random.bool();
            self.crash(id, cuts_power);
        }
        if self.machine(id).process.is_some() {
            return;
        }
        self.trace(format_args!("node {id} starts"));
        let instance = self.peer(id).instance;
        let (machine, network) = (self.machines.get_mut(&id).unwrap(), self.network.clone());
        let options = Options { segment_bytes: 4096, cache_bytes: 1024, read_bytes: 1024 };
        let (log, writer) =
            LogStore::open_on(Arc::new(machine.disk.clone()), Path::new("/log"), options).unwrap();
        let synced_term = log.term().unwrap();
        assert!(
            synced_term >= machine.voted,
            "node {id} has forgotten its vote of term {}",
            machine.voted
        );
        // A state that is ahead of its log would lead to a snapshot, so that one is always lost.
        let is_in_log = |state: &State| {
            applied_entry(&state.latest()).unwrap().is_none_or(|last| log.holds(last).unwrap())
        };
        machine.state.take_if(|(state, ..)| self.random.u8(..4) > 0 || !is_in_log(state));
        let (state, data, _) = machine.state.get_or_insert_with(empty_state);
        let state_machine = StateMachine::new(Arc::clone(state), Arc::new(|_| Ok(()))).unwrap();
        // Raft would take this checkpoint on another thread when it starts, and the run would not repeat.
        if synced_term > 0 {
            Builder::new_current_thread()
                .build()
                .unwrap()
                .block_on(state_machine.build_checkpoint())
                .unwrap();
        }
        let mut connector = Connector::new(
            Arc::new(PeerIdentity::new(id, instance, Some("c".into()), "secret")),
            None,
        );
        connector.link = Box::new(Port(network.clone(), id));
        let timing = timing(self.election_ms);
        let runtime =
            Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let (group, round_trip) =
            (Arc::<OnceLock<_>>::default(), Duration::from_millis(32) * self.is_distant.into());
        let (started, own_log, incoming) = (Arc::clone(&group), log.clone(), data.incoming());
        network.0.lock().off.remove(&id);
        runtime.spawn(async move {
            // As in a running cluster. Below the floor, each vote would wait for a check of the version.
            connector.identity.set_cluster_version(kvdb_rows::version::VERSION);
            let hello = hello_route(&connector);
            let group =
                RaftGroup::start(&timing, connector.into(), own_log, state_machine, incoming);
            let group = group.await.unwrap();
            group.note_round_trip(round_trip);
            let server = (tokio::runtime::Handle::current(), group.routes().route(HELLO, hello));
            network.0.lock().servers.insert(id, server);
            started.get_or_init(|| group);
        });
        machine.process = Some(Process {
            runtime,
            group,
            log,
            writer,
            syncing: None,
            synced_term,
            has_failed: false,
            ran_until: self.now,
            checked: 0,
        });
    }

    /// Ends a node's process anywhere in its pending write, and perhaps cuts the power too.
    pub(super) fn crash(&mut self, id: NodeId, cuts_power: bool) {
        self.trace(format_args!(
            "fault: node {id} {}",
            if cuts_power { "loses power" } else { "is killed" }
        ));
        let (machine, _server) =
            (self.machines.get_mut(&id).unwrap(), self.network.0.lock().servers.remove(&id));
        if let Some(Process { mut writer, syncing: Some((batch, ..)), .. }) = machine.process.take()
        {
            machine.disk.stop_after(Some(self.random.usize(..4)));
            _ = writer.commit(batch);
            machine.disk.stop_after(None);
        }
        if cuts_power {
            machine.disk.cut_power(&mut self.random);
            self.network.0.lock().off.insert(id);
        }
    }

    /// Runs until a condition holds, and returns false if the time ends first.
    pub(super) fn run_until(&mut self, time: u64, holds: impl Fn(&Self) -> bool) -> bool {
        (0..time / TICK).any(|_| {
            self.now += TICK;
            self.network.deliver(self.now, &mut self.random);
            for id in self.ids() {
                self.call(id);
                self.advance(id);
                self.observe(id);
            }
            self.check_synced();
            if self.now.is_multiple_of(POLL) {
                self.compare_log_ends();
            }
            holds(self)
        })
    }

    pub(super) fn run(&mut self, time: u64) {
        self.run_until(time, |_| false);
    }

    /// A node that runs and is not paused.
    fn awake(&self, id: NodeId) -> Option<&RaftGroup> {
        self.group(id).filter(|_| self.machines[&id].paused_until <= self.now)
    }

    /// Sends reads and writes to a node that believes that it leads, and most of them when it may be wrong.
    fn call(&mut self, id: NodeId) -> Option<()> {
        let (group, state) = (self.awake(id)?.clone(), Arc::clone(self.state(id)));
        let term = group.leadership.borrow().own_term.filter(|_| self.load > 0.0)?;
        let process = self.machines[&id].process.as_ref()?;
        let (runtime, has_paused) =
            (process.runtime.handle().clone(), process.ran_until + TICK < self.now);
        let (_context, moment) = (runtime.enter(), self.observer.moment(&group, &state, term));
        let chance = match moment {
            _ if has_paused => 1.0,
            Some(Moment::NewLeader | Moment::ChangeOfMembers) => 0.25,
            Some(Moment::DeposedLeader) | None => self.load,
        };
        if self.random.f32() < chance {
            let commands = if self.random.u8(..4) == 0 { self.random.usize(2..5) } else { 1 };
            self.clients.write(&group, &state, term, commands);
            moment.map(Rare::Write).into_iter().for_each(Rare::note);
        }
        if self.random.f32() < chance && !self.has_lost_history {
            let asks_voters = self.is_distant && moment.is_some() && self.random.bool();
            self.clients.read(group, state, term, self.observer.applied(), asks_voters);
            let read = if self.is_distant { Rare::DistantRead } else { Rare::NearRead };
            moment.map(read).into_iter().for_each(Rare::note);
        }
        Some(())
    }

    /// Runs a node's tasks and its log's writer for one tick.
    fn advance(&mut self, id: NodeId) -> Option<()> {
        let machine =
            self.machines.get_mut(&id).filter(|machine| machine.paused_until <= self.now)?;
        let process = machine.process.as_mut()?;
        let missed = self.now - TICK - std::mem::replace(&mut process.ran_until, self.now);
        process.runtime.block_on(async {
            if missed > 0 {
                tokio::time::advance(Duration::from_millis(missed)).await;
            }
            if let Some((batch, _, term)) = process.syncing.take_if(|(_, end, _)| *end <= self.now)
            {
                match process.writer.commit(batch) {
                    Ok(()) => process.synced_term = term,
                    Err(error) => {
                        assert!(machine.disk.has_stopped(), "node {id}: {error}");
                        // The disk works again, and the node must not go on as if nothing had happened.
                        machine.disk.stop_after(None);
                        process.writer.fail(&error);
                        process.has_failed = true;
                        Rare::LogError.note();
                    }
                }
            }
            tokio::time::sleep(Duration::from_millis(TICK)).await;
        });
        let _context = process.runtime.handle().enter();
        if process.syncing.is_none() && !process.has_failed {
            let end = self.now + self.random.u64(machine.sync_max / 2..=machine.sync_max);
            process.syncing =
                process.writer.take().map(|batch| (batch, end, process.log.term().unwrap()));
        }
        Some(())
    }

    fn observe(&mut self, id: NodeId) -> Option<()> {
        let machine = self.machines.get_mut(&id)?;
        let (process, (state, ..)) = (machine.process.as_mut()?, machine.state.as_ref()?);
        let group = process.group.get().filter(|_| !process.has_failed)?;
        machine.voted =
            machine.voted.max(group.raft.metrics().borrow_watched().vote.leader_id.term);
        if self.has_lost_history {
            return None;
        }
        self.observer.check_applied(id, group, state, &mut process.checked);
        let term = group.leadership.borrow().own_term?;
        self.observer
            .check_leader(id, group, term)
            .then(|| self.trace(format_args!("node {id} leads term {term}")))
    }

    /// Checks that the writes which this tick has acknowledged would survive a power cut of all machines.
    fn check_synced(&self) {
        let unchecked = std::mem::take(&mut self.clients.outcomes.lock().unchecked);
        for (command, since) in unchecked.into_iter().filter(|_| !self.has_lost_history) {
            let has_synced = |id| {
                let machine = self.machines.get(&id).unwrap_or_else(|| &self.retired[&id]);
                machine.disk.has_synced(&command) || machine.earlier_disk.has_synced(&command)
            };
            assert!(
                self.observer.is_quorum(since, has_synced),
                "an acknowledged write is not synced on a majority"
            );
        }
    }

    /// Does what the nodes' polls of each other do outside the replica.
    fn compare_log_ends(&self) {
        let awake = || self.machines.keys().filter_map(|id| Some((*id, self.awake(*id)?)));
        for (leader, group) in awake() {
            let Some(end) = group.log_end_as_leader() else { continue };
            let net = self.network.0.lock();
            for (_, member) in awake().filter(|(id, _)| !net.is_cut(*id, leader)) {
                member.log_end_check()(leader, end);
            }
        }
    }
}

/// Responds with the node's version, without which no leader sends it entries.
fn hello_route(connector: &Connector) -> axum::routing::MethodRouter {
    let layer = axum::middleware::from_fn_with_state(Arc::clone(&connector.identity), authenticate);
    axum::routing::post(async || ()).layer(layer)
}
