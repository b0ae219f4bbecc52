//! A bucket that gets more calls than it can run, from callers who wait for a second.

use std::time::Duration;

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
    let (runtime, ours) = (testbed.runtime.handle().clone(), testbed.kvdb()?);
    ours.leader_id().map(|leader| runtime.block_on(Overload::prepare(&ours.cluster, leader)))
}

/// Returns the useful calls per second.
fn offer(testbed: &Testbed, load: &Overload, factor: f64, attempts: u32) -> Result<f64, String> {
    let goodput = testbed
        .runtime
        .block_on(load.offer(factor, attempts, async { tokio::time::sleep(TIME).await }))?;
    std::thread::sleep(REST);
    Ok(goodput.useful as f64 / TIME.as_secs_f64())
}

fn useful(testbed: &mut Testbed) -> Result<Measured, String> {
    let load = prepare(testbed)?;
    for factor in FACTORS {
        let rate = offer(testbed, &load, factor, 1)?;
        testbed.series.overload.add("KVdb", (factor, rate / load.capacity));
    }
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| offer(testbed, &load, FACTOR, 3),
        |testbed| Ok(testbed.runtime.block_on(load.burst(120))),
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
        testbed.runtime.block_on(callers).map_err(|error| error.to_string())?.and(measured)
    };
    testbed.measure_rounds(testbed.settings.rounds, beside, latency).map(Measured::from)
}
