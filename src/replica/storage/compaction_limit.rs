//! Keeps compactions small on a disk that is nearly full.
//!
//! A compaction needs space for its new files before it can delete the old ones. After one has failed for lack of space,
//! RocksDB rejects every compaction that might not fit, and so may free nothing.
//!
//! Small files keep most compactions small. But that of level 0 can rewrite all of level 0 and of the *base level* below it.
//! Both grow while writes outpace compaction, so writes wait when the two levels approach the free space.
//! RocksDB's own write stalls do not fit: they count files or the backlog of all levels, and they last even if the
//! compaction cannot run, which would block deletions and reads.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rocksdb::properties::{BACKGROUND_ERRORS, BASE_LEVEL, LEVELSTATS};

/// Files of level 0 that are compacted together. Compacting them rewrites most of a state of some hundred megabytes: more
/// files at a time mean fewer compactions.
pub(super) const LEVEL_0_FILES: u64 = 8;
/// The same on a disk that is nearly full.
const LEVEL_0_FILES_FEW: u64 = 2;
/// RocksDB's usual sizes: of the first level below level 0, and of a file.
pub(super) const LEVEL_BYTES: u64 = 256 << 20;
const FILE_BYTES: u64 = 64 << 20;
/// RocksDB's usual limit for the bytes of a compaction.
pub(super) const USUAL_COMPACTION_BYTES: u64 = 25 * FILE_BYTES;
/// The two levels may have `1 / FREE_SHARE` of the free space. The rest is for pending flushes and the Raft log.
const FREE_SHARE: u64 = 2;
/// They may always have this many steps. RocksDB leaves up to one step in them, so a write could otherwise wait for a
/// compaction that never starts.
const STEPS_MIN: u64 = 2;

/// The limit on the compactions of one database.
#[derive(Default)]
pub(super) struct CompactionLimit {
    /// The usual size of the base level.
    level_bytes: u64,
    inner: Mutex<Inner>,
    /// The last result of [`CompactionLimit::must_wait`], which is cheap enough to read for each write.
    holds_writes: AtomicBool,
}

#[derive(Default)]
struct Inner {
    step: Step,
    /// The free bytes on the disk, as last reported.
    free: u64,
    /// While the two levels are too large: RocksDB's count of background errors when that began.
    errors_before: Option<u64>,
}

/// The size of compactions that RocksDB is set to.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Usual,
    /// One compaction should write about this many bytes.
    Bytes(u64),
    /// The last change of the options failed. RocksDB may have applied it nevertheless.
    Unknown,
}

impl Inner {
    /// Waiting helps only while compactions succeed. RocksDB counts an error each second while one does not fit.
    fn waiting_helps(&mut self, is_behind: bool, errors: u64) -> bool {
        self.errors_before = is_behind.then(|| self.errors_before.unwrap_or(errors));
        self.errors_before == Some(errors)
    }
}

impl CompactionLimit {
    pub(super) fn new(level_bytes: u64) -> Self {
        CompactionLimit { level_bytes, ..Self::default() }
    }

    /// Makes compactions write about `bytes` at a time, or as many as usual. Decides from the disk's `free` bytes if writes
    /// must wait, even if the options cannot be changed.
    pub(super) fn set(
        &self,
        rocks: &rocksdb::DB,
        bytes: Option<u64>,
        free: u64,
    ) -> Result<(), rocksdb::Error> {
        let step = bytes.map_or(Step::Usual, Step::Bytes);
        let mut inner = self.inner.lock();
        let set =
            if inner.step == step { Ok(()) } else { set_options(rocks, bytes, self.level_bytes) };
        (inner.step, inner.free) = (if set.is_ok() { step } else { Step::Unknown }, free);
        drop(inner);
        self.must_wait(rocks);
        set
    }

    /// Decides from the current sizes of the levels if writes must wait.
    pub(super) fn must_wait(&self, rocks: &rocksdb::DB) -> bool {
        let mut inner = self.inner.lock();
        let is_behind = match inner.step {
            Step::Bytes(step) => {
                top_bytes(rocks) > Some((inner.free / FREE_SHARE).max(STEPS_MIN * step))
            }
            Step::Usual | Step::Unknown => false,
        };
        let errors = rocks.property_int_value(BACKGROUND_ERRORS).ok().flatten();
        let must_wait = inner.waiting_helps(is_behind, errors.unwrap_or(0));
        self.holds_writes.store(must_wait, Ordering::Relaxed);
        must_wait
    }

    /// Returns the last decision.
    pub(super) fn holds_writes(&self) -> bool {
        self.holds_writes.load(Ordering::Relaxed)
    }
}

fn set_options(
    rocks: &rocksdb::DB,
    step: Option<u64>,
    level_bytes: u64,
) -> Result<(), rocksdb::Error> {
    let (files, level, file, most) = match step {
        Some(bytes) => (LEVEL_0_FILES_FEW, bytes / 2, bytes / 4, bytes),
        None => (LEVEL_0_FILES, level_bytes, FILE_BYTES, USUAL_COMPACTION_BYTES),
    };
    let options = [
        ("level0_file_num_compaction_trigger", files),
        ("max_bytes_for_level_base", level),
        ("target_file_size_base", file),
        ("max_compaction_bytes", most),
    ]
    .map(|(name, value)| (name, value.to_string()));
    rocks.set_options(&options.each_ref().map(|(name, value)| (*name, value.as_str())))
}

