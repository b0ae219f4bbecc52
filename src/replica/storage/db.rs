//! A RocksDB database: its options, its errors, and its deletion.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use kvdb_rows::error::{Error, MAKE_SPACE, Result};
use kvdb_rows::kv::Table;
use parking_lot::Mutex;
use rocksdb::perf::{PerfStatsLevel, set_perf_stats};
use rocksdb::properties::{ACTUAL_DELAYED_WRITE_RATE, IS_WRITE_STOPPED};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, ErrorKind, LruCacheOptions,
    Options, WriteBatch, WriteBufferManager, WriteOptions,
};

use super::absence_filter::AbsenceFilter;
use super::compaction_limit::{CompactionLimit, LEVEL_0_FILES, LEVEL_BYTES};
use super::full_disk::{RESUME_TIME_MAX, SpaceWaits, is_stuck};
use super::gaps::{Gaps, ScanWork};
use super::ownership::Ownership;
use super::paths::{Pinned, with_real_paths};
use super::read_time::{ReadTime, note_miss};
use super::row_cache::{self, RowCache};
use super::space::Space;
use super::threads::{
    compaction_threads, further_table_files, open_files_max, run_blocking, start_compaction_thread,
};

/// Size of the cache of a database that is opened only for reading, in bytes.
const LOOK_BYTES: usize = 8 << 20;
/// The name of the database's files in an error about damage. RocksDB verifies the checksum of each block
/// that it reads, so damage on disk is found here, before a row is decoded.
pub const DAMAGED: &str = "state";
/// Size of a block in bytes. Each read from disk takes a whole block.
const BLOCK_BYTES: usize = 8 << 10;
/// Version of the format of table files.
const TABLE_FORMAT: i32 = 7;
/// Size of a piece of an index or a filter, in bytes.
const METADATA_BYTES: usize = 4 << 10;
/// The block cache has 2 to the power of this parts, each with its own lock and an equal share of the memory.
const CACHE_SHARD_BITS: i32 = 2;
/// Size of a table of rows in memory, in bytes.
const TABLE_BYTES: usize = 4 << 20;
/// Maximum number of such tables before they are written to a file.
const TABLES_MAX: usize = 8;
/// The row cache gets `1 / ROW_CACHE_SHARE` of the state's memory, or else its default size.
const ROW_CACHE_SHARE: usize = 12;
/// Size of a table's filter relative to the table: about ten bits per row, if a row has 60 bytes.
const TABLE_FILTER_RATIO: f64 = 0.02;
/// Maximum number of open files of a database, unless the process has files to spare.
const OPEN_FILES_MAX: usize = 512;
/// A database opens at most `1 / FILES_SHARE` of the files that the process may have open. There can be several: one
/// in use, one that replaces it, and checkpoints that are read.
const FILES_SHARE: usize = 16;
const AMPLE_BYTES: u64 = 256 << 20;

/// Options of the database. They can change from one start to the next.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// Size of the changes in memory before they are written to a file, in bytes. For a while there may be
    /// twice as many.
    pub write_buffer_bytes: usize,
    /// Memory for everything, in bytes: blocks that were read, indexes and filters, and changes that are in
    /// no file yet. The changes take at most half of it.
    pub memory_bytes: usize,
}

impl Default for Tuning {
    fn default() -> Self {
        Tuning { write_buffer_bytes: 32 << 20, memory_bytes: 64 << 20 }
    }
}

impl Tuning {
    /// The size of the base level. Compactions rewrite the least if it matches that of level 0.
    fn level_bytes(self) -> u64 {
        LEVEL_BYTES.max(LEVEL_0_FILES * self.write_buffer_bytes.min(self.memory_bytes / 2) as u64)
    }
}

/// The memory of a database.
pub(super) struct Memory {
    blocks: Cache,
    rows_bytes: usize,
    row_cache_bytes: usize,
}

