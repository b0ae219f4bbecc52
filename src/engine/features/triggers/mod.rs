//! Triggers: their definitions, and the net changes of a transaction that each of them must see.
//!
//! The definitions are in the [catalog](Catalog), which every write of a key reads anyway. [`eval`] runs them.

pub(super) mod definition;
pub mod eval;
pub(crate) mod lua;
mod progress;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::limits::KEY_BYTES_MAX;
use kvdb_rows::kv::name::ScriptName;
use kvdb_rows::kv::record::Record;

pub use self::definition::{Change, Event, Trigger, Triggers};
use crate::features::indexes::{Catalog, IndexName};
use crate::transaction::Transaction;

/// Maximum triggers of a bucket.
const TRIGGERS_MAX: usize = 16;
/// Maximum covered keys of a sweep or of a page of a deletion by prefix, and the bytes of their values at which it ends.
const PAGE_KEYS_MAX: usize = 100;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The values of a key before and after a change.
pub fn values(txn: &Transaction, (key, event): &Change) -> Result<[Option<Bytes>; 2]> {
    let (row, decode) =
        (Row { table: Table::Key, name: key.clone() }, |row: Bytes| Record::decode(&row));
    let old = txn.before(&row)?.map(decode).transpose()?;
    let is_replaced =
        |old: &Record| *event != Event::Set || old.expires_at.is_none_or(|at| at > txn.now());
    let new = if *event == Event::Set { txn.current(&row)?.map(decode).transpose()? } else { None };
    Ok([old.filter(is_replaced), new].map(|record| record.map(|record| record.value)))
}

/// Checks the definitions of a push. `is_private` tells if the app has such a script that no caller reaches.
pub(super) fn check(triggers: &Triggers, is_private: impl Fn(&String) -> bool) -> Result<()> {
    if triggers.len() > TRIGGERS_MAX {
        return Err(Error::invalid(format!(
            "app.toml: an app is limited to {TRIGGERS_MAX} triggers"
        )));
    }
    triggers.iter().try_for_each(|(name, Trigger { prefix, script, on })| {
        let problem = if IndexName::parse(name).is_err() {
            "its name has 1 to 64 letters, digits, `_` and `-`"
        } else if !(1..=KEY_BYTES_MAX).contains(&prefix.len()) {
            "its prefix is the beginning of a key, and not empty"
        } else if on.is_empty() {
            "`on` lists at least one event: leave it out for all"
        } else if !is_private(script) {
            "its script cannot be `main` or [callable]: share code through a module"
        } else {
            return Ok(());
        };
        Err(Error::invalid(format!("app.toml: `triggers.{}`: {problem}", name.escape_debug())))
    })
}

/// The triggers of a transaction's bucket.
pub fn declared(txn: &mut Transaction) -> Result<Triggers> {
    Ok(txn.catalog()?.map(|catalog| catalog.triggers.clone()).unwrap_or_default())
}

/// Stores the definitions of a push.
pub(super) fn declare(txn: &mut Transaction, triggers: &Triggers) -> Result<()> {
    Catalog::update(txn, |catalog, _| {
        catalog.triggers.clone_from(triggers);
        Ok(())
    })
}

/// Fails if a trigger runs this script.
pub(crate) fn check_unused(txn: &mut Transaction, script: &ScriptName) -> Result<()> {
    match declared(txn)?.iter().find(|(_, trigger)| trigger.script == script.as_str()) {
        Some((name, _)) => Err(Error::Conflict(format!(
            "`{script}` is the script of trigger `{name}`: remove both with `kvdb push`, or upload a script with only a comment to disable it"
        ))),
        None => Ok(()),
    }
}

/// Fails if a trigger would see the keys of a lock, a queue or a rate limit. It could block their leases.
pub(super) fn check_uncovered(txn: &mut Transaction, name: &str, separator: &str) -> Result<()> {
    let Some(catalog) = txn.catalog()?.filter(|catalog| !catalog.triggers.is_empty()) else {
        return Ok(());
    };
    let start = [name, separator].concat();
    match catalog.triggers.iter().find(|(_, trigger)| {
        start.starts_with(&trigger.prefix) || trigger.prefix.starts_with(&start)
    }) {
        Some((trigger, _)) => Err(Error::invalid(format!(
            "trigger `{trigger}` covers the keys of this lock, queue or limit: choose a name outside of its prefix"
        ))),
        None => Ok(()),
    }
}

/// Limits the keys with this event that one step of a bulk deletion gives to triggers.
pub(crate) struct Page {
    catalog: Option<std::sync::Arc<Catalog>>,
    event: Event,
    pub(crate) keys: usize,
    bytes: usize,
}

impl Page {
    pub(super) fn new(txn: &mut Transaction, event: Event) -> Result<Self> {
        Ok(Page { catalog: txn.catalog()?, event, keys: 0, bytes: 0 })
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        // A deletion also removes expired keys.
        let sees = |on: &BTreeSet<Event>| on.contains(&self.event) || on.contains(&Event::Expire);
        let mut triggers = self.catalog.iter().flat_map(|catalog| catalog.triggers.values());
        triggers.any(|trigger| key.starts_with(trigger.prefix.as_bytes()) && sees(&trigger.on))
    }

    /// Counts a covered key with the size of its value, unless the page is full.
    pub(crate) fn add(&mut self, bytes: usize) -> bool {
        let has_room = self.keys < PAGE_KEYS_MAX && self.bytes < PAGE_BYTES_MAX;
        (self.keys, self.bytes) = (self.keys + 1, self.bytes + bytes);
        has_room
    }
}
