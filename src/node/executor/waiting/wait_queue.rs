//! Callers who wait for one resource, in an order that keeps its work useful under overload.
//!
//! In order of arrival, the wait of an overloaded queue grows until it equals the callers' timeout. Each call then starts just
//! before its caller leaves, and almost no work is useful. So when a caller leaves, the calls that wait are *set aside*, and
//! later ones go first. A call that has waited longer than those who left has *outlasted* them, and goes before all others.
//! A false alarm therefore only changes the order, and delays nobody for much longer than the caller who left has waited.
//!
//! Only a call that came after the last alarm can raise the next one. The calls that are set aside cannot, so the queue does not
//! keep its own state alive, and returns to the order of arrival once that serves everybody.
//!
//! Calls are rejected only while the overload is certain: callers have kept leaving for seconds, the queue was never empty, and
//! nobody has outlasted them. The rejected calls would have timed out.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::executor::Shedding;

/// The queue looks for callers who have left at most this often, because that takes time in proportion to its length.
const SCAN_INTERVAL: Duration = Duration::from_millis(50);
/// Departures are noticed with some jitter, so a call must outlast them by this much, plus an eighth.
const OUTLAST_MARGIN: Duration = Duration::from_millis(100);
/// A call goes first after this wait at the latest, which is before the executor gives up on it.
const OUTLAST_MAX: Duration = Duration::from_secs(8);
/// A departure is evidence of overload for this long.
const EVIDENCE_TIME: Duration = Duration::from_millis(1500);
/// An overload is certain once it has lasted this long, and this many callers have left the queue.
const CERTAIN_TIME: Duration = Duration::from_secs(2);
const CERTAIN_DEPARTURES: u32 = 16;
/// In a lasting overload, the newest call goes first for up to this long before the order of arrival is tried again.
const NEWEST_FIRST_MAX: Duration = Duration::from_secs(4);
/// One in this many calls is never rejected. Such calls show whether callers still leave.
const SAMPLE_EVERY: u32 = 4;
/// Health reports a queue in which a call has waited this long.
const BACKLOG_WAIT: Duration = Duration::from_secs(3);

/// Work whose caller may stop waiting for it.
pub(in crate::executor) trait Waiter {
    /// Returns true if the client has gone.
    fn has_left(&self) -> bool;
    /// Tells the caller that the work was rejected for overload, and has not run.
    fn shed(self);
}

/// The callers who wait for one resource.
pub(in crate::executor) struct WaitQueue<T> {
    /// Work that has begun or is urgent. It goes first, and is never set aside or rejected.
    pub(in crate::executor) first: VecDeque<T>,
    /// The other calls, in order of arrival.
    calls: VecDeque<Call<T>>,
    arrivals: u32,
    scanned: Option<Instant>,
    departures: Option<Departures>,
}

struct Call<T> {
    waiter: T,
    arrived: Instant,
    is_sample: bool,
}

/// The evidence, from the callers who have left, about those who wait.
#[derive(Clone, Copy)]
struct Departures {
    /// The longest recent wait of a caller who left, and the time at which it was noticed.
    patience: Duration,
    noticed: Instant,
    /// The calls that arrive before this time are set aside. If it lies ahead, the newest call goes first.
    set_aside_before: Instant,
    /// The start of the period in which the queue was never empty and nobody has outlasted the departures.
    since: Instant,
    /// The callers who have left the queue in that period, and the time of the last departure.
    count: u32,
    last: Instant,
}

impl Departures {
    fn outlasts(&self, wait: Duration) -> bool {
        wait > OUTLAST_MAX.min(self.patience + self.patience / 8 + OUTLAST_MARGIN)
    }

    /// After an alarm, the wait needs some time to grow to the callers' patience again.
    fn is_recent(&self, now: Instant) -> bool {
        now - self.last < EVIDENCE_TIME + 2 * self.patience
    }

    fn is_certain(&self, now: Instant) -> bool {
        let period = self.last - self.since;
        self.count >= CERTAIN_DEPARTURES
            && period >= CERTAIN_TIME
            && self.outlasts(period)
            && now - self.last < EVIDENCE_TIME
    }
}

impl<T> Default for WaitQueue<T> {
    fn default() -> Self {
        let (first, calls) = Default::default();
        WaitQueue { first, calls, arrivals: 0, scanned: None, departures: None }
    }
}

impl<T: Waiter> WaitQueue<T> {
    pub(in crate::executor) fn len(&self) -> usize {
        self.first.len() + self.calls.len()
    }

    /// The arrival of the call that has waited longest.
    pub(in crate::executor) fn oldest(&self) -> Option<Instant> {
        self.calls.front().map(|call| call.arrived)
    }

    pub(in crate::executor) fn push(&mut self, waiter: T, arrived: Instant) {
        if self.calls.is_empty() {
            self.end_period(arrived);
        }
        self.arrivals = self.arrivals.wrapping_add(1);
        let is_sample = self.arrivals.is_multiple_of(SAMPLE_EVERY);
        self.calls.push_back(Call { waiter, arrived, is_sample });
    }

