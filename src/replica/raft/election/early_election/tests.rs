//! Tests with addresses alone, and with three members in one process, each with a runtime that can end or
//! stall as a process does.

use std::collections::BTreeMap;
use std::sync::mpsc;

use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use super::*;
use crate::peer::{Connector, Peer, PeerIdentity};
use crate::raft::{LogStore, RaftGroup, StateMachine, Timing};
use crate::storage::{DataDir, Pace, State, Tuning};

/// The election timeout. Without early elections a new leader would take this long, and up to twice as long.
const ELECTION: Duration = Duration::from_secs(10);
/// Much less than that, but enough on a busy machine.
const SOON: Duration = Duration::from_secs(5);
/// Time in which all rounds are over.
const ROUNDS_OVER: Duration = Duration::from_millis(1500);

#[tokio::test]
async fn only_a_refused_connection_proves_that_no_process_listens() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    // The connection is never accepted, as by a process that is paused. But the process is there.
    assert!(!refuses(&addr).await);
    drop(listener);
    assert!(refuses(&addr).await);
    assert!(!refuses("no such host").await);
}

#[tokio::test]
async fn process_that_listens_has_not_ended() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    assert!(!has_ended(&addr).await);
    drop(listener);
    assert!(has_ended(&addr).await);
}

/// A member without an HTTP API, in a runtime of its own.
struct Member {
    runtime: Runtime,
    group: RaftGroup,
    log: LogStore,
    listener: tokio::task::JoinHandle<std::io::Result<()>>,
    _data: DataDir,
}

impl Member {
    fn start(dir: &TempDir, id: NodeId, listen: &str, heartbeat_ms: u64) -> Self {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let data = DataDir::open(&dir.path().join(id.to_string())).unwrap();
        let state = Arc::new(State::open(&data, Tuning::default()).unwrap());
        let log = LogStore::open(&data.log()).unwrap();
        let identity = PeerIdentity::new(id, id.to_string(), Some("c".into()), "secret");
        let connector = Arc::new(Connector::new(Arc::new(identity), None));
        let election_ms = ELECTION.as_millis() as u64;
        let timing = Timing {
            has_backup: false,
            heartbeat_ms,
            election_ms,
            snapshot_entries: 1_000,
            log_bytes: 0,
            keep_entries: 1_000,
            snapshot_pace: Pace::default(),
        };
        let (group, listener) = runtime.block_on(async {
            let state_machine = StateMachine::new(state, Arc::new(|_| Ok(()))).unwrap();
            let started =
                RaftGroup::start(&timing, connector, log.clone(), state_machine, data.incoming());
            let group = started.await.unwrap();
            let listener = TcpListener::bind(listen).await.unwrap();
            let listener = tokio::spawn(axum::serve(listener, group.routes()).into_future());
            (group, listener)
        });
        Member { runtime, group, log, listener, _data: data }
    }

    fn stop(self) {
        self.runtime.block_on(self.group.shutdown()).unwrap();
        self.log.close().unwrap();
        drop(self.group);
        self.runtime.shutdown_timeout(SOON);
    }

    /// Ends all tasks at once, as a kill of the process does. Their connections are closed.
    fn kill(self) {
        drop(self.group);
        self.runtime.shutdown_background();
    }

    /// Pauses all tasks until the sender is dropped.
    fn stall(&self) -> mpsc::Sender<()> {
        let (resume, stalled) = mpsc::channel();
        let (began, begins) = mpsc::channel();
        self.runtime.spawn(async move {
            began.send(()).unwrap();
            let _ = stalled.recv();
        });
        begins.recv().unwrap();
        resume
    }

    /// The leader that it knows, and the term.
    fn leader(&self) -> Option<(NodeId, u64)> {
        let status = self.group.status();
        status.leader.map(|leader| (leader, status.term))
    }

    /// Ends a stream of the leader, as if its connection broke.
    fn lose_stream(&self, leader: NodeId) {
        drop(self.group.early_election().begin_stream(leader));
    }

    fn read_index(&self) -> kvdb_core::error::Result<(u64, u64)> {
        self.runtime.block_on(self.group.read_index())
    }
}

fn free_addresses(count: usize) -> Vec<String> {
    std::iter::repeat_with(kvdb_core::testing::free_address).take(count).collect()
}

fn start(dir: &TempDir, listen: &[String], heartbeat_ms: u64) -> BTreeMap<NodeId, Member> {
    (1..).zip(listen).map(|(id, at)| (id, Member::start(dir, id, at, heartbeat_ms))).collect()
}

/// Founds a cluster of all members, which reach each other at these addresses.
fn found(members: &BTreeMap<NodeId, Member>, reached_at: &[String]) {
    let peer = |id: NodeId, peer_addr: &String| {
        let (url, instance) = (String::new(), id.to_string());
        (id, Peer { peer_addr: peer_addr.clone(), url, instance })
    };
    let voters = (1..).zip(reached_at).map(|(id, address)| peer(id, address)).collect();
    members[&1].runtime.block_on(members[&1].group.found_cluster(voters)).unwrap();
    // A follower confirms its leader before it has any entry.
    let has_applied = |member: &Member| member.group.status().applied_index > 0;
    until("all know the members", || members.values().all(has_applied).then_some(()));
    agree(members);
}

