//! Runs one step of an index's build, or of a migration.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::diagnostics::failures::Caller;
use super::jobs::runner::check_status;
use super::request::{QueuedRequest, StepResult};
use super::request_runner::RequestRunner;
use crate::error::{Error, Missing, Result};
use crate::kv::index::{Catalog, build};
use crate::kv::migration::{Migration, MigrationState};
use crate::kv::{Answer, Credential, Effect, Grant, Table, Transaction};
use crate::script::{PreparedCall, ScriptCall};

/// Returns true if a command changes the catalog of indexes or a migration.
pub(super) fn is_affected_by(effect: &Effect) -> bool {
    // Writes are sorted by table, and these tables are the last.
    let mut writes =
        effect.writes().iter().rev().take_while(|write| write.row.table >= Table::Index);
    writes.any(|write| write.row.table == Table::Migration || write.row == Catalog::row())
}

impl RequestRunner<'_> {
    /// Leaves the result in `self.step`. A limit fails the build, because a retry would meet it again.
    pub(super) fn build_index(&mut self, txn: &mut Transaction) -> Result<Answer> {
        let stepped =
            build::step(txn).and_then(|more| self.executor.check_quotas(txn).map(|()| more));
        self.step = match stepped {
            Ok(true) => StepResult::More,
            Ok(false) => StepResult::Done,
            Err(
                error @ (Error::Quota { .. } | Error::TooLarge { .. } | Error::ScriptLimit { .. }),
            ) => {
                txn.discard();
                build::fail(txn, error.to_string())?;
                StepResult::Failed
            }
            Err(error) => return Err(error),
        };
        Ok(Answer::text(""))
    }

    /// Commits the script's writes with the migration's new cursor, or else only the failure.
    pub(super) fn migrate_key(
        &mut self,
        call: &ScriptCall,
        queued: &QueuedRequest,
        mut txn: Transaction,
    ) -> (Transaction, Result<Answer>) {
        let (before, after, key) = match next_key(call, &mut txn) {
            Ok(Some(next)) => next,
            other => return (txn, other.map(|_| Answer::text(""))),
        };
        let result = match prepare(call, &key, queued.seed, &mut txn) {
            Ok((prepared, _)) if hex::encode(prepared.script.sha256) != before.sha256 => {
                Err(Error::Conflict("the script was changed during the migration".to_owned()))
            }
            Ok((prepared, caller)) => {
                let result;
                (txn, result) = self.run_prepared(&prepared, &caller, queued, txn);
                result
                    .and_then(|answer| check_status(&answer))
                    .and_then(|()| after.check_writes(&txn))
            }
            Err(error) => Err(error),
        };
        let result = match result {
            // The node's trouble is not the script's failure.
            Ok(()) | Err(Error::Overloaded(_) | Error::Io(_) | Error::Corrupt { .. }) => result,
            Err(error) => {
                txn.discard();
                before.fail(&mut txn, &key, &error)
            }
        };
        (txn, result.map(|()| Answer::text("")))
    }
}

/// The migration before and after its next key, and that key; `None` if the script has nothing to do in this step.
fn next_key(
    call: &ScriptCall,
    txn: &mut Transaction,
) -> Result<Option<(Migration, Migration, Bytes)>> {
    let running = Migration::read(txn, call.name.as_str())?
        .filter(|own| own.state == MigrationState::Running);
    let Some(before) = running else { return Ok(None) };
    let mut after = before.clone();
    Ok(after.take_key(txn)?.map(|key| (before, after, key)))
}

fn prepare(
    call: &ScriptCall,
    key: &Bytes,
    seed: u64,
    txn: &mut Transaction,
) -> Result<(PreparedCall, Caller<'static>)> {
    static NOBODY: Credential = Credential::NONE;
    let script = txn
        .script(&call.name)?
        .ok_or_else(|| Error::not_found(Missing::Script, call.name.as_str()))?;
    let vars = Arc::new(BTreeMap::from([("key".to_owned(), key.clone())]));
    let (call, caller) =
        (ScriptCall { vars, ..call.clone() }, Caller::new(&NOBODY, true, &script, txn));
    Ok((PreparedCall { call, script, grant: Grant::owner(), seed, is_private: true }, caller))
}
