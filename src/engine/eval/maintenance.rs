//! The leader's own requests: advance a bucket's time, remove expired rows, raise the cluster version.

use kvdb_core::kv::{Effect, Finished, Response, Row, Transaction, Write, expiry};

use super::context::Context;
use super::output::{Evaluation, Output, StepResult, Written};
use super::request::Maintenance;

pub(super) fn run(cx: &Context<'_>, mut txn: Transaction, maintenance: Maintenance) -> Evaluation {
    let (next_expiry, effect): (_, fn(Vec<Write>) -> Effect) = match maintenance {
        Maintenance::Tick { .. } => (Ok(None), Effect::Write),
        Maintenance::Sweep { rows } => (expiry::sweep(&mut txn, rows), Effect::Sweep),
        Maintenance::RaiseVersion(to) => {
            let row = txn.put_row(Row::cluster_version(), Some(to.to_string().into()));
            (row.map(|()| None), Effect::Write)
        }
    };
    let now = txn.now();
    let Finished { overlay, writes, delta, replaced } = txn.finish();
    let wanted = match maintenance {
        Maintenance::Tick { until } => overlay.now() < until.min(now),
        Maintenance::Sweep { .. } | Maintenance::RaiseVersion(_) => !writes.is_empty(),
    };
    let output = match &next_expiry {
        Ok(_) if wanted => {
            let command = cx.command(&overlay, now, Some(replaced), effect(writes));
            Output::Wrote(Written { command, delta }, Ok(Response::text("")))
        }
        Ok(_) => Output::Read(Ok(Response::text(""))),
        Err(error) => Output::Read(Err(error.clone().into())),
    };
    let next_expiry = next_expiry.unwrap_or_default();
    let step =
        if next_expiry.is_some_and(|at| at <= now) { StepResult::More } else { StepResult::Done };
    let mut evaluation = Evaluation { step, ..Evaluation::new(overlay, output) };
    evaluation.wake.sweep_at = next_expiry;
    evaluation
}
