//! One attempt to send: claim, request, settle.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::runs::Run;
use super::shared::{SendPlace, Shared};
use crate::clock::ClockAndRandom;
use crate::error::{Error, Missing, Result};
use crate::eval::{Action, StepResult};
use crate::executor::Fetcher;
use crate::group::Group;
use crate::kv::jobs::step::{CLAIM_MARGIN_MS, endpoint_pause_ms};
use crate::kv::jobs::{self, Endpoint, Job, JobId, Response, Send, Work, references};
use crate::kv::{BucketId, Secrets, Transaction, secrets};
use crate::mutant::{self, Mutant};
use crate::outbound::Attempt;
use crate::raft::RaftGroup;
use crate::script::Fetch;
use crate::{failpoint, metrics};

/// The pause after a step that was rejected.
const PAUSE: Duration = Duration::from_millis(250);
/// Maximum bytes of a response's body that its error quotes.
const BODY_QUOTED_MAX: usize = 200;

/// The end of an attempt.
#[derive(Default)]
pub(super) struct Sent {
    /// True if it was made and settled.
    pub(super) is_settled: bool,
    /// The time for which the receiver wants no further request.
    pub(super) pause: Option<Duration>,
}

/// Makes an attempt on a task of its own, which outlives the scheduler in a graceful shutdown. It ends with this leader's
/// term.
pub(super) fn start(
    group: Group,
    bucket: BucketId,
    id: JobId,
    job: Job,
    place: SendPlace,
) -> JoinHandle<Sent> {
    let mut ready_term = group.0.ready_term.clone();
    let term = *ready_term.borrow();
    tokio::spawn(async move {
        let _place = place;
        tokio::select! {
            biased;
            _ = ready_term.wait_for(|now| now.is_none() || *now != term) => Sent::default(),
            sent = run(&group, bucket, &id, job) => sent,
        }
    })
}

