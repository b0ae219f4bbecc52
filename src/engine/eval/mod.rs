//! Evaluates one request in one transaction: a request goes in, and a command and a response come out.
//!
//! Nothing here waits, and nothing knows Raft or RocksDB. The executor decides when a request runs, and
//! what happens to its command. So every rule of a call can be tested on the memory store: see `testscripts/`.
//!
//! Permissions and quotas are checked here, in the state on which the request runs.
//!
//! | module | purpose |
//! |---|---|
//! | [`request`], [`context`], [`output`] | the input and the result of [`evaluate`] |
//! | [`script`], [`mod@prepare`], [`access`] | a script call: find the script and its permissions, run it, and record the result |
//! | [`retry`] | idempotency keys: replay a recorded response, or record a new one |
//! | [`operation`], [`directory`] | writes without a script; the creation and deletion of buckets |
//! | [`maintenance`], [`jobs`], [`index`], [`moves`] | the steps that the leader takes by itself |
//! | [`unattended`], [`failure`] | the scripts that those steps run, and the ends that count as their failure |
//! | [`triggers`] | the scripts that see the changes of a request |
//! | [`queues`] | the jobs that a failed script has taken |
//! | [`agenda`] | the tasks that a command gives new work |
//! | [`space`] | the commands that may be proposed while the disks are nearly full |
//! | [`diagnostics`] | the cost, the log and the failures of each script, for its author |

mod access;
mod agenda;
mod context;
mod diagnostics;
mod directory;
mod failure;
mod index;
mod job_step;
mod jobs;
mod maintenance;
mod moves;
mod operation;
mod output;
mod prepare;
mod queues;
mod request;
mod retry;
mod script;
mod space;
#[cfg(test)]
mod tests;
mod triggers;
mod unattended;

pub use self::agenda::{Agenda, Expiries, NextDue, Wake, Wakeups};
use self::context::Ran;
pub use self::context::{Context, Limits};
pub use self::diagnostics::failures::{Caller, FailedRun, Failures, Problem};
pub use self::diagnostics::logs::{LogKind, LogPage, LogPosition, Logged};
pub use self::diagnostics::stats::Run;
pub use self::diagnostics::stats::{ScriptStats, Stats};
pub use self::diagnostics::usage::{BucketUsage, Counters, Figure, Parts, Usage};
pub use self::failure::is_node_failure;
pub use self::index::{check_migrated, prepare_migration};
pub use self::job_step::{Action, BatchTime, Step};
pub use self::output::{CallResult, Evaluation, Output, StepResult, Written};
pub use self::prepare::prepare;
pub use self::request::{BucketRequest, Maintenance, PlacingRequest, Request};
pub use self::space::Allowed;
pub use self::space::Gate;
pub use self::triggers::{Firing, Origin};
use kvdb_core::kv::index::erasure;
use kvdb_core::kv::{Operation, Overlay, Response, hosts, token};

/// Runs a request on top of an overlay, which must be trimmed to the context's view. The overlay comes back unchanged.
pub fn evaluate(cx: &mut Context<'_>, overlay: Overlay) -> Evaluation {
    evaluate_as(cx, overlay, false)
}

fn evaluate_as(cx: &mut Context<'_>, overlay: Overlay, is_prefetch: bool) -> Evaluation {
    let Request { kind, seed, .. } = cx.request;
    if let Err(error) = moves::admit(kind, cx.meta, &overlay) {
        return Evaluation::new(overlay, Output::Refused(error));
    }
    let mut transaction = cx.begin(overlay);
    let txn = &mut transaction;
    txn.is_prefetch = is_prefetch;
    let ran = match kind {
        BucketRequest::Run(call, credential) => script::call(cx, txn, call, credential),
        BucketRequest::Operation(Operation::DeleteBucket, credential, _) => {
            directory::delete_bucket(cx, txn, credential)
        }
        BucketRequest::Operation(requested, credential, _) => {
            operation::by_client(cx, txn, requested, credential)
        }
        BucketRequest::WithoutRoom(requested, credential) => {
            operation::without_room(cx, txn, requested, credential)
        }
        BucketRequest::Coordinate(call, credential) => {
            operation::coordinate(cx, txn, call, credential)
        }
        BucketRequest::ReplaceSecretKey(patch) => {
            operation::once(cx, txn, |txn| token::change_policy(txn, patch))
        }
        BucketRequest::BindHost(host, bucket) => {
            operation::once(cx, txn, |txn| hosts::bind(txn, host, bucket.as_ref()))
        }
        BucketRequest::CreateClusterToken(token) => {
            operation::once(cx, txn, |txn| token.create(txn, *seed))
        }
        BucketRequest::RevokeClusterToken(id) => {
            operation::once(cx, txn, |txn| token::revoke(txn, id).map(|()| Response::text("")))
        }
        BucketRequest::ChangeJobs(change) => operation::once(cx, txn, |txn| change.run(txn, *seed)),
        BucketRequest::RaiseRevision(above, credential) => {
            moves::raise_revision(cx, txn, *above, credential)
        }
        BucketRequest::Step(step) => jobs::step(cx, txn, step).map(Ran::Step),
        BucketRequest::BuildIndex(scale, time) => {
            time.measure(|| index::build_index(cx, txn, *scale)).map(Ran::Step)
        }
        BucketRequest::RenewBounds(bounds) => {
            erasure::renew_bounds(txn, bounds).map(|()| Ran::Step(StepResult::Done))
        }
        BucketRequest::MigrateKey(call, time) => {
            time.measure(|| index::migrate_key(cx, txn, call)).map(Ran::Step)
        }
        // These build their own commands, so they skip `conclude`.
        BucketRequest::CreateBucket(name, policy) => {
            return directory::create_bucket(cx, transaction, name, policy);
        }
        BucketRequest::Maintenance(maintenance) => {
            return maintenance::run(cx, transaction, *maintenance);
        }
        BucketRequest::Place(request) => return moves::place(cx, transaction, request),
    };
    cx.conclude(transaction, ran)
}

/// Runs a [routine](Request::is_routine) request only to bring its rows into memory. The real run meets any error again.
pub fn prefetch(cx: &mut Context<'_>) {
    let mut overlay = Overlay::default();
    overlay.trim(cx.meta);
    match &cx.request.kind {
        BucketRequest::Run(call, credential) => {
            _ = script::prefetch(cx, &mut cx.begin(overlay), call, credential)
        }
        _ => _ = evaluate_as(cx, overlay, true),
    }
}
