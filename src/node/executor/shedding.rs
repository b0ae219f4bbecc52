//! Bounds the wait in a bucket's queues once its callers give up.
//!
//! Under overload, a queue grows until its wait equals the callers' timeout. Each call then starts just before its caller leaves,
//! and almost no work is useful. As in CoDel, the remedy is to drop from the head whatever has waited longer than a target.
//!
//! A long wait alone proves nothing, because patient callers may send a burst. So shedding starts when callers have kept
//! leaving for an interval, or after a wait of ten seconds. It ends when nothing has been rejected for a second.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvdb_core::error::Error;
use kvdb_core::kv::BucketId;
use parking_lot::Mutex;

/// The wait that is allowed when shedding starts. Callers must also keep leaving for this long before it does.
const TARGET: Duration = Duration::from_millis(100);
/// The allowed wait then grows by a second in this many, so that callers who have become patient are served again.
const GROWTH_DIVISOR: u32 = 50;
/// Shedding needs this many abandoned calls, and one for this many served ones.
const ABANDONED_MIN: u32 = 3;
const SERVED_PER_ABANDONED: u32 = 4;
/// Shedding ends after this time without a rejection, plus twice the last rejected wait, because one call may run that long.
const CALM: Duration = Duration::from_secs(1);

/// The buckets whose callers have given up lately.
#[derive(Default)]
pub struct Shedding {
    buckets: Mutex<HashMap<BucketId, Load>>,
    /// False while there are none, so that calls take no lock.
    is_needed: AtomicBool,
    last_rejection: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct Load {
    /// The period of the counts, which begins with an abandoned call.
    window: Option<(Instant, Instant)>,
    abandoned: u32,
    served: u32,
    /// The last start of shedding, and its end unless more is rejected.
    shedding: Option<(Instant, Instant)>,
}

impl Load {
    fn abandon(&mut self, waited: Duration, now: Instant) {
        if self.window.is_none_or(|(_, end)| end < now) {
            // Callers that started together also leave together, once in each timeout.
            (self.window, self.abandoned, self.served) = (Some((now, now + CALM + waited)), 0, 0);
        }
        self.abandoned += 1;
        let persists = self.window.is_some_and(|(start, _)| now - start >= TARGET);
        if persists && self.abandoned >= ABANDONED_MIN.max(self.served / SERVED_PER_ABANDONED) {
            self.shedding = Some((now, now + CALM + waited));
        }
    }

    fn wait_max(&self, now: Instant) -> Option<Duration> {
        let (start, _) = self.shedding.filter(|(_, end)| now < *end)?;
        Some(TARGET + (now - start) / GROWTH_DIVISOR)
    }

    fn rejects(&mut self, waited: Duration, now: Instant) -> bool {
        let rejects = self.wait_max(now).is_some_and(|max| waited > max);
        if let Some((_, end)) = self.shedding.as_mut().filter(|_| rejects) {
            *end = now + CALM + 2 * waited;
        }
        rejects
    }
}

impl Shedding {
    fn with_load<T>(
        &self,
        bucket: BucketId,
        work: impl FnOnce(&mut Load, Instant) -> T,
    ) -> Option<T> {
        if !self.is_needed.load(Ordering::Relaxed) {
            return None;
        }
        self.buckets.lock().get_mut(&bucket).map(|load| work(load, Instant::now()))
    }

    fn with_new_load(&self, bucket: BucketId, work: impl FnOnce(&mut Load, Instant)) {
        let mut buckets = self.buckets.lock();
        self.is_needed.store(true, Ordering::Relaxed);
        work(buckets.entry(bucket).or_default(), Instant::now());
    }

    /// Observes a caller, who counts as gone unless it is [served](Caller::serve).
    pub(super) fn caller(&self, bucket: BucketId, arrived: Instant) -> Caller<'_> {
        Caller { shedding: self, bucket, arrived, is_served: false }
    }

    /// Starts shedding a bucket's calls for another reason than callers who leave.
    pub fn start(&self, bucket: BucketId) {
        self.with_new_load(bucket, |load, now| load.shedding = Some((now, now + CALM)));
    }

    /// The wait that a bucket allows while it sheds.
    pub(super) fn wait_max(&self, bucket: BucketId) -> Option<Duration> {
        self.with_load(bucket, |load, now| load.wait_max(now))?
    }

    /// Returns true if a call that is about to start must be rejected. A queue should run its last call regardless.
    pub(super) fn rejects(&self, bucket: BucketId, arrived: Instant) -> bool {
        let rejects =
            self.with_load(bucket, |load, now| load.rejects(now - arrived, now)) == Some(true);
        if rejects {
            self.note_rejection();
        }
        rejects
    }

    pub(super) fn note_rejection(&self) {
        *self.last_rejection.lock() = Some(Instant::now());
    }

