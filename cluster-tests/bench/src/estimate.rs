//! Estimates how long a run takes: for the person who waits, and to keep `QUICK=1` below seven minutes.
//!
//! The times beside the load itself were measured on two cores. Another machine is slower or faster by some
//! factor, which the estimate learns while rows are done.

use std::time::{Duration, Instant};

use crate::rows::COSTS;
use crate::settings::Settings;

/// Name of the step that measures the points of a plot that belongs to no row.
pub const PLOTS: &str = "plots";
/// Seconds to connect and to test the disk before and after a load.
const LOAD_OVERHEAD: f64 = 0.4;
/// Limit on the correction factor, in both directions.
const CORRECTION_MAX: f64 = 4.0;

/// Expected times of a row in seconds. Of two figures, the second is that of a quick run.
struct ExpectedTime {
    name: &'static str,
    /// Time to start databases and to fill them.
    setup: (f64, f64),
    /// Loads in a round.
    loads: f64,
    /// Time of a round beside its loads.
    round: (f64, f64),
    /// Maximum number of rounds.
    rounds_max: usize,
}

const fn rate(name: &'static str, setup: f64, loads: f64) -> ExpectedTime {
    ExpectedTime { name, setup: (setup, setup), loads, round: (0.0, 0.0), rounds_max: usize::MAX }
}

const fn sized(
    name: &'static str,
    setup: (f64, f64),
    loads: f64,
    round: (f64, f64),
    rounds_max: usize,
) -> ExpectedTime {
    ExpectedTime { name, setup, loads, round, rounds_max }
}

const EXPECTED_TIMES: &[ExpectedTime] = &[
    // The first row also starts KVdb and etcd, and fills them.
    rate("transfer-etcd", 10.0, 2.0),
    rate("transfer-valkey", 3.0, 2.0),
    rate("transfer-tarantool", 2.0, 2.0),
    rate("put-grpc", 0.0, 2.0),
    rate("put-gateway", 0.0, 2.0),
    rate("get-leader", 0.0, 2.0),
    rate("get-spread", 0.0, 3.0),
    rate("hot-counter", 0.0, 2.0),
    rate("tls", 5.0, 4.0),
    rate("get-nginx", 4.0, 2.0),
    rate("app-transfer", 1.0, 2.0),
    rate("app-file", 1.0, 2.0),
    sized("login-flood", (0.5, 0.5), 2.0, (2.7, 2.7), usize::MAX),
    rate("put-released", 5.0, 2.0),
    rate("transfer-released", 0.0, 2.0),
    rate("get-released", 0.0, 2.0),
    rate("put-stream", 0.0, 2.0),
    rate("transfer-stream", 0.0, 2.0),
    rate("stream-valkey", 2.0, 2.0),
    rate("stream-skewed", 1.0, 2.0),
    rate("put-256-clients", 0.0, 2.0),
    rate("put-1024-clients", 0.0, 2.0),
    rate("put-16-bytes", 0.0, 2.0),
    rate("put-4-kib", 0.0, 2.0),
    rate("put-64-kib", 0.0, 2.0),
    sized("ycsb-a", (12.0, 3.0), 2.0, (0.0, 0.0), usize::MAX),
    rate("ycsb-b", 0.0, 2.0),
    rate("ycsb-c", 0.0, 2.0),
    rate("ycsb-d", 0.0, 2.0),
    rate("ycsb-e", 0.0, 2.0),
    rate("ycsb-f", 0.0, 2.0),
    rate("put-p50", 0.0, 2.0),
    sized("put-p99", (12.0, 4.0), 2.0, (0.0, 0.0), usize::MAX),
    sized("mixed-p99", (0.0, 0.0), 1.0, (8.0, 0.0), usize::MAX),
    sized("slow-script", (7.0, 3.0), 2.0, (0.0, 0.0), usize::MAX),
    rate("watch-1000", 0.0, 2.0),
    sized("watch-10000", (0.0, 0.0), 2.0, (2.0, 2.0), usize::MAX),
    sized("watch-fanout", (0.0, 0.0), 1.0, (2.0, 2.0), usize::MAX),
    sized("watch-memory", (4.0, 4.0), 0.0, (0.0, 0.0), 1),
    rate("put-spread", 2.0, 2.0),
    rate("transfer-spread", 2.0, 2.0),
    sized("put-idempotent", (50.0, 5.0), 2.0, (0.0, 0.0), usize::MAX),
    sized("expiry", (25.0, 6.0), 0.0, (0.0, 0.0), 1),
    sized("idle-buckets", (45.0, 6.0), 0.0, (0.0, 0.0), 1),
    sized("dev-save", (1.0, 1.0), 0.0, (0.1, 0.1), usize::MAX),
    sized("test-100", (0.0, 0.0), 0.0, (1.0, 1.0), usize::MAX),
    sized("load-memory", (3.0, 3.0), 0.0, (30.0, 6.0), 1),
    sized("jobs-idle", (45.0, 7.0), 0.0, (0.0, 0.0), 1),
    sized("job-start", (1.0, 1.0), 0.0, (2.5, 2.5), usize::MAX),
    sized("job-rate", (1.0, 1.0), 1.0, (4.0, 0.5), usize::MAX),
    sized("send-hanging", (1.0, 1.0), 0.0, (2.5, 2.5), usize::MAX),
    sized("outage", (0.0, 0.0), 0.0, (17.0, 17.0), usize::MAX),
    sized("memory", (130.0, 25.0), 0.0, (1.0, 1.0), 1),
    sized("restart", (0.0, 0.0), 0.0, (20.0, 5.0), 5),
    sized("disk-bytes", (400.0, 22.0), 0.0, (0.0, 0.0), 1),
    sized("five-million", (300.0, 10.0), 2.0, (0.0, 0.0), usize::MAX),
    sized("rejoin", (150.0, 12.0), 0.0, (0.0, 0.0), 1),
    sized("backup", (150.0, 12.0), 0.0, (0.0, 0.0), 1),
    sized(COSTS, (25.0, 10.0), 0.0, (0.0, 0.0), 1),
    sized(PLOTS, (100.0, 40.0), 0.0, (0.0, 0.0), 1),
];

