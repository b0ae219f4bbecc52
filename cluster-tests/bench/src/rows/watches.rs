//! Rows about open watches, all at the leader.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use cluster_tests::http::Http;
use cluster_tests::launch::Launch;
use cluster_tests::wait::holds;
use tokio::task::JoinSet;

use super::row::Measured;
use crate::clients::kvdb_http::VALUES;
use crate::clients::watchers::Watchers;
use crate::clients::{Operation, RandomData};
use crate::databases::{DatabaseCluster as _, READY, wait_for};
use crate::machine::resident_bytes;
use crate::settings::{CLIENTS, KEYS};
use crate::testbed::{Nodes, Testbed};

const WATCHERS: usize = 10_000;
/// Time between two writes that all watchers get.
const WRITE_EVERY: Duration = Duration::from_millis(100);
const DELIVERY_MS_MAX: f64 = 250.0;
const IDLE_KIB_MAX: f64 = 32.0;

/// Opens watches, each of another prefix, beside the keys that the load writes.
fn open_idle(testbed: &Testbed, url: &str, count: usize) -> Result<Watchers, String> {
    let paths = (0..count).map(|number| format!("/{VALUES}/?watch&prefix=k{number}:"));
    testbed.runtime.block_on(Watchers::open(url, paths))
}

/// Closes watches, and waits until the node has noticed.
fn close(testbed: &mut Testbed, watchers: Watchers) -> Result<Vec<(u64, Instant)>, String> {
    let commits = testbed.runtime.block_on(watchers.close());
    wait_for("the watches to end", READY, || {
        let metrics = testbed.kvdb()?.call("GET", "/metrics")?.text();
        holds(metrics.contains("\nkvdb_http_watches 0\n"), || "some are open".to_owned())
    })?;
    commits
}

fn beside_idle(testbed: &mut Testbed, count: usize) -> Result<Measured, String> {
    let (rounds, plan) = (testbed.settings.rounds, testbed.settings.closed(CLIENTS));
    let puts = |testbed: &mut Testbed| {
        Ok(testbed.load_kvdb(&plan, Operation::Put(KEYS), Nodes::Leader)?.per_second())
    };
    let watched = |testbed: &mut Testbed| {
        let url = testbed.kvdb()?.leader_url()?.concat();
        let watchers = open_idle(testbed, &url, count)?;
        let rate = puts(testbed);
        holds(close(testbed, watchers)?.is_empty(), || "a watch got another prefix".to_owned())?;
        rate
    };
    Ok(testbed.measure_rounds(rounds, watched, puts)?.into())
}

pub(super) fn ten_thousand(testbed: &mut Testbed) -> Result<Measured, String> {
    beside_idle(testbed, WATCHERS)
}

pub(super) fn fanout(testbed: &mut Testbed) -> Result<Measured, String> {
    let rounds = testbed.settings.rounds;
    Ok(testbed.measure_rounds(rounds, delivery_ms, |_| Ok(DELIVERY_MS_MAX))?.into())
}

/// Returns the 99th percentile of the time from when a write was due until a watcher has it.
fn delivery_ms(testbed: &mut Testbed) -> Result<f64, String> {
    let (url, http) =
        (testbed.kvdb()?.leader_url()?.concat(), testbed.kvdb()?.cluster.http.clone());
    let paths = std::iter::repeat_n(format!("/{VALUES}/?watch&prefix=news:"), WATCHERS);
    let watchers = testbed.runtime.block_on(Watchers::open(&url, paths))?;
    let writes = testbed.settings.duration.div_duration_f64(WRITE_EVERY).ceil() as u32;
    // Not the runtime of the watchers, behind which the writes would wait.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let due =
        runtime.map_err(|error| error.to_string())?.block_on(write_on_time(http, url, writes));
    let all = due.len() * WATCHERS;
    wait_for("all events", READY, || {
        holds(watchers.count() == all, || watchers.count().to_string())
    })?;
    let delay = |(revision, arrived): (u64, Instant)| Some(arrived - *due.get(&revision)?);
    let delays: Option<Vec<_>> = close(testbed, watchers)?.into_iter().map(delay).collect();
    let mut delays = delays.ok_or("an event that nobody wrote")?;
    Ok(delays.select_nth_unstable(all * 99 / 100).1.as_secs_f64() * 1e3)
}

/// Writes at a fixed rate, whether or not earlier writes have their response. Returns when each revision was due.
async fn write_on_time(http: Http, url: String, writes: u32) -> HashMap<u64, Instant> {
    let (begun, mut random, mut puts) = (Instant::now(), RandomData::new(0, 0), JoinSet::new());
    for at in (0..writes).map(|number| begun + WRITE_EVERY * number) {
        let (http, url, value) =
            (http.clone(), format!("{url}/{VALUES}/news:1"), random.value().to_owned());
        puts.spawn(async move {
            tokio::time::sleep_until(at.into()).await;
            let reply = http.put(url, value).expect(200).await;
            (reply.header("x-kvdb-revision").and_then(|text| text.parse().ok()).unwrap_or(0), at)
        });
    }
    puts.join_all().await.into_iter().collect()
}

pub(super) fn memory(testbed: &mut Testbed) -> Result<Measured, String> {
    // A new process has no freed memory to reuse.
    let mut ours = testbed.start_kvdb("watched", &Launch::of(3))?;
    let leader = ours.leader_id()?;
    let (url, pid) = (ours.cluster.url(leader).to_owned(), ours.cluster.process(leader).pid());
    let kibibytes = |testbed: &mut Testbed| {
        let before = resident_bytes(pid);
        let watchers = open_idle(testbed, &url, WATCHERS)?;
        let grown = resident_bytes(pid) - before;
        testbed.runtime.block_on(watchers.close())?;
        Ok(grown / 1024.0 / WATCHERS as f64)
    };
    Ok(testbed.measure_rounds(1, kibibytes, |_| Ok(IDLE_KIB_MAX))?.into())
}
