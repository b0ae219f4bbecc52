//! One attempt to send: claim, request, settle.

use std::sync::Arc;
use std::time::Duration;

use kvdb_engine::eval::StepResult;
use kvdb_engine::features::jobs;
use kvdb_engine::features::jobs::request::Action;
use kvdb_engine::features::jobs::step::{CLAIM_MARGIN_MS, endpoint_pause_ms};
use kvdb_engine::features::jobs::{Job, JobId, Work, references};
use kvdb_engine::outbound::endpoint::OutboundEndpoint;
use kvdb_engine::outbound::exchange::{Response, Send};
use kvdb_engine::secrets;
use kvdb_engine::secrets::mask::Secrets;
use kvdb_engine::transaction::Transaction;
use kvdb_node::database::describe_response;
use kvdb_node::outbound::Attempt;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::BucketId;
use kvdb_rows::mutant::Mutant;
use kvdb_rows::{failpoint, mutant};
use tokio::task::JoinHandle;

use super::Jobs;
use super::runs::Run;
use super::shared::SendPermit;
use crate::features::jobs::metrics;

/// The pause after a step that was rejected.
const PAUSE: Duration = Duration::from_millis(250);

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
    service: Arc<Jobs>,
    bucket: BucketId,
    id: JobId,
    job: Job,
    place: SendPermit,
) -> JoinHandle<Sent> {
    let mut ready_term = service.database.ready_term();
    let term = *ready_term.borrow();
    tokio::spawn(async move {
        let _place = place;
        tokio::select! {
            biased;
            _ = ready_term.wait_for(|now| now.is_none() || *now != term) => Sent::default(),
            sent = run(&service, bucket, &id, job) => sent,
        }
    })
}

async fn run(service: &Jobs, bucket: BucketId, id: &JobId, job: Job) -> Sent {
    let claim = service.step(bucket, id.clone(), job.version, Action::Claim);
    let attempted = match claim.await {
        Ok(StepResult::Claimed { version }) => {
            request(service, bucket, id, version).await.map(|response| (version, response))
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
    let pause = endpoint_pause_ms(&response, service.database.now_ms()).map(Duration::from_millis);
    // While the disk is full, the response waits here: sending again would be worse.
    loop {
        match service.step(bucket, id.clone(), version, Action::Settle(response.clone())).await {
            Ok(settled) => {
                // Also if the job was cancelled meanwhile: the request has been made.
                Run::of(&job).record(service, bucket, id, response.error.as_deref());
                return Sent { is_settled: settled == StepResult::Done, pause };
            }
            Err(Error::NotFound { what: Missing::Bucket, .. }) => return Sent::default(),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Sends the request of a claimed job. Returns `None` if the job has changed, or this node no longer leads.
async fn request(
    service: &Jobs,
    bucket: BucketId,
    id: &JobId,
    version: u64,
) -> Result<Option<Response>> {
    let (mut masked, now) = (Secrets::default(), service.database.now_ms());
    let (name, cause, prepared, wake) = {
        let (_, mut txn) = service.applied(bucket)?;
        let job = jobs::read(&mut txn, id)?
            .filter(|job| job.version == version && service.database.is_ready_leader());
        let Some(Job { work: Work::Send(mut send), wake, cause, .. }) = job else {
            return Ok(None);
        };
        if mutant::is(Mutant::NewKeyPerAttempt) {
            send.key += &version.to_string();
        }
        (send.endpoint.clone(), cause, with_secrets(&mut txn, send, &mut masked), wake)
    };
    // After a stall of this process, another leader may be about to send.
    let left = wake.saturating_sub(now).saturating_sub(CLAIM_MARGIN_MS / 2);
    let response = match prepared {
        Ok(_) if left == 0 => Response::failed("the attempt was not made in time"),
        Ok((send, endpoint)) => {
            let (timeout, members) = (
                Duration::from_millis(endpoint.timeout_ms().min(left)),
                service.database.sender().members(),
            );
            let attempt =
                Attempt { bucket, send: &send, endpoint: &endpoint, now, timeout, members, cause };
            service.database.sender().outbound.send(&attempt).await
        }
        Err(Error::Invalid(why)) => Response::failed(why),
        Err(error) => return Err(error),
    };
    Ok(Some(describe_response(&name, response, &masked)))
}

/// Returns a send and its endpoint with the current values of their secrets, and notes all that the receiver may quote.
fn with_secrets(
    txn: &mut Transaction,
    send: Send,
    masked: &mut Secrets,
) -> Result<(Send, OutboundEndpoint)> {
    let endpoint = OutboundEndpoint::read(txn, &send.endpoint)?
        .ok_or_else(|| Error::invalid("it is no longer in app.toml"))?;
    let endpoint = endpoint.expand_from(txn, |value| masked.add(value))?;
    secrets::distinct(txn)?.iter().for_each(|(_, value)| masked.add(value));
    endpoint.basic_credentials().iter().for_each(|value| masked.add(value));
    Ok((references::resolve_send(txn, send)?, endpoint))
}