/// Returns the expected time of a row in seconds.
#[must_use]
pub fn seconds(name: &str, settings: &Settings) -> f64 {
    let Some(expected) = EXPECTED_TIMES.iter().find(|expected| expected.name == name) else {
        return 0.0;
    };
    let load = (settings.duration + settings.warmup).as_secs_f64() + LOAD_OVERHEAD;
    let rounds = settings.rounds.min(expected.rounds_max) as f64;
    let of = |(full, quick)| settings.scaled(full, quick);
    of(expected.setup) + rounds * (expected.loads * load + of(expected.round))
}

/// The steps of a run with their expected times, and the current position.
pub struct TimeEstimate {
    /// Expected seconds of each step, in order.
    to_do: Vec<f64>,
    next: usize,
    begun: Instant,
}

impl TimeEstimate {
    /// Starts the clock.
    #[must_use]
    pub fn new<'a>(names: impl Iterator<Item = &'a str>, settings: &Settings) -> Self {
        let to_do = names.map(|name| seconds(name, settings)).collect();
        TimeEstimate { to_do, next: 0, begun: Instant::now() }
    }

    /// Begins the next step and describes the position: `3 of 18, about 2 min left`.
    pub fn begin_next_step(&mut self) -> String {
        let left = self.left(self.begun.elapsed());
        self.next += 1;
        format!("{} of {}, about {} left", self.next, self.to_do.len(), format_roughly(left))
    }

    fn left(&self, elapsed: Duration) -> Duration {
        let (done, left) = self.to_do.split_at(self.next.min(self.to_do.len()));
        let (done, left) = (done.iter().sum::<f64>(), left.iter().sum::<f64>());
        let factor = if done > 0.0 { elapsed.as_secs_f64() / done } else { 1.0 };
        Duration::from_secs_f64(left * factor.clamp(1.0 / CORRECTION_MAX, CORRECTION_MAX))
    }
}

/// Formats a duration as precisely as it is known: `40 s`, `3 min`.
fn format_roughly(time: Duration) -> String {
    match time.as_secs_f64() {
        seconds if seconds < 90.0 => format!("{:.0} s", (seconds / 10.0).ceil() * 10.0),
        seconds => format!("{:.0} min", seconds / 60.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::ROWS;

    /// The promised seven minutes of a quick run, less a fifth for a busy machine.
    const QUICK_MAX: f64 = 420.0 * 0.8;

    fn settings(quick: bool) -> Settings {
        if quick { Settings::QUICK } else { Settings::FULL }
    }

    #[test]
    fn a_quick_run_of_all_rows_ends_in_less_than_seven_minutes() {
        let settings = settings(true);
        let names = ROWS.iter().map(|row| row.name).chain([COSTS]);
        let all: f64 = names.map(|name| seconds(name, &settings)).sum();
        assert!(all < QUICK_MAX, "{all} s");
    }

    #[test]
    fn every_row_has_an_expected_time() {
        let known: Vec<_> = EXPECTED_TIMES.iter().map(|expected| expected.name).collect();
        let all: Vec<_> = ROWS.iter().map(|row| row.name).chain([COSTS, PLOTS]).collect();
        assert_eq!(known, all);
        assert!(all.iter().all(|name| seconds(name, &settings(true)) > 0.0));
    }

    #[test]
    fn expected_time_grows_with_the_rounds() {
        let one = settings(true);
        let three = Settings { rounds: 3, ..one };
        let load = (one.duration + one.warmup).as_secs_f64() + LOAD_OVERHEAD;
        assert!((seconds("put-grpc", &one) - 2.0 * load).abs() < 1e-9);
        assert!((seconds("put-grpc", &three) - 6.0 * load).abs() < 1e-9);
        assert!((seconds("memory", &three) - seconds("memory", &one)).abs() < 1e-9);
    }

    #[test]
    fn remaining_time_is_corrected_by_the_elapsed_time() {
        let mut estimate =
            TimeEstimate { to_do: vec![10.0, 20.0, 30.0], next: 0, begun: Instant::now() };
        let left = |estimate: &TimeEstimate, seconds| {
            estimate.left(Duration::from_secs(seconds)).as_secs()
        };
        assert_eq!(left(&estimate, 0), 60);
        assert_eq!(estimate.begin_next_step(), "1 of 3, about 60 s left");
        assert_eq!(left(&estimate, 20), 100, "all takes twice as long");
        assert_eq!(left(&estimate, 1000), 200, "a stall is no rule");
        estimate.next = 3;
        assert_eq!(left(&estimate, 60), 0);
    }

    #[test]
    fn times_are_rounded() {
        assert_eq!(format_roughly(Duration::from_secs(33)), "40 s");
        assert_eq!(format_roughly(Duration::from_secs(170)), "3 min");
    }
}
