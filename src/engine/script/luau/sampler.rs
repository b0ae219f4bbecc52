//! Decides when a call is profiled, and at which steps its profile takes a sample.
//!
//! A sample costs as much as many steps, and counts towards the time limit. So only the first steps of a call each get one.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::script::limits::Limits;

/// A call is profiled once it has used its fuel or its time divided by this.
const PROFILED_PART: u64 = 16;
/// Up to this step, each step and each host function ends with a sample.
const EXACT_STEPS: u64 = 10_000;
/// Later samples are this many steps apart. It is a prime, so that they fall on every line of a loop.
const PERIOD_STEPS: u64 = 509;
/// If two readings of the clock are this far apart, the work between them was slow enough for an extra sample.
const SLOW_INTERVAL: Duration = Duration::from_micros(200);

#[derive(Default)]
pub(in crate::script) struct Sampler {
    /// The step of the next sample, if the call is profiled.
    next: Cell<Option<u64>>,
    /// The first and the latest reading of the clock. Most calls end before the first.
    watched: Cell<Option<(Instant, Instant)>>,
    /// True if nearing a limit starts no profile.
    pub(in crate::script) ignores_limits: Cell<bool>,
}

impl Sampler {
    pub(super) fn reset(&self) {
        self.next.set(None);
        self.watched.set(None);
    }

    pub(in crate::script) fn is_on(&self) -> bool {
        self.next.get().is_some()
    }

    /// Makes a sample due, which also starts the profile.
    pub(in crate::script) fn request(&self) {
        self.next.set(Some(0));
    }

    /// Returns true if a sample is due at this step, and then schedules the next one.
    pub(super) fn take(&self, step: u64) -> bool {
        let is_due = self.next.get().is_some_and(|next| step >= next);
        if is_due && step >= EXACT_STEPS {
            self.next.set(Some(step.saturating_add(PERIOD_STEPS - step % PERIOD_STEPS)));
        }
        is_due
    }

    /// Reads the clock. That is too slow for every step, so it happens with the watchdog and after a profiled host function.
    pub(super) fn watch(&self, step: u64, limits: &Limits) {
        if self.ignores_limits.get() && !self.is_on() {
            return;
        }
        let now = Instant::now();
        let (first, latest) = self.watched.get().unwrap_or((now, now));
        self.watched.set(Some((first, now)));
        let is_due = if self.is_on() {
            now - latest >= SLOW_INTERVAL
        } else {
            step > limits.fuel / PROFILED_PART
                || now - first > Duration::from_millis(limits.time_ms / PROFILED_PART)
        };
        if is_due {
            self.request();
        }
    }
}
