//! The retry policy of all calls and commands.

use std::time::Duration;

use super::error::{ClientError, Result};
use crate::clock::now;
use crate::codes::Applied;

/// Maximum time without progress. An election takes less.
const RETRY_DEADLINE: Duration = Duration::from_secs(15);
/// Pause before a retry.
pub(crate) const PAUSE: Duration = Duration::from_millis(200);

/// Retries a request that is safe to apply twice. See [`Retry::run`].
pub async fn retry<T>(request: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    Retry::default().run(request).await
}

/// The attempts of one request.
pub struct Retry {
    /// It counts suspension: after a long one, a node has forgotten the idempotency key.
    deadline: Duration,
    /// The error of an earlier attempt that may have been applied.
    unknown: Option<ClientError>,
}

impl Default for Retry {
    fn default() -> Self {
        Retry { deadline: now() + RETRY_DEADLINE, unknown: None }
    }
}

impl Retry {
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

    /// Waits before the next attempt. Returns false, at once, if the deadline has passed.
    pub async fn pause(&self) -> bool {
        let is_in_time = now() < self.deadline;
        if is_in_time {
            tokio::time::sleep(PAUSE).await;
        }
        is_in_time
    }

    /// Returns true if an attempt had an unknown outcome. A later one may then have seen its effects.
    #[must_use]
    pub fn was_unknown(&self) -> bool {
        self.unknown.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the code of the final error, the number of attempts, and `was_unknown`. The last response repeats.
    async fn attempts(codes: &[&str], time: Duration) -> (Option<String>, usize, bool) {
        let (mut retry, mut count) = (Retry { deadline: now() + time, unknown: None }, 0);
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
}
