//! Rows with a delay between the nodes. Clients are beside their node, and `MS` is the round trip in milliseconds.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use cluster_tests::launch::{BENCH_KEEP_ENTRIES, CLUSTER_SECRET, Launch};
use cluster_tests::relay::{Link, Relay};
use cluster_tests::status::Status;
use cluster_tests::wait::holds;
use kvdb::cli::bench::generator::Plan;

use super::row::{Measured, Row};
use crate::clients::Operation;
use crate::clients::kvdb_http::VALUES;
use crate::databases::etcd::EtcdCluster;
use crate::databases::kvdb::{KvdbCluster, place};
use crate::databases::{DatabaseCluster, Dataset, READY, ValueKind, wait_for};
use crate::load::{run_etcd_load, run_kvdb_load};
use crate::settings::{CLIENTS, KEYS};
use crate::stats::Direction::{AtLeast, AtMost, Reported};
use crate::stats::{Summary, format_figure};
use crate::testbed::Testbed;

/// At 100 ms, this allows 1.15 round trips where etcd needs 1.06.
const WRITERS_TARGET: f64 = 1.08;
const SNAPSHOT_VALUE_BYTES: usize = 1024;
const SNAPSHOT_ROUNDS_MAX: usize = 3;
const SNAPSHOT_TIME_MAX: Duration = Duration::from_secs(600);

pub(super) const SNAPSHOT: Row = Row {
    name: "snapshot-80-ms",
    what: "a new node receives and installs a snapshot; 80 ms round trip",
    peer: "KVdb: without delay",
    unit: "MiB/s",
    direction: AtLeast,
    target: 0.7,
    measure: snapshot,
};

pub(super) const fn put<const MS: u64>(name: &'static str, what: &'static str) -> Row {
    beside_etcd(name, what, |testbed| latency(testbed, MS, 1, Operation::Put(KEYS), 0))
}

pub(super) const fn get<const MS: u64>(name: &'static str, what: &'static str) -> Row {
    beside_etcd(name, what, |testbed| latency(testbed, MS, 1, Operation::Get(KEYS), 0))
}

pub(super) const fn writers<const MS: u64>(name: &'static str, what: &'static str) -> Row {
    let row =
        beside_etcd(name, what, |testbed| latency(testbed, MS, CLIENTS, Operation::Put(KEYS), 0));
    Row { direction: AtMost, target: WRITERS_TARGET, ..row }
}

pub(super) const FOLLOWER_READERS: Row = beside_etcd(
    "follower-100-ms",
    "median linearizable GET at a follower, 16 clients; 100 ms round trip",
    |testbed| latency(testbed, 100, 16, Operation::Get(KEYS), 1),
);

fn url_of(cluster: &mut dyn DatabaseCluster, node: usize) -> Result<Vec<String>, String> {
    Ok(Vec::from_iter(cluster.urls().into_iter().cycle().nth(cluster.leader()? + node)))
}

const fn beside_etcd(
    name: &'static str,
    what: &'static str,
    measure: fn(&mut Testbed) -> Result<Measured, String>,
) -> Row {
    Row { name, what, peer: "etcd gRPC", unit: "ms", direction: Reported, target: 0.0, measure }
}

/// `node` counts from the leader.
fn latency(
    testbed: &mut Testbed,
    round_trip_ms: u64,
    clients: usize,
    operation: Operation,
    node: usize,
) -> Result<Measured, String> {
    testbed.clear();
    let runtime = testbed.runtime.handle().clone();
    let (our_relay, etcd_relay) = (Relay::new(&runtime), Relay::new(&runtime));
    let mut ours = testbed.start_kvdb("distance", &Launch::of(3).relay(&our_relay))?;
    let dir = testbed.run_dir.create("etcd-distance")?;
    let mut etcd = EtcdCluster::start(&runtime, &dir, Some(&etcd_relay))?;
    let data = Dataset::values(VALUES, 0..KEYS);
    ours.insert(&data)?;
    etcd.insert(&data)?;
    for relay in [&our_relay, &etcd_relay] {
        relay.set_all(Link::delayed(Duration::from_millis(round_trip_ms)));
    }
    let (rounds, plan) = (testbed.settings.rounds, testbed.settings.closed(clients));
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| {
            let report =
                run_kvdb_load(&plan, &url_of(&mut ours, node)?, testbed.seed(), operation)?;
            Ok(report.quantile_ms(0.5))
        },
        |testbed| {
            let report = run_etcd_load(&plan, url_of(&mut etcd, node)?, testbed.seed(), operation)?;
            Ok(report.quantile_ms(0.5))
        },
    )?;
    let medians = Summary::of(&rounds);
    let trips = |ms: f64| format_figure(ms / round_trip_ms as f64);
    let note = format!("{} round trips; etcd {}", trips(medians.ours), trips(medians.peer));
    Ok(Measured { rounds, note })
}