/// Waits until all follow the same leader, and it has committed an entry in its term. Returns the leader and
/// the term.
fn agree(members: &BTreeMap<NodeId, Member>) -> (NodeId, u64) {
    until("all follow one leader", || {
        let leaders: Vec<_> = members.values().map(Member::leader).collect();
        let (leader, term) = leaders[0]?;
        let agree = leaders.iter().all(|other| *other == leaders[0]);
        let leads = agree && members[&leader].read_index().is_ok_and(|(_, read)| read == term);
        leads.then_some((leader, term))
    })
}

fn until<T>(what: &str, mut holds: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = holds() {
            return found;
        }
        assert!(begun.elapsed() < 3 * ELECTION, "{what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The last answer on the leader's stream must not count as a new sign of life after the stream has ended.
#[test]
fn leader_whose_process_has_ended_is_replaced_soon_timed() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(3));
    let mut members = start(&dir, &addresses, 100);
    found(&members, &addresses);
    let (old, term) = agree(&members);
    let begun = Instant::now();
    members.remove(&old).unwrap().kill();
    let (leader, new) = until("another leads", || {
        members.values().find_map(Member::leader).filter(|(leader, _)| *leader != old)
    });
    assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
    assert!(leader != old && new > term);
    members.into_values().for_each(Member::stop);
}

#[test]
fn leader_that_dies_while_no_stream_ends_is_replaced_soon_timed() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(3));
    let mut members = start(&dir, &addresses, 100);
    found(&members, &addresses);
    let (old, _) = agree(&members);
    // Streams end and reopen while a new leader looks for the end of each follower's log.
    std::thread::sleep(ROUNDS_OVER);
    let dead = members.remove(&old).unwrap();
    // Silent first, while its port is still open.
    dead.group.raft().runtime_config().heartbeat(false);
    std::thread::sleep(Duration::from_secs(1));
    dead.listener.abort();
    until("the port is closed", || dead.listener.is_finished().then_some(()));
    let (resume, begun) = (dead.stall(), Instant::now());
    until("another leads", || {
        members.values().find_map(Member::leader).filter(|(leader, _)| *leader != old)
    });
    assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
    drop(resume);
    dead.kill();
    members.into_values().for_each(Member::stop);
}

#[test]
fn split_vote_is_resolved_soon_timed() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(3));
    let members = start(&dir, &addresses, 100);
    found(&members, &addresses);
    let log_end = |id: NodeId| members[&id].group.status().last_log_index;
    until("either can win", || (log_end(2) == log_end(3)).then_some(()));
    members.into_values().for_each(Member::stop);
    // Each of two voters becomes a candidate while the other is unreachable, so both have voted for themselves.
    let alone = |id: NodeId| {
        let member = Member::start(&dir, id, "127.0.0.1:0", 100);
        member.runtime.block_on(member.group.raft().trigger().elect(false)).unwrap();
        until("it is a candidate", || (member.group.status().state == "candidate").then_some(()));
        member
    };
    let members: BTreeMap<_, _> = [2, 3].into_iter().map(|id| (id, alone(id))).collect();
    let begun = Instant::now();
    for (member, address) in members.values().zip(&addresses[1..]) {
        let listener = member.runtime.block_on(TcpListener::bind(address)).unwrap();
        member.runtime.spawn(axum::serve(listener, member.group.routes()).into_future());
    }
    agree(&members);
    assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
    members.into_values().for_each(Member::stop);
}

#[test]
fn restarted_cluster_has_a_leader_soon_timed() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(3));
    let members = start(&dir, &addresses, 100);
    found(&members, &addresses);
    let (_, term) = agree(&members);
    members.into_values().for_each(Member::stop);
    let members = start(&dir, &addresses, 100);
    let begun = Instant::now();
    let (_, new) = agree(&members);
    assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
    assert!(new > term, "a restart leads in a term of its own");
    members.into_values().for_each(Member::stop);
}

#[test]
fn paused_leader_is_not_replaced_early_timed() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(3));
    let members = start(&dir, &addresses, 100);
    found(&members, &addresses);
    let (leader, term) = agree(&members);
    let resume = members[&leader].stall();
    let followers = || members.iter().filter(|(id, _)| **id != leader).map(|(_, member)| member);
    followers().for_each(|follower| follower.lose_stream(leader));
    let begun = Instant::now();
    while begun.elapsed() < ROUNDS_OVER {
        assert!(followers().all(|follower| follower.leader() == Some((leader, term))));
        std::thread::sleep(Duration::from_millis(5));
    }
    drop(resume);
    assert_eq!(agree(&members), (leader, term), "the same leader goes on");
    members.into_values().for_each(Member::stop);
}
