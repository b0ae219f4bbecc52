//! Measures the throughput of the leader while a follower comes back by a snapshot.
//!
//! It is compared with the throughput before the follower was stopped. While a follower is away, its share of
//! the processors is free for the others, since all nodes are on one machine.

use std::time::{Duration, Instant};

use cluster_tests::launch::{BENCH_KEEP_ENTRIES, Launch};
use cluster_tests::status::Status;
use cluster_tests::wait::holds;
use kvdb::bench::{Pace, Plan};

use super::row::Measured;
use crate::clients::Operation;
use crate::clients::kvdb_http::VALUES;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::{DatabaseCluster, Dataset, READY, ValueKind, wait_for};
use crate::load::run_kvdb_load;
use crate::progress::print_progress;
use crate::settings::CLIENTS;
use crate::stats::{Round, format_figure};
use crate::testbed::Testbed;

/// Bytes of a value in the snapshot.
const BYTES: usize = 1024;
/// Duration of the load between two looks at the follower.
const SLICE: Duration = Duration::from_millis(500);
/// Duration of the load before anything is measured.
const WARMUP: Duration = Duration::from_secs(10);
/// Maximum time for the follower to come back.
const REJOIN_MAX: Duration = Duration::from_secs(600);
/// Number of keys that the load writes to.
const KEYS: u64 = 10_000;

/// A cluster with a gibibyte of values.
pub(super) struct FullCluster {
    pub(super) ours: KvdbCluster,
    pub(super) leader: u64,
    /// The size of the values in MiB.
    pub(super) mebibytes: u64,
}

impl FullCluster {
    pub(super) fn start(
        testbed: &mut Testbed,
        name: &str,
        launch: &Launch,
    ) -> Result<Self, String> {
        testbed.clear();
        let keys = testbed.settings.scaled(1 << 20, 1 << 16);
        let mut ours = testbed.start_kvdb(name, launch)?;
        let leader = ours.leader_id()?;
        ours.insert(&Dataset { bucket: VALUES, keys: 0..keys, kind: ValueKind::Random(BYTES) })?;
        ours.settle()?;
        // The first seconds after loading are slow, which would flatter what is compared with them.
        let warmup = testbed.settings.scaled(WARMUP, SLICE);
        measure_puts(testbed, &ours, leader, warmup, |_| Ok(true))?;
        Ok(FullCluster { ours, leader, mebibytes: (keys * BYTES as u64) >> 20 })
    }
}

pub(super) fn rejoin(testbed: &mut Testbed) -> Result<Measured, String> {
    // Keep few log entries, or the follower would catch up from the log instead of a snapshot.
    let launch = Launch::of(3).keep_entries(BENCH_KEEP_ENTRIES);
    let FullCluster { mut ours, leader, mebibytes } =
        FullCluster::start(testbed, "rejoin", &launch)?;
    let away = ours.cluster.others(leader).pop().ok_or("no follower")?;
    let least = testbed.settings.duration;
    let (before, noise) = testbed.measure_with_noise(&mut |testbed| {
        measure_puts(testbed, &ours, leader, least, |_| Ok(true))
    })?;
    let known = status(testbed, &ours, away)?.last_log_index.unwrap_or(0);
    ours.cluster.kill(away);
    // The follower now misses more entries than the log keeps.
    measure_puts(testbed, &ours, leader, SLICE, |_| Ok(true))?;
    purge(testbed, &ours, leader, known)?;
    // The follower is back once it has all that the leader had at the look before: the snapshot, and the entries behind it.
    let mut target = status(testbed, &ours, leader)?.last_log_index.unwrap_or(0);
    let begun = Instant::now();
    ours.cluster.restart(away);
    let (meanwhile, noise_too) = testbed.measure_with_noise(&mut |testbed| {
        measure_puts(testbed, &ours, leader, Duration::ZERO, |testbed| {
            // The follower may still be starting, and not answer.
            let applied = status(testbed, &ours, away).ok().and_then(|status| status.applied_index);
            let is_back = applied >= Some(target);
            target = status(testbed, &ours, leader)?.last_log_index.unwrap_or(0);
            Ok(is_back)
        })
    })?;
    let note = format!(
        "{mebibytes} MiB of values; compared with the time before, when all three nodes were up; the follower was back within {} s",
        format_figure(begun.elapsed().as_secs_f64())
    );
    let round = Round { ours: meanwhile, peer: before, noise: noise.with(noise_too) };
    Ok(Measured { rounds: vec![round], note })
}

pub(super) fn status(testbed: &Testbed, ours: &KvdbCluster, id: u64) -> Result<Status, String> {
    testbed.runtime.block_on(ours.cluster.try_status(id))
}

/// Takes a snapshot and waits until the leader has purged the entries that the follower lacks.
pub(super) fn purge(
    testbed: &Testbed,
    ours: &KvdbCluster,
    leader: u64,
    known: u64,
) -> Result<(), String> {
    print_progress("   taking a snapshot");
    testbed.runtime.block_on(ours.cluster.admin("POST", leader, "/-/cluster/snapshot", ""));
    wait_for("the leader to purge its log", READY, || {
        let purged = status(testbed, ours, leader)?.purged_index;
        holds(purged > Some(known), || format!("purged to {purged:?}, not beyond {known}"))
    })
}

/// Returns PUTs per second on the leader. The load runs for at least `least`, and until `over` returns true.
pub(super) fn measure_puts(
    testbed: &mut Testbed,
    ours: &KvdbCluster,
    leader: u64,
    least: Duration,
    mut over: impl FnMut(&mut Testbed) -> Result<bool, String>,
) -> Result<f64, String> {
    let plan =
        Plan { clients: CLIENTS, pace: Pace::Closed, warmup: Duration::ZERO, duration: SLICE };
    let urls = ours.cluster.urls(&[leader]);
    let begun = Instant::now();
    let (mut done, mut seconds) = (0, 0.0);
    loop {
        let report = run_kvdb_load(&plan, &urls, testbed.seed(), Operation::Put(KEYS))?;
        done += report.done;
        seconds += report.elapsed.as_secs_f64();
        let elapsed = begun.elapsed();
        if elapsed >= least && over(testbed)? {
            return Ok(done as f64 / seconds);
        }
        holds(elapsed < REJOIN_MAX, || format!("the follower is not back after {elapsed:?}"))?;
    }
}
