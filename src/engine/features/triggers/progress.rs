//! The progress of a transaction through its bucket's triggers.
//!
//! Once a trigger has had its turn, the keys under its prefix cannot be written any more. So no trigger misses a change, and none
//! runs twice.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::record::Record;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use crate::features::triggers::definition::{Change, Event, Trigger};
use crate::transaction::Transaction;

impl Transaction {
    /// The net changes that a trigger must see, in the order of their keys.
    fn changes_for(&self, trigger: &Trigger) -> Result<Vec<Change>> {
        let (mut changes, prefix) = (Vec::new(), trigger.prefix.as_bytes());
        let rows =
            self.writes.range(Row { table: Table::Key, name: Bytes::copy_from_slice(prefix) }..);
        for (row, new) in
            rows.take_while(|(row, _)| row.table == Table::Key && row.name.starts_with(prefix))
        {
            let expires_at =
                self.before(row)?.map(|old| Record::expires_at(&old)).transpose()?.flatten();
            let events: &[Event] = match (expires_at.is_some_and(|at| at <= self.now()), new) {
                (true, Some(_)) if mutant::is(Mutant::TriggerMissesExpiry) => &[Event::Set],
                (true, Some(_)) => &[Event::Expire, Event::Set],
                (true, None) => &[Event::Expire],
                (false, Some(_)) => &[Event::Set],
                (false, None) => &[Event::Delete],
            };
            let seen = events.iter().filter(|event| trigger.on.contains(event));
            changes.extend(seen.map(|event| (row.name.clone(), *event)));
        }
        Ok(changes)
    }

    /// Gives the turn to the next trigger that has changes, and returns its name and definition with them. The caller must run it.
    #[inline]
    pub fn next_trigger(&mut self) -> Result<Option<(String, Trigger, Vec<Change>)>> {
        // Keys are the first table.
        if self.writes.first_key_value().is_none_or(|(row, _)| row.table != Table::Key) {
            return Ok(None);
        }
        let Some(catalog) = self.catalog()? else { return Ok(None) };
        for (name, trigger) in catalog.triggers.iter().skip(self.features.triggers_passed) {
            let changes = self.changes_for(trigger)?;
            self.features.triggers_passed += 1;
            if !changes.is_empty() {
                return Ok(Some((name.clone(), trigger.clone(), changes)));
            }
        }
        Ok(None)
    }

    /// Fails, and discards the writes, if a trigger has not seen one of its changes. Every command with a written key passes here.
    #[inline]
    pub fn check_triggers_have_run(&mut self) -> Result<()> {
        let error = match self.next_trigger() {
            Ok(None) => return Ok(()),
            Ok(Some((name, ..))) => {
                Error::Internal(format!("trigger `{name}` has not seen a change"))
            }
            Err(error) => error,
        };
        self.discard();
        Err(error)
    }

    /// Fails if a key is under the prefix of a trigger that has had its turn.
    #[cold]
    pub(crate) fn check_not_passed(&mut self, key: &[u8]) -> Result<()> {
        let catalog = self.catalog()?.unwrap_or_default();
        let mut passed = catalog.triggers.iter().take(self.features.triggers_passed);
        match passed.find(|(_, trigger)| key.starts_with(trigger.prefix.as_bytes())) {
            Some((name, _)) => Err(Error::invalid(format!(
                "trigger `{name}` covers this key, and would not see the write: triggers run once, in the order of their names, so \
                 each may write only under the prefixes of later ones"
            ))),
            None => Ok(()),
        }
    }
}
