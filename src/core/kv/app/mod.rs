//! The app of a bucket, as requests read it. [`push`] writes it.

pub mod app_config;
pub mod cache_rules;
pub mod file;
pub mod headers;
pub mod hosts;
pub mod lists;
pub(super) mod mask;
pub mod push;
pub mod push_history;
pub mod retired;
pub mod secrets;
pub(super) mod strict;
pub mod web;

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::keyspace::{Row, Table};
use super::name::ScriptName;
use super::transaction::Transaction;
use crate::encoding;
use crate::error::{Error, Result};

/// The settings that requests need. `AppConfig` describes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// The bucket's revision after the push.
    pub version: u64,
    pub main: Option<ScriptName>,
    pub fallback: Option<String>,
    pub immutable: Vec<String>,
    pub get_writes: Vec<String>,
    pub origins: Vec<String>,
}

impl App {
    pub(super) fn row() -> Row {
        Row::named(Table::App, "")
    }

    /// Reads the app of the transaction's bucket.
    pub fn read(txn: &mut Transaction) -> Result<Option<Self>> {
        txn.row(&App::row())?.map(|row| encoding::decode("app", &row)).transpose()
    }

    /// Returns true if a GET of this normalized path may write.
    pub fn get_may_write(&self, path: &str) -> bool {
        is_under(&self.get_writes, path)
    }

    /// Returns true if the file at this normalized path never changes.
    pub fn is_immutable(&self, path: &str) -> bool {
        is_under(&self.immutable, path)
    }

    /// The same for a path below `public/`.
    pub fn is_immutable_file(&self, file: &str) -> bool {
        !self.immutable.is_empty() && self.is_immutable(&path_of_file(file))
    }
}

/// The normalized path at which a file is served.
pub(super) fn path_of_file(file: &str) -> String {
    normalize_path(&format!("/{}", file.replace('%', "%25").replace(' ', "%20"))).into_owned()
}

/// Returns true if a normalized path is the setting's, or below it. `/callback` does not cover `/callbacks`.
fn covers(setting: &str, path: &str) -> bool {
    let rest = path.strip_prefix(&*normalize_path(setting));
    rest.is_some_and(|rest| setting.ends_with('/') || rest.is_empty() || rest.starts_with('/'))
}

fn is_under(prefixes: &[String], path: &str) -> bool {
    prefixes.iter().any(|prefix| path.starts_with(&*normalize_path(prefix)))
}

/// Gives a path the one spelling that guards, routes and settings compare (RFC 3986, 6.2.2). Letters, digits and `-._~` are
/// decoded, and other escapes get capitals. Bytes outside of ASCII are escaped, and so is a `%` that begins no escape:
/// otherwise decoding twice could form a new one.
pub fn normalize_path(path: &str) -> Cow<'_, str> {
    if path.is_ascii() && !path.contains('%') {
        return path.into();
    }
    let (mut normal, mut rest) = (String::with_capacity(path.len()), path.as_bytes());
    while let Some((&first, after)) = rest.split_first() {
        let mut byte = [first];
        let digits = after.get(..2).filter(|_| first == b'%');
        let is_escape =
            digits.is_some_and(|digits| hex::decode_to_slice(digits, &mut byte).is_ok());
        let ([byte], is_plain) = (byte, first.is_ascii() && first != b'%');
        match is_plain || super::percent::is_unreserved(byte) {
            true => normal.push(char::from(byte)),
            false => normal += percent_encoding::percent_encode_byte(byte),
        }
        rest = after.get(if is_escape { 2 } else { 0 }..).unwrap_or_default();
    }
    normal.into()
}

/// The layout of a list of token names. It is the value of a private script's row, so code that does not know it rejects the call.
const TOKEN_NAMES: u8 = 8;

/// Those who may call a script directly.
#[derive(Debug, PartialEq, Eq)]
pub enum Callers {
    /// Everyone who may execute scripts.
    Anyone,
    /// The script is private.
    Owner,
    /// The owner, and the named tokens with these names.
    Tokens(BTreeSet<String>),
}

impl Callers {
    /// Reads those of a script.
    pub fn of(txn: &mut Transaction, name: &ScriptName) -> Result<Self> {
        // A bucket without a secret key has no app, which saves its calls a read.
        if txn.policy()?.secret_key.is_none() {
            return Ok(Callers::Anyone);
        }
        match txn.row(&Row::named(Table::Private, name.as_str()))? {
            None => Ok(Callers::Anyone),
            Some(row) if row.is_empty() => Ok(Callers::Owner),
            Some(row) => encoding::decode_as("token names", TOKEN_NAMES, &row).map(Callers::Tokens),
        }
    }

    fn write(&self, txn: &mut Transaction, name: &ScriptName) -> Result<()> {
        let value = match self {
            _ if Callers::of(txn, name)? == *self => return Ok(()),
            Callers::Anyone => None,
            Callers::Owner => Some(Vec::new()),
            Callers::Tokens(names) => Some(encoding::encode_as(TOKEN_NAMES, names)?),
        };
        txn.put_row(Row::named(Table::Private, name.as_str()), value.map(Into::into))
    }
}

/// Fails if a script handles the app's requests.
pub(super) fn check_not_main(txn: &mut Transaction, name: &ScriptName) -> Result<()> {
    match App::read(txn)?.and_then(|app| app.main) {
        Some(main) if main == *name => Err(Error::Conflict(format!(
            "`{name}` is `main` of the app: remove it with `kvdb push`"
        ))),
        _ => Ok(()),
    }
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
