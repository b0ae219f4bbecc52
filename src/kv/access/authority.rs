//! Decides what the sender of a credential may do in a bucket.

use super::token;
use crate::error::{Error, Result};
use crate::kv::permission::Grant;
use crate::kv::policy::{AccessKey, Credential};
use crate::kv::store;
use crate::kv::transaction::Transaction;

/// The rights of a credential, by the bucket's keys, or else by its tokens. They are read in the transaction
/// that uses them: so a key or token that was taken away ends before any command that follows.
pub fn grant(txn: &mut Transaction, credential: &Credential) -> Result<Grant> {
    let now = txn.now();
    if let Some(grant) = txn.setup().and_then(|setup| setup.grant(credential, now)) {
        return Ok(grant);
    }
    let (grant, expires_at) = look_up(txn, credential)?;
    txn.setup().into_iter().for_each(|setup| setup.add_grant(credential, &grant, expires_at));
    Ok(grant)
}

/// Returns a credential's permissions, and the time at which they end.
fn look_up(txn: &mut Transaction, credential: &Credential) -> Result<(Grant, u64)> {
    let policy = txn.policy()?;
    match policy.grant(credential) {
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
    }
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

/// The name of a transaction's bucket, for logs.
#[must_use]
pub fn bucket_name(txn: &Transaction) -> Option<String> {
    Some(store::meta(&*txn.view, txn.bucket()).ok()??.name.into())
}
