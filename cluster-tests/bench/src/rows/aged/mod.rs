//! Rows about aged data: the time of a short read after a million updates, against that on fresh data.

mod workloads;

use std::time::{Duration, Instant};

use cluster_tests::launch::Launch;
use kvdb::cli::bench::generator::{CALL_MAX, Pace, Plan, Report};

use super::records::create;
use super::row::{Measure, Measured, Row};
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::KvdbCluster;
use crate::load::{beside, load_paths};
use crate::progress::print_progress;
use crate::stats::{Direction, format_figure};
use crate::testbed::Testbed;
use workloads::Workload;

/// Updates in a call that ages data: fewer than the queue has jobs, or the leaderboard players.
const BATCH: u64 = 500;
/// Updates in a call beside the reads, and such calls per second.
const STEP: u64 = 10;
const STEPS_PER_SECOND: f64 = 100.0;
/// Time for the last sessions to expire and be swept.
const EXPIRY: Duration = Duration::from_secs(3);

/// The lines that precede a workload's scripts.
const UPDATE: &str = r#"
local count = tonumber(kvdb.var.count)
local err, last = kvdb.incr("updates", count)
assert(not err, err)
local first = last - count + 1"#;
const READ: &str = r#"local last = tonumber((kvdb.get("updates")))"#;

pub(super) const ISSUES: Row =
    row("aged-issues", "the 20 newest open issues, after a million were closed", |testbed| {
        measure(testbed, &workloads::ISSUES)
    });
pub(super) const QUEUE: Row =
    row("aged-queue", "the first 20 jobs of a queue, after a million were taken", |testbed| {
        measure(testbed, &workloads::QUEUE)
    });
pub(super) const LEADERS: Row = row(
    "aged-leaders",
    "the top 20 of 1,000 players and a rank, after a million scores",
    |testbed| measure(testbed, &workloads::LEADERS),
);
pub(super) const SESSIONS: Row =
    row("aged-sessions", "a user's 20 sessions, after a million of 100 users expired", |testbed| {
        measure(testbed, &workloads::SESSIONS)
    });

const fn row(name: &'static str, what: &'static str, measure: Measure) -> Row {
    let peer = "KVdb: on fresh data; both beside 1,000 updates a second";
    Row { name, what, peer, unit: "ms", direction: Direction::AtMost, target: 5.0, measure }
}

fn update_path(bucket: &str, count: u64) -> String {
    format!("/{bucket}/scripts/update?count={count}")
}

fn read_path(bucket: &str) -> String {
    format!("/{bucket}/scripts/read")
}

/// Creates a bucket with the workload's scripts, and makes its first updates.
fn prepare(
    testbed: &Testbed,
    ours: &mut KvdbCluster,
    workload: &Workload,
    bucket: &str,
    updates: u64,
) -> Result<(), String> {
    print_progress(&format!("   making {updates} updates in {bucket}"));
    create(testbed, ours, bucket, workload.indexes)?;
    for (name, source) in [
        ("update?run_as=owner", [UPDATE, workload.update].concat()),
        ("read?run_as=owner&readonly", [READ, workload.read].concat()),
    ] {
        testbed.runtime.block_on(ours.cluster.put_script_as(1, bucket, name, &source, Some("s")));
    }
    // One call at a time, so that each is applied on its own. The short last one leaves less than a page of new issues.
    let mut counts = (0..updates.div_ceil(BATCH)).map(|_| BATCH.min(updates)).chain([STEP]);
    counts.try_for_each(|count| ours.call("POST", &update_path(bucket, count)).map(drop))
}

fn start_aged(
    testbed: &mut Testbed,
    workload: &Workload,
    updates: u64,
) -> Result<KvdbCluster, String> {
    testbed.clear();
    // One node: the round trip that confirms a read would hide part of the difference.
    let mut ours = testbed.start_kvdb("aged", &Launch::of(1))?;
    prepare(testbed, &mut ours, workload, "aged", updates)?;
    prepare(testbed, &mut ours, workload, "fresh", workload.fresh)?;
    std::thread::sleep(EXPIRY);
    ours.settle()?;
    Ok(ours)
}

fn measure(testbed: &mut Testbed, workload: &Workload) -> Result<Measured, String> {
    let updates = testbed.settings.scaled(1_000_000, 100_000);
    let mut ours = start_aged(testbed, workload, updates)?;
    let (urls, settings) = (ours.leader_url()?, testbed.settings);
    // The warm-up hides what a read costs before the node has reacted to it.
    let begun = Instant::now();
    ours.get(&(urls.concat() + &read_path("aged")), CALL_MAX)?;
    print_progress(&format!("   the first read took {:.1?}", begun.elapsed()));
    let mean_ms = |bucket| {
        let reads = || load_paths(&settings.closed(1), &urls, "GET", &[read_path(bucket)]);
        // Always in the aged bucket: the node is equally busy for both sides, and the fresh data stays fresh.
        let steps = || {
            load_paths(
                &settings.open(STEPS_PER_SECOND),
                &urls,
                "POST",
                &[update_path("aged", STEP)],
            )
        };
        Ok(1000.0 / beside(steps, reads)?.1.per_second())
    };
    let rounds =
        testbed.measure_rounds(settings.rounds, |_| mean_ms("aged"), |_| mean_ms("fresh"))?;
    let updates = format_figure(updates as f64);
    Ok(Measured { rounds, note: format!("after {updates} updates") })
}

/// A bucket for each workload, for the soak test.
pub(crate) struct AgingBuckets([String; workloads::ALL.len()]);

impl AgingBuckets {
    pub(crate) fn create(testbed: &Testbed, ours: &mut KvdbCluster) -> Result<Self, String> {
        let buckets = workloads::ALL.map(|workload| format!("aged-{}", workload.name));
        for (workload, bucket) in workloads::ALL.iter().zip(&buckets) {
            prepare(testbed, ours, workload, bucket, workload.fresh)?;
        }
        Ok(AgingBuckets(buckets))
    }

    /// Updates and reads the buckets in turn, at a fixed rate. Returns the report of the reads.
    pub(crate) fn load(&self, plan: &Plan, urls: &[String]) -> Result<Report, String> {
        let plan = Plan { pace: Pace::Open { per_second: STEPS_PER_SECOND }, ..*plan };
        let updates = self.0.each_ref().map(|bucket| update_path(bucket, STEP));
        let reads = self.0.each_ref().map(|bucket| read_path(bucket));
        let steps = || load_paths(&plan, urls, "POST", &updates);
        Ok(beside(steps, || load_paths(&plan, urls, "GET", &reads))?.1)
    }
}
