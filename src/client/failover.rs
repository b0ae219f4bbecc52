//! Takes a write to another node when its outcome is unknown. An idempotency key keeps it from being applied twice.

#[cfg(test)]
mod tests;

use http::HeaderValue;

use super::error::{ClientError, Result};
use super::liveness::Attempts;
use super::retry::Retry;
use super::transport::{Request, Response, Transport};
use crate::api::{Applied, ErrorCode, ErrorReason, paths};

/// Seconds for which the response to a generated key is kept: well beyond the end of the last retry.
const RETENTION: &str = "120";

impl Transport {
    /// Like [`Transport::call`], for a write that accepts an idempotency key.
    pub(super) async fn call_write(&self, request: Request) -> Result<Response> {
        let answer = self.send_write(&request).await?;
        self.check(&request, &answer).map(|()| answer)
    }

    /// Like [`Transport::send`], but generates an idempotency key if there is another node to try.
    pub(super) async fn send_write(&self, request: &Request) -> Result<Response> {
        if self.urls.len() > 1
            && request.idempotency_key.is_none()
            && let Some(key) = random_key()
        {
            let mut keyed = Request { idempotency_key: Some(key), ..request.clone() };
            keyed.headers.insert(paths::IDEMPOTENCY_TTL, HeaderValue::from_static(RETENTION));
            let mut attempts = Attempts::default();
            let result = self.resend(&keyed, &mut attempts).await;
            if !self.error_of(&keyed, &result).is_some_and(|error| is_due_to_key(&error, &attempts))
            {
                return result;
            }
        }
        self.send(request).await
    }

    /// Sends a request with an idempotency key until its outcome is known, or the deadline has passed.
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
            let again = if error.applied() == Some(Applied::Unknown) {
                unknown = Some(error);
                true
            } else if is_verdict(&error) {
                return result;
            } else {
                // The target of a redirect may have been replaced since.
                error.is_retryable() && (unknown.is_some() || (is_first && attempts.redirects > 0))
            };
            if !again || !retry.pause().await {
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

/// Returns true for a script's own status, and for an error of a write that was applied.
fn is_verdict(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { code, applied, .. } if code.is_empty() || *applied == Applied::Yes)
}

/// Returns true if nothing was applied, and the request may succeed without the generated key.
fn is_due_to_key(error: &ClientError, attempts: &Attempts) -> bool {
    match error {
        // A key sends even a read-only script to the leader, whose URL may be internal.
        ClientError::Unreachable { .. } => attempts.redirects > 0,
        ClientError::Refused { reason, applied: Applied::No, .. } => {
            error.code() == Some(ErrorCode::IdempotencyFull)
                || *reason == Some(ErrorReason::RetentionInvalid)
        }
        _ => false,
    }
}

fn random_key() -> Option<String> {
    let mut bytes = [0_u8; 16];
    getrandom::fill(&mut bytes).ok()?;
    Some(format!("{:032x}", u128::from_le_bytes(bytes)))
}