    /// The last time at which a queue has rejected a call.
    pub fn last_rejection(&self) -> Option<Instant> {
        *self.last_rejection.lock()
    }

    /// Forgets the buckets whose callers are served again.
    pub(super) fn forget_calm(&self) {
        let (mut buckets, now) = (self.buckets.lock(), Instant::now());
        buckets
            .retain(|_, load| load.window.iter().chain(&load.shedding).any(|(_, end)| now < *end));
        self.is_needed.store(!buckets.is_empty(), Ordering::Relaxed);
    }
}

/// The error of a call that was shed.
pub(super) fn rejection() -> Error {
    Error::Overloaded("this bucket gets more calls than it can run in time, so this one did not run: retry later, and send fewer".to_owned())
}

/// A caller who waits for a response.
pub(super) struct Caller<'s> {
    shedding: &'s Shedding,
    bucket: BucketId,
    arrived: Instant,
    is_served: bool,
}

impl Caller<'_> {
    /// Notes that the caller has its result. A rejection counts neither way.
    pub(super) fn serve(mut self, error: Option<&Error>) {
        self.is_served = true;
        if !matches!(error, Some(Error::Overloaded(_))) {
            self.shedding
                .with_load(self.bucket, |load, _| load.served = load.served.saturating_add(1));
        }
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        // Shedding could not help a caller with less patience than the target.
        if !self.is_served && self.arrived.elapsed() > TARGET {
            self.shedding
                .with_new_load(self.bucket, |load, now| load.abandon(now - self.arrived, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Simulates a minute of one queue, in milliseconds. `arrivals` gives the timeouts of the callers who come at a time.
    /// Returns the number of useful calls, and the times of the rejections.
    fn simulate(cost: u64, arrivals: impl Fn(u64) -> Vec<u64>) -> (u64, Vec<u64>) {
        let (ms, start) = (Duration::from_millis, Instant::now());
        let (mut load, mut queue) = (Load::default(), VecDeque::new());
        let (mut useful, mut rejected, mut free_at, mut running) = (0, Vec::new(), 0, None);
        for time in 0..60_000 {
            let now = start + ms(time);
            queue.extend(arrivals(time).into_iter().map(|timeout| (time, timeout)));
            let mut stays = |&(arrived, timeout): &(u64, u64)| {
                time < arrived + timeout || (load.abandon(ms(timeout), now), false).1
            };
            queue.retain(&mut stays);
            running = running.filter(stays);
            if time >= free_at && running.take().is_some() {
                (useful, load.served) = (useful + 1, load.served + 1);
            }
            while time >= free_at
                && let Some(call) = queue.pop_front()
            {
                match !queue.is_empty() && load.rejects(ms(time - call.0), now) {
                    true => rejected.push(time),
                    false => (running, free_at) = (Some(call), time + cost),
                }
            }
        }
        (useful, rejected)
    }

    fn every(interval: u64, time: u64, timeout: u64) -> Vec<u64> {
        Vec::from_iter(time.is_multiple_of(interval).then_some(timeout))
    }

    #[test]
    fn most_of_the_capacity_stays_useful_under_overload() {
        for (cost, timeout) in [(30, 1000), (30, 300), (30, 5000), (300, 1000), (1500, 5000)] {
            for factor in [2, 3, 5] {
                let (useful, _) = simulate(cost, |time| every(cost / factor, time, timeout));
                assert!(
                    useful * cost > 48_000,
                    "{useful} calls of {cost} ms, timeout {timeout}, load {factor}"
                );
            }
        }
    }

    #[test]
    fn a_patient_burst_is_served_beside_a_few_callers_who_leave() {
        let (useful, rejected) = simulate(30, |time| match time {
            0 => vec![60_000; 300],
            1 => vec![500; 8],
            3000..8000 => every(500, time, 200),
            _ => Vec::new(),
        });
        assert_eq!((useful, rejected), (300, Vec::new()));
    }

    #[test]
    fn shedding_ends_with_the_overload() {
        let (_, rejected) = simulate(30, |time| match time {
            0..10_000 => every(10, time, 1000),
            12_000 => vec![60_000; 300],
            _ => Vec::new(),
        });
        assert!((9_900..10_500).contains(rejected.last().unwrap()), "{:?}", rejected.last());
    }

    #[test]
    fn only_the_overloaded_bucket_sheds() {
        let (shedding, old) = (Shedding::default(), Instant::now() - 10 * CALM);
        drop(shedding.caller(BucketId(1), old));
        shedding.buckets.lock().get_mut(&BucketId(1)).unwrap().window.as_mut().unwrap().0 = old;
        (0..2).for_each(|_| drop(shedding.caller(BucketId(1), old)));
        assert_eq!([1, 2].map(|bucket| shedding.rejects(BucketId(bucket), old)), [true, false]);
    }
}
