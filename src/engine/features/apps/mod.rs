//! The app of a bucket, as requests read it. [`push`] writes it.

pub mod api;
pub mod app_config;
pub mod cache_rules;
pub mod cached_call;
pub mod file;
mod jwt;
pub mod lists;
pub(crate) mod lua;
pub mod parameters;
pub mod push;
pub mod push_history;
pub mod retired;
pub(crate) mod routes;
pub(crate) mod strict;
pub mod web;

use std::collections::BTreeSet;

use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::name::ScriptName;
use serde::{Deserialize, Serialize};

use crate::transaction::Transaction;
use crate::values::percent::normalize_path;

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
pub(crate) fn check_not_main(txn: &mut Transaction, name: &ScriptName) -> Result<()> {
    match App::read(txn)?.and_then(|app| app.main) {
        Some(main) if main == *name => Err(Error::Conflict(format!(
            "`{name}` is `main` of the app: remove it with `kvdb push`"
        ))),
        _ => Ok(()),
    }
}
