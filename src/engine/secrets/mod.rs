//! Secrets: values that only scripts with the owner's rights can read.

pub mod mask;
pub mod placeholders;

use bytes::Bytes;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::keyspace::{Row, Table};
use percent_encoding::percent_encode;

use crate::transaction::Transaction;
use crate::values::limits::SECRETS_MAX;
use crate::values::percent::URL_ESCAPED;
use crate::values::response::Response;

/// Maximum length of a name, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// A shorter value is not searched for in texts that were written without it: it would match by chance.
pub const DISTINCT_BYTES_MIN: usize = 8;

/// The spellings of a secret's value within a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// As it is.
    Raw,
    /// Percent-encoded.
    Url,
    /// Escaped for a JSON string.
    Json,
    /// Escaped for a JSON string, and then percent-encoded, as for JSON in a form's field.
    JsonInUrl,
    /// Escaped twice, as for JSON in a JSON string.
    JsonInJson,
}

impl Form {
    /// All of them.
    pub const ALL: [Form; 5] =
        [Form::Raw, Form::Url, Form::Json, Form::JsonInUrl, Form::JsonInJson];

    /// Spells a value.
    pub fn encode(self, value: &[u8]) -> Vec<u8> {
        match (self, std::str::from_utf8(value)) {
            (Form::Url, _) => percent_encode(value, &URL_ESCAPED).to_string().into(),
            (Form::JsonInUrl, _) => Form::Url.encode(&Form::Json.encode(value)),
            (Form::JsonInJson, _) => Form::Json.encode(&Form::Json.encode(value)),
            (Form::Json, Ok(text)) => {
                let quoted = serde_json::Value::from(text).to_string();
                quoted.get(1..quoted.len() - 1).unwrap_or_default().into()
            }
            _ => value.to_vec(),
        }
    }
}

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

/// Reads a secret that something needs.
pub fn require(txn: &mut Transaction, name: &str) -> Result<Bytes> {
    get(txn, &SecretName::parse(name)?)?
        .ok_or_else(|| Error::invalid(format!("the secret {name} is not set")))
}

/// Reads the names and values of the secrets that can be recognized in any text, the longest first.
pub fn distinct(txn: &mut Transaction) -> Result<Vec<(Bytes, Bytes)>> {
    let mut all = txn.rows(Table::Secret, b"")?;
    all.retain(|(_, value)| value.len() >= DISTINCT_BYTES_MIN);
    all.sort_by_key(|(_, value)| std::cmp::Reverse(value.len()));
    Ok(all)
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
pub(crate) fn set(
    txn: &mut Transaction,
    name: &SecretName,
    value: Option<Bytes>,
) -> Result<Response> {
    check_secret_key(txn)?;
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
    Ok(Response::text(""))
}

/// Fails unless the bucket has a secret key. Without one, anyone could be its owner.
pub fn check_secret_key(txn: &mut Transaction) -> Result<()> {
    match txn.policy()?.secret_key {
        Some(_) => Ok(()),
        None => Err(Error::Conflict(
            "apps and secrets need a bucket with a secret key: create one with `kvdb bucket create --private`".to_owned(),
        )),
    }
}
