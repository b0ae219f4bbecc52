//! The cost of reruns: each bucket's budget, and the summaries for its log.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kvdb_engine::eval::diagnostics::logs::Logged;
use kvdb_engine::eval::diagnostics::stats::Stats;
use kvdb_rows::kv::{BucketId, ScriptName};
use parking_lot::Mutex;

/// A bucket's reruns may take one part in this many of one core.
const SHARE: u32 = 2;
/// Time that they may take at full speed after a rest.
const BURST: Duration = Duration::from_secs(1);
/// Interval of the summaries.
const LOG_EVERY: Duration = Duration::from_secs(5);

/// The time that a bucket's reruns have taken beyond their share.
pub(super) struct Budget {
    /// The time at which the bucket will have rested for all its runs.
    rested_at: Instant,
}

impl Budget {
    pub(super) fn new() -> Self {
        Budget { rested_at: Instant::now() }
    }

    /// The time to wait before the next run.
    pub(super) fn pause(&self, now: Instant) -> Duration {
        self.rested_at.saturating_duration_since(now + BURST * (SHARE - 1))
    }

    /// Counts a run that has just ended.
    pub(super) fn charge(&mut self, took: Duration, now: Instant) {
        self.rested_at = (self.rested_at + took * SHARE).max(now + took * (SHARE - 1));
    }
}

/// One rerun.
pub(super) struct Cost {
    pub(super) script: ScriptName,
    pub(super) route: Option<String>,
    pub(super) took: Duration,
    pub(super) fuel: u64,
    pub(super) is_changed: bool,
}

/// The reruns of one route since the last summary.
struct Total {
    script: String,
    runs: u64,
    changed: u64,
    took: Duration,
    fuel: u64,
}

/// The totals since the last summary. They are keyed by route and not by path, so an app has few.
#[derive(Default)]
pub(super) struct Costs(Mutex<Totals>);

#[derive(Default)]
struct Totals {
    routes: BTreeMap<(BucketId, String), Total>,
    since: Option<Instant>,
}

impl Costs {
    pub(super) fn add(&self, bucket: BucketId, cost: Cost) {
        let totals = &mut *self.0.lock();
        totals.since.get_or_insert_with(Instant::now);
        let script = cost.script.to_string();
        let route = cost.route.unwrap_or_else(|| script.clone());
        let new = || Total { script, runs: 0, changed: 0, took: Duration::ZERO, fuel: 0 };
        let total = totals.routes.entry((bucket, route)).or_insert_with(new);
        total.runs += 1;
        total.changed += u64::from(cost.is_changed);
        total.took += cost.took;
        total.fuel += cost.fuel;
    }

    pub(super) fn log_if_due(&self, stats: &Stats, now: u64) {
        let totals = {
            let mut totals = self.0.lock();
            let is_due = totals.since.is_some_and(|since| since.elapsed() >= LOG_EVERY);
            if is_due { std::mem::take(&mut *totals) } else { return }
        };
        for ((bucket, route), Total { script, runs, changed, took, fuel }) in totals.routes {
            let message = format!(
                "live {route}: {runs} rerun{} in {} s, {changed} changed, {:.1} ms, {fuel} steps",
                if runs == 1 { "" } else { "s" },
                LOG_EVERY.as_secs(),
                took.as_secs_f64() * 1e3
            );
            stats.logs.push(bucket, Logged::of_script(script, now, message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_bucket_gets_half_of_the_time_after_its_burst() {
        for took in [Duration::from_micros(50), Duration::from_millis(500)] {
            let mut budget = Budget::new();
            let start = budget.rested_at + Duration::from_secs(3600);
            let (mut now, mut busy) = (start, Duration::ZERO);
            while busy < Duration::from_secs(21) {
                let pause = budget.pause(now);
                assert!(pause.is_zero() || busy > BURST, "paused after {busy:?}");
                (now, busy) = (now + pause + took, busy + took);
                budget.charge(took, now);
            }
            assert!((40..=41).contains(&(now - start).as_secs()), "{:?}", now - start);
        }
    }
}
