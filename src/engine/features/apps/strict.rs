//! `strict = true` in `app.toml`, which sets the bucket's policy.
//!
//! A row records that the app asks for it, and whether the bucket was strict before. So a push without the line undoes only what
//! a push has done, and never the owner's own setting.

use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::{Row, Table};

use crate::policy::PolicyPatch;
use crate::transaction::Transaction;

fn row() -> Row {
    Row::named(Table::App, "strict")
}

/// Returns true if the app asks for a strict bucket, and the bucket still is one.
pub(super) fn read(txn: &mut Transaction) -> Result<bool> {
    Ok(txn.is_strict()? && txn.row(&row())?.is_some())
}

/// Applies the setting of a push.
pub(super) fn write(txn: &mut Transaction, is_wanted: bool) -> Result<()> {
    let was_strict: Option<bool> =
        txn.row(&row())?.map(|row| encoding::decode("strict", &row)).transpose()?;
    let is_strict = txn.is_strict()?;
    if is_wanted != was_strict.is_some() {
        let value = is_wanted.then(|| encoding::encode(&is_strict)).transpose()?;
        txn.put_row(row(), value.map(Into::into))?;
    }
    if is_wanted != is_strict && (is_wanted || was_strict == Some(false)) {
        let policy = PolicyPatch { strict: Some(is_wanted), ..PolicyPatch::default() }
            .change(&*txn.policy()?)?;
        txn.set_policy(&policy)?;
    }
    Ok(())
}

/// Notes that the owner has asked for a strict bucket, so that no push undoes it.
pub(crate) fn note_owners_choice(txn: &mut Transaction) -> Result<()> {
    match txn.row(&row())? {
        Some(_) => txn.put_row(row(), Some(encoding::encode(&true)?.into())),
        None => Ok(()),
    }
}