impl Memory {
    /// Creates memory of this size. Changes that are in no file yet may take half of it.
    pub(super) fn new(bytes: usize) -> Self {
        let mut options = LruCacheOptions::default();
        let row_cache_bytes = row_cache::BYTES_DEFAULT.max(bytes / ROW_CACHE_SHARE);
        // The sizing guide counts the default row cache separately. The rest, which can take twice its size, is deducted here.
        options.set_capacity(bytes - 2 * (row_cache_bytes - row_cache::BYTES_DEFAULT));
        options.set_num_shard_bits(CACHE_SHARD_BITS);
        Memory {
            blocks: Cache::new_lru_cache_opts(&options),
            rows_bytes: bytes / 2,
            row_cache_bytes,
        }
    }

    /// Makes the counter of a database's changes in memory. They take memory away from the block cache, and
    /// are written to a file when they have half of it. Writers do not wait for that: if the disk is slow,
    /// changes take more for a while.
    fn rows(&self) -> WriteBufferManager {
        let (bytes, blocks) = (self.rows_bytes, self.blocks.clone());
        WriteBufferManager::new_write_buffer_manager_with_cache(bytes, false, blocks)
    }
}

/// An open database.
pub(super) struct Db {
    rocks: Option<rocksdb::DB>,
    /// Rows that were read recently.
    pub(super) row_cache: RowCache,
    pub(super) gaps: Gaps,
    pub(super) scan_work: ScanWork,
    pub(super) filters: [AbsenceFilter; 2],
    pub(super) read_time: ReadTime,
    path: PathBuf,
    /// RocksDB has this path, because it may begin a compaction at any moment after `path` has been replaced.
    _pinned: Option<Pinned>,
    pub(super) ownership: Ownership,
    /// True if RocksDB made the last writes wait.
    was_waiting: AtomicBool,
    pub(super) compaction_limit: CompactionLimit,
    pub(super) space_waits: SpaceWaits,
    /// True once another database has replaced this one.
    deletes_on_drop: AtomicBool,
    /// Deleted ranges that still take space on disk.
    pub(super) removed: Mutex<Vec<Range>>,
}

/// The keys from the first one up to, but not including, the second one.
pub(super) type Range = (Vec<u8>, Vec<u8>);

impl Db {
    /// Opens an existing database. The check is needed because RocksDB would create an empty one if the files
    /// are lost.
    pub(super) fn open(path: &Path, tuning: Tuning, memory: &Memory) -> Result<Self> {
        if !path.join("CURRENT").exists() {
            let detail = format!("CURRENT is missing in {}", path.display());
            return Err(Error::corrupt(DAMAGED, detail));
        }
        Db::open_with(path, &options(tuning, memory), tuning, memory)
    }

    /// Creates a database.
    pub(super) fn create(path: &Path, tuning: Tuning, memory: &Memory) -> Result<Self> {
        let mut options = options(tuning, memory);
        options.create_if_missing(true);
        options.set_error_if_exists(true);
        std::fs::create_dir_all(path)?;
        Db::open_with(path, &options, tuning, memory)
    }

    fn open_with(path: &Path, options: &Options, tuning: Tuning, memory: &Memory) -> Result<Self> {
        let pinned = Pinned::new(path)?;
        let rocks = rocksdb::DB::open(options, &pinned.path).map_err(storage_error)?;
        Ok(Db::new(rocks, path, Some(pinned), tuning, memory.row_cache_bytes))
    }

    fn new(
        rocks: rocksdb::DB,
        path: &Path,
        pinned: Option<Pinned>,
        tuning: Tuning,
        row_cache_bytes: usize,
    ) -> Self {
        Db {
            rocks: Some(rocks),
            row_cache: RowCache::new(row_cache_bytes),
            gaps: Gaps::default(),
            scan_work: ScanWork::default(),
            filters: [Table::Idempotency, Table::Key].map(AbsenceFilter::new),
            read_time: ReadTime::default(),
            path: path.to_owned(),
            _pinned: pinned,
            ownership: Ownership::of(path),
            was_waiting: AtomicBool::new(false),
            compaction_limit: CompactionLimit::new(tuning.level_bytes()),
            space_waits: SpaceWaits::default(),
            deletes_on_drop: AtomicBool::new(false),
            removed: Mutex::default(),
        }
    }

    /// Opens a database for reading.
    pub(super) fn open_read_only(path: &Path) -> Result<Self> {
        Db::open_for_reading(path, true)
    }

