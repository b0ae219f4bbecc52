//! Decides if a caller may run a script, by the bucket's policy and by the rules of its app, if it has one.

use kvdb_rows::error::{Error, Missing, Result};

use crate::access::authority;
use crate::access::authority::grant;
use crate::features::apps::{App, Callers};
use crate::policy::Credential;
use crate::policy::permission::Grant;
use crate::script::ScriptCall;
use crate::transaction::Transaction;

/// The terms on which a call runs.
pub(super) struct Access {
    /// The permissions of the script, unless it was uploaded to run as the owner.
    pub(super) grant: Grant,
    /// True if the caller has the owner's credential.
    pub(super) is_owner: bool,
    /// True if the script is not open to every caller who may execute scripts.
    pub(super) is_private: bool,
}

/// Fails unless the caller may make this call. A request to an app gets the name of the app's `main`.
pub(super) fn check(
    call: &mut ScriptCall,
    credential: &Credential,
    txn: &mut Transaction,
) -> Result<Access> {
    let on_behalf_of_owner = || Access { grant: Grant::owner(), is_owner: false, is_private: true };
    if let Some(request) = &call.request.app {
        // The name may belong to a new bucket by now.
        let is_same = request.bound_to.is_none_or(|bucket| bucket == txn.bucket());
        let app = App::read(txn)?
            .filter(|_| is_same)
            .ok_or_else(|| Error::not_found(Missing::App, &request.base))?;
        txn.policy()?.check_enabled()?;
        call.name = app.main.ok_or_else(|| Error::not_found(Missing::Path, &call.request.path))?;
        return Ok(on_behalf_of_owner());
    }
    let grant = grant(txn, credential)?;
    grant.check_execute(&call.name)?;
    let is_owner = grant.owner;
    match Callers::of(txn, &call.name)? {
        Callers::Anyone => Ok(Access { grant, is_owner, is_private: false }),
        _ if is_owner => Ok(Access { grant, is_owner, is_private: true }),
        Callers::Owner => Err(Error::not_found(Missing::Script, call.name.as_str())),
        Callers::Tokens(names) => match authority::token_name(txn, credential)? {
            Some(name) if names.contains(&name) => Ok(on_behalf_of_owner()),
            _ => Err(Error::Forbidden(format!(
                "only the named tokens that `tokens` lists in app.toml may call `{}`",
                call.name
            ))),
        },
    }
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
