//! Runs a request for a lock, a queue or a rate limit, and ends a failed call that has taken jobs.

use kvdb_rows::error::{Error, LeaseConflict, Result};
use kvdb_rows::kv::{BucketId, View};

use crate::access::authority::grant;
use crate::eval::context::{Context, Ran};
use crate::eval::diagnostics::stats::Stats;
use crate::eval::failure::{check_status, is_node_failure};
use crate::eval::retry;
use crate::features::coordination;
use crate::features::coordination::call::stamp;
use crate::features::coordination::{Action, Call, Caller, failures};
use crate::policy::Credential;
use crate::script::{Report, ScriptCall, WARNING_PREFIX};
use crate::transaction::Transaction;
use crate::values::response::Response;

/// Decides if the end of a call counts against the jobs that it has taken from work queues.
pub(crate) fn note_failed_takes(
    call: &ScriptCall,
    report: &mut Report,
    is_by_trigger: bool,
) -> Result<()> {
    if !report
        .txn
        .features
        .coordinated
        .as_ref()
        .is_some_and(|notes| notes.takes.values().any(|take| !take.jobs.is_empty()))
    {
        return Ok(());
    }
    let error = match &report.result {
        Ok(response) if response.is_completed() => None,
        // A script may put a job back by rejecting the call.
        Ok(Response { status: ..500 | 503, late_error: None | Some(..500 | 503), .. })
        | Err(Error::Conflict(_) | Error::PreconditionFailed(_) | Error::Forbidden(_))
            if !report.txn.is_strict()? =>
        {
            let advice =
                "it is first in its queue again: call `queue.nack` or `queue.defer`, and commit";
            report.log.push(format!(
                "{WARNING_PREFIX}script `{}` has rolled back the take of a job, so {advice}",
                call.name
            ));
            None
        }
        Ok(response) => {
            let body = report.secrets.mask(&response.body).into_owned().into();
            check_status(&Response { status: response.asked_status(), body, ..Response::default() })
                .err()
        }
        Err(
            Error::NotInMemory | Error::Quota { .. } | Error::Lease(LeaseConflict::LockLost, _),
        ) => None,
        Err(error) => Some(error.clone()).filter(|error| !is_node_failure(error)),
    };
    // An outage must not empty the queue of a program that has not asked to count failures.
    let counts_all = is_by_trigger || report.txn.is_strict()?;
    let notes = report.txn.features.coordinated.get_or_insert_default();
    let jobs = notes
        .takes
        .iter()
        .flat_map(|(queue, takes)| takes.jobs.iter().map(move |job| (queue, job)));
    if error.is_some() && !counts_all && jobs.clone().any(|(_, (_, take))| !take.has_backoff) {
        // Of several jobs, any may be the cause.
        let cause = match Vec::from_iter(jobs.take(2)).as_slice() {
            [(queue, (id, _))] => format!(". It had job {id:?} of queue {queue:?}"),
            _ => String::new(),
        };
        let advice =
            "so it never becomes a dead letter: push it with `backoff`, or make the bucket strict";
        report.log.push(format!(
            "{WARNING_PREFIX}script `{}` has failed without using an attempt of its job, {advice}{cause}",
            call.name
        ));
    }
    (notes.failure, notes.counts_all) = (error.map(|error| error.to_string()), counts_all);
    Ok(())
}

/// Counts a failed call against the jobs that it has taken, and remembers the bucket's job that has been failing for longest.
pub(crate) fn count_failure(txn: &mut Transaction, view: &dyn View, stats: &Stats) -> Result<()> {
    if let Some(job) = failures::count_failure(txn)?
        && stats.job_failing_since(view, txn.bucket()).is_none_or(|known| job.since < known)
    {
        stats.note_failing_job(txn.bucket(), job.key);
    }
    Ok(())
}

/// Runs a request for a lock, a queue or a rate limit.
pub(crate) fn coordinate(
    cx: &Context<'_>,
    txn: &mut Transaction,
    call: &Call,
    credential: &Credential,
) -> Result<Ran> {
    let (grant, revision) = (&grant(txn, credential)?, txn.revision());
    if let Some(response) = retry::look_up(cx, txn)?.replay()? {
        return Ok(Ran::Responded(response));
    }
    let caller = Caller {
        grant,
        now: txn.now(),
        value_bytes_max: cx.limits.script.value_bytes,
        stamp: &|time| stamp(time, revision, cx.request.seed),
    };
    let reply = coordination::run(txn, call, &caller)?;
    let is_denial = reply.is_denial();
    let response = Response { revision, ..reply.into_response(call.action)? };
    if !is_denial {
        retry::record(cx, txn, &response, None)?;
    }
    // The others add no job, and must work however full the bucket is, or no job could leave it.
    if !(call.action.continues_lease() || call.action == Action::Take) {
        cx.limits.check_quotas(txn)?;
    }
    Ok(Ran::Responded(response))
}

impl Stats {
    /// The time since which a job in a bucket's work queues has been failing, if it has failed on this node.
    pub fn job_failing_since(&self, view: &dyn View, bucket: BucketId) -> Option<u64> {
        failures::failing_since(view, bucket, self.failing_job(bucket)?)
    }
}