    /// Takes the work that runs next. Its caller may have left within the last moments.
    pub(in crate::executor) fn take(&mut self, now: Instant, shedding: &Shedding) -> Option<T> {
        self.scan(now, shedding);
        if let Some(waiter) = self.first.pop_front() {
            return Some(waiter);
        }
        let oldest = self.oldest()?;
        let position = match self.departures {
            Some(departures) if !departures.outlasts(now - oldest) => {
                let later =
                    self.calls.partition_point(|call| call.arrived < departures.set_aside_before);
                later.min(self.calls.len() - 1)
            }
            _ => {
                self.end_period(now);
                0
            }
        };
        self.calls.remove(position).map(|call| call.waiter)
    }

    /// Drops the calls whose callers have left, and rejects those that a certain overload has set aside.
    pub(in crate::executor) fn scan(&mut self, now: Instant, shedding: &Shedding) {
        let Some(oldest) = self.oldest() else { return };
        if now - self.scanned.map_or(oldest, |scanned| scanned.max(oldest)) < SCAN_INTERVAL {
            return;
        }
        self.scanned = Some(now);
        self.forget_gone(now);
        let wait = self.oldest().map_or(Duration::ZERO, |oldest| now - oldest);
        if self.departures.is_some_and(|departures| departures.outlasts(wait)) {
            self.end_period(now);
        }
        let certain = self.departures.filter(|departures| departures.is_certain(now));
        if certain.is_some() || wait > BACKLOG_WAIT {
            shedding.note_backlog(now);
        }
        let Some(departures) = certain else { return };
        let before = departures.set_aside_before.min(now - departures.patience / 4);
        // The newest call stays, so that the resource is never idle.
        let newest = self.calls.back().map_or(now, |call| call.arrived);
        if self.shed_calls(|call| !call.is_sample && call.arrived < before.min(newest)) {
            shedding.note_rejection(now);
        }
    }

    /// Drops the calls whose callers have left.
    pub(in crate::executor) fn forget_gone(&mut self, now: Instant) {
        let mut calls = std::mem::take(&mut self.calls);
        calls.retain(|call| {
            let has_left = call.waiter.has_left();
            if has_left {
                self.note_departure(call.arrived, now).count += 1;
            }
            !has_left
        });
        self.calls = calls;
    }

    /// Notes that a caller has left while its call ran. That is the first sign of a wait that has become too long.
    pub(in crate::executor) fn note_wasted(&mut self, arrived: Instant, now: Instant) {
        self.note_departure(arrived, now);
    }

    fn note_departure(&mut self, arrived: Instant, now: Instant) -> &mut Departures {
        let waited = now - arrived;
        let departures =
            self.departures.filter(|departures| departures.is_recent(now)).unwrap_or(Departures {
                patience: waited,
                noticed: now,
                set_aside_before: arrived,
                since: now,
                count: 0,
                last: now,
            });
        let departures = self.departures.insert(Departures { last: now, ..departures });
        if waited >= departures.patience || now - departures.noticed > EVIDENCE_TIME {
            (departures.patience, departures.noticed) = (waited, now);
        }
        // A caller who leaves much earlier than others says nothing about the wait of the rest.
        if arrived >= departures.set_aside_before && waited >= departures.patience * 3 / 4 {
            departures.set_aside_before = now + NEWEST_FIRST_MAX.min(now - departures.since);
        }
        departures
    }

    /// Notes that the queue was empty or has a caller who stays, so the departures until now prove no overload.
    fn end_period(&mut self, now: Instant) {
        if let Some(departures) = &mut self.departures {
            (departures.since, departures.count) = (now, 0);
            departures.set_aside_before = departures.set_aside_before.min(now);
        }
    }

    /// Returns true if a caller has left lately.
    pub(in crate::executor) fn has_departures(&self, now: impl Fn() -> Instant) -> bool {
        self.departures.is_some_and(|departures| departures.is_recent(now()))
    }

    /// Rejects the calls that have not begun and are late, and returns true if there was one.
    pub(in crate::executor) fn shed(&mut self, is_late: impl Fn(&T) -> bool) -> bool {
        self.shed_calls(|call| is_late(&call.waiter))
    }

    fn shed_calls(&mut self, is_late: impl Fn(&Call<T>) -> bool) -> bool {
        if !self.calls.iter().any(&is_late) {
            return false;
        }
        let (late, kept): (VecDeque<_>, _) = self.calls.drain(..).partition(is_late);
        self.calls = kept;
        late.into_iter().for_each(|call| call.waiter.shed());
        true
    }

    pub(in crate::executor) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.first.iter_mut().chain(self.calls.iter_mut().map(|call| &mut call.waiter))
    }

    pub(in crate::executor) fn into_waiters(self) -> impl Iterator<Item = T> {
        self.first.into_iter().chain(self.calls.into_iter().map(|call| call.waiter))
    }
}
