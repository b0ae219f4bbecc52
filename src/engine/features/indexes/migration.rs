//! Data migrations: a script that runs once for each key under a prefix.
//!
//! Each run is a transaction that also moves the migration's cursor past its key. So a key is migrated exactly once,
//! however often a step is repeated. The row stays after the end, so that the migration is not run twice by mistake.

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::keyspace::{Row, Table, prefix_end};
use kvdb_rows::kv::limits::KEY_BYTES_MAX;
use kvdb_rows::kv::name::{Key, ScriptName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::apps::App;
use crate::transaction::{ListRange, Transaction};
use crate::values::limits::MIGRATIONS_MAX;
use crate::values::response::Response;

/// Maximum characters of a stored error.
const ERROR_CHARS_MAX: usize = 2000;
/// Maximum expired or deleted keys that one step passes.
const PASSED_MAX: usize = 1000;

/// The state of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MigrationState {
    /// The leader is running it.
    Running,
    /// It was stopped on request or by an import, and can be resumed.
    Stopped,
    /// The script has failed for a key. It resumes with that key.
    Failed,
    /// All keys are migrated.
    Done,
}

impl fmt::Display for MigrationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

/// A migration with its progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Migration {
    /// The name of the script, which identifies the migration.
    pub script: String,
    /// It covers the keys that begin with this.
    pub prefix: String,
    /// The state.
    pub state: MigrationState,
    /// The number of keys that are migrated.
    pub migrated: u64,
    /// The lowest key that is not migrated yet, in URL-safe base64.
    pub cursor: String,
    /// The SHA-256 of the script when it was last started, in hex. Another source stops it.
    pub sha256: String,
    /// The failing key and its error.
    pub error: Option<String>,
}

/// A request to start or resume a migration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Start {
    /// The script runs for each key that begins with this.
    pub prefix: String,
    /// True to start from the first key, even if the migration has run before.
    #[serde(default)]
    pub again: bool,
    /// For an import: stores this progress instead, and runs nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Migration>,
}

impl Migration {
    /// A migration for a dry run, which begins at a cursor. Fails if the script could not be started.
    pub fn trial(
        txn: &mut Transaction,
        script: &ScriptName,
        prefix: String,
        cursor: String,
    ) -> Result<Self> {
        let start = Start { prefix, ..Start::default() };
        let sha256 = hex::encode(check_script(txn, script)?);
        Ok(Migration { cursor, sha256, ..requested(script, Some(&start), None)? })
    }

    /// Reads the migration of a script.
    pub fn read(txn: &mut Transaction, script: &str) -> Result<Option<Self>> {
        txn.row(&Row::named(Table::Migration, script))?
            .map(|row| encoding::decode("migration", &row))
            .transpose()
    }

    /// Reads all migrations of a bucket.
    pub fn list(txn: &mut Transaction) -> Result<Vec<Self>> {
        txn.rows(Table::Migration, b"")?
            .iter()
            .map(|(_, row)| encoding::decode("migration", row))
            .collect()
    }

    fn write(&self, txn: &mut Transaction) -> Result<()> {
        txn.put_row(
            Row::named(Table::Migration, &self.script),
            Some(encoding::encode(self)?.into()),
        )
    }

    fn next(&self) -> Result<Bytes> {
        let next = BASE64_URL_SAFE_NO_PAD
            .decode(&self.cursor)
            .ok()
            .filter(|next| next.len() <= KEY_BYTES_MAX + 1);
        next.map(Bytes::from).ok_or_else(|| Error::invalid("`cursor` is not that of a migration"))
    }

    /// Finds the next key of a running migration, and moves the cursor past it. Without a key, it stores the progress.
    pub fn take_key(&mut self, txn: &mut Transaction) -> Result<Option<Bytes>> {
        let range = ListRange {
            prefix: self.prefix.clone().into(),
            start: Some(self.next()?),
            ..ListRange::default()
        };
        let mut last = None;
        for (passed, step) in txn.steps(&range).enumerate() {
            last = Some(step?).filter(|(_, row)| row.is_some() || passed >= PASSED_MAX);
            if last.is_some() {
                break;
            }
        }
        match &last {
            Some((key, _)) => self.cursor = BASE64_URL_SAFE_NO_PAD.encode([key, &[0][..]].concat()),
            None => self.state = MigrationState::Done,
        }
        let key = last.and_then(|(key, row)| row.map(|_| key));
        self.migrated += u64::from(key.is_some());
        self.write(txn)?;
        Ok(key)
    }

    /// Fails if the script has created a key that the migration would meet later: it might never end.
    pub fn check_writes(&self, txn: &Transaction) -> Result<()> {
        let (next, end) = (self.next()?, prefix_end(self.prefix.as_bytes()));
        let is_ahead = |row: &Row| {
            row.table == Table::Key
                && row.name >= next
                && end.as_ref().is_none_or(|end| row.name < *end)
        };
        for (row, _) in txn.writes().filter(|(row, value)| value.is_some() && is_ahead(row)) {
            if txn.before(row)?.is_none() {
                return Err(Error::invalid(format!(
                    "the script creates the key `{}`, which it would then migrate too: create new keys under another prefix",
                    String::from_utf8_lossy(&row.name).escape_debug()
                )));
            }
        }
        Ok(())
    }

