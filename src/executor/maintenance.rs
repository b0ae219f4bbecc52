//! The leader's own requests: advance a bucket's time, remove expired rows, raise the cluster version.

use super::request::{Maintenance, QueuedRequest, RequestOutput, StepResult};
use super::request_runner::RequestRunner;
use crate::kv::{Answer, Effect, Finished, Overlay, Row, Transaction, Write, expiry};

impl RequestRunner<'_> {
    pub(super) fn run_maintenance(
        &mut self,
        queued: &QueuedRequest,
        maintenance: Maintenance,
        mut txn: Transaction,
    ) -> (Overlay, RequestOutput) {
        let (swept, effect): (_, fn(Vec<Write>) -> Effect) = match maintenance {
            Maintenance::Tick { .. } => (Ok(false), Effect::Write),
            Maintenance::Sweep { rows } => {
                let next = expiry::sweep(&mut txn, rows);
                next.iter().flatten().for_each(|at| self.executor.expiries.note(self.bucket, *at));
                (next.map(|next| next.is_some_and(|at| at <= txn.now())), Effect::Sweep)
            }
            Maintenance::RaiseVersion(to) => {
                let row = txn.put_row(Row::cluster_version(), Some(to.to_string().into()));
                (row.map(|()| false), Effect::Write)
            }
        };
        let now = txn.now();
        let Finished { overlay, writes, delta, replaced } = txn.finish();
        let wanted = match maintenance {
            Maintenance::Tick { until } => overlay.now() < until.min(now),
            Maintenance::Sweep { .. } | Maintenance::RaiseVersion(_) => !writes.is_empty(),
        };
        match swept {
            Ok(more) => {
                self.step = if more { StepResult::More } else { StepResult::Done };
                let answer = Ok(Answer::text(""));
                if !wanted {
                    return (overlay, RequestOutput::Read(answer));
                }
                let command = self.command(queued, &overlay, now, Some(replaced), effect(writes));
                (overlay, RequestOutput::Wrote(Box::new(command), delta, answer))
            }
            Err(error) => (overlay, RequestOutput::Read(Err(error.into()))),
        }
    }
}
