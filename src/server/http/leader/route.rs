//! Decides how a write reaches the leader, and when it may be retried.
//!
//! **A request is proposed or sent at most once.** The leader may change at any moment, and during an
//! election there is none. A request is tried again only after an error that guarantees that nothing was
//! proposed and nothing was sent ([`has_no_effect`]). After any other error it may have been applied, and a
//! second try could apply it twice.

use std::time::Duration;

use http::HeaderName;
use kvdb_engine::api::paths::IDEMPOTENCY_KEY;
use kvdb_node::config::ScriptRouting;
use kvdb_rows::error::{Error, Failure, Result};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use tokio::time::Instant;

use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::{MOVED_HOPS, RequestHead};

/// Maximum time that a request waits for a leader. On the new leader it may wait longer, until that is ready
/// (`database/calls.rs`).
const LEADER_WAIT: Duration = Duration::from_secs(2);
/// An attempt that takes longer than this has waited in a queue.
const QUEUED_TIME: Duration = Duration::from_millis(500);
/// Pause before a request is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Returns true if a script call is to be redirected, not forwarded.
///
/// A node that forwarded it cannot follow a redirect. Nor can most clients that stream a body of unknown length: Python's
/// requests would send it again empty.
pub(crate) fn may_redirect(server: &ServerState, head: &RequestHead, body: &RequestBody) -> bool {
    server.script_routing == ScriptRouting::Redirect
        && head.origin.hops == 0
        && !head.headers.contains_key(MOVED_HOPS)
        && (body.has_length || head.expects_continue())
}

/// Returns true if a script call may run on any node: this node's state says that the script is read-only.
///
/// A call with an `Idempotency-Key` always goes to the leader. It may be a retry of one that ran when the
/// script was not read-only yet, and only the leader can find the recorded response.
pub(crate) fn may_run_anywhere(server: &ServerState, head: &RequestHead) -> Result<bool> {
    let (bucket, name) = (head.bucket()?, head.script()?);
    // A client that names a consistency still sends its key, because only the node knows whether the script can write.
    let is_read = || {
        head.query.pairs().any(|(name, value)| {
            name == "consistency" && matches!(&value[..], b"stale" | b"linearizable")
        })
    };
    Ok((!head.headers.contains_key(const { HeaderName::from_static(IDEMPOTENCY_KEY) })
        || is_read())
        && server.node.database().may_be_readonly(bucket, name)?)
}

/// Returns true if an error guarantees that nothing was proposed or sent, so that the request may be tried
/// again.
fn has_no_effect(error: &Error) -> bool {
    matches!(error, Error::NotLeader { .. } | Error::NoLeader(_))
        || (mutant::is(Mutant::BlindRetry) && matches!(error, Error::Unknown(_)))
}

/// Has a request tried again until there is a leader.
pub(crate) struct LeaderRetry {
    deadline: Instant,
    attempt_begun: Instant,
    restarts_left: u8,
}

impl LeaderRetry {
    /// Begins the time that a request may wait for a leader.
    pub(crate) fn begin() -> Self {
        let now = Instant::now();
        LeaderRetry { deadline: now + LEADER_WAIT, attempt_begun: now, restarts_left: 2 }
    }

    /// Pauses after a failed attempt; then the request may be tried again. Fails with the request's answer if
    /// it may not, or if it has waited for too long.
    pub(crate) async fn pause_after(
        &mut self,
        failure: Failure,
    ) -> std::result::Result<(), Failure> {
        if !has_no_effect(&failure.error) {
            return Err(failure);
        }
        // The request has queued at a leader that has only just stepped down, so its wait for the next one begins now.
        if matches!(failure.error, Error::NotLeader { .. })
            && self.attempt_begun.elapsed() > QUEUED_TIME
            && let Some(restarts_left) = self.restarts_left.checked_sub(1)
        {
            *self = LeaderRetry { restarts_left, ..Self::begin() };
        }
        if Instant::now() >= self.deadline {
            let waited = "an election is in progress; retry. If that lasts, run `kvdb status`. If most nodes have lost their data, \
                see docs/guides/recovery.md";
            return Err(Error::NoLeader(waited.to_owned()).into());
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        self.attempt_begun = Instant::now();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_in_an_old_leaders_queue_is_no_wait_for_an_election() {
        let (deposed, unready) = (Error::NotLeader { leader: None }, Error::NoLeader("x".into()));
        // Each case has the milliseconds of its first attempts, and the time at which the request fails.
        for (attempts, error, end) in [
            (&[][..], &deposed, 2000),
            (&[2500], &deposed, 4500),
            (&[0, 2500, 2500], &deposed, 7040),
            (&[2500; 9], &deposed, 7540),
            (&[3000], &unready, 3000),
        ] {
            let (mut retry, begun) = (LeaderRetry::begin(), Instant::now());
            for time in attempts.iter().chain(std::iter::repeat(&0)) {
                tokio::time::advance(Duration::from_millis(*time)).await;
                if let Err(failure) = retry.pause_after(error.clone().into()).await {
                    assert!(matches!(failure.error, Error::NoLeader(_)));
                    break;
                }
            }
            assert_eq!(begun.elapsed().as_millis(), end, "{attempts:?}");
        }
    }

    #[tokio::test]
    async fn only_what_was_not_proposed_is_tried_again() {
        let attempts = async |errors: &[Error]| {
            let mut retry = LeaderRetry::begin();
            for (index, error) in errors.iter().enumerate() {
                if let Err(failure) = retry.pause_after(error.clone().into()).await {
                    return (index + 1, Err(failure.error));
                }
            }
            (errors.len() + 1, Ok(()))
        };
        let leaderless = [Error::NotLeader { leader: None }, Error::NoLeader("x".into())];
        assert_eq!(attempts(&leaderless).await, (3, Ok(())));
        let unknown = [Error::Unknown("x".into())];
        assert_eq!(attempts(&unknown).await, (1, Err(Error::Unknown("x".into()))));
    }
}
