//! The database in use. A snapshot from another node replaces it as a whole.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::APPLIED;
use kvdb_rows::kv::{Get, SharedView};
use parking_lot::RwLock;

use super::batch::Batch;
use super::checkpoint::Checkpoint;
use super::db::{Db, Memory, Tuning, storage_error};
use super::directory::{DataDir, sync_parent, write_durably};
use super::view::{Latest, SnapshotView};

/// A filter of absent rows takes at most `1 / FILTER_SHARE` of the state's memory, in addition to it.
const FILTER_SHARE: u64 = 8;
/// Table files fit the cache if it has this many times their size. Their blocks are not compressed there.
const EXPANSION: u64 = 4;

/// The work of scans on deleted rows.
#[derive(Clone, Copy, Debug)]
pub struct ScanFigures {
    /// Deleted rows that were stepped over to find the end of a gap.
    pub tombstones: u64,
    /// Known gaps that were skipped.
    pub seeks: u64,
    /// The memory that remembers the gaps.
    pub bytes: u64,
}

/// The replicated state of a node.
pub struct State {
    dir: PathBuf,
    snapshots: PathBuf,
    /// The lock is held only to clone or replace the `Arc`, never while the database is read or written.
    current: RwLock<Arc<Db>>,
    checkpoints: AtomicU64,
    tuning: Tuning,
}

impl State {
    /// Opens the database that `CURRENT` names, or creates the first one.
    pub fn open(data: &DataDir, tuning: Tuning) -> Result<Self> {
        let dir = data.state();
        let memory = Memory::new(tuning.memory_bytes);
        let path = match read_current(&dir)? {
            Some(name) => dir.join(name),
            None => create_first(&dir, tuning, &memory)?,
        };
        remove_others(&dir, &path)?;
        Ok(State {
            snapshots: data.snapshots(),
            current: RwLock::new(Arc::new(Db::open(&path, tuning, &memory)?)),
            checkpoints: AtomicU64::new(0),
            tuning,
            dir,
        })
    }

    /// The directory of the databases.
    pub fn directory(&self) -> &Path {
        &self.dir
    }

    /// A view of the state at this moment.
    pub fn view(&self) -> SharedView {
        Arc::new(SnapshotView::new(self.db()))
    }

    /// Reads that each see the newest state. For a single read, this is cheaper than a view.
    pub fn latest(&self) -> impl Get + use<> {
        Latest(self.db())
    }

    /// The time for which reads have recently waited for the disk.
    pub fn disk_speed(&self) -> super::DiskSpeed {
        self.current.read().read_time.speed()
    }

    /// Moves all rows to the disk, and makes the next reads treat that as slow. Only tests call this.
    pub fn make_cold(&self) -> Result<()> {
        self.keep_cache_warm(false)?;
        self.flush()?;
        self.db().row_cache.clear();
        self.db().read_time.note(std::time::Duration::from_secs(1 << 20));
        Ok(())
    }

    /// Has commits, flushes and compactions fill the caches, for as long as all data fits. Otherwise only reads fill them.
    pub fn keep_cache_warm(&self, is_wanted: bool) -> Result<()> {
        let db = self.db();
        let bytes = db
            .rocks()
            .property_int_value(rocksdb::properties::LIVE_SST_FILES_SIZE)
            .map_err(storage_error)?;
        let fills = is_wanted && bytes < Some(self.tuning.memory_bytes as u64 / EXPANSION);
        if db.row_cache.is_eager.swap(fills, Ordering::Relaxed) == fills || !db.may_set_options() {
            return Ok(());
        }
        let option = format!(
            "{{prepopulate_block_cache={}}}",
            if fills { "kFlushAndCompaction" } else { "kDisable" }
        );
        db.rocks().set_options(&[("block_based_table_factory", &option)]).map_err(storage_error)
    }

    /// An empty batch of changes.
    pub fn batch(&self) -> Batch {
        Batch::new(self.db())
    }

