//! Finds the script of a call and its permissions, in the state that the call runs on.

use std::sync::Arc;

use kvdb_core::error::{Error, Missing, Result};
use kvdb_core::kv::app::Callers;
use kvdb_core::kv::{App, Credential, Grant, Script, Transaction, authority, grant};
use kvdb_core::mutant::{self, Mutant};

use super::diagnostics::failures::Caller;
use crate::script::{PreparedCall, ScriptCall};

/// Prepares a call of a script, or of an app's `main`.
pub fn prepare<'c>(
    call: &ScriptCall,
    credential: &'c Credential,
    seed: u64,
    txn: &mut Transaction,
) -> Result<(PreparedCall, Caller<'c>)> {
    let mut call = call.clone();

    let (grant, is_owner, is_private) = match &call.request.app {
        Some(request) => {
            // The name may belong to a new bucket by now.
            let is_same = request.bound_to.is_none_or(|bucket| bucket == txn.bucket());
            let app = App::read(txn)?
                .filter(|_| is_same)
                .ok_or_else(|| Error::not_found(Missing::App, &request.base))?;
            call.name =
                app.main.ok_or_else(|| Error::not_found(Missing::Path, &call.request.path))?;
            (Grant::owner(), false, true)
        }
        None => {
            let grant = grant(txn, credential)?;
            grant.check_execute(&call.name)?;
            let is_owner = grant.owner;
            match Callers::of(txn, &call.name)? {
                Callers::Anyone => (grant, is_owner, false),
                _ if is_owner => (grant, true, true),
                Callers::Owner => {
                    return Err(Error::not_found(Missing::Script, call.name.as_str()));
                }
                Callers::Tokens(names) => match authority::token_name(txn, credential)? {
                    Some(name) if names.contains(&name) || mutant::is(Mutant::AnyTokenCalls) => {
                        (Grant::owner(), false, true)
                    }
                    _ => {
                        return Err(Error::Forbidden(format!(
                            "only the named tokens that `tokens` lists in app.toml may call `{}`",
                            call.name
                        )));
                    }
                },
            }
        }
    };
    let script = find_script(&call, txn)?;
    let caller = Caller::new(credential, is_owner, &script, txn);
    let grant = if script.mode.as_owner { Grant::owner() } else { grant };
    Ok((PreparedCall { call, script, grant, seed, is_private }, caller))
}

/// Prepares a call that the leader makes by itself, with the owner's permissions.
pub(super) fn prepare_unattended(
    call: ScriptCall,
    seed: u64,
    txn: &mut Transaction,
) -> Result<(PreparedCall, Caller<'static>)> {
    static NOBODY: Credential = Credential::NONE;
    let script = find_script(&call, txn)?;
    let caller = Caller::new(&NOBODY, true, &script, txn);
    Ok((PreparedCall { call, script, grant: Grant::owner(), seed, is_private: true }, caller))
}

/// Fails unless the caller may still make a call whose response is recorded. The script need not exist any more.
pub(super) fn check_caller(
    call: &ScriptCall,
    credential: &Credential,
    txn: &mut Transaction,
) -> Result<()> {
    match call.request.app {
        None => grant(txn, credential)?.check_execute(&call.name),
        Some(_) => Ok(()),
    }
}

fn find_script(call: &ScriptCall, txn: &mut Transaction) -> Result<Arc<Script>> {
    txn.script(&call.name)?.ok_or_else(|| Error::not_found(Missing::Script, call.name.as_str()))
}
