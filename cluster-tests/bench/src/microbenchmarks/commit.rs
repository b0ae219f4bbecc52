//! Commits commands on three nodes: Raft's work on each, the messages between them, and the outcomes.
//!
//! The Raft tasks of all nodes run on the calling thread, so their instructions are counted together. The threads that write
//! the logs are not. The commands have no effect: other microbenchmarks count what it costs to apply them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster_tests::location::free_port;
use kvdb_node::config::{Config, Options, OwnId};
use kvdb_node::member::Node;
use kvdb_replica::raft::{Proposal, ProposalOutcome, Proposer};
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::CommandId;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use super::fixture;
use super::microbenchmark::Routine;

/// Maximum time for a leader to become ready, also under callgrind, which makes it fifty times slower.
const READY_TIME: Duration = Duration::from_secs(120);
/// Time between two looks at the nodes.
const READY_LOOK: Duration = Duration::from_millis(10);
const NODES: u64 = 3;
/// Periodic tasks run on the counted thread, so a slower machine would add more of their instructions to each commit.
const RARE_TASKS: &str = "members=1h,clocks=1h,integrity=1h,raft=1h,removal=1h,joint-membership=1h,state-age=1h,\
    expiry=1h,idempotency-filter=1h,reclaim=1h,disk=1h,voter-disks=1h,compaction=1h,\
    address=1h,backfill=1h,live=1h,handover=1h,disk-stall=1h";

struct Cluster {
    proposer: Proposer,
    payload: Bytes,
    nodes: Vec<Node>,
    raft: Runtime,
    /// Serves clients, of which there are none.
    _clients: Runtime,
    _directory: tempfile::TempDir,
}

impl Cluster {
    fn start() -> Result<Self> {
        // In memory: the time of a sync decides which events Raft handles together.
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
        let raft = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let clients =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let peers: Vec<String> = (0..NODES).map(|_| format!("127.0.0.1:{}", free_port())).collect();
        let mut nodes = Vec::new();
        for (id, peer) in (1..).zip(&peers) {
            let (Ok(join), Ok(secret)) = (peers.join(",").parse(), "secret".parse());
            let options = Options {
                node_id: Some(OwnId::Given(id)),
                data: Some(directory.path().join(format!("{id}"))),
                listen: Some("127.0.0.1:0".to_owned()),
                peer_listen: Some(peer.clone()),
                join: Some(join),
                cluster_secret: Some(secret),
                executor_threads: Some(1),
                // Callgrind makes a node so slow that others would take it for dead.
                election_ms: Some(5000),
                heartbeat_ms: Some(1000),
                task_intervals: Some(RARE_TASKS.to_owned()),
                ..Options::default()
            };
            let config = Config::settle(options, Options::default())?;
            nodes.push(raft.block_on(Node::start(&config, clients.handle().clone()))?);
        }
        let leader = raft.block_on(leader(&nodes))?;
        let proposer = {
            let _inside = raft.enter();
            // Outcomes are reported on this thread, too.
            Proposer::new(leader.database().raft().raft().clone(), raft.handle().clone())
        };
        let command = fixture::command(
            0,
            CommandId::default(),
            vec![fixture::write(&fixture::key(17)?, fixture::value())?],
        );
        let payload = encoding::encode(&command)?.into();
        Ok(Cluster { proposer, payload, nodes, raft, _clients: clients, _directory: directory })
    }

    /// Commits commands together, and waits until all nodes have applied them.
    fn commit(&self, commands: usize) {
        let (sender, mut outcomes) = mpsc::unbounded_channel();
        self.raft.block_on(async {
            let proposal = |_| {
                let sender = sender.clone();
                let done = Box::new(move |outcome| drop(sender.send(outcome)));
                Proposal { payload: self.payload.clone(), done }
            };
            self.proposer.propose((0..commands).map(proposal).collect());
            for _ in 0..commands {
                let outcome = outcomes.recv().await;
                // There is no such bucket.
                assert_eq!(outcome, Some(ProposalOutcome::Conflict));
            }
            // Otherwise timing decides if the followers learn of this commit in a message of its own, or with the next entry.
            let applied = || self.nodes.iter().map(|node| node.database().raft().applied_index());
            let last = applied().map(|index| *index.borrow()).max().unwrap_or_default();
            for mut index in applied() {
                index.wait_for(|index| *index >= last).await.expect("the node runs");
            }
        });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &self.nodes {
            // The directory is deleted next, so an error does not matter.
            let _ = self.raft.block_on(node.shutdown());
        }
    }
}

async fn leader(nodes: &[Node]) -> Result<&Node> {
    let begun = Instant::now();
    while begun.elapsed() < READY_TIME {
        let mut ready = nodes.iter().filter(|node| node.database().is_ready_leader());
        let followers = nodes.iter().filter(|node| node.is_ready()).count();
        if let Some(leader) = ready.next()
            && followers == nodes.len()
        {
            return Ok(leader);
        }
        tokio::time::sleep(READY_LOOK).await;
    }
    Err(Error::NoLeader("the nodes do not get ready".to_owned()))
}

fn committing(commands: usize) -> Result<Routine> {
    let cluster = Cluster::start()?;
    Ok(Routine::new(move || cluster.commit(commands)))
}

pub(super) fn one() -> Result<Routine> {
    committing(1)
}

pub(super) fn batch() -> Result<Routine> {
    committing(super::BATCH)
}
