//! Takes a write to another node when its outcome is unknown. An idempotency key keeps it from being applied twice.

use std::sync::atomic::Ordering;
use std::time::Duration;

use http::HeaderValue;

use super::error::{ClientError, Result};
use super::liveness::Attempts;
use super::retry::Retry;
use super::transport::{Request, Response, Transport, text};
use crate::clock::now;
use crate::codes::{Applied, ErrorCode};
use crate::paths;
use crate::reason::ErrorReason;

/// Seconds for which the response to a generated key is kept: well beyond the end of the last retry.
const RETENTION: u64 = 120;

impl Transport {
    /// Like [`Transport::call`], for a write that accepts an idempotency key.
    pub async fn call_write(&self, request: Request) -> Result<Response> {
        let answer = self.send_with_key(&request, true).await?;
        self.check(&request, &answer).map(|()| answer)
    }

    /// Calls a script. A status that the script chose is a response, and not an error.
    pub async fn call_script(&self, request: &Request, may_write: bool) -> Result<Response> {
        let answer = match may_write {
            true => self.send_write(request).await?,
            false => self.send(request).await?,
        };
        match self.check(request, &answer) {
            // Without a code, the status is the script's own.
            Err(ClientError::Refused { code, .. }) if code.is_empty() => Ok(answer),
            checked => checked.map(|()| answer),
        }
    }

    /// Makes one attempt, redirects included, within a time limit. After that, the next request begins with another node.
    pub(crate) async fn call_within(&self, request: &Request, limit: Duration) -> Result<Response> {
        let transport = self.with_time(limit);
        let mut attempts = Attempts::default();
        let attempt = tokio::time::timeout(limit, transport.attempt(request, &mut attempts)).await;
        let Ok(result) = attempt else {
            self.pass_over(&attempts);
            return Err(ClientError::Broken {
                url: attempts.node,
                cause: "it took too long".to_owned(),
            });
        };
        let answer = result?;
        self.check(request, &answer).map(|()| answer)
    }

    /// Like [`Transport::send`], but generates an idempotency key if the request may be resent.
    pub async fn send_write(&self, request: &Request) -> Result<Response> {
        self.send_with_key(request, false).await
    }

    async fn send_with_key(&self, request: &Request, needs_leader: bool) -> Result<Response> {
        if self.may_resend()
            && request.idempotency_key.is_none()
            && let Some(keyed) = with_generated_key(request)
        {
            return self.send_keyed(&keyed, request, needs_leader).await;
        }
        self.send(request).await
    }

    /// Sends a request with a generated key, or its `plain` form if the key is the obstacle.
    pub(crate) async fn send_keyed(
        &self,
        keyed: &Request,
        plain: &Request,
        needs_leader: bool,
    ) -> Result<Response> {
        let mut attempts = Attempts { needs_leader, ..Attempts::default() };
        let result = self.resend(keyed, Some(plain), &mut attempts).await;
        match self.error_of(keyed, &result) {
            Some(error) if is_due_to_key(&error, &attempts) => self.send(plain).await,
            _ => result,
        }
    }

    /// Sends a read, or a request with an idempotency key, until its outcome is known, or the deadline has passed.
    /// If the key is a generated one, `plain` is the request without it.
    pub(super) async fn resend(
        &self,
        request: &Request,
        plain: Option<&Request>,
        attempts: &mut Attempts,
    ) -> Result<Response> {
        let (mut retry, mut request) = (Retry::after_wait(self.wait), request.clone());
        let mut unknown: Option<ClientError> = None;
        let mut untried = plain.filter(|_| self.is_patient && !attempts.needs_leader);
        let (mut is_first, mut insecure) = (true, 0);
        loop {
            self.await_leases(&retry).await.map_err(|error| unknown.clone().unwrap_or(error))?;
            let (start, retention) = (now(), plain.map(|_| self.set_retention(&mut request)));
            let result = self.attempt(&request, attempts).await;
            let Some(error) = self.error_of(&request, &result) else { return result };
            let asked = asked_pause(&result, &error);
            insecure = if error.is_insecure() { insecure + 1 } else { 0 };
            let is_foreign_success = matches!(error, ClientError::Malformed { .. });
            let again = if error.applied() == Some(Applied::Unknown)
                || (self.is_patient && is_foreign_success && request.idempotency_key.is_some())
            {
                if let Some(seconds) = retention {
                    // The other half is a margin for requests in transit and for clock skew.
                    retry.end_by(start + Duration::from_secs(seconds) / 2);
                }
                unknown = Some(error);
                true
            } else if is_verdict(&error) {
                // The earlier attempt may still arrive, and the script may accept it then.
                let is_open = unknown.is_some() && error.applied() != Some(Applied::Yes);
                return if is_open { result.map(with_unknown_outcome) } else { result };
            } else if let Some(limit) =
                retention_limit(&error).filter(|limit| Some(*limit) < retention)
            {
                self.retention_max.fetch_min(limit, Ordering::Relaxed);
                true
            } else if insecure > 0 {
                // The leader may change during the first round.
                insecure < 2 * self.urls.len()
            } else {
                let is_leader_hidden = matches!(error, ClientError::Unreachable { .. })
                    && !self.urls.contains(&attempts.node);
                if let Some(plain) = untried.take_if(|_| is_leader_hidden && unknown.is_none()) {
                    // Without a key, a follower runs a read-only script itself.
                    let result = self.attempt(plain, attempts).await;
                    if !self.error_of(plain, &result).is_some_and(|error| error.is_retryable()) {
                        return result;
                    }
                }
                // The target of a redirect may have been replaced since.
                let was_redirected = is_first && attempts.redirects > 0;
                error.is_transient()
                    && (self.is_patient
                        || unknown.is_some()
                        || (was_redirected && !is_foreign_success))
            };
            if !again || !retry.pause_at_least(asked).await {
                // A rejection does not prove that an earlier attempt failed.
                return unknown.map_or(result, Err);
            }
            is_first = false;
        }
    }

