//! One attempt to send: claim, request, settle.

use std::time::Duration;

use crate::error::{Error, Missing, Result};
use crate::executor::{Action, DONE};
use crate::group::Group;
use crate::kv::jobs::step::CLAIM_MARGIN_MS;
use crate::kv::jobs::{self, Endpoint, Job, JobId, Response, Send, Work};
use crate::kv::{BucketId, SecretName, Transaction, secrets};
use crate::metrics;
use crate::mutant::{self, Mutant};
use crate::outbound::Attempt;
use crate::script::Secrets;

/// The pause after a step that was rejected.
const PAUSE: Duration = Duration::from_millis(250);
/// Maximum bytes of a response's body that its error quotes.
const BODY_QUOTED_MAX: usize = 200;

/// Returns true if the attempt was made and settled.
pub(super) async fn run(group: &Group, bucket: BucketId, id: &JobId, job: Job) -> bool {
    let claim = group.step(bucket, id.clone(), job.version, Action::Claim);
    if mutant::is(Mutant::SendBeforeClaim) {
        let _ = request(group, bucket, id, job.version).await;
    }
    let attempted = match claim.await {
        Ok(claimed) if claimed.body == DONE => request(group, bucket, id, claimed.revision)
            .await
            .map(|response| (claimed.revision, response)),
        Ok(_) => return false,
        Err(error) => Err(error),
    };
    let Ok((version, Some(response))) = attempted else {
        tokio::time::sleep(PAUSE).await;
        return false;
    };
    metrics::count_job_attempt("send", response.is_success());
    // While the disk is full, the response waits here: sending again would be worse.
    loop {
        match group.step(bucket, id.clone(), version, Action::Settle(response.clone())).await {
            Ok(settled) => return settled.body == DONE,
            Err(Error::NotFound { what: Missing::Bucket, .. }) => return false,
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Sends the request of a claimed job. Returns `None` if the job has changed, or this node no longer leads.
async fn request(
    group: &Group,
    bucket: BucketId,
    id: &JobId,
    version: u64,
) -> Result<Option<Response>> {
    let (mut masked, now) = (Secrets::default(), group.now_ms());
    let (send, endpoint, wake) = {
        let (_, mut txn) = group.applied(bucket)?;
        let job = jobs::read(&mut txn, id)?
            .filter(|job| job.version == version && group.is_ready_leader());
        let Some(Job { work: Work::Send(mut send), wake, .. }) = job else { return Ok(None) };
        if mutant::is(Mutant::NewKeyPerAttempt) {
            send.key += &version.to_string();
        }
        (
            send.clone(),
            expanded_endpoint(&mut txn, &send, &mut masked),
            if mutant::is(Mutant::SendBeforeClaim) { u64::MAX } else { wake },
        )
    };
    // After a stall of this process, another leader may be about to send.
    let left = wake.saturating_sub(now).saturating_sub(CLAIM_MARGIN_MS / 2);
    let response = match endpoint {
        Ok(_) if left == 0 => Response::failed("the attempt was not made in time"),
        Ok(endpoint) => {
            let members = group
                .0
                .raft
                .members()
                .into_iter()
                .flat_map(|member| [member.peer.url, member.peer.peer_addr])
                .collect();
            let timeout = Duration::from_millis(endpoint.timeout_ms().min(left));
            group
                .0
                .jobs
                .outbound
                .send(&Attempt { send: &send, endpoint: &endpoint, now, timeout, members })
                .await
        }
        Err(Error::Invalid(why)) => Response::failed(why),
        Err(error) => return Err(error),
    };
    Ok(Some(outcome(&send.endpoint, response, &masked)))
}

/// Reads a send's endpoint with the current values of its secrets.
fn expanded_endpoint(txn: &mut Transaction, send: &Send, masked: &mut Secrets) -> Result<Endpoint> {
    let endpoint = Endpoint::read(txn, &send.endpoint)?
        .ok_or_else(|| Error::invalid("it is no longer in app.toml"))?;
    endpoint.expand(|name| {
        let value = secrets::get(txn, &SecretName::parse(name)?)?;
        let value = value.ok_or_else(|| Error::invalid(format!("the secret {name} is not set")))?;
        masked.add(&value);
        String::from_utf8(value.into())
            .map_err(|_| Error::invalid(format!("the secret {name} is not UTF-8")))
    })
}

/// Describes any response but a success in its `error`.
#[must_use]
pub fn outcome(endpoint: &str, response: Response, masked: &Secrets) -> Response {
    let mut cause = match (&response.error, response.status) {
        _ if response.is_success() => return response,
        (Some(error), _) => error.clone(),
        (None, 0) => "no response".to_owned(),
        (None, status) => {
            let body = masked.mask(&response.body);
            format!(
                "status {status} {}",
                String::from_utf8_lossy(body.get(..BODY_QUOTED_MAX).unwrap_or(&body))
            )
        }
    };
    masked.mask_text(&mut cause);
    Response { error: Some(format!("endpoint `{endpoint}`: {}", cause.trim_end())), ..response }
}
