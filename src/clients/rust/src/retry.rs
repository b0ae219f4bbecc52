//! The retry policy of all calls and commands.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::error::{ClientError, Result};
use crate::clock::now;
use crate::codes::Applied;

/// Maximum time without progress. An election takes less.
const RETRY_DEADLINE: Duration = Duration::from_secs(15);
/// Pause before a retry.
pub(crate) const PAUSE: Duration = Duration::from_millis(200);
/// The pause doubles after this many attempts, which are about one for each node, up to a maximum.
const ATTEMPTS_PER_DOUBLING: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Retries a request that is safe to apply twice. See [`Retry::run`].
pub async fn retry<T>(request: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    Retry::default().run(request).await
}

/// Returns a random time from half of this one to all of it, so that clients which failed together do not retry together.
pub(crate) fn with_jitter(time: Duration) -> Duration {
    time.mul_f64(1.0 - f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX) / 2.0)
}

/// The attempts of one request.
pub struct Retry {
    /// It counts suspension: after a long one, a node has forgotten the idempotency key.
    deadline: Duration,
    /// The error of an earlier attempt that may have been applied.
    unknown: Option<ClientError>,
    pauses: AtomicU32,
}

impl Default for Retry {
    fn default() -> Self {
        Retry { deadline: now() + RETRY_DEADLINE, unknown: None, pauses: 0.into() }
    }
}

impl Retry {
    /// Adds the time for which a node may hold the request back.
    pub(crate) fn after_wait(wait: Duration) -> Self {
        Retry { deadline: now() + wait + RETRY_DEADLINE, ..Retry::default() }
    }

    /// Allows no attempt after this time.
    pub(crate) fn end_by(&mut self, time: Duration) {
        self.deadline = self.deadline.min(time);
    }

    /// Retries a request while its error is temporary or its outcome is unknown, until the deadline.
    pub async fn run<T>(&mut self, mut request: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        loop {
            let error = match request().await {
                Err(error) if error.applied() == Some(Applied::Unknown) => {
                    self.unknown.insert(error).clone()
                }
                // This error says that nothing was done, which is not true of an earlier attempt.
                Err(error) if error.is_retryable() => self.unknown.clone().unwrap_or(error),
                result => return result,
            };
            if !self.pause().await {
                return Err(error);
            }
        }
    }

    /// Waits before the next attempt. Returns false if the deadline has passed.
    pub async fn pause(&self) -> bool {
        self.pause_at_least(Duration::ZERO).await
    }

    /// Does the same after a node has asked for a pause.
    pub(crate) async fn pause_at_least(&self, asked: Duration) -> bool {
        let left = self.deadline.saturating_sub(now());
        if asked >= left {
            return false;
        }
        let doublings = self.pauses.fetch_add(1, Ordering::Relaxed) / ATTEMPTS_PER_DOUBLING;
        let backoff = PAUSE_MAX.min(PAUSE * 2u32.saturating_pow(doublings));
        tokio::time::sleep(left.min(asked + with_jitter(backoff.max(asked)))).await;
        // The process may have been suspended during the pause.
        now() < self.deadline
    }

    /// Returns true if an attempt had an unknown outcome. A later one may then have seen its effects.
    #[must_use]
    pub fn was_unknown(&self) -> bool {
        self.unknown.is_some()
    }
}

/// Waits before an unattended call begins again after an outage.
pub(crate) async fn pause_in_outage() {
    tokio::time::sleep(with_jitter(PAUSE_MAX)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the code of the final error, the number of attempts, and `was_unknown`. The last response repeats.
    async fn attempts(codes: &[&str], time: Duration) -> (Option<String>, usize, bool) {
        let (mut retry, mut count) = (Retry { deadline: now() + time, ..Retry::default() }, 0);
        let result = retry.run(async || {
            count += 1;
            match codes[count.min(codes.len()) - 1].to_owned() {
                code if code == "ok" => Ok(()),
                code => {
                    let message = code.clone();
                    Err(ClientError::Refused {
                        status: 503,
                        code,
                        reason: None,
                        message,
                        applied: Applied::No,
                    })
                }
            }
        });
        (result.await.err().map(|error| error.to_string()), count, retry.was_unknown())
    }

    #[tokio::test]
    async fn temporary_errors_and_unknown_outcomes_are_retried() {
        let run = async |codes| attempts(codes, RETRY_DEADLINE).await;
        assert_eq!(run(&["no_leader", "ok"]).await, (None, 2, false));
        assert_eq!(run(&["outcome_unknown", "overloaded", "ok"]).await, (None, 3, true));
        assert_eq!(run(&["forbidden", "ok"]).await, (Some("forbidden".into()), 1, false));
        assert_eq!(run(&["outcome_unknown", "conflict"]).await, (Some("conflict".into()), 2, true));
    }

    #[tokio::test]
    async fn the_deadline_does_not_turn_an_unknown_outcome_into_nothing_done() {
        let error = async |codes| attempts(codes, 3 * PAUSE).await.0.unwrap();
        assert_eq!(error(&["no_leader"]).await, "no_leader");
        assert_eq!(error(&["outcome_unknown", "no_leader"]).await, "outcome_unknown");
    }

    #[tokio::test(start_paused = true)]
    async fn no_attempt_follows_a_suspension_during_the_pause() {
        let retry = Retry::default();
        let (may_retry, ()) = tokio::join!(biased; retry.pause(), async { crate::clock::suspend(Duration::from_secs(123)) });
        assert!(!may_retry);
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_differ_and_last_as_long_as_the_node_asks() {
        let pauses = async |asked| {
            let (retry, mut times) = (Retry::default(), vec![now()]);
            while retry.pause_at_least(asked).await {
                times.push(now());
            }
            times.windows(2).map(|pair| pair[1] - pair[0]).collect::<Vec<_>>()
        };
        let (own, second) = (pauses(Duration::ZERO).await, Duration::from_secs(1));
        assert!(own[0] <= PAUSE && own.last() >= Some(&(PAUSE_MAX / 2)), "{own:?}");
        assert_ne!(own, pauses(Duration::ZERO).await);
        assert!(pauses(second).await.iter().min() >= Some(&second));
        assert_eq!(pauses(RETRY_DEADLINE).await, []);
    }
}
