//! Plants bugs into `apply`, in builds with the feature `mutants` only: a store that changes what passes
//! through it.
//!
//! `apply` itself knows nothing of this. The digest of a bucket counts a changed value as changed, so that
//! only another replica can notice it.

use bytes::Bytes;

use super::command::{Command, Outcome, Write};
use super::id::BucketId;
use super::keyspace::{self, Row, Table};
use super::meta::{BucketMeta, row_digest};
use super::record::Record;
use super::store::{self, Get, Store, View};
use crate::encoding;
use crate::error::Result;
use crate::mutant::{self, Mutant};

/// Applies a command as [`super::apply::apply`] does, with the bug that this process has.
pub fn apply(store: &mut impl Store, term: u64, index: u64, command: &Command) -> Result<Outcome> {
    let mut store = MutantStore { store, command, digest: 0 };
    super::apply::apply(&mut store, term, index, command)
}

/// The store that a command is applied to, with a bug.
struct MutantStore<'s, S> {
    store: &'s mut S,
    command: &'s Command,
    /// The digests of the changed rows minus those of the rows that `apply` asked for.
    digest: u128,
}

impl<S> MutantStore<'_, S> {
    /// The value to write to a row: sometimes another one than `apply` asked for.
    fn changed(&mut self, key: &[u8], value: Bytes) -> Result<Bytes> {
        let (_, row) = Row::decode(&Bytes::copy_from_slice(key))?;
        let mutants = [Mutant::NondeterministicApply, Mutant::LyingDigest];
        if row.table != Table::Key || !mutants.into_iter().any(|bug| mutant::strikes(bug, 200)) {
            return Ok(value);
        }
        let mut record: Record = encoding::decode("record", &value)?;
        let mut bytes = record.value.to_vec();
        bytes.last_mut().into_iter().for_each(|last| *last = mutant::random_digit());
        record.value = bytes.into();
        let changed = Bytes::from(encoding::encode(&record)?);
        let difference = row_digest(&row, &changed).wrapping_sub(row_digest(&row, &value));
        self.digest = self.digest.wrapping_add(difference);
        Ok(changed)
    }
}

impl<S: Get> Get for MutantStore<'_, S> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.store.get(key)
    }
}

impl<S: Store> Store for MutantStore<'_, S> {
    fn put(&mut self, key: Vec<u8>, value: Bytes) {
        let value = self.changed(&key, value.clone()).unwrap_or(value);
        self.store.put(key, value);
    }

    fn delete(&mut self, key: Vec<u8>) {
        if keyspace::is_meta(&key) || !mutant::strikes(Mutant::LostDelete, 20) {
            self.store.delete(key);
        }
    }

    fn delete_range(&mut self, start: Vec<u8>, end: Vec<u8>) {
        self.store.delete_range(start, end);
    }

    fn replace(&mut self, key: Vec<u8>, value: Option<Bytes>) -> Result<Option<Bytes>> {
        match value {
            Some(value) => {
                let value = self.changed(&key, value)?;
                self.store.replace(key, Some(value))
            }
            None if mutant::strikes(Mutant::LostDelete, 20) => Ok(None),
            None => self.store.replace(key, None),
        }
    }

    fn meta(&self, bucket: BucketId) -> Result<Option<BucketMeta>> {
        let mut meta = self.store.meta(bucket)?;
        if bucket == self.command.bucket && mutant::is(Mutant::NoHeadCheck) {
            meta.iter_mut().for_each(|meta| meta.head = self.command.prev);
        }
        Ok(meta)
    }

    fn put_meta(&mut self, bucket: BucketId, mut meta: BucketMeta) -> Result<()> {
        if bucket == self.command.bucket {
            meta.digest = meta.digest.wrapping_add(self.digest);
        }
        self.store.put_meta(bucket, meta)
    }
}

/// Deletes one key in twenty, for [`Mutant::SnapshotDropsAKey`].
pub fn drop_keys(store: &mut impl Store, view: &(impl View + ?Sized)) -> Result<()> {
    for (bucket, mut meta) in store::buckets(view)? {
        let keys = store::rows(view, bucket, Table::Key, b"", None, false);
        let dropped = keys.filter(|_| mutant::strikes(Mutant::SnapshotDropsAKey, 20));
        let deletion = |name| Write { row: Row { table: Table::Key, name }, value: None };
        let writes: Result<Vec<_>> = dropped.map(|pair| Ok(deletion(pair?.0))).collect();
        super::apply::write_rows(store, bucket, &mut meta, &writes?)?;
        store.put_meta(bucket, meta)?;
    }
    Ok(())
}
