//! Counts calls as they end.

use std::time::{Duration, Instant};

use super::plan::CALL_MAX;
use super::report::{Progress, Report, SLOT, latency_histogram};
use super::schedule::Schedule;

/// The calls until now.
#[derive(Debug)]
pub(super) struct Tally {
    schedule: Schedule,
    report: Report,
    /// Counts of all calls, warm-up included.
    progress: Progress,
    /// Time of the last finished call.
    last_done: Instant,
    /// Time of the last finished call that was counted.
    last_counted: Instant,
}

impl Tally {
    pub(super) fn new(schedule: Schedule) -> Self {
        // No call can finish later than this after the end, so the timeline never has to grow.
        let slots = slot_of(schedule.end - schedule.start + CALL_MAX) + 1;
        let report = Report {
            done: 0,
            failed: 0,
            missed: 0,
            first_failure: None,
            elapsed: Duration::ZERO,
            latency: latency_histogram(),
            timeline: vec![0; slots],
            longest_gap: (Duration::ZERO, Duration::ZERO),
        };
        Tally {
            schedule,
            report,
            progress: Progress::default(),
            last_done: schedule.start,
            last_counted: schedule.counted_from,
        }
    }

    /// Records that a call that was due at `due` got a right answer at `now`.
    pub(super) fn done(&mut self, due: Instant, now: Instant) {
        self.progress.done += 1;
        self.note_gap(now);
        self.last_done = now;
        if let Some(calls) = self.report.timeline.get_mut(slot_of(now - self.schedule.start)) {
            *calls += 1;
        }
        if due < self.schedule.counted_from {
            return;
        }
        self.report.done += 1;
        self.last_counted = now;
        let micros = u64::try_from((now - due).as_micros()).unwrap_or(u64::MAX);
        self.report.latency.saturating_record(micros);
    }

    /// Records that a call failed.
    pub(super) fn failed(&mut self, due: Instant, why: String) {
        self.progress.failed += 1;
        if due >= self.schedule.counted_from {
            self.report.failed += 1;
            self.report.first_failure.get_or_insert(why);
        }
    }

    /// Records calls that were due but never made.
    pub(super) fn missed(&mut self, calls: u64) {
        self.report.missed += calls;
    }

    /// Returns the state of the run.
    pub(super) fn progress(&self) -> Progress {
        Progress { elapsed: self.schedule.start.elapsed(), ..self.progress }
    }

    /// Returns the report when the run is over.
    pub(super) fn finish(mut self) -> Report {
        self.note_gap(self.schedule.end);
        let ends = slot_of((self.last_done.max(self.schedule.end)) - self.schedule.start);
        self.report.timeline.truncate(ends + 1);
        self.report.elapsed = self.last_counted - self.schedule.counted_from;
        self.report
    }

    fn note_gap(&mut self, now: Instant) {
        let gap = now.saturating_duration_since(self.last_done);
        if gap > self.report.longest_gap.0 {
            self.report.longest_gap = (gap, self.last_done - self.schedule.start);
        }
    }
}

fn slot_of(since_start: Duration) -> usize {
    usize::try_from(since_start.as_nanos() / SLOT.as_nanos()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::bench::generator::{Pace, Plan};

    /// Returns the tally of a run with one second of warm-up and two counted seconds, and a function for its
    /// times.
    fn tally() -> (Tally, impl Fn(u64) -> Instant) {
        let (warmup, duration) = (Duration::from_secs(1), Duration::from_secs(2));
        let plan = Plan { clients: 1, pace: Pace::Closed, warmup, duration };
        let start = Instant::now();
        let tally = Tally::new(Schedule::new(&plan, start));
        (tally, move |ms| start + Duration::from_millis(ms))
    }

    #[test]
    fn latency_counts_from_when_the_call_was_due() {
        let (mut tally, at) = tally();
        tally.done(at(1000), at(1250));
        let report = tally.finish();
        assert_eq!((report.done, report.elapsed), (1, Duration::from_millis(250)));
        assert!((report.quantile_ms(1.0) - 250.0).abs() < 0.5);
    }

    #[test]
    fn warmup_is_seen_in_the_timeline_and_not_counted() {
        let (mut tally, at) = tally();
        tally.done(at(0), at(5));
        tally.done(at(999), at(1001));
        tally.failed(at(999), "early".to_owned());
        let progress = tally.progress();
        assert_eq!((progress.done, progress.failed), (2, 1));
        let report = tally.finish();
        assert_eq!((report.done, report.failed, report.latency.len()), (0, 0, 0));
        assert_eq!(report.first_failure, None);
        assert_eq!((report.timeline[0], report.timeline[100]), (1, 1));
    }

    #[test]
    fn the_first_failure_is_kept() {
        let (mut tally, at) = tally();
        for why in ["first", "second"] {
            tally.failed(at(1500), why.to_owned());
        }
        let report = tally.finish();
        assert_eq!((report.failed, report.first_failure.as_deref()), (2, Some("first")));
    }

    #[test]
    fn the_longest_gap_ignores_failed_calls() {
        let (mut tally, at) = tally();
        for ms in [100, 1200, 1210, 2300] {
            tally.done(at(ms - 1), at(ms));
        }
        tally.failed(at(600), "no leader".to_owned());
        let (gap, begun) = tally.finish().longest_gap;
        assert_eq!((gap, begun), (Duration::from_millis(1100), Duration::from_millis(100)));
    }

    #[test]
    fn an_outage_that_lasts_until_the_end_is_a_gap() {
        let (mut tally, at) = tally();
        tally.done(at(0), at(500));
        let report = tally.finish();
        assert_eq!(report.longest_gap, (Duration::from_millis(2500), Duration::from_millis(500)));
        assert_eq!(report.timeline.len(), 301);
    }

    #[test]
    fn answers_after_the_end_count() {
        let (mut tally, at) = tally();
        tally.done(at(2999), at(3000 + 9_990));
        let report = tally.finish();
        assert_eq!((report.done, report.timeline.iter().sum::<u32>()), (1, 1));
        assert_eq!(report.elapsed, Duration::from_millis(2000 + 9_990));
    }
}