    /// Records that the script has failed for a key. `self` must be the migration before [`Migration::take_key`].
    pub fn fail(self, txn: &mut Transaction, key: &[u8], error: &Error) -> Result<()> {
        let error = format!("key `{}`: {error}", String::from_utf8_lossy(key).escape_debug());
        Migration {
            state: MigrationState::Failed,
            error: Some(error.chars().take(ERROR_CHARS_MAX).collect()),
            ..self
        }
        .write(txn)
    }
}

/// Fails if a write without `ttl` would change the expiry of an existing key. A migration would do that to all of them.
pub fn check_expiry_kept(txn: &mut Transaction, key: &Key) -> Result<()> {
    let Some(old) = txn.get(key)? else { return Ok(()) };
    if old.expires_at.is_none() && txn.policy()?.default_ttl == 0 {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "the migration would change the expiry of `{}`: write it with `keep_ttl = true`, or name a `ttl` (0 for none)",
        String::from_utf8_lossy(key.bytes()).escape_debug()
    )))
}

/// Returns true if one step can tell that no key begins with a prefix.
fn has_no_keys(txn: &Transaction, prefix: &str) -> Result<bool> {
    let range = ListRange { prefix: prefix.to_owned().into(), ..ListRange::default() };
    for (passed, step) in txn.steps(&range).enumerate() {
        if step?.1.is_some() || passed >= PASSED_MAX {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Starts or resumes the migration of a script, or with `None` stops it. The response is the [`Migration`].
pub(crate) fn change(
    txn: &mut Transaction,
    script: &ScriptName,
    start: Option<&Start>,
) -> Result<Response> {
    use self::MigrationState::Running;
    let old = Migration::read(txn, script.as_str())?;
    let all = Migration::list(txn)?;
    if old.is_none() && start.is_some() && all.len() >= MIGRATIONS_MAX {
        return Err(Error::Quota { what: "migrations", max: MIGRATIONS_MAX as u64 });
    }
    let mut new = requested(script, start, old.clone())?;
    new.next()?;
    if new.prefix.len() > KEY_BYTES_MAX {
        return Err(Error::TooLarge { limit: "a prefix", max: KEY_BYTES_MAX as u64 });
    }
    if new.state == Running && old.as_ref() != Some(&new) {
        // It may depend on that one, which may yet fail.
        if let Some(other) =
            all.iter().find(|other| other.state == Running && other.script != new.script)
        {
            return Err(Error::Conflict(format!(
                "migration `{}` is running: wait for it, or stop it first",
                other.script
            )));
        }
        new.sha256 = hex::encode(check_script(txn, script)?);
        // A mistyped prefix must not erase the record that keeps other keys from being migrated twice.
        if old.as_ref().is_some_and(|old| old.migrated > 0 && old.prefix != new.prefix)
            && has_no_keys(txn, &new.prefix)?
        {
            return Response::json(&Migration { state: MigrationState::Done, ..new });
        }
    }
    if old.as_ref() != Some(&new) {
        new.write(txn)?;
    }
    Response::json(&new)
}

/// The migration as a request wants it. Fails if the earlier one does not allow that.
pub fn requested(
    script: &ScriptName,
    start: Option<&Start>,
    mut earlier: Option<Migration>,
) -> Result<Migration> {
    use self::MigrationState::{Done, Running, Stopped};
    let stopped = |old: Migration| Migration {
        state: if old.state == Running { Stopped } else { old.state },
        ..old
    };
    // A mistyped prefix has migrated nothing, and may be corrected.
    let is_mistake = |old: &mut Migration| {
        old.migrated == 0 && start.is_some_and(|start| start.prefix != old.prefix)
    };
    earlier.take_if(is_mistake);
    Ok(match (start, earlier) {
        (None, old) => {
            stopped(old.ok_or_else(|| Error::not_found(Missing::Migration, script.as_str()))?)
        }
        (Some(Start { restore: Some(saved), .. }), _) => {
            stopped(Migration { script: script.to_string(), ..saved.clone() })
        }
        (Some(start), Some(old)) if start.again && old.state == Running => {
            return Err(Error::Conflict(format!(
                "migration `{script}` is running: wait for it, or stop it first"
            )));
        }
        (Some(start), Some(old)) if !start.again && start.prefix != old.prefix => {
            let prefix = old.prefix;
            return Err(Error::Conflict(format!(
                "migration `{script}` has the prefix {prefix:?}: use --again (`again` in the API) to run it on another"
            )));
        }
        (Some(start), Some(old)) if !start.again && old.state == Done => old,
        (Some(start), Some(old)) if !start.again => {
            Migration { state: Running, error: None, ..old }
        }
        (Some(Start { prefix, .. }), _) => {
            let (script, prefix) = (script.to_string(), prefix.clone());
            Migration {
                script,
                prefix,
                state: Running,
                migrated: 0,
                cursor: String::new(),
                sha256: String::new(),
                error: None,
            }
        }
    })
}

/// Returns the SHA-256 of a script that a migration may run.
fn check_script(txn: &mut Transaction, name: &ScriptName) -> Result<[u8; 32]> {
    let script =
        txn.script(name)?.ok_or_else(|| Error::not_found(Missing::Script, name.as_str()))?;
    if App::read(txn)?.and_then(|app| app.main).as_ref() == Some(name) {
        return Err(Error::invalid(format!(
            "`{name}` is `main` of the app: give the migration a script of its own"
        )));
    }
    if script.mode.readonly {
        return Err(Error::invalid(format!(
            "script `{name}` is read-only, so it cannot migrate anything"
        )));
    }
    Ok(script.sha256)
}