    /// The same, even if table files are missing. Reads that need them fail.
    pub(super) fn open_incomplete(path: &Path) -> Result<Self> {
        Db::open_for_reading(path, false)
    }

    fn open_for_reading(path: &Path, is_complete: bool) -> Result<Self> {
        let mut options = options(Tuning::default(), &Memory::new(LOOK_BYTES));
        options.set_paranoid_checks(is_complete);
        let rocks =
            rocksdb::DB::open_for_read_only(&options, path, false).map_err(storage_error)?;
        Ok(Db::new(rocks, path, None, Tuning::default(), row_cache::BYTES_DEFAULT))
    }

    pub(super) fn rocks(&self) -> &rocksdb::DB {
        self.rocks.as_ref().expect("taken only by drop")
    }

    /// Returns a filter that is worth building. That of the keys reads all values, so it needs data that fits the cache.
    pub(super) fn due_filter(&self) -> Option<&AbsenceFilter> {
        let fits = self.row_cache.is_eager.load(Ordering::Relaxed);
        self.filters.iter().find(|filter| filter.is_due() && (fits || filter.table != Table::Key))
    }

    /// Reads the newest value of a row.
    pub(super) fn newest(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let at = self.row_cache.last_commit();
        if let Some(value) = self.row_cache.get(key, at) {
            return Ok(value);
        }
        let value = self.read_time.read(|options| self.rocks().get_pinned_opt(key, &options));
        let value = value.map_err(storage_error)?;
        self.row_cache.insert(key, value.as_ref(), at);
        Ok(value)
    }

    /// Writes a batch to memory. On disk, the Raft log has it.
    ///
    /// If changes come faster than RocksDB can write them to files, it makes writers wait, sometimes for
    /// seconds. So a write first asks not to wait. If it would have to, it is made again with `run_blocking`,
    /// and so are the following ones until RocksDB is no longer behind. The same goes for a full disk: RocksDB
    /// refuses all writes after it could not write a file, and takes them again some seconds after there is space.
    /// Each attempt uses up its batch.
    pub(super) fn write(&self, batch: impl Fn() -> WriteBatch) -> Result<()> {
        if self.compaction_limit.holds_writes() {
            // A stopped database compacts nothing. The write below reports its error, or waits for space.
            let must_wait =
                || self.compaction_limit.must_wait(self.rocks()) && self.check_running().is_ok();
            run_blocking(|| self.space_waits.pause_while(must_wait));
        }
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        if !self.was_waiting.load(Ordering::Relaxed) {
            options.set_no_slowdown(true);
            // RocksDB would count each comparison of keys. Only scans read its counters.
            set_perf_stats(PerfStatsLevel::Disable);
            let written = self.rocks().write_opt(batch(), &options);
            set_perf_stats(PerfStatsLevel::EnableCount);
            match written.map_err(|e| (e.kind(), storage_error(e))) {
                Err((ErrorKind::Incomplete, _) | (_, Error::DiskFull(_))) => {}
                written => return written.map_err(|(_, error)| error),
            }
            self.was_waiting.store(true, Ordering::Relaxed);
            options.set_no_slowdown(false);
        }
        let write = || self.rocks().write_opt(batch(), &options);
        let written = run_blocking(|| self.wait_for_space(|| write().map_err(storage_error)));
        self.was_waiting.store(self.makes_writers_wait(), Ordering::Relaxed);
        written
    }

    /// Retries work for as long as the disk is full. Fails, which ends the node, if free space does not help: a restart
    /// clears RocksDB's error, and the log has all that it had not written.
    pub(super) fn wait_for_space<T>(&self, mut work: impl FnMut() -> Result<T>) -> Result<T> {
        let mut ample_since = None;
        self.space_waits.retry(|| match work() {
            Err(full @ Error::DiskFull(_)) => {
                let is_ample = Space::of(&self.path).is_ok_and(|space| space.free >= AMPLE_BYTES);
                Err(if is_stuck(&mut ample_since, is_ample, Instant::now()) {
                    Error::Io(format!(
                        "state: writes still fail for lack of space, although the disk has had free space for {} s: \
                         check its inodes and quotas, and restart the node",
                        RESUME_TIME_MAX.as_secs()
                    ))
                } else {
                    full
                })
            }
            done => done,
        })
    }

