//! Times an operation that a disk can stall, so that other threads can see the stall while it lasts.

use std::collections::VecDeque;
use std::sync::Weak;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Number of runs whose median is the typical duration.
const SAMPLES: usize = 5;
/// Time for which a slow run is remembered. A disk that stalls repeatedly looks healthy between two stalls.
const MEMORY: Duration = Duration::from_secs(10);
pub(super) const PULSE_INTERVAL: Duration = Duration::from_millis(100);

/// Times the runs of one operation. They must not overlap.
#[derive(Debug, Default)]
pub(super) struct IoTimer(Mutex<Runs>);

#[derive(Debug, Default)]
struct Runs {
    started: Option<Instant>,
    /// The end and the duration of the last runs, newest first.
    last: VecDeque<(Instant, Duration)>,
    slowest: Option<(Instant, Duration)>,
}

/// A run, which ends when this is dropped.
pub(super) struct Run<'t>(&'t IoTimer);

impl IoTimer {
    pub(super) fn start(&self) -> Run<'_> {
        self.0.lock().started = Some(Instant::now());
        Run(self)
    }

    /// Restarts a timer for as long as it exists and this runtime's thread makes progress.
    pub(super) async fn pulse(timer: Weak<IoTimer>) {
        while let Some(timer) = timer.upgrade() {
            let _run = timer.start();
            tokio::time::sleep(PULSE_INTERVAL).await;
        }
    }

    /// The duration of the current run so far; zero if there is none.
    pub(super) fn current(&self) -> Duration {
        self.0.lock().started.map_or(Duration::ZERO, |started| started.elapsed())
    }

    /// The end and the duration of the last finished run.
    pub(super) fn last(&self) -> Option<(Instant, Duration)> {
        self.0.lock().last.front().copied()
    }

    /// The median duration of the last runs.
    pub(super) fn typical(&self) -> Option<Duration> {
        let mut times: Vec<_> = self.0.lock().last.iter().map(|(_, took)| *took).collect();
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    }

    /// The longest recent run, including the current one.
    pub(super) fn slowest(&self) -> Duration {
        let (current, runs) = (self.current(), self.0.lock());
        let recent =
            runs.last.iter().chain(&runs.slowest).filter(|(ended, _)| ended.elapsed() < MEMORY);
        recent.map(|(_, took)| *took).fold(current, Duration::max)
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        let (now, mut runs) = (Instant::now(), self.0.0.lock());
        let took = runs.started.take().map_or(Duration::ZERO, |started| now - started);
        runs.last.truncate(SAMPLES - 1);
        runs.last.push_front((now, took));
        // A similar run renews the memory, so that it does not lapse during a series of stalls.
        if runs.slowest.is_none_or(|(ended, slowest)| 2 * took >= slowest || now - ended >= MEMORY)
        {
            runs.slowest = Some((now, took));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_shows_while_it_lasts_and_is_remembered_for_a_while() {
        let timer = IoTimer::default();
        let ms = || {
            [timer.current(), timer.typical().unwrap_or_default(), timer.slowest()]
                .map(|time| time.as_millis())
        };
        let stalled = timer.start();
        advance(Duration::from_secs(4)).await;
        assert_eq!(ms(), [4000, 0, 4000]);
        drop(stalled);
        for _ in 0..100 {
            let _run = timer.start();
            advance(Duration::from_millis(2)).await;
        }
        assert_eq!(ms(), [0, 2, 4000]);
        advance(MEMORY).await;
        assert_eq!(ms(), [0, 2, 0]);
    }
}
