//! Named tokens: the credentials of a person or a program that does a part of the owner's work.
//!
//! The text is `ID.SECRET`, and the row has a hash of the secret. A signed token can be rebuilt from a backup, which has the
//! hash of its signing key; a named one cannot. The tokens of the cluster are rows of the directory.

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::id::DIRECTORY;

use super::token::{self, Holder, Token, TokenRequest};
use crate::policy::KeyHash;
use crate::policy::permission::{Execute, parse_permissions};
use crate::policy::role::Role;
use crate::transaction::Transaction;
use crate::values::limits::TOKEN_NAME_BYTES_MAX;
use crate::values::response::Response;

/// A request for a named token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedToken {
    /// The name under which its actions are logged.
    pub name: String,
    /// Its roles and permissions, separated by commas.
    pub permissions: String,
    /// The permissions on keys cover only this prefix.
    pub prefix: String,
    /// The time for which it is valid, in seconds.
    pub ttl: u64,
    /// The hash of its secret, which never enters a transaction.
    pub secret: KeyHash,
}

impl NamedToken {
    /// Stores the token, and responds with its ID.
    pub fn create(&self, txn: &mut Transaction, seed: u64) -> Result<Response> {
        let is_of_cluster = txn.bucket() == DIRECTORY;
        if !is_of_cluster && txn.policy()?.secret_key.is_none() {
            return Err(Error::Conflict(
                "named tokens need a bucket with a secret key: create one with `kvdb bucket create --private`".to_owned(),
            ));
        }
        check_name(&self.name)?;
        // Tokens are revoked by ID or by name, so a repeated revocation would hit this one too.
        if token::find(txn, &self.name)?.is_some() {
            return Err(Error::invalid("the name is the ID of another token: choose another"));
        }
        let (roles, request) = self.rights(is_of_cluster)?;
        let holder = Holder::Named { name: self.name.clone(), roles, secret: self.secret.clone() };
        let token = Token::held_by(holder, request, txn.now())?;
        let id = token::id(txn.bucket(), txn.revision(), seed, 0);
        token::insert(txn, &id, &token)?;
        Ok(Response::text(id))
    }

    fn rights(&self, is_of_cluster: bool) -> Result<(Vec<Role>, TokenRequest)> {
        let valid = if is_of_cluster { Role::OF_CLUSTER } else { Role::OF_BUCKET };
        let words = self.permissions.split(',').map(str::trim).filter(|word| !word.is_empty());
        let roles: Vec<_> = (valid.iter().copied())
            .filter(|role| words.clone().any(|word| word == role.as_str()))
            .collect();
        let others = words.filter(|word| !roles.iter().any(|role| role.as_str() == *word));
        let choices = Role::alternatives(valid, valid).unwrap_or_default();
        let (permissions, execute) = match others.clone().next() {
            Some(word) if is_of_cluster => Err(Error::invalid(format!(
                "`{}` is no role of a cluster token: choose {choices}",
                word.escape_debug()
            ))),
            Some(word) if Role::parse(word).is_some() => Err(Error::invalid(format!(
                "`{word}` is a role of the cluster: use `kvdb cluster token create`"
            ))),
            _ => parse_permissions(others)
                .map_err(|error| Error::invalid(format!("{error}; and the roles {choices}"))),
        }?;
        if roles.is_empty() && permissions.is_empty() && execute == Execute::AllByDefault {
            return Err(Error::invalid(format!("name what the token may do, such as {choices}")));
        }
        if !roles.is_empty() && !self.prefix.is_empty() {
            return Err(Error::invalid(
                "a role covers the whole bucket, so a prefix would not limit it: create two tokens",
            ));
        }
        let prefix = self.prefix.clone().into();
        Ok((roles, TokenRequest { prefix, permissions, execute, ttl: self.ttl }))
    }
}

pub(crate) fn check_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    if (1..=TOKEN_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "a token's name is 1 to {TOKEN_NAME_BYTES_MAX} letters, digits and `._-@`, such as `ci` or `kim@example.com`"
    )))
}
