//! The commands that may be proposed while the cluster's disks are nearly full.
//!
//! Deletions need space too: an entry in the log, and later a new file of the state without the deleted rows. A part of the
//! disk is reserved for that. Commands that only say that time has passed are tiny, and reads wait for them: they are
//! always taken.

use std::sync::atomic::{AtomicU8, Ordering};

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::placement::State;
use kvdb_rows::kv::{Effect, Table, Write};

use crate::features::state;

/// Maximum bytes that a deletion may write besides: its answer, recorded under an idempotency key.
const RECORD_BYTES_MAX: usize = 4 << 10;

/// The same limit for the release of a lock, which rewrites the next waiter's value of up to 4 KiB. A script may release several.
const RELEASE_BYTES_MAX: usize = 64 << 10;

/// The commands that the space on the disks allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Allowed {
    /// None that change a row.
    Nothing,
    /// Those that only delete.
    Deletions,
    /// All.
    Everything,
}

/// Lets commands through, or refuses them.
pub struct Gate(AtomicU8);

impl Default for Gate {
    fn default() -> Self {
        Gate(AtomicU8::new(Allowed::Everything as u8))
    }
}

impl Gate {
    pub fn is_open(&self) -> bool {
        self.0.load(Ordering::Relaxed) == Allowed::Everything as u8
    }

    pub fn set(&self, allowed: Allowed) {
        self.0.store(allowed as u8, Ordering::Relaxed);
    }

    /// Fails if a command must not be proposed now.
    pub fn check(&self, effect: &Effect) -> Result<()> {
        let allowed = self.0.load(Ordering::Relaxed);
        if allowed == Allowed::Everything as u8 || effect.is_empty() {
            return Ok(());
        }
        match (allowed == Allowed::Deletions as u8, is_deletion(effect)) {
            (true, true) => Ok(()),
            (true, false) => Err(Error::DiskFull(
                "only deletions are taken. Delete keys or buckets, or enlarge the disks of the cluster's nodes",
            )),
            (false, _) => Err(Error::DiskFull(
                "not even deletions are taken. Enlarge the disks of the cluster's nodes, or delete other files on them",
            )),
        }
    }
}

/// Returns true if a command stores nothing but a short record of its answer.
fn is_deletion(effect: &Effect) -> bool {
    match effect {
        Effect::Write(writes) => {
            // Cancelling a job schedules the next of its queue, and pausing only changes a flag. A new policy can lock out
            // the client that is filling the disk. Deleting a record changes the counts of its indexes.
            let cancels =
                writes.iter().any(|write| write.row.table == Table::Job && write.value.is_none());
            // A key rotation is such a policy, and keeps the previous key as a token.
            let sets_policy = writes.iter().any(|write| write.row.table == Table::Policy);
            let is_bookkeeping = |table| {
                matches!(table, Table::Scheduler | Table::Policy | Table::Index)
                    || (cancels && matches!(table, Table::Job | Table::Due | Table::Queue))
                    || (sets_policy && table == Table::Token)
            };
            // Releasing a lock restarts the TTL of the next place.
            let is_place = |write: &Write| state::is_place_in_line(&write.row);
            let releases = writes.iter().any(|write| write.value.is_none() && is_place(write));
            let stored = writes
                .iter()
                .filter(|write| write.value.is_some() && !is_bookkeeping(write.row.table));
            let is_record = |write: &Write| {
                matches!(write.row.table, Table::Idempotency | Table::Expiry)
                    || (releases && is_place(write))
            };
            let bytes = |write: &Write| write.value.as_ref().map_or(0, bytes::Bytes::len);
            let max = if releases { RELEASE_BYTES_MAX } else { RECORD_BYTES_MAX };
            stored.clone().all(is_record) && stored.map(bytes).sum::<usize>() <= max
        }
        Effect::DeleteBucket { .. } | Effect::ResetTime(_) => true,
        // A trigger may store keys and jobs in a sweep.
        Effect::Sweep(writes) => !writes.iter().any(|write| {
            write.value.is_some()
                && matches!(write.row.table, Table::Key | Table::Job | Table::Token)
        }),
        Effect::CreateBucket { .. } | Effect::Receive { .. } => false,
        // A full cluster must be able to give a bucket away, and to roll a restore back. The server limits the latter.
        Effect::Place(placing) => !matches!(placing.placement.state, State::Incoming(..)),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvdb_rows::kv::{BucketName, Key, Row};

    use super::*;
    use crate::features::coordination::call::LOCK;

    fn write(row: Row, value: Option<usize>) -> Write {
        Write { row, value: value.map(|bytes| vec![0; bytes].into()) }
    }

    fn key(value: Option<usize>) -> Write {
        write(Row::key(&Key::parse(Bytes::from_static(b"k")).unwrap()), value)
    }

    #[test]
    fn a_nearly_full_disk_takes_deletions_with_their_records() {
        let record = |bytes| write(Row::idempotency("i"), Some(bytes));
        let token = || write(Row::token("t"), Some(100));
        let place =
            |name, value| write(Row::key(&Key::parse(format!("{LOCK}l:{name}")).unwrap()), value);
        let release = |bytes| vec![place("a", None), place("b", Some(bytes)), record(100)];
        let create = Effect::CreateBucket {
            name: BucketName::parse("b").unwrap(),
            rows: Vec::new(),
            directory: Vec::new(),
        };
        for (effect, at_deletions, at_nothing) in [
            (Effect::Write(Vec::new()), true, true),
            (Effect::Write(vec![key(None), record(100)]), true, false),
            (Effect::Write(vec![key(None), record(1 << 20)]), false, false),
            (Effect::Write(vec![key(None), key(Some(1))]), false, false),
            (Effect::Write(vec![write(Row::policy(), Some(200))]), true, false),
            (Effect::Write(vec![write(Row::policy(), Some(200)), token()]), true, false),
            (Effect::Write(vec![token()]), false, false),
            (Effect::Sweep(vec![key(None)]), true, false),
            (Effect::Sweep(vec![key(None), key(Some(1))]), false, false),
            (Effect::DeleteBucket { directory: Vec::new() }, true, false),
            (Effect::Write(release(4200)), true, false),
            (Effect::Write(release(1 << 20)), false, false),
            (Effect::Write(vec![place("b", Some(1))]), false, false),
            (create, false, false),
        ] {
            let gate = Gate::default();
            assert!(gate.check(&effect).is_ok(), "{effect:?}");
            gate.set(Allowed::Deletions);
            assert_eq!(gate.check(&effect).is_ok(), at_deletions, "{effect:?}");
            gate.set(Allowed::Nothing);
            assert_eq!(gate.check(&effect).is_ok(), at_nothing, "{effect:?}");
        }
    }
}
