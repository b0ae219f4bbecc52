//! The last pushes of an app, with the credential that made each.

use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::transaction::Transaction;
use crate::values::limits::PUSHES_KEPT;

/// A push that changed the app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PastPush {
    /// The version of the app that it created.
    pub version: u64,
    /// Its time, in Unix milliseconds.
    pub time: u64,
    /// Its credential, as the audit log names it.
    pub by: String,
    /// Its message.
    pub message: String,
}

fn row() -> Row {
    Row::named(Table::App, "history")
}

/// Returns the last pushes, oldest first.
pub fn read(txn: &mut Transaction) -> Result<Vec<PastPush>> {
    txn.row(&row())?.map_or(Ok(Vec::new()), |row| encoding::decode("app history", &row))
}

/// Adds the push of this transaction.
pub(crate) fn add(txn: &mut Transaction, by: String, message: String) -> Result<()> {
    let mut pushes = read(txn)?;
    pushes.push(PastPush { version: txn.revision(), time: txn.now(), by, message });
    pushes.drain(..pushes.len().saturating_sub(PUSHES_KEPT));
    txn.put_row(row(), Some(encoding::encode(&pushes)?.into()))
}
