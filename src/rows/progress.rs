//! The progress of long work, such as a snapshot transfer: bytes done, current rate and time left.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The rate is the average over this time.
const WINDOW: Duration = Duration::from_secs(30);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const MIB: f64 = 1_048_576.0;

/// A node receives a snapshot.
pub const SNAPSHOT: &str = "snapshot";
/// It verifies the rows of that snapshot.
pub const SNAPSHOT_CHECK: &str = "snapshot_check";
/// It copies its rows for a base of the backup.
pub const BASE: &str = "base";
/// It scrubs its data.
pub const SCRUB: &str = "scrub";
/// All tasks of a node.
pub const NODE_TASKS: [&str; 4] = [SNAPSHOT, SNAPSHOT_CHECK, BASE, SCRUB];

/// The progress of a running task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Progress {
    /// `snapshot`, `snapshot_check`, `base` or `scrub`. Later versions may add others.
    pub task: String,
    /// Bytes that are done.
    pub done_bytes: u64,
    /// Estimated bytes in all, at least `done_bytes`; `null` if unknown.
    pub total_bytes: Option<u64>,
    /// The average rate of the last 30 seconds.
    pub bytes_per_second: u64,
    /// The time left at that rate; `null` if unknown.
    pub seconds_left: Option<u64>,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mebibytes = |bytes: u64| bytes as f64 / MIB;
        write!(f, "{}: {:.0}", self.task.replace('_', " "), mebibytes(self.done_bytes))?;
        if let Some(total) = self.total_bytes {
            write!(f, " of {:.0}", mebibytes(total))?;
        }
        write!(f, " MiB, {:.1} MiB/s", mebibytes(self.bytes_per_second))?;
        let left = self.seconds_left.map(Duration::from_secs).map(humantime::format_duration);
        left.map_or(Ok(()), |left| write!(f, ", {left} left"))
    }
}

/// Shows the latest run of a task, for as long as it lasts. Cheap to clone.
#[derive(Clone, Default)]
pub struct Meter(Arc<Mutex<Weak<Mutex<Counter>>>>);

impl Meter {
    /// Begins a run, which ends when it is dropped.
    pub fn begin(&self, task: &'static str, total_bytes: Option<u64>) -> Run {
        let run = Run::new(task, total_bytes);
        *self.0.lock() = Arc::downgrade(&run.0);
        run
    }

    /// The progress; `None` if the task is not running.
    pub fn read(&self) -> Option<Progress> {
        self.0.lock().upgrade().map(|counter| Run(counter).progress())
    }
}

/// One run of a task.
pub struct Run(Arc<Mutex<Counter>>);

impl Run {
    /// Begins a run that no meter shows.
    pub fn new(task: &'static str, total_bytes: Option<u64>) -> Self {
        Run(Arc::new(Mutex::new(Counter::new(task, total_bytes, Instant::now()))))
    }

    /// Counts bytes that were processed.
    pub fn add(&self, bytes: u64) {
        self.0.lock().add(bytes, Instant::now());
    }

    /// Counts bytes that an earlier run has processed. They do not raise the rate.
    pub fn skip(&self, bytes: u64) {
        self.0.lock().skipped += bytes;
    }

    /// The progress so far.
    pub fn progress(&self) -> Progress {
        self.0.lock().progress(Instant::now())
    }
}

struct Counter {
    task: &'static str,
    total: Option<u64>,
    processed: u64,
    skipped: u64,
    /// Earlier values of `processed`, oldest first.
    samples: VecDeque<(Instant, u64)>,
}

impl Counter {
    fn new(task: &'static str, total: Option<u64>, now: Instant) -> Self {
        Counter { task, total, processed: 0, skipped: 0, samples: [(now, 0)].into() }
    }

    fn add(&mut self, bytes: u64, now: Instant) {
        if self.samples.back().is_none_or(|(at, _)| now - *at >= SAMPLE_INTERVAL) {
            self.samples.push_back((now, self.processed));
            self.samples.retain(|(at, _)| now - *at <= WINDOW);
        }
        self.processed += bytes;
    }

    fn progress(&self, now: Instant) -> Progress {
        let oldest = self.samples.iter().find(|(at, _)| now - *at <= WINDOW);
        let rate = oldest.map_or(0, |(at, before)| {
            let milliseconds = (now - *at).max(SAMPLE_INTERVAL).as_millis() as u64;
            (self.processed - before).saturating_mul(1000) / milliseconds
        });
        let done = self.processed + self.skipped;
        let total = self.total.map(|total| total.max(done));
        Progress {
            task: self.task.to_owned(),
            done_bytes: done,
            total_bytes: total,
            bytes_per_second: rate,
            // A running task never has no time left.
            seconds_left: total.and_then(|total| Some((total - done).checked_div(rate)? + 1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_follows_the_last_seconds_and_ignores_skipped_bytes() {
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        let mut counter = Counter::new(SNAPSHOT_CHECK, Some(1000 << 20), begun);
        assert_eq!(counter.progress(begun).to_string(), "snapshot check: 0 of 1000 MiB, 0.0 MiB/s");
        counter.skipped = 300 << 20;
        (0..10).for_each(|second| counter.add(40 << 20, at(second)));
        (10..60).for_each(|second| counter.add(2 << 20, at(second)));
        assert_eq!(
            counter.progress(at(60)).to_string(),
            "snapshot check: 800 of 1000 MiB, 2.0 MiB/s, 1m 41s left"
        );
        let stalled = counter.progress(at(100));
        assert_eq!((stalled.bytes_per_second, stalled.seconds_left), (0, None));
    }

    #[test]
    fn a_low_estimate_is_corrected_and_an_ended_run_is_gone() {
        let meter = Meter::default();
        let run = meter.begin(SCRUB, Some(0));
        run.add(7);
        let Progress { done_bytes, total_bytes, seconds_left, .. } = meter.read().unwrap();
        assert_eq!((done_bytes, total_bytes, seconds_left), (7, Some(7), Some(1)));
        drop(run);
        assert_eq!(meter.read(), None);
    }
}
