//! The app of a bucket, as requests read it. [`push`](super::push) writes it.

use serde::{Deserialize, Serialize};

use super::keyspace::{Row, Table};
use super::name::ScriptName;
use super::store;
use super::transaction::Transaction;
use crate::error::{Error, Result};
use crate::mutant::{self, Mutant};
use crate::{encoding, version};

/// The settings that requests need. `AppConfig` describes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of `AppConfig`")]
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
}

/// Returns true if only the owner may call a script directly.
pub fn is_private(txn: &mut Transaction, name: &ScriptName) -> Result<bool> {
    // A bucket without a secret key has no app, which saves its calls a read.
    Ok(txn.policy()?.secret_key.is_some()
        && txn.row(&Row::named(Table::Private, name.as_str()))?.is_some())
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

/// Fails if a member may run a binary that does not know the tables of apps.
pub(super) fn check_version(txn: &mut Transaction) -> Result<()> {
    let row = txn.directory_row(&Row::cluster_version())?;
    let cluster = row.map_or(Ok(version::FIRST), |text| store::parse_version(&text))?;
    if mutant::is(Mutant::VersionGateOpen) {
        Ok(())
    } else {
        version::require(version::APPS, cluster)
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
