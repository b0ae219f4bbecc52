//! The steps by which the scheduler advances a job. Each is one transaction.

use jiff::fmt::rfc2822::DateTimeParser;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::ScriptName;

use super::model::{ATTEMPTS_DEFAULT, Job, JobId, Scheduler, State, Work};
use super::spec::shorten;
use super::table;
use crate::features::apps;
use crate::features::apps::App;
use crate::outbound::endpoint::OutboundEndpoint;
use crate::outbound::exchange::{Response, Send};
use crate::transaction::Transaction;

/// A claim outlasts its request's timeout by this, so that the response can be settled.
pub const CLAIM_MARGIN_MS: u64 = 5000;
const HOUR_MS: u64 = 3_600_000;
/// Receivers forget an idempotency key after a day, so no attempt begins later than this after the first.
const SEND_WINDOW_MS: u64 = 23 * HOUR_MS;
/// The first and the longest pause after a failure. A script's doubles, and a send's triples.
const SCRIPT_BACKOFF_MS: (u64, u64) = (2000, HOUR_MS);
const SEND_BACKOFF_MS: (u64, u64) = (5000, 4 * HOUR_MS);
/// The default and the longest pause of an endpoint after a 429.
const ENDPOINT_PAUSE_MS: (u64, u64) = (5000, 300_000);

const OVERDUE: &str = "it was overdue when the bucket's jobs were resumed: in a copy, it may have run in the original";
const LOST: &str = "the outcome is unknown: the leader was lost during the last attempt";
const TOO_LATE: &str = "the first attempt was more than 23 hours ago, so the receiver may have forgotten the idempotency key";

/// Fails unless a job may run this script. No request can reach a private script other than `main`.
pub fn check_script(txn: &mut Transaction, name: &ScriptName) -> Result<()> {
    let problem = if txn.script(name)?.is_none() {
        "does not exist: write its path below scripts/, without the extension"
    } else if apps::Callers::of(txn, name)? != apps::Callers::Owner {
        "is not private: push it, and do not list it under [callable]"
    } else if App::read(txn)?.is_some_and(|app| app.main.as_ref() == Some(name)) {
        "is the app's `main`: share code through a module"
    } else {
        return Ok(());
    };
    Err(Error::invalid(format!("the job's script `{name}` {problem}")))
}

/// Returns a job if it still has this version, is due, and may run. One that is overdue in a resumed copy fails here.
pub fn begin(
    txn: &mut Transaction,
    id: &JobId,
    version: u64,
    cluster: &str,
) -> Result<Option<Job>> {
    let scheduler = Scheduler::read(txn)?;
    let job = current(txn, id, version)?
        .filter(|job| job.wake <= txn.clock() && scheduler.paused(cluster).is_none());
    let Some(job) = job else { return Ok(None) };
    let (number, time) = scheduler.cutoff;
    if job.number <= number && job.due <= time {
        return give_up(txn, id, &job, job.attempts, OVERDUE).map(|()| None);
    }
    Ok(Some(job))
}

fn current(txn: &mut Transaction, id: &JobId, version: u64) -> Result<Option<Job>> {
    Ok(table::read(txn, id)?.filter(|job| job.version == version))
}

/// Removes a job, or moves it to its next occurrence. Its script runs afterwards, and so may schedule the same ID.
pub fn fire(txn: &mut Transaction, id: &JobId, job: &Job) -> Result<()> {
    match next_occurrence(txn, job) {
        Some(next) => table::update(txn, id, Some(job), Some(next)),
        None => table::remove(txn, id, job),
    }
}

fn next_occurrence(txn: &Transaction, job: &Job) -> Option<Job> {
    let due = job.repeat.as_ref()?.next(job.due, txn.clock()).ok()?;
    Some(Job { due, wake: due, attempts: 0, error: None, ..job.clone() })
}

/// Records that a job's script has failed, after its writes were discarded.
pub fn fail(txn: &mut Transaction, id: &JobId, job: &Job, error: &str) -> Result<()> {
    let error = &match &job.work {
        Work::Script { response: Some(Response { error: Some(cause), .. }), .. } => {
            format!("{error} (in the reply to: {cause})")
        }
        _ => error.to_owned(),
    };
    let attempts = job.attempts.saturating_add(1);
    let wake = txn.clock() + backoff(SCRIPT_BACKOFF_MS, 2, attempts);
    if attempts >= job.attempts_max
        || next_occurrence(txn, job).is_some_and(|next| next.due <= wake)
    {
        return give_up(txn, id, job, attempts, error);
    }
    table::update(
        txn,
        id,
        Some(job),
        Some(Job { wake, attempts, error: Some(shorten(error)), ..job.clone() }),
    )
}

