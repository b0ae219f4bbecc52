//! Decides what the sender of a credential may do in a bucket.

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::store;

use super::token;
use crate::policy::permission::Grant;
use crate::policy::{AccessKey, Credential};
use crate::transaction::Transaction;

/// The rights of a credential, by the bucket's keys, or else by its tokens. They are read in the transaction
/// that uses them: so a key or token that was taken away ends before any command that follows.
pub fn grant(txn: &mut Transaction, credential: &Credential) -> Result<Grant> {
    let now = txn.now();
    if let Some(grant) = txn.call_cache().and_then(|setup| setup.grant(credential, now)) {
        return Ok(grant);
    }
    let (grant, expires_at) = txn.uncounted(|txn| look_up(txn, credential))?;
    txn.call_cache().into_iter().for_each(|setup| setup.add_grant(credential, &grant, expires_at));
    Ok(grant)
}

/// Returns a credential's permissions, and the time at which they end.
fn look_up(txn: &mut Transaction, credential: &Credential) -> Result<(Grant, u64)> {
    let policy = txn.policy()?;
    let (grant, expires_at) = match policy.grant(credential) {
        Err(Error::Unauthorized(reason)) => match token::of(txn, credential)? {
            Some((_, token @ token::Token { expires_at, .. })) => {
                Ok((token.grant(&policy), expires_at))
            }
            // The row of an expired token is deleted, so only the credential's form remains to go by.
            None if credential.token_id().is_some() => Err(Error::Unauthorized(format!(
                "{reason}: the token may have expired or been revoked"
            ))),
            None => Err(Error::Unauthorized(reason)),
        },
        decided => decided.map(|grant| (grant, u64::MAX)),
    }?;
    if !grant.owner {
        policy.check_enabled()?;
    }
    Ok((grant, expires_at))
}

/// Names a credential for logs, without revealing it. Returns `None` if it is not valid in this bucket.
pub fn identify(txn: &mut Transaction, credential: &Credential) -> Result<Option<String>> {
    if credential.is_none() {
        return Ok(Some("nobody".to_owned()));
    }
    let policy = txn.policy()?;
    if let Some(key) = AccessKey::ALL.into_iter().find(|key| policy.holds(*key, credential)) {
        return Ok(Some(format!("the {} key", key.as_str())));
    }
    Ok(token::of(txn, credential)?.map(|(id, token)| token.describe(&id)))
}

/// Names a valid credential for a trigger.
pub fn caller_name(txn: &mut Transaction, credential: &Credential) -> Result<String> {
    if grant(txn, credential)?.owner {
        return Ok("owner".to_owned());
    }
    let is_key = txn.policy()?.grant(credential).is_ok();
    let token = if is_key { None } else { txn.uncounted(|txn| token::of(txn, credential))? };
    let name = token.and_then(|(id, token)| token.caller_name(&id));
    Ok(name.unwrap_or_else(|| if credential.is_none() { "stranger" } else { "key" }.to_owned()))
}

/// The name of a valid named token. No other credential has one.
pub fn token_name(txn: &mut Transaction, credential: &Credential) -> Result<Option<String>> {
    Ok(match txn.uncounted(|txn| token::of(txn, credential))?.and_then(|(_, token)| token.holder) {
        Some(token::Holder::Named { name, .. }) => Some(name),
        _ => None,
    })
}

/// The name of a transaction's bucket, for logs.
pub fn bucket_name(txn: &Transaction) -> Option<String> {
    Some(store::meta(&*txn.view, txn.bucket()).ok()??.name.into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvdb_rows::kv::BucketId;
    use kvdb_rows::kv::memory::MemoryStore;

    use super::*;
    use crate::access::token::TokenRequest;
    use crate::policy::PolicyPatch;
    use crate::policy::permission::Permission;
    use crate::transaction::overlay::Overlay;
    use crate::values::limits::TRANSACTION_READS_MAX;

    #[test]
    fn lookups_that_a_turn_caches_use_none_of_the_limit_on_reads() {
        let mut txn =
            Transaction::new(Arc::new(MemoryStore::default()), BucketId(1), Overlay::default(), 0);
        let [secret_key, signing_key] = ["s", "g"].map(|key| Some(key.to_owned()));
        let patch = PolicyPatch { secret_key, signing_key, ..Default::default() };
        txn.set_policy(&patch.create().unwrap()).unwrap();
        let request =
            TokenRequest { permissions: Permission::ALL.to_vec(), ttl: 60, ..Default::default() };
        txn.policy().unwrap();
        txn.catalog().unwrap();
        assert_eq!(txn.reads_left(), TRANSACTION_READS_MAX);

        let token = token::mint(&mut txn, &request, 1, 2).unwrap();
        let before = txn.reads_left();
        for secret in ["s", &token] {
            grant(&mut txn, &Credential::new(secret)).unwrap();
            assert_eq!(txn.reads_left(), before, "{secret}");
        }
    }
}