    /// Fails while RocksDB is stopped by an error. Everything that flushes must check this first.
    ///
    /// A stopped RocksDB still queues a requested flush, which then occupies its background thread for a second. And it
    /// resumes only once that thread is idle. So a caller that retries a flush would keep it stopped for ever.
    pub(super) fn check_running(&self) -> Result<()> {
        if self.ownership.is_frozen() {
            return Err(Error::Io("state: its files were deleted or replaced".to_owned()));
        }
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        options.set_no_slowdown(true);
        match self.rocks().write_opt(WriteBatch::default(), &options) {
            Err(error) if error.kind() != ErrorKind::Incomplete => Err(storage_error(error)),
            _ => Ok(()),
        }
    }

    /// Returns true if the path leads to this database's files. Otherwise it never writes or deletes a file again.
    pub(super) fn check_ownership(&self) -> bool {
        let holds = self.ownership.holds(&self.path);
        if !holds && !self.ownership.is_frozen.swap(true, Ordering::Relaxed) {
            // Only a database that is open for reading rejects this, and that deletes nothing.
            let _ = self.rocks().disable_file_deletions();
            self.rocks().cancel_all_background_work(false);
        }
        holds
    }

    /// Fails unless files may be written now. RocksDB also writes one for each change of its options.
    pub(super) fn check_writable(&self) -> Result<()> {
        self.check_ownership();
        self.check_running()
    }

    /// Returns true if the options may be changed. Unlike a flush, that is possible while RocksDB is stopped by a full disk.
    pub(super) fn may_set_options(&self) -> bool {
        self.check_ownership() && !self.ownership.is_frozen()
    }

    /// Writes all changes to disk.
    pub(super) fn flush(&self) -> Result<()> {
        self.check_writable()?;
        self.rocks().flush().map_err(storage_error)
    }

    /// Writes all changes to disk, and ends compactions, also those that wait for space. There are none from then on.
    pub(super) fn close(&self) -> Result<()> {
        if !self.may_set_options() {
            self.rocks().cancel_all_background_work(true);
            return Ok(());
        }
        // Otherwise a flush waits for a compaction while level 0 has many files. A failure here only delays the flush.
        let _ = self.rocks().set_options(&[("disable_auto_compactions", "true")]);
        let flushed = self.flush();
        self.rocks().cancel_all_background_work(true);
        flushed
    }

    /// Returns true if RocksDB makes writers wait.
    fn makes_writers_wait(&self) -> bool {
        let says = |property| self.rocks().property_int_value(property).ok().flatten();
        [ACTUAL_DELAYED_WRITE_RATE, IS_WRITE_STOPPED].into_iter().any(|is| says(is) > Some(0))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the directory once nobody uses the database any more.
    pub(super) fn delete_on_drop(&self) {
        self.deletes_on_drop.store(true, Ordering::Relaxed);
    }
}

impl Drop for Db {
    fn drop(&mut self) {
        // RocksDB would do this by itself, but without checking whose directory it writes to. The log has all that fails here.
        let _ = self.flush();
        self.rocks = None;
        if self.deletes_on_drop.load(Ordering::Relaxed)
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "old database not removed");
        }
    }
}

