//! Secrets: values that only scripts with the owner's rights can read.

use bytes::Bytes;

use super::answer::Answer;
use super::app;
use super::keyspace::{Row, Table};
use super::limits::SECRETS_MAX;
use super::transaction::Transaction;
use crate::error::{Error, Missing, Result};

/// Maximum length of a name, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// The name of a secret, spelled like an environment variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretName(String);

impl SecretName {
    /// Parses a name. The error does not repeat it: it may be a value by mistake.
    pub fn parse(name: &str) -> Result<Self> {
        let is_legal = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !is_legal {
            return Err(Error::invalid(format!(
                "a secret's name is 1 to {NAME_BYTES_MAX} characters of A-Z a-z 0-9 _"
            )));
        }
        Ok(SecretName(name.to_owned()))
    }

    fn row(&self) -> Row {
        Row::named(Table::Secret, &self.0)
    }
}

/// Reads a secret.
pub fn get(txn: &mut Transaction, name: &SecretName) -> Result<Option<Bytes>> {
    txn.row(&name.row())
}

/// Lists the names of all secrets.
pub fn names(txn: &mut Transaction) -> Result<Vec<String>> {
    Ok(txn
        .rows(Table::Secret, b"")?
        .iter()
        .map(|(name, _)| String::from_utf8_lossy(name).into_owned())
        .collect())
}

/// Sets a secret, or deletes it.
pub(super) fn set(
    txn: &mut Transaction,
    name: &SecretName,
    value: Option<Bytes>,
) -> Result<Answer> {
    app::check_version(txn)?;
    app::check_secret_key(txn)?;
    match (get(txn, name)?, &value) {
        (_, Some(value)) if value.is_empty() => {
            return Err(Error::invalid("a secret cannot be empty"));
        }
        (None, None) => return Err(Error::not_found(Missing::Secret, &name.0)),
        (None, Some(_)) if names(txn)?.len() >= SECRETS_MAX => {
            return Err(Error::Quota { what: "secrets", max: SECRETS_MAX as u64 });
        }
        _ => txn.put_row(name.row(), value)?,
    }
    Ok(Answer::text(""))
}