fn snapshot(testbed: &mut Testbed) -> Result<Measured, String> {
    let relay = Relay::new(testbed.runtime.handle());
    let launch = Launch::of(3).keep_entries(BENCH_KEEP_ENTRIES).relay(&relay);
    let keys: u64 = testbed.settings.scaled(1 << 20, 1 << 16);
    let ours = start_with_purged_log(testbed, &launch, keys)?;
    let mebibytes = (keys * SNAPSHOT_VALUE_BYTES as u64) >> 20;
    let source = RefCell::new(SnapshotSource { ours, relay, last_id: 3 });
    let rounds = testbed.settings.rounds.min(SNAPSHOT_ROUNDS_MAX);
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| source.borrow_mut().send(testbed, Link::delayed(Duration::from_millis(80))),
        |testbed| source.borrow_mut().send(testbed, Link::default()),
    )?;
    Ok(Measured { rounds, note: format!("{mebibytes} MiB of values; both sides use the relay") })
}

/// Starts and fills a cluster, and waits until a snapshot has replaced the log of every node that may lead.
fn start_with_purged_log(
    testbed: &mut Testbed,
    launch: &Launch,
    keys: u64,
) -> Result<KvdbCluster, String> {
    testbed.clear();
    let mut ours = testbed.start_kvdb("snapshot", launch)?;
    let kind = ValueKind::Random(SNAPSHOT_VALUE_BYTES);
    ours.insert(&Dataset { bucket: VALUES, keys: 0..keys, kind })?;
    ours.settle()?;
    // The first seconds after loading are slow, so they must not be measured.
    let duration = testbed.settings.scaled(Duration::from_secs(10), Duration::from_millis(500));
    let warmup = Plan { duration, ..testbed.settings.closed(CLIENTS) };
    run_kvdb_load(&warmup, &ours.leader_url()?, testbed.seed(), Operation::Put(KEYS))?;
    for id in ours.cluster.ids() {
        testbed.runtime.block_on(ours.cluster.admin("POST", id, "/-/cluster/snapshot", ""));
        wait_for("a node to purge its log", READY, || {
            let purged = status(testbed, &ours, id)?.purged_index;
            holds(purged > Some(0), || format!("node {id} has purged to {purged:?}"))
        })?;
    }
    Ok(ours)
}

fn status(testbed: &Testbed, ours: &KvdbCluster, id: u64) -> Result<Status, String> {
    testbed.runtime.block_on(ours.cluster.try_status(id))
}

/// A cluster that has purged its log.
struct SnapshotSource {
    ours: KvdbCluster,
    relay: Relay,
    last_id: u64,
}

impl SnapshotSource {
    /// Returns the speed of a snapshot in MiB/s. It goes to a new node, because a follower would reuse its files.
    fn send(&mut self, testbed: &Testbed, link: Link) -> Result<f64, String> {
        // A leader whose disk stalls under the load hands over to another node.
        let leader = self.ours.leader_id()?;
        self.last_id += 1;
        self.relay.set(self.last_id, link);
        let dir = testbed.run_dir.create("snapshot-receiver")?;
        let before = self.sent(testbed, leader);
        self.ours.cluster.add_node_at(place(self.last_id, &dir), CLUSTER_SECRET);
        let speed = self.measure(testbed, leader, before);
        self.ours.cluster.destroy(self.last_id);
        let (speed, member) = (speed?, format!("/-/cluster/members/{}", self.last_id));
        testbed.runtime.block_on(self.ours.cluster.admin("DELETE", leader, &member, ""));
        Ok(speed)
    }

    fn measure(&self, testbed: &Testbed, leader: u64, sent_before: u64) -> Result<f64, String> {
        let purged = status(testbed, &self.ours, leader)?.purged_index;
        // Starting and joining are not part of the transfer.
        wait_for("the snapshot to start", READY, || {
            holds(self.sent(testbed, leader) > sent_before, || "nothing was sent".to_owned())
        })?;
        let started = Instant::now();
        wait_for("the snapshot to be installed", SNAPSHOT_TIME_MAX, || {
            let applied = status(testbed, &self.ours, self.last_id)?.applied_index;
            holds(applied >= purged, || format!("applied {applied:?} of {purged:?}"))
        })?;
        let seconds = started.elapsed().as_secs_f64();
        Ok(((self.sent(testbed, leader) - sent_before) >> 20) as f64 / seconds)
    }

    fn sent(&self, testbed: &Testbed, leader: u64) -> u64 {
        let bytes = self.ours.cluster.metric(leader, "kvdb_raft_snapshot_sent_bytes_total");
        testbed.runtime.block_on(bytes).unwrap_or(0)
    }
}