fn options(tuning: Tuning, memory: &Memory) -> Options {
    start_compaction_thread();
    let mut table = BlockBasedOptions::default();
    // The default of a newer RocksDB may be a format that the binary before cannot read. Raise it with the cluster's
    // version only.
    table.set_format_version(TABLE_FORMAT);
    table.set_block_cache(&memory.blocks);
    table.set_bloom_filter(10.0, false);
    table.set_block_size(BLOCK_BYTES);
    // Split indexes and filters into pieces. Whole ones have hundreds of kilobytes: a cache without room for
    // all of them would read one again for each row.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(METADATA_BYTES);
    table.set_pin_top_level_index_and_filter(true);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // Evict the blocks of files that a compaction has replaced. They would fill a large cache, however small the state is.
    // With the hint, the search for each row of a sorted batch starts where the last one ended, not at the top of the skip list.
    // The deletion of a bucket deletes a range, and the next read sorts all such ranges of the current memtable again.
    let options = Options::default().get_options_from_string(
        "avoid_flush_during_shutdown=true;uncache_aggressiveness=10000;memtable_insert_with_hint_prefix_extractor=capped:1;\
         memtable_max_range_deletions=64",
    );
    let mut options = options.expect("an option of the linked RocksDB");
    options.set_block_based_table_factory(&table);
    // LZ4 on every level. Zstandard on the last level takes a fifth less disk, but a fifth more processor
    // time for every write: a write reads the old value of its row, and compactions write everything several
    // times.
    options.set_compression_type(DBCompressionType::Lz4);
    // Collect changes in many small tables instead of a large one, and write them to a file together. To
    // insert a row, RocksDB searches for its place, and in a table that is larger than the processor's cache,
    // each step of the search waits for memory. Filters tell which tables can have a row.
    let rows_bytes = tuning.write_buffer_bytes.min(memory.rows_bytes);
    let tables = (rows_bytes / TABLE_BYTES).clamp(1, TABLES_MAX);
    options.set_write_buffer_size(rows_bytes / tables);
    options.set_min_write_buffer_number_to_merge(i32::try_from(tables).unwrap_or(1));
    options.set_max_write_buffer_number(i32::try_from((2 * tables).max(3)).unwrap_or(3));
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(TABLE_FILTER_RATIO);
    options.set_write_buffer_manager(&memory.rows());
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_max_bytes_for_level_base(tuning.level_bytes());
    options.set_level_zero_file_num_compaction_trigger(
        i32::try_from(LEVEL_0_FILES).unwrap_or(i32::MAX),
    );
    options.set_max_background_jobs(i32::from(compaction_threads()) + 1);
    options.set_max_subcompactions(compaction_threads().into());
    options.set_bytes_per_sync(1 << 20);
    options.set_max_open_files(table_files(open_files_max()));
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(8 << 20);
    options
}

/// The files that a database keeps open, if the process may have this many. A read of any other must reopen it.
fn table_files(files: usize) -> i32 {
    i32::try_from(OPEN_FILES_MAX.min(files / FILES_SHARE) + further_table_files(files))
        .unwrap_or(i32::MAX)
}

/// RocksDB's words for a full disk. It has no kind of error for it.
const NO_SPACE: &str = "No space left on device";

