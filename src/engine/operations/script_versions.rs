//! Uploads scripts. Each upload is a version that never changes, and calls run one of them.
//!
//! The number of a version is the bucket's revision after the upload. The newest versions stay stored, so
//! that a bad upload can be rolled back. A script's main row holds the whole current version, so that a call
//! reads only one row.

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::keyspace::{Row, Table, script_versions_start};
use kvdb_rows::kv::limits::SCRIPT_SOURCE_BYTES_MAX;
use kvdb_rows::kv::name::ScriptName;
use kvdb_rows::kv::record::{Script, ScriptMode};
use sha2::{Digest, Sha256};

use crate::transaction::Transaction;
use crate::values::limits::{SCRIPT_VERSIONS_MAX, SCRIPTS_BYTES_MAX, SCRIPTS_MAX};
use crate::values::response::Response;

/// Stores a new version of a script. Calls run this one from now on.
pub(crate) fn upload(
    txn: &mut Transaction,
    name: &ScriptName,
    source: &str,
    mode: ScriptMode,
) -> Result<Response> {
    if source.len() > SCRIPT_SOURCE_BYTES_MAX {
        return Err(Error::TooLarge { limit: "a script", max: SCRIPT_SOURCE_BYTES_MAX as u64 });
    }
    let version = txn.revision();
    let sha256 = Sha256::digest(source.as_bytes()).into();
    let script = Script { version, sha256, source: source.to_owned(), mode };
    let bytes: Bytes = encoding::encode(&script)?.into();
    make_current(txn, name, Some((mode, bytes.clone())))?;
    txn.put_row(Row::script_version(name, version), Some(bytes))?;
    let kept = txn.rows(Table::ScriptVersion, &script_versions_start(name))?;
    let surplus = kept.len().saturating_sub(SCRIPT_VERSIONS_MAX);
    for (row, _) in kept.into_iter().take(surplus) {
        txn.put_row(Row { table: Table::ScriptVersion, name: row }, None)?;
    }
    let counts = txn.counts();
    if counts.scripts > SCRIPTS_MAX {
        return Err(Error::Quota { what: "scripts", max: SCRIPTS_MAX });
    }
    if counts.scripts_bytes > SCRIPTS_BYTES_MAX {
        return Err(Error::Quota { what: "bytes of scripts", max: SCRIPTS_BYTES_MAX });
    }
    Ok(response(version))
}

/// Makes calls run an earlier version of a script.
pub(crate) fn roll_back(
    txn: &mut Transaction,
    name: &ScriptName,
    version: u64,
) -> Result<Response> {
    if txn.script(name)?.is_none() {
        return Err(Error::not_found(Missing::Script, name.as_str()));
    }
    let bytes = version_row(txn, name, version)?;
    let Script { mode, .. } = encoding::decode("script", &bytes)?;
    make_current(txn, name, Some((mode, bytes)))?;
    Ok(response(version))
}

/// Reads a stored version of a script.
pub fn read(txn: &mut Transaction, name: &ScriptName, version: u64) -> Result<Script> {
    encoding::decode("script", &version_row(txn, name, version)?)
}

fn version_row(txn: &mut Transaction, name: &ScriptName, version: u64) -> Result<Bytes> {
    let row = txn.row(&Row::script_version(name, version))?;
    row.ok_or_else(|| Error::not_found(Missing::ScriptVersion, format!("{version} of `{name}`")))
}

/// Sets the version that calls run, or removes it.
fn make_current(
    txn: &mut Transaction,
    name: &ScriptName,
    script: Option<(ScriptMode, Bytes)>,
) -> Result<()> {
    let row = Row::readonly(name);
    let readonly = script.as_ref().is_some_and(|(mode, _)| mode.readonly);
    if readonly != txn.row(&row)?.is_some() {
        txn.put_row(row, readonly.then(Bytes::new))?;
    }
    txn.put_row(Row::script(name), script.map(|(_, bytes)| bytes))
}

fn response(version: u64) -> Response {
    Response { version: Some(version), ..Response::text(version.to_string()) }
}

/// Deletes a script with all its versions.
pub(crate) fn delete(txn: &mut Transaction, name: &ScriptName) -> Result<Response> {
    if txn.script(name)?.is_none() {
        return Err(Error::not_found(Missing::Script, name.as_str()));
    }
    make_current(txn, name, None)?;
    for (row, _) in txn.rows(Table::ScriptVersion, &script_versions_start(name))? {
        txn.put_row(Row { table: Table::ScriptVersion, name: row }, None)?;
    }
    Ok(Response::text(""))
}

/// Lists the stored versions of a script, oldest first.
pub fn list(txn: &mut Transaction, name: &ScriptName) -> Result<Vec<Script>> {
    if txn.script(name)?.is_none() {
        return Err(Error::not_found(Missing::Script, name.as_str()));
    }
    let rows = txn.rows(Table::ScriptVersion, &script_versions_start(name))?;
    rows.into_iter().map(|(_, value)| encoding::decode("script", &value)).collect()
}
