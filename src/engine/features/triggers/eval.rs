//! Runs a bucket's triggers on the changes of a transaction, after the request's own work.
//!
//! No change of a covered key commits unless its trigger has completed in the same transaction. [`Transaction::check_triggers_have_run`] enforces that
//! for every command, so a new kind of request that forgets [`fire`] fails instead of bypassing them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::ScriptName;

use crate::access::authority;
use crate::access::authority::grant;
use crate::eval::context::Context;
use crate::eval::diagnostics::failures::Caller;
use crate::eval::diagnostics::stats::Run;
use crate::eval::failure::is_node_failure;
use crate::eval::prepare::prepare_unattended;
use crate::eval::request::BucketRequest;
use crate::features::state::TriggerContext;
use crate::features::triggers::Event;
use crate::policy::Credential;
use crate::script::{CallKind, Entropy, HttpRequest, PreparedCall, Report, ScriptCall};
use crate::transaction::Transaction;
use crate::values::trace_context::TraceContext;

/// Maximum bytes of a trigger's output that its rejection quotes.
const REASON_BYTES_MAX: usize = 1000;

/// The request whose changes the triggers see.
#[derive(Clone, Copy)]
pub struct Origin<'o> {
    /// `None` for apps, jobs, migrations and expiries.
    pub credential: Option<&'o Credential>,
    pub cause: Option<TraceContext>,
    /// The script that was called; `None` for requests without one, and for expiries.
    pub script: Option<&'o ScriptName>,
    pub is_sweep: bool,
}

/// One run of a trigger.
pub struct Firing {
    pub prepared: PreparedCall,
    caller: Caller<'static>,
    name: String,
    /// True if the request's caller may see the text of an error.
    is_for_owner: bool,
    shows_keys: bool,
}

impl Firing {
    /// Prepares the next trigger that has changes. Its random values are its own.
    pub fn next(
        txn: &mut Transaction,
        origin: Origin<'_>,
        entropy: &dyn Fn() -> Entropy,
    ) -> Result<Option<Self>> {
        let Some((name, trigger, changes)) = txn.next_trigger()? else { return Ok(None) };
        let caller = origin
            .credential
            .map(|credential| authority::caller_name(txn, credential))
            .transpose()?;
        let is_for_owner = origin
            .credential
            .map_or(Ok(true), |credential| grant(txn, credential).map(|grant| grant.owner))?;
        let shows_keys = origin.is_sweep || (origin.credential.is_some() && is_for_owner);
        let request = HttpRequest { cause: origin.cause, ..HttpRequest::default() };
        let call =
            ScriptCall::new(ScriptName::parse(&trigger.script)?, Default::default(), request);
        let kind = CallKind::Trigger(Arc::new(TriggerContext {
            changes,
            caller,
            script: origin.script.cloned(),
            ..Default::default()
        }));
        let seed = entropy().0.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        let (prepared, caller) =
            prepare_unattended(ScriptCall { entropy: entropy(), kind, ..call }, seed, txn)?;
        Ok(Some(Firing { prepared, caller, name, is_for_owner, shows_keys }))
    }

    /// Names the key that a run was at when it ended. Only the owner may learn of keys that others have not named themselves.
    fn place(&self) -> Option<String> {
        let context = self.prepared.call.kind.trigger()?;
        let (key, event) =
            context.changes.get(context.position.load(Ordering::Relaxed).checked_sub(1)?)?;
        let is_news = context.changes.len() > 1 || *event != Event::Set;
        (self.shows_keys && is_news)
            .then(|| format!(" (at the key `{}`)", String::from_utf8_lossy(key).escape_debug()))
    }

    /// Fails unless the run has accepted the changes. Clients act on most statuses, so a trigger cannot choose theirs.
    pub fn verdict(&self, report: &Report) -> Result<()> {
        let (trigger, place) = (self.name.clone(), self.place().unwrap_or_default());
        match &report.result {
            Ok(response) if response.status < 400 => Ok(()),
            Ok(response) => {
                let body = report.secrets.mask(&response.body);
                let why = String::from_utf8_lossy(
                    body.get(..REASON_BYTES_MAX).unwrap_or(&body).trim_ascii(),
                );
                let why = if why.is_empty() {
                    format!("status {}", response.status)
                } else {
                    why.replace('\n', "; ")
                };
                Err(Error::TriggerRejected { trigger, why: why + &place })
            }
            Err(
                error @ (Error::ScriptLimit { .. }
                | Error::TooLarge { .. }
                | Error::Quota { .. }
                | Error::NotInMemory),
            ) => Err(error.clone()),
            Err(error) if is_node_failure(error) => Err(error.clone()),
            Err(error) => {
                let why = if self.is_for_owner {
                    error.to_string()
                } else {
                    "its owner finds the cause with `kvdb logs`".to_owned()
                };
                Err(Error::Script {
                    message: format!("trigger `{trigger}` failed{place}: {why}"),
                    traceback: None,
                })
            }
        }
    }
}

/// Runs all triggers that have changes, and returns true if there was one. After an error, the writes are discarded.
pub(crate) fn fire(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    script: Option<&ScriptName>,
) -> Result<bool> {
    let (credential, cause) = match &cx.request.kind {
        BucketRequest::Operation(_, credential, cause) => (Some(credential), *cause),
        BucketRequest::Run(call, credential) => {
            (call.request.app.is_none().then_some(credential), call.request.cause)
        }
        _ => (None, cx.request.script().and_then(|call| call.request.cause)),
    };
    let (mut runs, origin) = (
        Vec::new(),
        Origin {
            credential,
            cause,
            script,
            is_sweep: matches!(cx.request.kind, BucketRequest::Maintenance(_)),
        },
    );
    let mut all = || {
        while let Some(firing) = Firing::next(txn, origin, cx.entropy)? {
            let (mut report, took) = cx.run(txn, &firing.prepared)?;
            std::mem::swap(txn, &mut report.txn);
            let verdict = firing.verdict(&report);
            runs.push((firing, report, took));
            verdict?;
        }
        Ok(())
    };
    let result = all().inspect_err(|_| txn.discard());
    let has_run = !runs.is_empty();
    // A request that is being prefetched or has missed a row runs again, and is logged then.
    if has_run && !txn.is_prefetch && result != Err(Error::NotInMemory) {
        runs.into_iter().for_each(|(firing, report, took)| record(cx, txn, &firing, report, took));
    }
    result.map(|()| has_run)
}

fn record(cx: &Context<'_>, txn: &Transaction, firing: &Firing, report: Report, took: Duration) {
    let (call, failed) = (&firing.prepared.call, report.result.is_err());
    report.write_log(call);
    let run = Run {
        time: txn.now(),
        log: &report.log,
        failed,
        again: cx.request.attempts > 0,
        cost: report.cost,
        took,
    };
    cx.stats.count(cx.bucket, call, &run);
    cx.stats.usage.add_trigger(cx.bucket, call, took, failed);
    if report.result.as_ref().is_err_and(|error| !is_node_failure(error)) {
        cx.stats.note_failing_trigger(Duration::ZERO);
    }
    _ = cx.stats.failures.note(
        &cx.stats.logs,
        call,
        &firing.caller,
        txn,
        report.result,
        report.rejected_writes,
    );
}