/// Leaves a job failed. A repeating one goes on to its next occurrence, and shows the error until then.
fn give_up(txn: &mut Transaction, id: &JobId, job: &Job, attempts: u32, error: &str) -> Result<()> {
    let next = next_occurrence(txn, job).unwrap_or_else(|| Job {
        state: State::Failed,
        attempts,
        ..job.clone()
    });
    table::update(txn, id, Some(job), Some(Job { error: Some(shorten(error)), ..next }))
}

fn backoff((first, longest): (u64, u64), factor: u64, attempts: u32) -> u64 {
    first.saturating_mul(factor.saturating_pow(attempts.saturating_sub(1))).min(longest)
}

/// Counts an attempt to send, and keeps others from making one for its duration. Returns false if none is left.
pub fn claim(txn: &mut Transaction, id: &JobId, job: &Job) -> Result<bool> {
    let first_claim = job.first_claim.unwrap_or(txn.clock());
    if job.attempts >= job.attempts_max || txn.clock() > first_claim.saturating_add(SEND_WINDOW_MS)
    {
        let error = if job.attempts >= job.attempts_max { LOST } else { TOO_LATE };
        return finish(txn, id, job, Response::failed(error)).map(|()| false);
    }
    let timeout =
        OutboundEndpoint::read(txn, job.lane())?.map_or(0, |endpoint| endpoint.timeout_ms());
    let wake = txn.clock() + timeout + CLAIM_MARGIN_MS;
    let claimed = Job {
        state: State::Sending,
        wake,
        attempts: job.attempts + 1,
        first_claim: Some(first_claim),
        ..job.clone()
    };
    table::update(txn, id, Some(job), Some(claimed)).map(|()| true)
}

/// Records the outcome of an attempt. Returns false if the job has changed since its claim. `seed` spreads the retries.
pub fn settle(
    txn: &mut Transaction,
    id: &JobId,
    version: u64,
    response: &Response,
    seed: u64,
) -> Result<bool> {
    let Some(job) = current(txn, id, version)? else { return Ok(false) };
    let has_reply = matches!(job.work, Work::Send(Send { reply: Some(_), .. }));
    let is_rejected =
        (400..500).contains(&response.status) && ![408, 409, 429].contains(&response.status);
    let pause = backoff(SEND_BACKOFF_MS, 3, job.attempts);
    let pause =
        pause.max(retry_after_ms(response, txn.clock()).unwrap_or(0)).min(SEND_BACKOFF_MS.1);
    // Also after `Retry-After`, or a backlog would return as one burst.
    let wake = txn.clock() + (pause + seed % (pause / 4)).min(SEND_BACKOFF_MS.1);
    // 410 says that the receiver is gone for good.
    let is_last = response.status == 410
        || job.attempts >= job.attempts_max
        || wake > job.first_claim.unwrap_or(wake).saturating_add(SEND_WINDOW_MS);
    if response.is_success() || is_last || (has_reply && is_rejected) {
        finish(txn, id, &job, response.clone())?;
    } else {
        let error = response.error.as_deref().map(shorten);
        table::update(
            txn,
            id,
            Some(&job),
            Some(Job { state: State::Scheduled, wake, error, ..job.clone() }),
        )?;
    }
    Ok(true)
}

/// The time for which a response asks to send nothing more to its endpoint.
pub fn endpoint_pause_ms(response: &Response, now: u64) -> Option<u64> {
    let (default, longest) = ENDPOINT_PAUSE_MS;
    (response.status == 429).then(|| retry_after_ms(response, now).unwrap_or(default).min(longest))
}

/// Reads seconds, or a date.
fn retry_after_ms(response: &Response, now: u64) -> Option<u64> {
    let text = response.header("retry-after")?;
    let date = || DateTimeParser::new().parse_timestamp(text).ok();
    let seconds = text.parse::<u64>().ok().map(|seconds| seconds.saturating_mul(1000));
    seconds.or_else(|| u64::try_from(date()?.as_millisecond()).ok()?.checked_sub(now))
}

/// Ends the sending. A job with a reply becomes a script job, so a failing reply cannot send again.
fn finish(txn: &mut Transaction, id: &JobId, job: &Job, response: Response) -> Result<()> {
    let Work::Send(Send { reply: Some((script, args)), key, .. }) = job.work.clone() else {
        return match response.is_success() {
            true => table::remove(txn, id, job),
            false => give_up(txn, id, job, job.attempts, &response.error.unwrap_or_default()),
        };
    };
    let work = Work::Script {
        script,
        args,
        response: Some(Response { idempotency_key: key, ..response }),
    };
    let reply = Job {
        work: work.with_marker(job.work.marker()),
        state: State::Scheduled,
        wake: txn.clock(),
        attempts: 0,
        attempts_max: ATTEMPTS_DEFAULT,
        error: None,
        ..job.clone()
    };
    table::update(txn, id, Some(job), Some(reply))
}
