//! Replaces an access key, and keeps the previous one valid for a while.
//!
//! The previous key becomes a token, whose ID follows from the key. So it expires, is listed and can be revoked like any
//! other, and a second rotation does not shorten the overlap of the first.

use std::fmt;

use kvdb_rows::error::{Error, Result};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::token::{self, Holder, Token, TokenRequest};
use crate::policy::{AccessKey, KeyHash, PolicyPatch};
use crate::transaction::Transaction;
use crate::values::limits::TTL_SECONDS_MAX;
use crate::values::response::Response;

/// A rotation of one key.
#[derive(Clone, PartialEq, Eq)]
pub struct Rotation {
    /// The key to replace.
    pub key: AccessKey,
    /// Its new value.
    pub to: String,
    /// Seconds for which the previous value stays valid.
    pub overlap: u64,
}

/// The result of a rotation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Rotated {
    /// The keys that have got the new value: none if the key had it already, and several if they shared a value.
    pub replaced: Vec<String>,
}

// It holds a key, so it must not appear in logs.
impl fmt::Debug for Rotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Rotation({:?}, …)", self.key)
    }
}

impl Rotation {
    /// Replaces the key. A retry finds the new value in place, and changes nothing.
    pub(crate) fn run(&self, txn: &mut Transaction) -> Result<Response> {
        if !(1..=TTL_SECONDS_MAX).contains(&self.overlap) {
            return Err(Error::invalid(format!(
                "`overlap` is 1 to {TTL_SECONDS_MAX} seconds. To end a key at once, use `kvdb bucket change`"
            )));
        }
        // An empty patch fails for a bucket whose policy cannot be changed.
        let mut policy = PolicyPatch::default().change(&*txn.policy()?)?;
        let (name, new) = (self.key.as_str(), KeyHash::of(&self.to)?);
        let old = policy.key(self.key).cloned().ok_or_else(|| {
            Error::Conflict(format!(
                "the bucket has no {name} key: set one with `kvdb bucket change`"
            ))
        })?;
        if old == new {
            return Response::json(&Rotated { replaced: Vec::new() });
        }
        // A value that serves as two keys would otherwise outlive its overlap as the other.
        let keys = policy.keys_with(&old);
        if let Some(stronger) =
            keys.first().filter(|first| **first != self.key).map(|key| key.as_str())
        {
            return Err(Error::Conflict(format!(
                "the {name} key has the same value as the {stronger} key: rotate that one, which replaces both, or \
                 separate them with `kvdb bucket change`"
            )));
        }
        if !policy.keys_with(&new).is_empty() {
            return Err(Error::invalid(
                "the new value is another key of the bucket: choose a new one",
            ));
        }
        take_back(txn, &new, &keys)?;
        let replaced = keys.iter().map(|key| key.as_str().to_owned()).collect();
        keys.iter().for_each(|key| policy.set_key(*key, new.clone()));
        let (id, request) = (
            token::id_of_key(txn.first_number(), &old),
            TokenRequest { ttl: self.overlap, ..TokenRequest::default() },
        );
        let token = Token::held_by(Holder::PreviousKey { keys, secret: old }, request, txn.now())?;
        token::insert(txn, &id, &token)?;
        txn.set_policy(&policy)?;
        Response::json(&Rotated { replaced })
    }
}

/// Ends the overlap of a value that becomes the same key again. As another key, it would lose the rights of its overlap.
fn take_back(txn: &mut Transaction, value: &KeyHash, as_keys: &[AccessKey]) -> Result<()> {
    let id = token::id_of_key(txn.first_number(), value);
    match token::find(txn, &id)?.and_then(|token| token.holder) {
        None => Ok(()),
        Some(Holder::PreviousKey { keys, .. }) if keys == as_keys => token::revoke(txn, &id),
        Some(_) => Err(Error::invalid(
            "the new value is still valid as another key of the bucket: choose a new one",
        )),
    }
}
