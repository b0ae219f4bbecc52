//! A replica with a real log and a real state.

use std::sync::Arc;
use std::time::Duration;

use axum::middleware::from_fn_with_state;
use axum::routing::post;
use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{
    BucketMeta, Command, CommandId, DIRECTORY, Effect, Get, Row, Table, Write, store,
};
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::network::Network;
use super::until;
use crate::peer::{Connector, HELLO, NodeId, Peer, PeerIdentity, authenticate};
use crate::raft::log::{self, LogStore};
use crate::raft::replication::CHECKPOINT;
use crate::raft::{
    BeforeVersion, Proposal, ProposalOutcome, Proposer, RaftGroup, StateMachine, Timing,
};
use crate::storage::{DataDir, Pace, State, Tuning};

/// Without elections, snapshots and purges.
pub(super) fn timing() -> Timing {
    Timing {
        heartbeat_ms: 20,
        election_ms: 600_000,
        snapshot_entries: 1 << 40,
        log_bytes: 0,
        keep_entries: 1 << 40,
        snapshot_pace: Pace::default(),
        has_backup: false,
    }
}

pub(super) fn peer(id: NodeId) -> Peer {
    Peer {
        peer_addr: format!("127.0.0.1:{id}"),
        url: String::new(),
        instance: format!("disk-{id}"),
    }
}

pub(super) fn meta(state: &(impl Get + ?Sized)) -> BucketMeta {
    store::meta(state, DIRECTORY).unwrap().unwrap()
}

/// Random bytes, which a table file cannot compress.
pub(super) fn row(name: &str, bytes: usize) -> Write {
    let value = std::iter::repeat_with(|| fastrand::u8(..)).take(bytes).collect::<Bytes>();
    Write { row: Row::named(Table::Unserved, name), value: Some(value) }
}

pub(super) fn version_row(version: u32) -> Write {
    Write { row: Row::cluster_version(), value: Some(version.to_string().into()) }
}

/// The files and the open state of a node, which outlast a restart.
pub(super) struct Disk {
    pub(super) state: Arc<State>,
    /// The versions for which the node has prepared. It refuses those after 99.
    pub(super) versions: Arc<Mutex<Vec<u32>>>,
    pub(super) data: DataDir,
    pub(super) folder: TempDir,
}

impl Disk {
    pub(super) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let data = DataDir::open(folder.path()).unwrap();
        let state = Arc::new(State::open(&data, Tuning::default()).unwrap());
        Disk { state, versions: Arc::default(), data, folder }
    }

    pub(super) fn open_log(&self) -> LogStore {
        let options = log::Options { segment_bytes: 4096, cache_bytes: 1024, read_bytes: 4096 };
        LogStore::open_with(&self.data.log(), options).unwrap()
    }

    fn before_version(&self) -> BeforeVersion {
        let versions = Arc::clone(&self.versions);
        Arc::new(move |version| {
            versions.lock().push(version);
            if version > 99 { Err(Error::invalid("unknown version")) } else { Ok(()) }
        })
    }
}

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) group: RaftGroup,
    pub(super) connector: Arc<Connector>,
    pub(super) network: Network,
    pub(super) disk: Disk,
}

impl Node {
    pub(super) async fn start(id: NodeId, network: &Network, timing: &Timing, disk: Disk) -> Self {
        let identity = PeerIdentity::new(id, peer(id).instance, Some("c".into()), "secret");
        let mut connector = Connector::new(Arc::new(identity), None);
        connector.link = Box::new(network.clone());
        let connector = Arc::new(connector);
        let machine = StateMachine::new(Arc::clone(&disk.state), disk.before_version()).unwrap();
        let (log, incoming) = (disk.open_log(), disk.data.incoming());
        let group = RaftGroup::start(timing, Arc::clone(&connector), log, machine, incoming);
        let group = group.await.unwrap();
        let layer = from_fn_with_state(Arc::clone(&connector.identity), authenticate);
        let routes = group.routes().route(HELLO, post(async || ()).layer(layer));
        network.routes.lock().insert(id, routes);
        Node { id, group, connector, network: network.clone(), disk }
    }

    /// Founds a cluster in which node 1 is the only voter. That node leads whatever happens to the others.
    pub(super) async fn leader(timing: &Timing) -> Self {
        let node = Node::start(1, &Network::default(), timing, Disk::new()).await;
        node.group.found_cluster([(1, peer(1))].into()).await.unwrap();
        node.leads().await;
        node
    }

    /// Waits until this node has applied an entry as the leader, and returns its term.
    pub(super) async fn leads(&self) -> u64 {
        until("the node leads", || self.group.leadership().borrow().own_term.is_some()).await;
        self.group.append_nothing().await.unwrap();
        self.group.leadership().borrow().own_term.unwrap()
    }

