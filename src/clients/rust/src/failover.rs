//! Takes a write to another node when its outcome is unknown. An idempotency key keeps it from being applied twice.

use std::time::Duration;

use http::HeaderValue;

use super::error::{ClientError, Result};
use super::liveness::Attempts;
use super::retry::Retry;
use super::transport::{Request, Response, Transport};
use crate::codes::{Applied, ErrorCode};
use crate::paths;
use crate::reason::ErrorReason;

/// Seconds for which the response to a generated key is kept: well beyond the end of the last retry.
const RETENTION: &str = "120";

impl Transport {
    /// Like [`Transport::call`], for a write that accepts an idempotency key.
    pub async fn call_write(&self, request: Request) -> Result<Response> {
        let answer = self.send_write(&request).await?;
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
        if self.may_resend()
            && request.idempotency_key.is_none()
            && let Some(keyed) = with_generated_key(request)
        {
            let mut attempts = Attempts::default();
            let result = self.resend(&keyed, &mut attempts).await;
            if !self.error_of(&keyed, &result).is_some_and(|error| is_due_to_key(&error, &attempts))
            {
                return result;
            }
        }
        self.send(request).await
    }

    /// Sends a read, or a request with an idempotency key, until its outcome is known, or the deadline has passed.
    pub(super) async fn resend(
        &self,
        request: &Request,
        attempts: &mut Attempts,
    ) -> Result<Response> {
        let retry = Retry::default();
        let mut unknown: Option<ClientError> = None;
        let mut is_first = true;
        loop {
            let result = self.attempt(request, attempts).await;
            let Some(error) = self.error_of(request, &result) else { return result };
            let asked = asked_pause(&result, &error);
            let again = if error.applied() == Some(Applied::Unknown) {
                unknown = Some(error);
                true
            } else if is_verdict(&error) {
                // The earlier attempt may still arrive, and the script may accept it then.
                let is_open = unknown.is_some() && error.applied() != Some(Applied::Yes);
                return result.map(|mut response| {
                    if is_open {
                        response
                            .headers
                            .insert(paths::APPLIED, HeaderValue::from_static("unknown"));
                    }
                    response
                });
            } else {
                // The target of a redirect may have been replaced since.
                let was_redirected = is_first && attempts.redirects > 0;
                error.is_retryable() && (self.is_patient || unknown.is_some() || was_redirected)
            };
            if !again || !retry.pause_at_least(asked).await {
                // A rejection does not prove that an earlier attempt failed.
                return unknown.map_or(result, Err);
            }
            is_first = false;
        }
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

/// The `Retry-After` of a node that has too much to do. An election usually ends sooner than that header says.
fn asked_pause(result: &Result<Response>, error: &ClientError) -> Duration {
    let is_busy = matches!(error.code(), Some(ErrorCode::Overloaded | ErrorCode::RateLimited));
    let header = result
        .as_ref()
        .ok()
        .filter(|_| is_busy)
        .and_then(|response| response.headers.get(http::header::RETRY_AFTER));
    Duration::from_secs(header.and_then(|seconds| seconds.to_str().ok()?.parse().ok()).unwrap_or(0))
}

/// Returns true for a script's own status, and for an error of a write that was applied.
fn is_verdict(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { code, applied, .. } if code.is_empty() || *applied == Applied::Yes)
}

/// Returns true if nothing was applied, and the request may succeed without the generated key.
fn is_due_to_key(error: &ClientError, attempts: &Attempts) -> bool {
    match error {
        // A key sends even a read-only script to the leader, whose URL may be internal.
        ClientError::Unreachable { .. } => attempts.redirects > 0,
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
    keyed.headers.insert(paths::IDEMPOTENCY_TTL, HeaderValue::from_static(RETENTION));
    Some(keyed)
}