    /// Writes all changes to disk and makes a checkpoint of them. After a power cut, the database has at
    /// least the state of this checkpoint. This can take seconds; the state can change meanwhile. If the disk is full, it
    /// waits for space.
    pub fn checkpoint(&self) -> Result<Checkpoint> {
        let number = self.checkpoints.fetch_add(1, Ordering::Relaxed);
        let path = self.snapshots.join(format!("checkpoint-{number}"));
        let db = self.db();
        db.wait_for_space(|| {
            db.check_writable()?;
            rocksdb::checkpoint::Checkpoint::new(db.rocks())
                .and_then(|checkpoint| checkpoint.create_checkpoint(&path))
                .map_err(storage_error)
        })?;
        sync_parent(&path)?;
        Ok(Checkpoint::adopt(path))
    }

    /// Replaces the whole state by that of a checkpoint. Existing views still see the old state.
    pub fn install(&self, checkpoint: Checkpoint) -> Result<()> {
        let old = self.db();
        let path = self.dir.join(next_name(old.path()));
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        checkpoint.move_to(&path)?;
        // Not the old cache. A copied file has the cache's keys of its original, and a damaged one would live on there.
        let memory = Memory::new(self.tuning.memory_bytes);
        let db = old.wait_for_space(|| Db::open(&path, self.tuning, &memory))?;
        old.wait_for_space(|| write_current(&self.dir, &path))?;
        let db = Arc::new(db);
        *self.current.write() = db;
        old.delete_on_drop();
        Ok(())
    }

    /// Writes all changes to disk, so that the next start has fewer log entries to replay.
    pub fn flush(&self) -> Result<()> {
        self.db().flush()
    }

    /// Writes all changes to disk and ends all work on the files: this node stops.
    pub fn close(&self) -> Result<()> {
        self.db().close()
    }

    /// Makes compactions write about `bytes` at a time, or as many as usual. While they are limited, writes wait if the next
    /// compaction might not fit into the disk's `free` bytes.
    pub fn limit_compactions(&self, bytes: Option<u64>, free: u64) -> Result<()> {
        let db = self.db();
        if !db.may_set_options() {
            return Ok(());
        }
        // The compactions that run at once share the space.
        let bytes = bytes.map(|all| all / u64::from(super::threads::compaction_threads()));
        db.compaction_limit.set(db.rocks(), bytes, free).map_err(storage_error)
    }

    /// Reclaims the disk space of all deleted rows. This can take long; the state can change meanwhile.
    pub fn compact(&self) -> Result<()> {
        self.db().compact()
    }

    /// Has changes and checkpoints fail if the disk is full, instead of waiting for space: this node stops.
    pub fn stop_waiting(&self) {
        self.db().space_waits.stop();
    }

    /// Returns true if a change or a checkpoint is waiting for space on a full disk.
    pub fn waits_for_space(&self) -> bool {
        self.db().space_waits.is_waiting()
    }

    /// The size of the rows that are in no file yet.
    pub fn unflushed_bytes(&self) -> u64 {
        self.db()
            .rocks()
            .property_int_value(rocksdb::properties::CUR_SIZE_ALL_MEM_TABLES)
            .ok()
            .flatten()
            .unwrap_or(0)
    }

    /// Reclaims the disk space of one deleted range. Returns false if there is none. This can take seconds;
    /// the state can change meanwhile.
    pub fn reclaim(&self) -> bool {
        self.db().reclaim()
    }

    /// Returns true if searches for rows call for [`State::build_filter`].
    pub fn needs_filter(&self) -> bool {
        self.db().due_filter().is_some()
    }

    /// Builds a filter that saves such searches, and returns true if it did. This reads all records, until `stop` is set.
    pub fn build_filter(&self, stop: &AtomicBool) -> Result<bool> {
        let (db, bytes_max) = (self.db(), self.tuning.memory_bytes as u64 / FILTER_SHARE);
        let Some(filter) = db.due_filter() else { return Ok(false) };
        filter.build(|| SnapshotView::numbered(&db), bytes_max, stop)
    }