    /// Adds a learner with an empty disk, without waiting for it.
    pub(super) async fn add(&self, id: NodeId) -> Node {
        let node = Node::start(id, &self.network, &timing(), Disk::new()).await;
        self.group.add_learner(id, peer(id)).await.unwrap();
        node
    }

    pub(super) async fn add_voter(&self, id: NodeId) -> Node {
        let node = self.add(id).await;
        node.catches_up(self).await;
        // A promotion is refused if its learner is slow to respond, as on a busy machine.
        let voters = openraft::ChangeMembers::AddVoterIds([id].into());
        self.group.raft.change_membership(voters, false).await.unwrap();
        until("the node knows its role", || node.group.member(id).unwrap().voter).await;
        node
    }

    pub(super) async fn stop(self) -> Disk {
        self.network.routes.lock().remove(&self.id);
        self.group.shutdown().await.unwrap();
        self.group.log.close().unwrap();
        self.disk
    }

    pub(super) async fn restart(self, timing: &Timing) -> Self {
        let (id, network) = (self.id, self.network.clone());
        Node::start(id, &network, timing, self.stop().await).await
    }

    pub(super) fn applied(&self) -> u64 {
        *self.group.applied_index().borrow()
    }

    pub(super) fn meta(&self) -> BucketMeta {
        meta(&*self.disk.state.view())
    }

    /// The command with which this leader would write some rows next.
    pub(super) fn command(&self, writes: Vec<Write>) -> Command {
        let id = CommandId { term: self.group.status().term, seq: self.applied() };
        let (prev, effect) = (self.meta().head, Effect::Write(writes));
        Command { bucket: DIRECTORY, prev, id, effect, ..Command::nothing() }
    }

    pub(super) async fn propose(&self, command: &Command) -> ProposalOutcome {
        let (report, outcome) = oneshot::channel();
        let payload = encoding::encode(command).unwrap().into();
        let proposal = Proposal { payload, done: Box::new(|outcome| _ = report.send(outcome)) };
        Proposer::new(self.group.raft().clone(), Handle::current()).propose(vec![proposal]);
        outcome.await.unwrap()
    }

    pub(super) async fn write(&self, write: Write) {
        let outcome = self.propose(&self.command(vec![write])).await;
        assert_eq!(outcome, ProposalOutcome::Applied { revision: self.meta().revision });
    }

    /// Writes so many rows of a size, each with an entry of its own.
    pub(super) async fn fill(&self, entries: u64, bytes: usize) {
        for _ in 0..entries {
            self.write(row(&self.applied().to_string(), bytes)).await;
        }
    }

    /// Takes a snapshot, and waits until the whole log is purged.
    pub(super) async fn purge_all(&self) {
        let applied = self.applied();
        self.group.snapshot().await.unwrap();
        until("the log is purged", || self.group.status().purged_index >= applied).await;
    }

    /// Waits until this node has exactly the leader's rows.
    pub(super) async fn catches_up(&self, leader: &Node) {
        until("the node catches up", || self.applied() == leader.applied()).await;
        // Raft publishes the members and the leader from its own task, possibly after the entries are applied.
        let (metrics, applied) = (self.group.raft.metrics(), self.applied());
        let published = || metrics.borrow_watched().last_applied.map_or(0, |last| last.index);
        until("Raft reports the entries as applied", || published() >= applied).await;
        assert_eq!(self.meta(), leader.meta());
        store::verify(&*self.disk.state.view()).unwrap();
    }

    pub(super) async fn post(&self, to: NodeId, path: &str) -> reqwest::RequestBuilder {
        let client = self.connector.client().unwrap();
        let request = self.connector.post(&client, to, &peer(to).instance, path).await.unwrap();
        request.timeout(Duration::from_secs(60))
    }

    pub(super) async fn send(&self, request: reqwest::RequestBuilder) -> Result<reqwest::Response> {
        let response = self.connector.link.send(request).await.unwrap();
        match response.status().is_success() {
            true => Ok(response),
            false => Err(Error::NoLeader(response.text().await.unwrap())),
        }
    }

    /// Downloads a checkpoint from another member.
    pub(super) async fn checkpoint_of(&self, id: NodeId) -> Result<Bytes> {
        Ok(self.send(self.post(id, CHECKPOINT).await).await?.bytes().await.unwrap())
    }

    /// Replaces this node's state by a checkpoint, once that has arrived.
    pub(super) async fn replace_state(
        &self,
        checkpoint: impl Future<Output = Result<Bytes>>,
    ) -> Result<u64> {
        let body = |bytes| futures::stream::iter([Ok::<_, Error>(bytes)]);
        self.group.replace_state(async { Ok((Default::default(), body(checkpoint.await?))) }).await
    }
}
