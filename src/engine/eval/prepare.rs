//! Finds the script of a call and its permissions, in the state that the call runs on.

use std::sync::Arc;

use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::Script;

use super::access::{self, Access};
use super::diagnostics::failures::Caller;
use crate::policy::Credential;
use crate::policy::permission::Grant;
use crate::script::{PreparedCall, ScriptCall};
use crate::transaction::Transaction;

/// Prepares a call of a script, or of an app's `main`.
pub fn prepare<'c>(
    call: &ScriptCall,
    credential: &'c Credential,
    seed: u64,
    txn: &mut Transaction,
) -> Result<(PreparedCall, Caller<'c>)> {
    let mut call = call.clone();
    let Access { grant, is_owner, is_private } = access::check(&mut call, credential, txn)?;
    let script = find_script(&call, txn)?;
    let caller = Caller::new(credential, is_owner, &script, txn);
    let grant = if script.mode.as_owner { Grant::owner() } else { grant };
    Ok((PreparedCall { call, script, grant, seed, is_private }, caller))
}

/// Prepares a call that the leader makes by itself, with the owner's permissions.
pub(crate) fn prepare_unattended(
    call: ScriptCall,
    seed: u64,
    txn: &mut Transaction,
) -> Result<(PreparedCall, Caller<'static>)> {
    static NOBODY: Credential = Credential::NONE;
    let script = find_script(&call, txn)?;
    let caller = Caller::new(&NOBODY, true, &script, txn);
    Ok((PreparedCall { call, script, grant: Grant::owner(), seed, is_private: true }, caller))
}

fn find_script(call: &ScriptCall, txn: &mut Transaction) -> Result<Arc<Script>> {
    txn.script(&call.name)?.ok_or_else(|| Error::not_found(Missing::Script, call.name.as_str()))
}
