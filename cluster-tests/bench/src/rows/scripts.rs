//! Measures how a slow script in one bucket affects calls to another bucket.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvdb::bench::http::{Connection, Request};

use super::background::Background;
use super::row::Measured;
use crate::clients::Operation;
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::SLOW_BUCKET;
use crate::settings::{CLIENTS, KEYS};
use crate::stats::median;
use crate::testbed::{Nodes, Testbed};

/// Intended duration of the script.
const SCRIPT: Duration = Duration::from_millis(50);
/// Loop iterations of the script when its speed is measured.
const LOOPS: f64 = 1_000_000.0;
/// Number of calls that measure the speed.
const SAMPLES: usize = 5;

pub(super) fn slow_script(testbed: &mut Testbed) -> Result<Measured, String> {
    let put = Operation::Put(KEYS);
    let peak = testbed.settings.closed(CLIENTS);
    let peak = testbed.load_kvdb(&peak, put, Nodes::Leader)?.per_second();
    let turns = loops_for(testbed, SCRIPT)?;
    let plan = testbed.settings.open(peak / 4.0);
    let rounds = testbed.settings.rounds;
    let mut calls = 0;
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| {
            let urls = testbed.kvdb()?.leader_url()?;
            let caller = Background::start(async move |stop| spin(&urls, turns, stop).await);
            let report = testbed.load_kvdb(&plan, put, Nodes::Leader)?;
            calls += caller.stop()?;
            Ok(report.quantile_ms(0.99))
        },
        |testbed| Ok(testbed.load_kvdb(&plan, put, Nodes::Leader)?.quantile_ms(0.99)),
    )?;
    let note = format!("the script ran {calls} times, one call after the other");
    Ok(Measured { rounds, note })
}

/// Returns the number of loop iterations that take this long here, by the median of some calls.
fn loops_for(testbed: &mut Testbed, time: Duration) -> Result<u64, String> {
    let path = format!("/{SLOW_BUCKET}/scripts/spin?turns={LOOPS}");
    let mut seconds = Vec::new();
    for _ in 0..SAMPLES {
        let ours = testbed.kvdb()?;
        ours.leader_id()?;
        let begun = Instant::now();
        ours.call("POST", &path)?;
        seconds.push(begun.elapsed().as_secs_f64());
    }
    Ok((LOOPS * time.as_secs_f64() / median(seconds)) as u64)
}

async fn spin(urls: &[String], turns: u64, stop: &AtomicBool) -> Result<u64, String> {
    let mut connection = Connection::new(urls, 0, &[]).await?;
    let path = format!("/{SLOW_BUCKET}/scripts/spin?turns={turns}");
    let request = Request { method: "POST", path, ..Request::default() };
    let mut calls = 0;
    while !stop.load(Ordering::Relaxed) {
        connection.call(&request).await?.expect(200)?;
        calls += 1;
    }
    Ok(calls)
}