async fn run(group: &Group, bucket: BucketId, id: &JobId, job: Job) -> Sent {
    let claim = group.step(bucket, id.clone(), job.version, Action::Claim);
    if mutant::is(Mutant::SendBeforeClaim) {
        let _ = request(group, bucket, id, job.version).await;
    }
    let attempted = match claim.await {
        Ok(StepResult::Claimed { version }) => {
            request(group, bucket, id, version).await.map(|response| (version, response))
        }
        Ok(_) => return Sent::default(),
        Err(error) => Err(error),
    };
    let Ok((version, Some(response))) = attempted else {
        tokio::time::sleep(PAUSE).await;
        return Sent::default();
    };
    if failpoint::reach("before-settle").await.is_err() {
        return Sent::default();
    }
    metrics::count_job_attempt("send", response.is_success());
    let pause = endpoint_pause_ms(&response, group.now_ms()).map(Duration::from_millis);
    // While the disk is full, the response waits here: sending again would be worse.
    loop {
        match group.step(bucket, id.clone(), version, Action::Settle(response.clone())).await {
            Ok(settled) => {
                // Also if the job was cancelled meanwhile: the request has been made.
                Run::of(&job).record(group, bucket, id, response.error.as_deref());
                return Sent { is_settled: settled == StepResult::Done, pause };
            }
            Err(Error::NotFound { what: Missing::Bucket, .. }) => return Sent::default(),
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
    let (name, cause, prepared, wake) = {
        let (_, mut txn) = group.applied(bucket)?;
        let job = jobs::read(&mut txn, id)?
            .filter(|job| job.version == version && group.is_ready_leader());
        let Some(Job { work: Work::Send(mut send), wake, cause, .. }) = job else {
            return Ok(None);
        };
        if mutant::is(Mutant::NewKeyPerAttempt) {
            send.key += &version.to_string();
        }
        (
            send.endpoint.clone(),
            cause,
            with_secrets(&mut txn, send, &mut masked),
            if mutant::is(Mutant::SendBeforeClaim) { u64::MAX } else { wake },
        )
    };
    // After a stall of this process, another leader may be about to send.
    let left = wake.saturating_sub(now).saturating_sub(CLAIM_MARGIN_MS / 2);
    let response = match prepared {
        Ok(_) if left == 0 => Response::failed("the attempt was not made in time"),
        Ok((send, endpoint)) => {
            let (timeout, members) = (
                Duration::from_millis(endpoint.timeout_ms().min(left)),
                members(&group.0.raft, &group.0.jobs.listen),
            );
            let attempt =
                Attempt { send: &send, endpoint: &endpoint, now, timeout, members, cause };
            group.0.jobs.outbound.send(&attempt).await
        }
        Err(Error::Invalid(why)) => Response::failed(why),
        Err(error) => return Err(error),
    };
    Ok(Some(outcome(&name, response, &masked)))
}

/// Sends the requests of `kvdb.fetch`, by the same rules as those of jobs.
pub(in crate::group) fn fetcher(
    shared: &Shared,
    raft: RaftGroup,
    clock: Arc<ClockAndRandom>,
) -> Fetcher {
    let (outbound, listen) = (Arc::clone(&shared.outbound), shared.listen.clone());
    Arc::new(move |Fetch { send, endpoint, masked, cause, .. }, timeout| {
        let (outbound, now, members) =
            (Arc::clone(&outbound), clock.now_ms(), members(&raft, &listen));
        Box::pin(async move {
            let attempt =
                Attempt { send: &send, endpoint: &endpoint, now, timeout, members, cause };
            outcome(&send.endpoint, outbound.fetch(&attempt).await, &masked)
        })
    })
}

/// The addresses of all members. Each may listen on this node's ports, too.
fn members(raft: &RaftGroup, listen: &[String]) -> Vec<String> {
    let mut members = listen.to_vec();
    for member in raft.members() {
        let host = member.peer.peer_addr.rsplit_once(':').unwrap_or_default().0;
        let ports = listen.iter().filter_map(|address| address.rsplit(':').next());
        members.extend(ports.map(|port| format!("{host}:{port}")));
        members.extend([member.peer.url, member.peer.peer_addr]);
    }
    members.sort_unstable();
    members.dedup();
    members
}

/// Returns a send and its endpoint with the current values of their secrets, and notes all that the receiver may quote.
fn with_secrets(
    txn: &mut Transaction,
    send: Send,
    masked: &mut Secrets,
) -> Result<(Send, Endpoint)> {
    let endpoint = Endpoint::read(txn, &send.endpoint)?
        .ok_or_else(|| Error::invalid("it is no longer in app.toml"))?;
    let endpoint = endpoint.expand_from(txn, |value| masked.add(value))?;
    secrets::distinct(txn)?.iter().for_each(|(_, value)| masked.add(value));
    endpoint.basic_credentials().iter().for_each(|value| masked.add(value));
    Ok((references::resolve_send(txn, send)?, endpoint))
}

/// Describes any response but a success in its `error`.
#[must_use]
pub fn outcome(endpoint: &str, response: Response, masked: &Secrets) -> Response {
    let mut cause = match (&response.error, response.status) {
        _ if response.is_success() => return response,
        (Some(error), _) => error.clone(),
        (None, 0) => "no response".to_owned(),
        (None, status @ (301..=303 | 307 | 308)) => {
            let location = masked.mask(response.header("location").unwrap_or_default().as_bytes());
            format!(
                "status {status}, and redirects are not followed: correct the endpoint's `url`. Location: {}",
                String::from_utf8_lossy(location.get(..BODY_QUOTED_MAX).unwrap_or(&location))
            )
        }
        (None, status) => {
            // A body that broke off may end within a secret.
            let body = match response.truncated {
                true => masked.mask_cut(&response.body, 0),
                false => masked.mask(&response.body),
            };
            format!(
                "status {status} {}",
                String::from_utf8_lossy(body.get(..BODY_QUOTED_MAX).unwrap_or(&body))
            )
        }
    };
    masked.mask_text(&mut cause);
    Response { error: Some(format!("endpoint `{endpoint}`: {}", cause.trim_end())), ..response }
}
