//! The leader's own jobs: advance a bucket's time, remove expired rows, raise the cluster version.

use super::job::{Job, JobOutput, MORE, Upkeep};
use super::job_runner::JobRunner;
use crate::kv::{Answer, Effect, Finished, Overlay, Row, Transaction, Write, expiry};

impl JobRunner<'_> {
    pub(super) fn run_upkeep(
        &self,
        job: &Job,
        upkeep: Upkeep,
        mut txn: Transaction,
    ) -> (Overlay, JobOutput) {
        let (swept, effect): (_, fn(Vec<Write>) -> Effect) = match upkeep {
            Upkeep::Tick { .. } => (Ok(false), Effect::Write),
            Upkeep::Sweep { rows } => {
                let next = expiry::sweep(&mut txn, rows);
                next.iter().flatten().for_each(|at| self.executor.expiries.note(self.bucket, *at));
                (next.map(|next| next.is_some_and(|at| at <= txn.now())), Effect::Sweep)
            }
            Upkeep::RaiseVersion(to) => {
                let row = txn.put_row(Row::cluster_version(), Some(to.to_string().into()));
                (row.map(|()| false), Effect::Write)
            }
        };
        let now = txn.now();
        let Finished { overlay, writes, delta, replaced } = txn.finish();
        let wanted = match upkeep {
            Upkeep::Tick { until } => overlay.now() < until.min(now),
            Upkeep::Sweep { .. } | Upkeep::RaiseVersion(_) => !writes.is_empty(),
        };
        match swept {
            Ok(more) => {
                let answer = Ok(Answer::text(if more { MORE } else { "" }));
                if !wanted {
                    return (overlay, JobOutput::Read(answer));
                }
                let command = self.command(job, &overlay, now, Some(replaced), effect(writes));
                (overlay, JobOutput::Wrote(Box::new(command), delta, answer))
            }
            Err(error) => (overlay, JobOutput::Read(Err(error.into()))),
        }
    }
}
