//! Spaces the sends of each endpoint: by its `per_minute`, and by the 429s of its receiver.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// Sends that a late timer has missed are made up for, up to this long.
const CATCH_UP: Duration = Duration::from_millis(20);

/// The time before which each endpoint may start no send. A new leader starts without them.
#[derive(Default)]
pub(super) struct Pace(BTreeMap<String, Instant>);

fn interval(per_minute: u32) -> Duration {
    Duration::from_secs(60) / per_minute.max(1)
}

impl Pace {
    /// The time until an endpoint may start a send.
    pub(super) fn wait(&self, lane: &str, now: Instant) -> Duration {
        self.0.get(lane).map_or(Duration::ZERO, |next| next.saturating_duration_since(now))
    }

    /// The number of sends that it may start now.
    pub(super) fn allows(&self, lane: &str, per_minute: Option<u32>, now: Instant) -> usize {
        match per_minute {
            _ if !self.wait(lane, now).is_zero() => 0,
            None => usize::MAX,
            Some(rate) => {
                1 + (now - self.first(lane, now)).div_duration_f64(interval(rate)) as usize
            }
        }
    }

    /// Counts sends that have started.
    pub(super) fn count(
        &mut self,
        lane: &str,
        per_minute: Option<u32>,
        sends: usize,
        now: Instant,
    ) {
        if let Some(rate) = per_minute.filter(|_| sends > 0) {
            self.0.insert(lane.to_owned(), self.first(lane, now) + interval(rate) * sends as u32);
        }
    }

    /// Starts no send until a time.
    pub(super) fn pause(&mut self, lane: &str, until: Instant) {
        let next = self.0.entry(lane.to_owned()).or_insert(until);
        *next = until.max(*next);
    }

    /// Forgets the times that have passed. Returns true if none is left.
    pub(super) fn prune(&mut self, now: Instant) -> bool {
        self.0.retain(|_, next| *next + CATCH_UP > now);
        self.0.is_empty()
    }

    /// The time for which the next send counts.
    fn first(&self, lane: &str, now: Instant) -> Instant {
        self.0
            .get(lane)
            .map_or(now, |next| now - now.saturating_duration_since(*next).min(CATCH_UP))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_sent_at_the_rate_even_if_timers_are_late() {
        for (per_minute, step_ms) in [(30, 7), (600, 7), (60_000, 15)] {
            let (mut pace, start, mut sent) = (Pace::default(), Instant::now(), 0);
            for now in (0..60_000).step_by(step_ms).map(|ms| start + Duration::from_millis(ms)) {
                let sends = pace.allows("mail", Some(per_minute), now);
                pace.count("mail", Some(per_minute), sends, now);
                sent += sends as u32;
            }
            assert!(
                (per_minute - per_minute / 100..=per_minute).contains(&sent),
                "{sent} of {per_minute}"
            );
        }
    }

    #[test]
    fn a_pause_holds_one_endpoint_and_is_never_shortened() {
        let (mut pace, now, second) = (Pace::default(), Instant::now(), Duration::from_secs(1));
        pace.pause("mail", now + 3 * second);
        pace.pause("mail", now + second);
        assert_eq!(pace.allows("mail", None, now + 2 * second), 0);
        assert_eq!(pace.allows("pay", None, now), usize::MAX);
        assert_eq!(
            pace.allows("mail", Some(60), now + 30 * second),
            1,
            "a pause saves up no burst"
        );
    }
}
