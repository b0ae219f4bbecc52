//! A bucket that gets more calls than it can run, from callers who wait for a second.

use std::time::{Duration, Instant};

use cluster_tests::overload::Overload;
use tokio::sync::oneshot;

use super::row::{Measured, Row};
use crate::clients::Operation;
use crate::settings::KEYS;
use crate::stats::Direction::{AtLeast, AtMost};
use crate::testbed::{Nodes, Testbed};

/// The offered loads of the plot, as multiples of the capacity.
const FACTORS: [f64; 6] = [0.5, 1.0, 1.5, 2.0, 3.0, 5.0];
const FACTOR: f64 = 3.0;
const TIME: Duration = Duration::from_secs(10);
/// The time after which an earlier overload has no effect.
const REST: Duration = Duration::from_secs(2);

pub(super) const USEFUL: Row = Row {
    name: "overload",
    what: "useful calls of a slow script at three times its capacity; open loop, timeout of 1 s, three attempts",
    peer: "KVdb: patient callers",
    unit: "1/s",
    direction: AtLeast,
    target: 0.7,
    measure: useful,
};
pub(super) const QUIET: Row = Row {
    name: "overload-quiet",
    what: "99th percentile of 200 PUTs a second in another bucket, beside that overload",
    peer: "KVdb: without the overload",
    unit: "ms",
    direction: AtMost,
    target: 3.0,
    measure: quiet,
};

fn prepare(testbed: &mut Testbed) -> Result<Overload, String> {
    // The compactions of earlier rows would lower the first estimate of the capacity.
    testbed.clear();
    let (runtime, ours) = (testbed.runtime.handle().clone(), testbed.kvdb()?);
    let leader = ours.leader_id()?;
    let mut load = runtime.block_on(Overload::prepare(&ours.cluster, leader));
    load.capacity = capacity(testbed, &load);
    Ok(load)
}

/// Returns the best rate of three bursts, because a disturbance can only slow a burst down.
fn capacity(testbed: &Testbed, load: &Overload) -> f64 {
    (0..3).map(|_| testbed.runtime.block_on(load.burst(40))).fold(0.0, f64::max)
}

/// Returns the useful calls per second. Calls still succeed after the last has arrived, so that time counts too.
fn offer(testbed: &Testbed, load: &Overload, factor: f64, attempts: u32) -> Result<f64, String> {
    let began = Instant::now();
    let goodput = testbed
        .runtime
        .block_on(load.offer(factor, attempts, async { tokio::time::sleep(TIME).await }))?;
    let rate = goodput.useful as f64 / began.elapsed().as_secs_f64();
    std::thread::sleep(REST);
    Ok(rate)
}

fn useful(testbed: &mut Testbed) -> Result<Measured, String> {
    let mut load = prepare(testbed)?;
    for factor in FACTORS {
        // The machine's speed drifts, so the capacity is measured before and after each point.
        let (before, rate) = (load.capacity, offer(testbed, &load, factor, 1)?);
        load.capacity = capacity(testbed, &load);
        let best = before.max(load.capacity);
        testbed.series.overload.add("KVdb", (factor * before / best, rate / best));
    }
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| offer(testbed, &load, FACTOR, 3),
        |testbed| Ok(capacity(testbed, &load)),
    )?;
    Ok(rounds.into())
}

fn quiet(testbed: &mut Testbed) -> Result<Measured, String> {
    let (load, plan) = (prepare(testbed)?, testbed.settings.open(200.0));
    let latency = |testbed: &mut Testbed| {
        Ok(testbed.load_kvdb(&plan, Operation::Put(KEYS), Nodes::Leader)?.quantile_ms(0.99))
    };
    let beside = |testbed: &mut Testbed| {
        let (load, (stop, stopped)) = (load.clone(), oneshot::channel::<()>());
        let callers = testbed.runtime.spawn(async move { load.offer(FACTOR, 3, stopped).await });
        std::thread::sleep(REST);
        let measured = latency(testbed);
        drop(stop);
        let offered = testbed.runtime.block_on(callers).map_err(|error| error.to_string())?;
        std::thread::sleep(REST);
        offered.and(measured)
    };
    testbed.measure_rounds(testbed.settings.rounds, beside, latency).map(Measured::from)
}