/// The size of level 0 and the base level together, rounded to megabytes.
fn top_bytes(rocks: &rocksdb::DB) -> Option<u64> {
    let base = rocks.property_int_value(BASE_LEVEL).ok()??;
    // Each row of this table has a level, its number of files and its size in MiB.
    let table = rocks.property_value(LEVELSTATS).ok()??;
    let sizes = table.lines().filter_map(|row| {
        let mut numbers = row.split_whitespace().map(|number| number.parse::<u64>().ok());
        let (level, size) = (numbers.next()??, numbers.nth(1)??);
        (level == 0 || level == base).then_some(size << 20)
    });
    Some(sizes.sum())
}

#[cfg(test)]
mod tests {
    use std::thread::{scope, sleep};
    use std::time::{Duration, Instant};

    use kvdb_rows::error::Result;
    use rocksdb::WriteBatch;

    use super::*;
    use crate::storage::db::{Db, Memory, Tuning};

    const MIB: u64 = 1 << 20;

    /// Writes rows that do not compress, with keys that spread over those of every other call.
    fn write(db: &Db, mib: u64) {
        let mut random = fastrand::Rng::with_seed(db.rocks().latest_sequence_number());
        let (mut batch, mut value) = (WriteBatch::default(), vec![0; 64 << 10]);
        for _ in 0..mib * 16 {
            random.fill(&mut value);
            batch.put(random.u64(..).to_be_bytes(), &value);
        }
        db.write(|| WriteBatch::from_data(batch.data())).unwrap();
    }

    fn pause_compactions(db: &Db, is_paused: bool) {
        db.rocks().set_options(&[("disable_auto_compactions", &is_paused.to_string())]).unwrap();
    }

    /// A database with steps of 4 MiB, and 12 MiB in level 0 that no compaction takes.
    fn behind(dir: &tempfile::TempDir) -> Db {
        let db =
            Db::create(&dir.path().join("db"), Tuning::default(), &Memory::new(64 << 20)).unwrap();
        assert!(!holds(&db, u64::MAX));
        pause_compactions(&db, true);
        for _ in 0..4 {
            write(&db, 3);
            db.flush().unwrap();
        }
        db
    }

    fn holds(db: &Db, free: u64) -> bool {
        db.compaction_limit.set(db.rocks(), Some(4 * MIB), free).unwrap();
        db.compaction_limit.holds_writes()
    }

    /// Starts a write, and checks that it waits until `release` is called, with no further report of the free space.
    fn assert_waits_for(db: &Db, release: impl FnOnce()) -> Result<()> {
        assert!(holds(db, 0));
        scope(|threads| {
            let writer = threads.spawn(|| db.write(WriteBatch::default));
            sleep(Duration::from_millis(300));
            assert!(!writer.is_finished());
            release();
            let begun = Instant::now();
            while !writer.is_finished() && begun.elapsed() < Duration::from_secs(30) {
                sleep(Duration::from_millis(10));
            }
            let is_released = writer.is_finished();
            db.space_waits.stop();
            assert!(is_released, "{:?}", db.rocks().property_value(LEVELSTATS));
            writer.join().unwrap()
        })
    }

    #[test]
    fn a_write_waits_until_the_next_compaction_fits_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let db = behind(&dir);
        assert_eq!([24, 23].map(|free| holds(&db, free * MIB)), [false, true]);
        assert_waits_for(&db, || pause_compactions(&db, false)).unwrap();
    }

    #[test]
    fn a_write_does_not_wait_for_a_database_that_an_error_has_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let db = behind(&dir);
        write(&db, 1);
        std::fs::remove_dir_all(db.path()).unwrap();
        db.rocks().flush().unwrap_err();
        assert!(holds(&db, 0), "the error is older than the backlog");
        let (done, result) = std::sync::mpsc::channel();
        scope(|threads| {
            threads.spawn(|| done.send(db.write(WriteBatch::default)));
            let written = result.recv_timeout(Duration::from_secs(30));
            db.space_waits.stop();
            written.unwrap().unwrap_err();
        });
    }

    #[test]
    fn the_base_level_counts_and_deeper_levels_do_not() {
        let dir = tempfile::tempdir().unwrap();
        let db = behind(&dir);
        db.compact().unwrap();
        assert_eq!(top_bytes(db.rocks()), Some(0), "all rows are in the last level");
        write(&db, 3);
        db.flush().unwrap();
        let mut to_base = rocksdb::CompactOptions::default();
        let base = db.rocks().property_int_value(BASE_LEVEL).unwrap().unwrap();
        to_base.set_change_level(true);
        to_base.set_target_level(i32::try_from(base).unwrap());
        db.rocks().compact_range_opt(None::<&[u8]>, None::<&[u8]>, &to_base);
        write(&db, 2);
        db.flush().unwrap();
        assert_eq!(top_bytes(db.rocks()), Some(17 * MIB));
    }

    #[test]
    fn a_shutdown_or_a_lifted_limit_ends_the_wait() {
        let dir = tempfile::tempdir().unwrap();
        let db = behind(&dir);
        assert_waits_for(&db, || db.space_waits.stop()).unwrap();
        db.compaction_limit.set(db.rocks(), None, 0).unwrap();
        assert!(!db.compaction_limit.holds_writes());
    }

    #[test]
    fn writes_do_not_wait_for_compactions_that_fail() {
        let mut inner = Inner::default();
        let holds = [(true, 3), (true, 3), (true, 4), (true, 4), (false, 4), (true, 4)]
            .map(|(is_behind, errors)| inner.waiting_helps(is_behind, errors));
        assert_eq!(holds, [true, true, false, false, false, true]);
    }
}
