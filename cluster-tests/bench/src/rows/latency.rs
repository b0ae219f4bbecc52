//! Rows that measure how long a call takes.

use kvdb::cli::bench::generator::{Plan, Report};

use super::row::Measured;
use crate::clients::Operation;
use crate::settings::{CLIENTS, KEYS};
use crate::stats::format_figure;
use crate::testbed::{Nodes, Testbed};

/// A peak rate must exceed a rate by this factor, for the rate to be kept up.
const ROOM: f64 = 1.2;
/// The percentiles in the plot.
const PERCENTILES: &[f64] = &[1.0, 10.0, 25.0, 50.0, 75.0, 90.0, 95.0, 99.0, 99.5, 99.9, 99.99];

const PUT: Operation = Operation::Put(KEYS);

pub(super) fn put_p50(testbed: &mut Testbed) -> Result<Measured, String> {
    let rounds = testbed.settings.rounds;
    let plan = testbed.settings.closed(1);
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| Ok(testbed.load_kvdb(&plan, PUT, Nodes::Leader)?.quantile_ms(0.5)),
        |testbed| Ok(testbed.load_etcd(&plan, PUT, Nodes::Leader)?.quantile_ms(0.5)),
    )?;
    Ok(rounds.into())
}

pub(super) fn put_p99(testbed: &mut Testbed) -> Result<Measured, String> {
    let peak_plan = testbed.settings.closed(CLIENTS);
    let peak = testbed.load_kvdb(&peak_plan, PUT, Nodes::Leader)?.per_second();
    let peer_peak = testbed.load_etcd(&peak_plan, PUT, Nodes::Leader)?.per_second();
    let half = peak / 2.0;
    let plan = testbed.settings.open(half);
    let (peer_plan, peer_rate) = peer_plan(&plan, &peak_plan, half, peer_peak);
    let rounds = testbed.settings.rounds;
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| {
            let report = testbed.load_kvdb(&plan, PUT, Nodes::Leader)?;
            keep(testbed, "KVdb, HTTP", &report);
            Ok(report.quantile_ms(0.99))
        },
        |testbed| {
            let report = testbed.load_etcd(&peer_plan, PUT, Nodes::Leader)?;
            keep(testbed, "etcd, gRPC", &report);
            Ok(report.quantile_ms(0.99))
        },
    )?;
    let note = format!("KVdb at half of its peak; etcd {peer_rate}");
    Ok(Measured { rounds, note })
}

/// Returns the plan for etcd: the same rate if etcd can keep it up, else its peak rate in a closed loop. In
/// an open loop at too high a rate, calls queue up, and their latency would only show how long the run was.
fn peer_plan(plan: &Plan, peak_plan: &Plan, rate: f64, peak: f64) -> (Plan, String) {
    if peak >= rate * ROOM {
        (*plan, "at the same rate".to_owned())
    } else {
        let share = format_figure(peak / rate);
        (
            *peak_plan,
            format!("at its own peak, {share} of that rate, in a closed loop of 64 clients"),
        )
    }
}

/// Stores the percentiles of a round for the plot.
fn keep(testbed: &mut Testbed, name: &str, report: &Report) {
    let points = PERCENTILES.iter().map(|p| (*p, report.quantile_ms(p / 100.0)));
    testbed.series.latency.add_round(name, points.collect());
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::settings::Settings;

    #[test]
    fn etcd_gets_the_same_rate_if_it_can_keep_it_up() {
        let second = Duration::from_secs(1);
        let settings = Settings { rounds: 1, duration: second, warmup: second, quick: true };
        let (open, closed) = (settings.open(1000.0), settings.closed(CLIENTS));
        assert_eq!(peer_plan(&open, &closed, 1000.0, 1300.0).0.pace, open.pace);
        let (plan, words) = peer_plan(&open, &closed, 1000.0, 1100.0);
        assert_eq!(plan.pace, closed.pace);
        assert!(words.contains("1.10 of that rate"), "{words}");
    }
}