/// Converts an error of RocksDB: to damaged data, a full disk, or else to an error of the operating system.
pub(super) fn storage_error(error: rocksdb::Error) -> Error {
    match error.kind() {
        _ if note_miss(&error) => Error::NotInMemory,
        ErrorKind::Corruption => Error::corrupt(DAMAGED, with_real_paths(error.as_ref())),
        ErrorKind::IOError if error.as_ref().contains(NO_SPACE) => Error::DiskFull(MAKE_SPACE),
        _ => Error::Io(format!("state: {}", with_real_paths(error.as_ref()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn compactions_have_a_lower_priority_than_flushes() {
        use rustix::process::{Pid, getpriority_process};
        let dir = tempfile::tempdir().unwrap();
        let _db =
            Db::create(&dir.path().join("db"), Tuning::default(), &Memory::new(8 << 20)).unwrap();
        let nice_of = |name: &str| -> Vec<i32> {
            let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
            threads
                .filter(|thread| {
                    std::fs::read_to_string(thread.path().join("comm"))
                        .is_ok_and(|comm| comm.trim() == name)
                })
                .map(|thread| Pid::from_raw(thread.file_name().to_str().unwrap().parse().unwrap()))
                .map(|thread| getpriority_process(thread).unwrap())
                .collect()
        };
        let own = getpriority_process(None).unwrap();
        assert_eq!(
            (nice_of("rocksdb:low"), nice_of("rocksdb:high")),
            (vec![(own + 5).min(19); compaction_threads().into()], vec![own])
        );
    }

    /// Writes rows that compress to half into files of a size. The process is taken to have `limit` descriptors.
    fn with_table_files(
        dir: &Path,
        (rows, file_bytes): (u32, u64),
        limit: usize,
    ) -> (rocksdb::DB, Options) {
        let mut options = options(Tuning::default(), &Memory::new(16 << 20));
        options.create_if_missing(true);
        options.set_max_open_files(table_files(limit));
        options.set_target_file_size_base(file_bytes);
        options.enable_statistics();
        options.set_statistics_level(rocksdb::statistics::StatsLevel::ExceptHistogramOrTimers);
        let (db, mut value) = (rocksdb::DB::open(&options, dir).unwrap(), [0; 500]);
        let mut random = fastrand::Rng::with_seed(1);
        // A single file would be moved, and not split.
        for first in 0..2 {
            for row in (first..rows).step_by(2) {
                random.fill(&mut value[..250]);
                db.put(row.to_be_bytes(), value).unwrap();
            }
            db.flush().unwrap();
        }
        db.compact_range(None::<&[u8]>, None::<&[u8]>);
        assert_eq!(db.live_files().unwrap().len() > 1000, file_bytes < 1 << 20);
        (db, options)
    }

    /// Reads a tenth of the rows out of order, and returns the seconds.
    fn read_some(db: &rocksdb::DB, rows: u32) -> f64 {
        let begun = std::time::Instant::now();
        for row in (0..rows / 10).map(|row| row * 7919 % rows) {
            assert!(db.get_pinned(row.to_be_bytes()).unwrap().is_some());
        }
        begun.elapsed().as_secs_f64()
    }

    #[test]
    fn thousands_of_table_files_stay_open_under_the_limit_of_the_package() {
        let reopened = |limit: usize| {
            let dir = tempfile::tempdir().unwrap();
            let (db, options) = with_table_files(dir.path(), (40_000, 1), limit);
            let [first, second] = [(); 2].map(|()| {
                read_some(&db, 40_000);
                options.get_ticker_count(rocksdb::statistics::Ticker::NoFileOpens)
            });
            second - first
        };
        assert_eq!([8192, 65_536].map(|limit| reopened(limit) > 0), [true, false]);
        crate::storage::reserve_files(62_048);
        assert_eq!([62_048, 65_536].map(table_files), [512, 1384]);
    }

    /// With so many tables waiting to be written to files, RocksDB stops writers, and fails writes that ask
    /// not to wait.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn writes_that_have_to_wait_are_made() {
        const ROWS: u32 = 400;
        let dir = tempfile::tempdir().unwrap();
        let tuning = Tuning { write_buffer_bytes: 64 << 10, ..Tuning::default() };
        let db = Db::create(&dir.path().join("db"), tuning, &Memory::new(8 << 20)).unwrap();
        let (db, value) = (std::sync::Arc::new(db), vec![7; 60 << 10]);
        let writer = std::sync::Arc::clone(&db);
        let writes = tokio::spawn(async move {
            for row in 0..ROWS {
                let mut batch = WriteBatch::default();
                batch.put(row.to_be_bytes(), &value);
                writer.write(|| WriteBatch::from_data(batch.data())).unwrap();
            }
        });
        writes.await.unwrap();
        for row in 0..ROWS {
            assert!(db.newest(&row.to_be_bytes()).unwrap().is_some(), "row {row}");
        }
    }

    mod nightly {
        use super::*;

        mod alone {
            use super::*;

            /// This also prints the figures of the sizing guide.
            #[test]
            fn open_table_files_are_read_much_faster_than_reopened_ones() {
                const ROWS: u32 = 200_000;
                let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
                let (few, _) = with_table_files(dirs[0].path(), (ROWS, 64 << 20), 65_536);
                let [open, reopened] =
                    [(&dirs[1], 65_536), (&dirs[2], 8192)].map(|(dir, limit)| {
                        let (many, _) = with_table_files(dir.path(), (ROWS, 20 << 10), limit);
                        let mut ratios =
                            [(); 11].map(|()| read_some(&few, ROWS) / read_some(&many, ROWS));
                        ratios.sort_by(f64::total_cmp);
                        ratios[5]
                    });
                println!(
                    "the rate relative to that with few files: {open:.2} open, {reopened:.2} reopened"
                );
                assert!(open > 2.0 * reopened);
            }
        }
    }
}
