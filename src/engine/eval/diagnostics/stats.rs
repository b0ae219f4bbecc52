//! Counts the calls of each script on this node, and their cost, for the bucket's owner. They are not among the node's
//! metrics: a time series for each script would fill the memory of the monitoring system.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvdb_rows::kv::{BucketId, ScriptName};
use parking_lot::Mutex;

use super::failures::Failures;
use super::logs::{LogKind, Logged, Logs};
use super::usage::Usage;
use crate::script::{Cost, ScriptCall};

/// Maximum number of counted scripts; later ones are not counted.
const SCRIPTS_MAX: usize = 10_000;

/// Health reports a trigger for this long after its failure.
const TRIGGER_MEMORY: Duration = Duration::from_secs(60);

/// The calls of one script since the node started, and their cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptStats {
    /// Runs, including repeated ones.
    pub calls: u64,
    /// Runs that failed.
    pub errors: u64,
    /// Runs that had to be repeated, because a command that they built on was lost.
    pub conflicts: u64,
    /// Fuel of all runs.
    pub fuel: u64,
    /// Time of all runs.
    pub total: Duration,
    /// Time of the longest run.
    pub longest: Duration,
}

/// One run of a script.
pub struct Run<'r> {
    /// The time of the call.
    pub time: u64,
    pub log: &'r [String],
    pub failed: bool,
    pub again: bool,
    pub cost: Cost,
    pub took: Duration,
}

/// The counts of all scripts, and their last failures.
pub struct Stats {
    counted: Mutex<Counted>,
    /// The last failures.
    pub failures: Failures,
    /// The recent log entries.
    pub logs: Logs,
    /// The recent runs of jobs. They have buffers of their own, so that busy jobs do not evict log entries.
    pub runs: Logs,
    /// The load of each bucket.
    pub usage: Usage,
    slow: Duration,
    trigger_fails_until: Mutex<Option<Instant>>,
    /// The state key of the job that has been failing for the longest in each bucket. Finding it again would take a scan.
    failing_jobs: Mutex<BTreeMap<BucketId, Bytes>>,
}

#[derive(Default)]
struct Counted {
    scripts: BTreeMap<BucketId, BTreeMap<ScriptName, ScriptStats>>,
    /// Number of scripts in all buckets.
    count: usize,
}

impl Stats {
    /// Starts at zero. Runs that take at least this long are logged.
    pub fn new(slow: Duration) -> Self {
        Stats {
            counted: Mutex::default(),
            failures: Failures::default(),
            logs: Logs::default(),
            runs: Logs::default(),
            usage: Usage::default(),
            slow,
            trigger_fails_until: Mutex::default(),
            failing_jobs: Mutex::default(),
        }
    }

    /// Notes that a trigger has failed, and that it runs again after this time at the latest.
    pub(crate) fn note_failing_trigger(&self, wait: Duration) {
        let until = &mut *self.trigger_fails_until.lock();
        *until = (*until).max(Some(Instant::now() + wait + TRIGGER_MEMORY));
    }

    /// Returns true if health should report a trigger.
    pub fn has_failing_trigger(&self) -> bool {
        self.trigger_fails_until.lock().is_some_and(|until| Instant::now() < until)
    }

    pub(crate) fn note_failing_job(&self, bucket: BucketId, key: Bytes) {
        let mut jobs = self.failing_jobs.lock();
        if jobs.len() >= SCRIPTS_MAX {
            jobs.pop_first();
        }
        jobs.insert(bucket, key);
    }

    pub(crate) fn failing_job(&self, bucket: BucketId) -> Option<Bytes> {
        self.failing_jobs.lock().get(&bucket).cloned()
    }

    /// The counts of a script.
    pub fn of(&self, bucket: BucketId, name: &ScriptName) -> ScriptStats {
        let counted = self.counted.lock();
        counted
            .scripts
            .get(&bucket)
            .and_then(|by_name| by_name.get(name))
            .copied()
            .unwrap_or_default()
    }

    /// Counts a call that got a cached response.
    pub fn count_hit(&self, bucket: BucketId, name: &ScriptName) {
        if let Some(stats) =
            self.counted.lock().scripts.get_mut(&bucket).and_then(|by_name| by_name.get_mut(name))
        {
            stats.calls += 1;
        }
    }

    pub fn count(&self, bucket: BucketId, call: &ScriptCall, run: &Run<'_>) {
        let name = &call.name;
        self.usage.register(bucket, call);
        for line in run.log {
            self.logs.push(bucket, Logged::new(call, run.time, LogKind::Line, line.clone()));
        }
        if run.took >= self.slow {
            let (path, ms, fuel) =
                (call.request.logged_path(), run.took.as_millis(), run.cost.fuel);
            let (request, route) = (call.request.id(), call.request.route());
            tracing::warn!(script = name.as_str(), path, ms, fuel, request, route, "a slow script");
            let route = route.map(|route| format!(" in {route}")).unwrap_or_default();
            let message = format!("took {ms} ms and {fuel} steps{route}");
            self.logs.push(bucket, Logged::new(call, run.time, LogKind::Slow, message));
        }
        let counted = &mut *self.counted.lock();
        let known = counted.scripts.get_mut(&bucket).and_then(|by_name| by_name.get_mut(name));
        if let Some(stats) = known {
            stats.add(run);
        } else if counted.count < SCRIPTS_MAX {
            counted.count += 1;
            let by_name = counted.scripts.entry(bucket).or_default();
            by_name.entry(name.clone()).or_default().add(run);
        }
    }
}

impl ScriptStats {
    fn add(&mut self, run: &Run<'_>) {
        self.calls += 1;
        self.errors += u64::from(run.failed);
        self.conflicts += u64::from(run.again);
        self.fuel += run.cost.fuel;
        self.total += run.took;
        self.longest = self.longest.max(run.took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_counted_by_bucket_and_name_and_no_more_than_fit() {
        let stats = Stats::new(Duration::MAX);
        let name = |name: &str| ScriptName::parse(name).unwrap();
        let call = |of: &str| ScriptCall::new(name(of), Default::default(), Default::default());
        let run = |failed, fuel, ms| Run {
            time: 0,
            log: &[],
            failed,
            again: failed,
            cost: Cost { fuel, memory_bytes: 0 },
            took: Duration::from_millis(ms),
        };
        stats.count(BucketId(1), &call("a"), &run(false, 3, 5));
        stats.count(BucketId(1), &call("a"), &run(true, 4, 2));
        stats.count(BucketId(2), &call("a"), &run(false, 1, 1));
        let expected = ScriptStats {
            calls: 2,
            errors: 1,
            conflicts: 1,
            fuel: 7,
            total: Duration::from_millis(7),
            longest: Duration::from_millis(5),
        };
        assert_eq!(stats.of(BucketId(1), &name("a")), expected);
        assert_eq!(stats.of(BucketId(2), &name("a")).calls, 1);
        for number in 0..SCRIPTS_MAX + 1 {
            stats.count(BucketId(3), &call(&format!("s{number}")), &run(false, 1, 1));
        }
        assert_eq!(stats.of(BucketId(3), &name(&format!("s{SCRIPTS_MAX}"))).calls, 0);
        stats.count(BucketId(1), &call("a"), &run(false, 0, 0));
        assert_eq!(stats.of(BucketId(1), &name("a")).calls, 3, "known ones go on");
    }
}