    /// The work of scans since the last call.
    pub fn take_scan_figures(&self) -> ScanFigures {
        let Db { scan_work, gaps, .. } = &*self.db();
        let [tombstones, seeks] =
            [&scan_work.tombstones, &scan_work.seeks].map(|count| count.swap(0, Ordering::Relaxed));
        ScanFigures { tombstones, seeks, bytes: gaps.bytes() as u64 }
    }

    pub(super) fn db(&self) -> Arc<Db> {
        Arc::clone(&self.current.read())
    }
}

pub(super) fn read_current(dir: &Path) -> Result<Option<String>> {
    match fs::read(dir.join("CURRENT")).map(|name| String::from_utf8_lossy(&name).into_owned()) {
        Ok(name) if dir.join(name.trim()).is_dir() => Ok(Some(name.trim().to_owned())),
        Ok(name) => Err(Error::corrupt("state/CURRENT", format!("no directory {name:?}"))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn write_current(dir: &Path, db: &Path) -> Result<()> {
    let name = db.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    write_durably(&dir.join("CURRENT"), name.as_bytes())
}

fn create_first(dir: &Path, tuning: Tuning, memory: &Memory) -> Result<PathBuf> {
    let path = dir.join("db-1");
    for entry in fs::read_dir(dir)? {
        let found = entry?.path();
        // An empty `db-1` is no loss: a first start can end before it has written `CURRENT`.
        if found.is_dir() && (found != path || holds_state(&found)?) {
            let detail = format!("missing, and {} holds data", found.display());
            return Err(Error::corrupt("state/CURRENT", detail));
        }
    }
    if path.exists() {
        fs::remove_dir_all(&path)?;
    }
    drop(Db::create(&path, tuning, memory)?);
    sync_parent(&path)?;
    write_current(dir, &path)?;
    Ok(path)
}

/// Returns true if the files of a database contain at least one applied entry.
fn holds_state(path: &Path) -> Result<bool> {
    if !path.join("CURRENT").exists() {
        return Ok(false);
    }
    Ok(Db::open_read_only(path)?.rocks().get(APPLIED).map_err(storage_error)?.is_some())
}

/// Deletes databases that are not in use. An interrupted `install` can leave one.
fn remove_others(dir: &Path, keep: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() && path != keep {
            fs::remove_dir_all(&path)?;
        }
    }
    Ok(())
}

fn next_name(path: &Path) -> String {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let number: u64 = name.strip_prefix("db-").and_then(|n| n.parse().ok()).unwrap_or(0);
    format!("db-{}", number + 1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use kvdb_rows::kv::store::{Get, Store};

    use super::*;

    fn put(state: &State, key: &str, value: &'static str) {
        let mut batch = state.batch();
        batch.put(key.into(), Bytes::from_static(value.as_bytes()));
        batch.commit().unwrap();
    }

    fn all(view: &SharedView) -> Vec<(String, String)> {
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        view.scan(b"a", b"z", false)
            .map(|pair| pair.map(|(key, value)| (text(key), text(value))).unwrap())
            .collect()
    }

    fn pair(key: &str, value: &str) -> (String, String) {
        (key.to_owned(), value.to_owned())
    }

    #[test]
    fn closing_saves_all_rows_without_waiting_for_a_compaction() {
        let root = tempfile::tempdir().unwrap();
        let data = DataDir::open(root.path()).unwrap();
        let state = State::open(&data, Tuning::default()).unwrap();
        put(&state, "k", "1");
        // With these limits, level 0 never has room for another file, as while a compaction runs on a slow disk.
        let limits =
            [("level0_file_num_compaction_trigger", "0"), ("level0_slowdown_writes_trigger", "1")];
        state.db().rocks().set_options(&limits).unwrap();
        let (sender, closed) = std::sync::mpsc::channel();
        let closer = std::thread::spawn(move || sender.send(state.close()).unwrap());
        closed.recv_timeout(std::time::Duration::from_secs(30)).unwrap().unwrap();
        closer.join().unwrap();
        let state = State::open(&data, Tuning::default()).unwrap();
        assert_eq!(all(&state.view()), [pair("k", "1")]);
    }

    #[test]
    fn a_view_does_not_change() {
        let root = tempfile::tempdir().unwrap();
        let state = State::open(&DataDir::open(root.path()).unwrap(), Tuning::default()).unwrap();
        put(&state, "k", "1");
        let view = state.view();
        put(&state, "k", "2");
        put(&state, "l", "3");
        assert_eq!(all(&view), [pair("k", "1")]);
        assert_eq!(all(&state.view()), [pair("k", "2"), pair("l", "3")]);
        let reversed: Vec<_> =
            state.view().scan(b"k", b"l", true).map(|pair| pair.unwrap().0).collect();
        assert_eq!(reversed, ["k"]);
    }

    #[test]
    fn a_batch_reads_its_own_changes_and_changes_nothing_if_dropped() {
        let root = tempfile::tempdir().unwrap();
        let state = State::open(&DataDir::open(root.path()).unwrap(), Tuning::default()).unwrap();
        put(&state, "k", "1");
        let mut batch = state.batch();
        batch.delete(b"k".to_vec());
        batch.put(b"l".to_vec(), Bytes::from_static(b"2"));
        assert_eq!(batch.get(b"k").unwrap(), None);
        assert_eq!(batch.get(b"l").unwrap().unwrap(), "2");
        batch.delete_range(b"l".to_vec(), b"m".to_vec());
        drop(batch);
        assert_eq!(all(&state.view()), [pair("k", "1")]);
        let mut batch = state.batch();
        batch.delete_range(b"a".to_vec(), b"z".to_vec());
        batch.put(b"n".to_vec(), Bytes::from_static(b"3"));
        batch.commit().unwrap();
        assert_eq!(all(&state.view()), [pair("n", "3")]);
    }

    /// The tables of the only database of a state, with their sizes.
    fn tables(dir: &DataDir) -> BTreeMap<PathBuf, u64> {
        let files = fs::read_dir(dir.state().join("db-1")).unwrap().map(|file| file.unwrap());
        let tables = files.filter(|file| file.path().extension().is_some_and(|e| e == "sst"));
        tables.map(|file| (file.path(), file.metadata().unwrap().len())).collect()
    }

    /// A state with a thousand rows on disk, `a0000` to `a0999`, of a kilobyte each.
    fn state_of_a_megabyte(dir: &DataDir) -> State {
        let state = State::open(dir, Tuning::default()).unwrap();
        let mut batch = state.batch();
        for number in 0..1000_u32 {
            let value: Vec<u8> =
                (0..1000_u32).map(|i| ((i * (number + 7919)) >> 7) as u8).collect();
            batch.put(format!("a{number:04}").into(), value.into());
        }
        batch.commit().unwrap();
        state.flush().unwrap();
        state
    }

    fn delete_range(state: &State, start: &str, end: &str) {
        let mut batch = state.batch();
        batch.delete_range(start.into(), end.into());
        batch.commit().unwrap();
    }

    #[test]
    fn the_space_of_a_deleted_range_can_be_reclaimed() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        let state = state_of_a_megabyte(&dir);
        let full: u64 = tables(&dir).values().sum();
        delete_range(&state, "a", "b");
        assert!(state.reclaim() && !state.reclaim());
        let left: u64 = tables(&dir).values().sum();
        assert!(left < full / 10, "{left} of {full}");
    }

    /// Small buckets may come and go many times a second.
    #[test]
    fn a_large_file_is_not_rewritten_for_a_small_range() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        let state = state_of_a_megabyte(&dir);
        let before = tables(&dir);
        delete_range(&state, "a0100", "a0200");
        assert!(state.reclaim() && !state.reclaim());
        assert_eq!(tables(&dir), before);
        assert_eq!(state.view().scan(b"a", b"b", false).count(), 900);
    }

    #[test]
    fn a_checkpoint_replaces_the_whole_state() {
        let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (from_dir, to_dir) =
            (DataDir::open(a.path()).unwrap(), DataDir::open(b.path()).unwrap());
        let (from, to) = (
            State::open(&from_dir, Tuning::default()).unwrap(),
            State::open(&to_dir, Tuning::default()).unwrap(),
        );
        put(&from, "k", "1");
        put(&to, "old", "gone");
        let checkpoint = from.checkpoint().unwrap();
        put(&from, "later", "2");
        let before = to.view();
        to.install(checkpoint).unwrap();
        assert_eq!(all(&before), [pair("old", "gone")]);
        assert_eq!(all(&to.view()), [pair("k", "1")]);
        drop(before);
        put(&to, "new", "3");
        to.flush().unwrap();
        drop(to);
        // After a restart, there is only the database that `CURRENT` names.
        drop(to_dir);
        let to_dir = DataDir::open(b.path()).unwrap();
        let to = State::open(&to_dir, Tuning::default()).unwrap();
        assert_eq!(all(&to.view()), [pair("k", "1"), pair("new", "3")]);
        assert_eq!(fs::read_dir(to_dir.state()).unwrap().count(), 2);
    }

    #[test]
    fn without_its_current_file_a_database_is_refused_and_not_deleted() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        let state = State::open(&dir, Tuning::default()).unwrap();
        drop(state);
        fs::remove_file(dir.state().join("CURRENT")).unwrap();
        let state = State::open(&dir, Tuning::default()).unwrap();
        let mut batch = state.batch();
        batch.put(APPLIED.to_vec(), Bytes::from_static(b"1"));
        batch.commit().unwrap();
        state.flush().unwrap();
        drop(state);
        fs::remove_file(dir.state().join("CURRENT")).unwrap();
        assert!(matches!(
            State::open(&dir, Tuning::default()),
            Err(Error::Corrupt { what: "state/CURRENT", .. })
        ));
        assert!(dir.state().join("db-1/CURRENT").exists());
    }

    #[test]
    fn a_checkpoint_makes_the_changes_before_it_durable() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        let state = State::open(&dir, Tuning::default()).unwrap();
        put(&state, "k", "1");
        let checkpoint = state.checkpoint().unwrap();
        put(&state, "l", "2");
        // After a crash, there would be the files as they are on disk now.
        let copy = root.path().join("crashed");
        copy_dir(&dir.state().join("db-1"), &copy);
        let crashed = Checkpoint::adopt(copy);
        assert_eq!(all(&crashed.view().unwrap()), [pair("k", "1")]);
        assert_eq!(all(&checkpoint.view().unwrap()), [pair("k", "1")]);
    }

    fn copy_dir(from: &Path, to: &Path) {
        fs::create_dir(to).unwrap();
        for entry in fs::read_dir(from).unwrap() {
            let entry = entry.unwrap();
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }

    /// RocksDB would create an empty database, and the node would start without its data.
    #[test]
    fn a_database_without_its_files_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        let state = State::open(&dir, Tuning::default()).unwrap();
        put(&state, "a", "1");
        state.flush().unwrap();
        drop(state);
        for file in std::fs::read_dir(dir.state().join("db-1")).unwrap() {
            fs::remove_file(file.unwrap().path()).unwrap();
        }
        let opened = State::open(&dir, Tuning::default());
        assert!(matches!(opened, Err(Error::Corrupt { what: "state", .. })));
    }

    #[test]
    fn rows_stay_in_memory_after_a_flush_and_a_compaction_only_if_that_is_wanted() {
        for is_wanted in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let state =
                State::open(&DataDir::open(dir.path()).unwrap(), Tuning::default()).unwrap();
            state.keep_cache_warm(is_wanted).unwrap();
            let mut batch = state.batch();
            batch.put(b"key".to_vec(), "value".into());
            batch.commit().unwrap();
            let mut in_memory = rocksdb::ReadOptions::default();
            in_memory.set_read_tier(rocksdb::ReadTier::BlockCache);
            for step in [State::flush, State::rewrite] {
                step(&state).unwrap();
                assert_eq!(state.db().rocks().get_opt("key", &in_memory).is_ok(), is_wanted);
            }
        }
    }
}
