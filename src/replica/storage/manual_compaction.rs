//! The compactions that a node requests from RocksDB: to free the space of deleted rows, and to erase them.

use kvdb_rows::error::{Error, MAKE_SPACE, Result};
use rocksdb::properties::{BACKGROUND_ERRORS, LIVE_SST_FILES_SIZE};
use rocksdb::{BottommostLevelCompaction, CompactOptions, WriteOptions};

use super::compaction_limit::USUAL_COMPACTION_BYTES;
use super::db::{Db, Range, storage_error};
use super::space::Space;

/// A deleted range is reclaimed at once if it has `1 / RECLAIM_SHARE` of the bytes that are rewritten for it.
const RECLAIM_SHARE: u64 = 4;
/// Maximum number of deleted ranges to remember, for [`Db::reclaim`].
const REMOVED_MAX: usize = 1024;

impl Db {
    /// Remembers a deleted range, so that its space can be reclaimed. If there are too many, the others are left to
    /// RocksDB, as small ones are.
    pub(super) fn remember_removed(&self, range: Range) {
        let mut removed = self.removed.lock();
        if removed.len() < REMOVED_MAX {
            removed.push(range);
        }
    }

    /// Reclaims the space of one deleted range, which can take long. That of a small one is left to RocksDB, which reclaims it
    /// when it rewrites the files for another reason. Returns false if there is no range.
    pub(super) fn reclaim(&self) -> bool {
        let range = self.removed.lock().pop_if(|_| self.check_writable().is_ok());
        let Some((start, end)) = range else { return false };
        if self.is_worth_rewriting(&start, &end) {
            self.compact_range(&start, &end);
        }
        true
    }

    fn compact_range(&self, first: &[u8], last: &[u8]) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        self.rocks().compact_range_opt(Some(first), Some(last), &options);
    }

    /// Returns true if a deleted range has a good part of the files that contain it. Where small buckets come and go, the disk
    /// would else be busy with rewriting large files all the time.
    fn is_worth_rewriting(&self, start: &[u8], end: &[u8]) -> bool {
        let range = rocksdb::Range::new(start, end);
        let deleted: u64 = self.rocks().get_approximate_sizes(&[range]).iter().sum();
        let Ok(files) = self.rocks().live_files() else { return false };
        let files = files.iter().filter(|file| {
            file.start_key.as_ref().is_some_and(|first| first.as_slice() < end)
                && file.end_key.as_ref().is_some_and(|last| last.as_slice() >= start)
        });
        deleted > 0 && deleted * RECLAIM_SHARE >= files.map(|file| file.size as u64).sum()
    }

    /// Writes out all changes and removes deleted rows from the files. If that runs out of space, a later call may succeed.
    pub(super) fn compact(&self) -> Result<()> {
        match self.compact_all(BottommostLevelCompaction::IfHaveCompactionFilter)? {
            true => Ok(()),
            false => Err(Error::DiskFull(MAKE_SPACE)),
        }
    }

    /// Rewrites all table files.
    pub(super) fn rewrite(&self) -> Result<()> {
        // `ForceOptimized` would skip the files that this compaction has written. But it ends at the first step that has only such
        // files (RocksDB's issue 12702), and a skipped file can still have the names of deleted rows.
        if self.compact_all(BottommostLevelCompaction::Force)? {
            return Ok(());
        }
        let bytes = self.rocks().property_int_value(LIVE_SST_FILES_SIZE).map_err(storage_error)?;
        let free = Space::of(self.path())?.free;
        // RocksDB does not return the cause, and has deleted the files that filled the disk.
        Err(Error::Io(if free < bytes.unwrap_or(0).min(USUAL_COMPACTION_BYTES) {
            format!(
                "its disk has only {} MiB free, which is too little to rewrite its files",
                free >> 20
            )
        } else {
            "RocksDB could not rewrite a file, and `LOG` in the node's folder `state` says why"
                .to_owned()
        }))
    }

    /// Flushes, and compacts all files. Returns false if RocksDB has met an error.
    fn compact_all(&self, last_level: BottommostLevelCompaction) -> Result<bool> {
        // A manual compaction returns no error.
        let errors = || self.rocks().property_int_value(BACKGROUND_ERRORS).map_err(storage_error);
        self.flush()?;
        let errors_before = errors()?;
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(last_level);
        self.rocks().compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
        if errors()? == errors_before {
            return Ok(true);
        }
        // RocksDB now rejects large compactions, even those that would write nothing, until the input of the last one that it
        // started fits the disk. So this starts a tiny one, for the empty key, which no row has.
        self.flush()?;
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.rocks().delete_opt([], &options).map_err(storage_error)?;
        self.compact_range(&[], &[]);
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use kvdb_rows::kv::Store;

    use crate::storage::{DataDir, State, Tuning};

    fn write(state: &State, keys: impl Iterator<Item = String>, bytes: usize) {
        let mut random = fastrand::Rng::with_seed(1);
        let mut batch = state.batch();
        for key in keys {
            let mut value = vec![0; bytes];
            random.fill(&mut value);
            batch.put(key.into(), value.into());
        }
        batch.commit().unwrap();
    }

    mod ci {
        use super::*;

        #[test]
        fn a_rewrite_in_many_steps_leaves_no_old_file_and_no_deleted_name() {
            let root = tempfile::tempdir().unwrap();
            let state =
                State::open(&DataDir::open(root.path()).unwrap(), Tuning::default()).unwrap();
            state.limit_compactions(Some(1 << 20), u64::MAX).unwrap();
            for bucket in ["a", "b"] {
                write(&state, (0..100).map(|number| format!("{bucket}{number:03}")), 50_000);
            }
            let rounds = || {
                for round in 0..3 {
                    let mut batch = state.batch();
                    batch.delete(format!("a{:03}", 30 * round).into());
                    // No file has a neighbour of this name, so RocksDB could move its deletion to the last level unchanged.
                    batch.delete(format!("z{round}").into());
                    batch.commit().unwrap();
                    state.flush().unwrap();
                    let old = state.tables().unwrap();
                    state.rewrite().unwrap();
                    assert!(state.tables().unwrap().keys().all(|file| !old.contains_key(file)));
                    let files = state.db().rocks().live_files().unwrap();
                    assert!(files.len() > 10 && files.iter().all(|file| file.num_deletions == 0));
                }
            };
            std::thread::scope(|threads| {
                let rounds = threads.spawn(rounds);
                while !rounds.is_finished() {
                    write(&state, (0..100).map(|number| format!("a{number:03}-small")), 10);
                    std::thread::sleep(std::time::Duration::from_millis(5));
                }
            });
        }
    }
}
