//! The soak test: sustained load on three nodes with a running backup, whose figures must not drift.
//!
//! A run has 30 periods. The last five are compared with the sixth to tenth, by when as many rows expire as are written.

mod usage;
mod workload;

use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_tests::launch::Launch;
use cluster_tests::process::binary;
use cluster_tests::wait::holds;
use cluster_tests::watcher::Watcher;
use kvdb::cli::bench::generator::http::{Connection, HttpClient};
use kvdb::cli::bench::generator::{Pace, Plan, Report};

use crate::clients::RandomData;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::{DatabaseCluster as _, READY};
use crate::load::{beside, run_load};
use crate::rows::AgingBuckets;
use crate::settings::CLIENTS;
use crate::stats::{format_figure, median};
use crate::testbed::Testbed;
use workload::{APPEND, QUEUE, Requests, SESSIONS, TAKE};

const PERIODS: usize = 30;
const EARLY: Range<usize> = 5..10;
const LATE: Range<usize> = 25..30;
const DRIFT_MAX: f64 = 0.2;
const WATCHERS: usize = 2;
/// Maximum age of the backup after a period, in seconds.
const BACKUP_AGE_MAX: u64 = 120;

/// The figures of a period, in this order.
const FIGURES: [&str; 5] = ["writes/s", "p99 ms", "read p90 ms", "memory MiB", "disk MiB"];
type Figures = [f64; FIGURES.len()];

static INCREMENTS: AtomicU64 = AtomicU64::new(0);

/// Runs the test and prints its figures. Returns true if none drifted; a wrong result is an error.
pub fn run(testbed: &mut Testbed, minutes: u32, print: impl Fn(&str)) -> Result<bool, String> {
    let store = testbed.run_dir.create("backup")?;
    let mut ours =
        testbed.start_kvdb("soak", &Launch::of(3).flag("--backup-to", store.display()))?;
    let leader = ours.leader_id()?;
    testbed.runtime.block_on(async {
        ours.cluster.create_bucket(leader, SESSIONS, "").await;
        ours.cluster.create_bucket(leader, QUEUE, "").await;
        ours.cluster.put_script(leader, QUEUE, "append", APPEND).await;
        ours.cluster.put_script(leader, QUEUE, "take", TAKE).await;
    });
    let aging = AgingBuckets::create(testbed, &mut ours)?;
    let line = |name: &str, cells: [String; FIGURES.len()]| {
        print(&cells.iter().fold(format!("{name:<8}"), |line, cell| format!("{line}{cell:>12}")));
    };
    line("period", FIGURES.map(str::to_owned));
    let period = Duration::from_secs(60) * minutes / PERIODS as u32;
    let mut all = Vec::new();
    for number in 1..=PERIODS {
        let figures = run_period(testbed, &mut ours, &aging, period)?;
        line(&number.to_string(), figures.map(format_figure));
        all.push(figures);
    }
    let (count, acknowledged) = (
        ours.call("GET", &format!("/{SESSIONS}/count"))?.text(),
        INCREMENTS.load(Ordering::Relaxed),
    );
    holds(count == acknowledged.to_string(), || format!("{acknowledged} increments gave {count}"))?;
    ours.kill_all();
    let verified = Command::new(binary()).args(["backup", "verify"]).arg(&store).status();
    holds(verified.is_ok_and(|status| status.success()), || "the backup is not intact".to_owned())?;
    let ratios = drift(&all);
    line("drift", ratios.map(format_figure));
    Ok(ratios.iter().all(|ratio| (ratio - 1.0).abs() <= DRIFT_MAX))
}

/// Runs the load for a period, while watchers that reconnect must get every change of the queue.
fn run_period(
    testbed: &mut Testbed,
    ours: &mut KvdbCluster,
    aging: &AgingBuckets,
    period: Duration,
) -> Result<Figures, String> {
    let revision = |ours: &mut KvdbCluster| {
        let reply = ours.call("GET", &format!("/{QUEUE}/?limit=1"))?;
        reply
            .header("x-kvdb-revision")
            .and_then(|text| text.parse().ok())
            .ok_or("no revision".to_owned())
    };
    let (since, urls, seed) = (revision(ours)?, ours.urls(), testbed.seed());
    let start = |_| testbed.runtime.block_on(async { Watcher::start(urls.clone(), QUEUE, since) });
    let watchers: Vec<_> = (0..WATCHERS).map(start).collect();
    let data = ours.cluster.ids().into_iter().map(|id| ours.cluster.data(id).to_owned());
    let nodes: Vec<_> = ours.pids().into_iter().zip(data).collect();
    let plan =
        Plan { clients: CLIENTS, pace: Pace::Closed, warmup: Duration::ZERO, duration: period };
    let loads = || beside(|| aging.load(&plan, &urls), || load(&urls, seed, &plan));
    let (reports, [memory, disk]) = usage::during(&nodes, loads);
    let ((reads, report), last) = (reports?, revision(ours)?);
    for watcher in watchers {
        let watched = testbed.runtime.block_on(watcher.finish(last, READY));
        watched.check_whole(since, last)?;
        holds(watched.connections > 1, || "a watcher never reconnected".to_owned())?;
    }
    let leader = ours.leader_id()?;
    let backup = testbed.runtime.block_on(ours.cluster.try_status(leader))?.backup;
    let is_current = backup
        .as_ref()
        .is_some_and(|own| own.failure.is_none() && own.age_seconds <= BACKUP_AGE_MAX);
    holds(is_current, || format!("the backup does not keep up: {backup:?}"))?;
    Ok([report.per_second(), report.quantile_ms(0.99), reads.quantile_ms(0.9), memory, disk])
}

fn load(urls: &[String], seed: u64, plan: &Plan) -> Result<Report, String> {
    run_load(plan, async |index| {
        let (random, ttl) = (RandomData::new(seed, index), plan.duration.as_secs());
        let requests = Requests { random, ttl, step: 0, increments: &INCREMENTS };
        Ok(HttpClient::new(Connection::new(urls, index, &[]).await?, requests))
    })
}

/// Divides the median of each figure in the late periods by that in the early ones.
fn drift(periods: &[Figures]) -> Figures {
    let of = |range: Range<usize>, figure: usize| {
        median(
            periods
                .get(range)
                .into_iter()
                .flatten()
                .filter_map(|period| period.get(figure).copied()),
        )
    };
    std::array::from_fn(|figure| of(LATE, figure) / of(EARLY, figure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_compares_the_end_with_the_time_after_the_warmup() {
        let period = |number: usize| {
            [if number < 5 { 900.0 } else { 100.0 }, 8.0, 2.0, number as f64 + 1.0, 1.0]
        };
        assert_eq!(drift(&Vec::from_iter((0..PERIODS).map(period))), [1.0, 1.0, 1.0, 3.5, 1.0]);
    }
}
