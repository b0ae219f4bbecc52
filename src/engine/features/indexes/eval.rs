//! Runs one step of an index's build, or of a migration.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};

use crate::eval::context::Context;
use crate::eval::diagnostics::failures::Caller;
use crate::eval::failure::{check_status, is_node_failure};
use crate::eval::output::StepResult;
use crate::eval::prepare::prepare_unattended;
use crate::eval::unattended::call_unattended;
use crate::features::indexes::build;
use crate::features::indexes::migration::{Migration, MigrationState};
use crate::script::{PreparedCall, ScriptCall};
use crate::transaction::Transaction;
use crate::values::response::Response;

/// Takes one step of a build. A limit fails the build, because a retry would meet it again.
pub(crate) fn build_index(
    cx: &Context<'_>,
    txn: &mut Transaction,
    scale: usize,
) -> Result<StepResult> {
    match build::step(txn, scale).and_then(|more| cx.limits.check_quotas(txn).map(|()| more)) {
        Ok(true) => Ok(StepResult::More),
        Ok(false) => Ok(StepResult::Done),
        Err(error @ (Error::Quota { .. } | Error::TooLarge { .. } | Error::ScriptLimit { .. })) => {
            txn.discard();
            build::fail(txn, error.to_string())?;
            cx.limits.check_quotas(txn).map(|()| StepResult::Failed)
        }
        Err(error) => Err(error),
    }
}

/// Commits the script's writes with the migration's new cursor, or else only the failure.
pub(crate) fn migrate_key(
    cx: &mut Context<'_>,
    txn: &mut Transaction,
    call: &ScriptCall,
) -> Result<StepResult> {
    let Some((before, after, key)) = next_key(call, txn)? else { return Ok(StepResult::Skipped) };
    let result = prepare_migration(&before, call, &key, cx.request.seed, txn)
        .and_then(|found| check_migrated(&after, &call_unattended(cx, txn, &found)?, txn));
    match result {
        Ok(()) => Ok(StepResult::Done),
        Err(error) if is_node_failure(&error) => Err(error),
        Err(error) => {
            txn.discard();
            cx.count_failure(txn)?;
            before.fail(txn, &key, &error).map(|()| StepResult::Failed)
        }
    }
}

/// Prepares the call for one key. A dry run uses this too.
pub fn prepare_migration(
    migration: &Migration,
    call: &ScriptCall,
    key: &Bytes,
    seed: u64,
    txn: &mut Transaction,
) -> Result<(PreparedCall, Caller<'static>)> {
    let vars = Arc::new(BTreeMap::from([("key".into(), key.clone())]));
    let found = prepare_unattended(ScriptCall { vars, ..call.clone() }, seed, txn)?;
    if hex::encode(found.0.script.sha256) != migration.sha256 {
        return Err(Error::Conflict("the script was changed during the migration".to_owned()));
    }
    Ok(found)
}

/// Fails unless the call has migrated its key, which the cursor of `migration` has passed. A dry run uses this too.
pub fn check_migrated(migration: &Migration, response: &Response, txn: &Transaction) -> Result<()> {
    check_status(response)?;
    migration.check_writes(txn)
}

/// The migration before and after its next key, and that key; `None` if the script has nothing to do in this step.
fn next_key(
    call: &ScriptCall,
    txn: &mut Transaction,
) -> Result<Option<(Migration, Migration, Bytes)>> {
    let running = Migration::read(txn, call.name.as_str())?
        .filter(|migration| migration.state == MigrationState::Running);
    let Some(before) = running else { return Ok(None) };
    let mut after = before.clone();
    Ok(after.take_key(txn)?.map(|key| (before, after, key)))
}
