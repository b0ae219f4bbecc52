//! Evaluates one request in one transaction: a request goes in, and a command and a response come out.
//!
//! Nothing here waits, and nothing knows Raft or RocksDB. The executor decides when a request runs, and
//! what happens to its command. So every rule of a call can be tested on the memory store: see `testscripts/`.
//!
//! Permissions and quotas are checked here, in the state on which the request runs. A [feature](crate::features) evaluates its own
//! requests, in its `eval.rs`.
//!
//! | module | purpose |
//! |---|---|
//! | [`request`], [`context`], [`output`] | the input and the result of [`evaluate`] |
//! | [`script`], [`mod@prepare`], [`access`] | a script call: find the script and its permissions, run it, and record the result |
//! | [`retry`] | idempotency keys: replay a recorded response, or record a new one |
//! | [`operation`], [`directory`] | writes without a script; the creation and deletion of buckets |
//! | [`maintenance`], [`batch_time`] | the steps that the leader takes by itself, and their time |
//! | [`unattended`], [`failure`] | the scripts of jobs and migrations, and the ends that count as their failure |
//! | [`agenda`] | the tasks that a command gives new work |
//! | [`space`] | the commands that may be proposed while the disks are nearly full |
//! | [`diagnostics`] | the cost, the log and the failures of each script, for its author |

mod access;
pub mod agenda;
pub mod batch_time;
pub(crate) mod context;
pub mod diagnostics;
mod directory;
pub(crate) mod failure;
mod maintenance;
pub(crate) mod operation;
pub(crate) mod output;
pub(crate) mod prepare;
pub(crate) mod request;
pub(crate) mod retry;
mod script;
mod space;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod unattended;

pub use self::batch_time::BatchTime;
use self::context::Ran;
pub use self::context::{Context, Limits};
pub use self::failure::is_node_failure;
pub use self::output::{CallResult, Evaluation, Output, StepResult, Written};
pub use self::prepare::prepare;
pub use self::request::{BucketRequest, Maintenance, PlacingRequest, Request};
pub use self::space::{Allowed, Gate};
use crate::access::token;
use crate::features::indexes::erasure;
use crate::features::{coordination, indexes, jobs, moves};
use crate::operations::hosts;
use crate::operations::operation::Operation;
use crate::transaction::overlay::Overlay;
use crate::values::response::Response;

/// Runs a request on top of an overlay, which must be trimmed to the context's view. The overlay comes back unchanged.
pub fn evaluate(cx: &mut Context<'_>, overlay: Overlay) -> Evaluation {
    evaluate_as(cx, overlay, false)
}

fn evaluate_as(cx: &mut Context<'_>, overlay: Overlay, is_prefetch: bool) -> Evaluation {
    let Request { kind, seed, .. } = cx.request;
    if let Err(error) = moves::eval::admit(kind, cx.meta, &overlay) {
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
            coordination::eval::coordinate(cx, txn, call, credential)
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
            moves::eval::raise_revision(cx, txn, *above, credential)
        }
        BucketRequest::Step(step) => jobs::eval::step(cx, txn, step).map(Ran::Step),
        BucketRequest::BuildIndex(scale, time) => {
            time.measure(|| indexes::eval::build_index(cx, txn, *scale)).map(Ran::Step)
        }
        BucketRequest::RenewBounds(bounds) => {
            erasure::renew_bounds(txn, bounds).map(|()| Ran::Step(StepResult::Done))
        }
        BucketRequest::MigrateKey(call, time) => {
            time.measure(|| indexes::eval::migrate_key(cx, txn, call)).map(Ran::Step)
        }
        // These build their own commands, so they skip `conclude`.
        BucketRequest::CreateBucket(name, policy) => {
            return directory::create_bucket(cx, transaction, name, policy);
        }
        BucketRequest::Maintenance(maintenance) => {
            return maintenance::run(cx, transaction, *maintenance);
        }
        BucketRequest::Place(request) => return moves::eval::place(cx, transaction, request),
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