    /// Holds a worker's take back while one of its leases is overdue. At the deadline, that counts as an outage.
    async fn await_leases(&self, retry: &Retry) -> Result<()> {
        while self.has_overdue_lease.as_ref().is_some_and(|is_overdue| is_overdue()) {
            if !retry.pause().await {
                let message = "a job's lease was not extended in time";
                return Err(ClientError::refused(ErrorCode::NoLeader, message));
            }
        }
        Ok(())
    }

    /// Asks for a retention that the cluster allows, as far as that is known, and returns its seconds.
    pub(crate) fn set_retention(&self, request: &mut Request) -> u64 {
        let seconds = RETENTION.min(self.retention_max.load(Ordering::Relaxed));
        request.headers.insert(paths::IDEMPOTENCY_TTL, seconds.into());
        seconds
    }

    pub(super) fn error_of(
        &self,
        request: &Request,
        result: &Result<Response>,
    ) -> Option<ClientError> {
        match result {
            Ok(answer) => self.check(request, answer).err(),
            Err(error) => Some(error.clone()),
        }
    }
}

fn with_unknown_outcome(mut response: Response) -> Response {
    response.headers.insert(paths::APPLIED, HeaderValue::from_static("unknown"));
    response
}

/// Reads `Retry-After`. In a failover, nodes ask for one second only because the header cannot say less.
fn asked_pause(result: &Result<Response>, error: &ClientError) -> Duration {
    let header = result.as_ref().ok().and_then(|response| text(&response.headers, "retry-after"));
    Duration::from_secs(
        match (header.and_then(|text| text.parse().ok()).unwrap_or(0), error.code()) {
            (0, Some(ErrorCode::RateLimited)) => 1,
            (1, Some(ErrorCode::NoLeader | ErrorCode::OutcomeUnknown | ErrorCode::Behind)) => 0,
            (seconds, _) => seconds,
        },
    )
}

/// Reads the longest retention from the rejection of a longer one.
fn retention_limit(error: &ClientError) -> Option<u64> {
    let ClientError::Refused { reason: Some(ErrorReason::RetentionInvalid), message, .. } = error
    else {
        return None;
    };
    let (_, rest) = message.split_once("from 1 to ")?;
    rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
}

/// Returns true for a script's own status, and for an error of a write that was applied.
fn is_verdict(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { code, applied, .. } if code.is_empty() || *applied == Applied::Yes)
}

/// Returns true if nothing was applied, and the request may succeed without the generated key.
fn is_due_to_key(error: &ClientError, attempts: &Attempts) -> bool {
    match error {
        // A key sends even a read-only script to the leader, whose URL may be internal.
        ClientError::Unreachable { .. } => attempts.redirects > 0 && !attempts.needs_leader,
        ClientError::Refused { applied: Applied::No, .. } => rejects_key(error),
        _ => false,
    }
}

/// Returns true if the node cannot record a response under a generated key.
pub(crate) fn rejects_key(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::IdempotencyFull)
        || error.reason() == Some(ErrorReason::RetentionInvalid)
}

/// Returns the request with a random idempotency key; `None` if the system has no randomness.
pub(crate) fn with_generated_key(request: &Request) -> Option<Request> {
    let mut bytes = [0_u8; 16];
    getrandom::fill(&mut bytes).ok()?;
    let key = format!("{:032x}", u128::from_le_bytes(bytes));
    let mut keyed = Request { idempotency_key: Some(key), ..request.clone() };
    keyed.headers.insert(paths::IDEMPOTENCY_TTL, RETENTION.into());
    Some(keyed)
}
