//! openraft's suite for logs, crashes, and the number of syncs of a batch.

mod corruption;
mod history;
mod power_cuts;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use bytes::Bytes;
use futures::StreamExt;
use kvdb_rows::error::{Error, Result};
use openraft::storage::RaftLogStorage;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::OneshotReceiverOf;
use openraft::{RaftLogReader, StorageError};
use tempfile::TempDir;

use super::disk::SystemDisk;
use super::store::SEGMENTS;
use super::synced_position::SyncedPosition;
use super::*;
use crate::peer::Peer;
use crate::raft::testing::Machine;
use crate::raft::types::{
    Entry, EntryPayload, IOFlushed, Membership, Payload, TypeConfig, Vote, log_id,
};

fn dir() -> TempDir {
    tempfile::tempdir().unwrap()
}

fn command(term: u64, index: u64, bytes: Vec<u8>) -> Entry {
    let payload = EntryPayload::Normal(Payload(Bytes::from(bytes)));
    Entry { log_id: log_id(term, index), payload }
}

/// Entries of term 1 whose commands are their indexes.
fn entries(range: std::ops::Range<u64>) -> Vec<Entry> {
    range.map(|index| command(1, index, index.to_be_bytes().to_vec())).collect()
}

async fn start(
    store: &mut LogStore,
    entries: Vec<Entry>,
) -> OneshotReceiverOf<TypeConfig, io::Result<()>> {
    let (send, done) = TypeConfig::oneshot();
    store.append(entries, IOFlushed::signal(send)).await.unwrap();
    done
}

async fn append(store: &mut LogStore, entries: Vec<Entry>) {
    start(store, entries).await.await.unwrap().unwrap();
}

/// Waits until the writer sleeps: everything is synced, and unused segments are released.
fn settle(store: &LogStore) {
    while !store.handle.shared.is_writer_idle() {
        std::thread::yield_now();
    }
}

/// Copies the files as they were written, without the note of the synced position. Only `power_cuts` can see a missing sync.
fn crash_image(from: &Path) -> TempDir {
    let image = dir();
    SyncedPosition::open(&SystemDisk, image.path()).unwrap();
    fs::create_dir(image.path().join(SEGMENTS)).unwrap();
    for file in segments(from) {
        fs::copy(&file, image.path().join(SEGMENTS).join(file.file_name().unwrap())).unwrap();
    }
    image
}

/// Resets the note of the synced position, as if it was lost in a power failure.
fn forget_note(dir: &Path) {
    SyncedPosition::open(&SystemDisk, dir).unwrap().0.note(0).unwrap();
}

fn files(dir: &Path, ours: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join(SEGMENTS)).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> =
        files.filter(|path| ours(path.file_name().unwrap().to_str().unwrap())).collect();
    files.sort();
    files
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    files(dir, |name| name.ends_with(".log"))
}

fn spares(dir: &Path) -> Vec<PathBuf> {
    files(dir, |name| name.starts_with("spare-"))
}

/// The only segment of a small log.
fn segment(dir: &Path) -> PathBuf {
    let [segment] = segments(dir).try_into().unwrap();
    segment
}

/// Sizes with segments that hold only a few batches.
fn small_segments() -> Options {
    Options { segment_bytes: 700, ..Options::default() }
}

/// Writes the entries 0 to 39, each in a frame of its own.
async fn log_of_many_files(dir: &Path) -> LogStore {
    let mut store = LogStore::open_with(dir, small_segments()).unwrap();
    for index in 0..40 {
        append(&mut store, entries(index..index + 1)).await;
    }
    store
}

async fn all(store: &mut LogStore) -> Vec<Entry> {
    store.try_get_log_entries(..).await.unwrap()
}

fn is_corrupt(opened: Result<LogStore>) -> bool {
    matches!(opened.map(drop), Err(Error::Corrupt { what: RAFT_LOG, .. }))
}

// openraft's suite

struct Stores;

impl StoreBuilder<TypeConfig, LogStore, Machine, TempDir> for Stores {
    async fn build(
        &self,
    ) -> std::result::Result<(TempDir, LogStore, Machine), StorageError<TypeConfig>> {
        let dir = dir();
        let store = LogStore::open(dir.path()).unwrap();
        Ok((dir, store, Machine::default()))
    }
}

// Records on disk

#[tokio::test]
async fn every_kind_of_entry_survives_reopening() {
    let dir = dir();
    let peer = Peer { peer_addr: "a:1".into(), url: "http://a".into(), instance: "i".into() };
    let membership = Membership::new(vec![[1].into()], BTreeMap::from([(1, peer.into())])).unwrap();
    let written = vec![
        Entry { log_id: log_id(1, 0), payload: EntryPayload::Membership(membership) },
        Entry { log_id: log_id(1, 1), payload: EntryPayload::Blank },
        command(2, 2, vec![]),
        command(2, 3, vec![7; 100_000]),
    ];
    let mut store = LogStore::open(dir.path()).unwrap();
    append(&mut store, written.clone()).await;
    drop(store);
    let mut store = LogStore::open(dir.path()).unwrap();
    assert_eq!(all(&mut store).await, written);
}

#[tokio::test]
async fn commit_position_is_written_with_the_next_sync_and_any_position_is_accepted() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    append(&mut store, entries(0..3)).await;
    store.save_committed(Some(log_id(1, 1))).await.unwrap();
    // After the end, before the known one, and none: openraft may pass any of them.
    store.save_committed(Some(log_id(1, 9))).await.unwrap();
    store.save_committed(Some(log_id(1, 0))).await.unwrap();
    store.save_committed(None).await.unwrap();
    append(&mut store, entries(3..4)).await;
    let mut survivor = LogStore::open(crash_image(dir.path()).path()).unwrap();
    assert_eq!(survivor.read_committed().await.unwrap(), Some(log_id(1, 1)));
}

#[tokio::test]
async fn entries_that_replace_truncated_ones_survive_a_crash() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    append(&mut store, entries(0..5)).await;
    store.truncate_after(Some(log_id(1, 9))).await.unwrap();
    assert_eq!(all(&mut store).await, entries(0..5), "past the end");
    store.truncate_after(Some(log_id(1, 1))).await.unwrap();
    append(&mut store, vec![command(2, 2, vec![2])]).await;

    let expected = [entries(0..2), vec![command(2, 2, vec![2])]].concat();
    assert_eq!(all(&mut store).await, expected);
    let image = crash_image(dir.path());
    assert_eq!(all(&mut LogStore::open(image.path()).unwrap()).await, expected);
}

#[tokio::test]
async fn purge_releases_segments_and_may_go_past_the_end() {
    let dir = dir();
    let options = Options { segment_bytes: 1 << 10, ..Options::default() };
    let mut store = LogStore::open_with(dir.path(), options).unwrap();
    for index in 0..100 {
        append(&mut store, vec![command(1, index, vec![0; 100])]).await;
    }
    let (before, bytes) = (segments(dir.path()).len(), store.disk_bytes().unwrap());
    assert!(before > 10, "{before} files");
    store.purge(log_id(1, 89)).await.unwrap();
    append(&mut store, vec![command(1, 100, vec![])]).await;
    settle(&store);
    let after = segments(dir.path()).len();
    assert!(after < before / 2);
    assert!(store.disk_bytes().unwrap() < bytes / 2);
    assert_eq!(spares(dir.path()).len(), 8, "the rest is deleted");
    assert_eq!(all(&mut store).await.len(), 11);
    assert_eq!(store.limited_get_log_entries(80, 95).await.unwrap(), [], "entries after a gap");

    store.purge(log_id(3, 500)).await.unwrap();
    append(&mut store, vec![command(3, 501, vec![])]).await;
    drop(store);
    let mut store = LogStore::open_with(dir.path(), options).unwrap();
    let state = store.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(3, 500)));
    assert_eq!(state.last_log_id, Some(log_id(3, 501)));
}

#[tokio::test]
async fn a_purge_never_makes_a_reader_skip_entries() {
    let dir = dir();
    let options = Options { read_bytes: 1, ..Options::default() };
    let mut store = LogStore::open_with(dir.path(), options).unwrap();
    append(&mut store, entries(0..10)).await;
    let mut reader = store.clone();
    let mut stream = Box::pin(reader.entries_stream(0..10).await);
    assert_eq!(stream.next().await.unwrap().unwrap().log_id.index, 0);
    store.purge(log_id(1, 5)).await.unwrap();
    let error = stream.next().await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), "entry 1 was purged under its reader");
    assert_eq!(store.limited_get_log_entries(1, 10).await.unwrap(), []);
}

/// Old records in a reused file must never be read as current ones, wherever the log ends in the file.
#[tokio::test]
async fn old_records_in_a_reused_file_are_ignored() {
    let dir = dir();
    let mut store = LogStore::open_with(dir.path(), small_segments()).unwrap();
    for index in 0..200 {
        append(&mut store, vec![command(1, index, vec![index as u8; 60])]).await;
        settle(&store);
        if index % 10 == 9 {
            store.purge(log_id(1, index - 5)).await.unwrap();
            settle(&store);
        }
        let mut survivor =
            LogStore::open_with(crash_image(dir.path()).path(), small_segments()).unwrap();
        let left = all(&mut survivor).await;
        assert_eq!(left, all(&mut store).await, "after {index}");
    }
    assert!(!spares(dir.path()).is_empty() && segments(dir.path()).len() < 5);
    drop(store);
    spares(dir.path()).into_iter().for_each(|spare| fs::remove_file(spare).unwrap());
    let mut store = LogStore::open_with(dir.path(), small_segments()).unwrap();
    assert_eq!(all(&mut store).await.len(), 5, "spares may be deleted");
}

/// A file grows by zeros ahead of what is written, so most writes do not change its size.
#[tokio::test]
async fn segment_files_grow_ahead_of_the_records() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    append(&mut store, entries(0..1)).await;
    let size = || segment(dir.path()).metadata().unwrap().len();
    assert_eq!(size(), 256 << 10);
    append(&mut store, entries(1..1000)).await;
    assert_eq!(size(), 256 << 10);
    append(&mut store, vec![command(1, 1000, vec![7; 300_000])]).await;
    assert_eq!(size(), 512 << 10);
    append(&mut store, vec![command(1, 1001, vec![7; 17 << 20])]).await;
    settle(&store);
    let newest = segments(dir.path()).pop().unwrap();
    assert!(newest.metadata().unwrap().len() > 17 << 20, "one batch may be larger than a segment");
    drop(store);
    assert_eq!(all(&mut LogStore::open(dir.path()).unwrap()).await.len(), 1002);
}

#[tokio::test]
async fn entries_out_of_order_are_refused() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    append(&mut store, vec![command(3, 7, vec![])]).await;
    for wrong in [command(3, 7, vec![]), command(3, 9, vec![]), command(2, 8, vec![])] {
        assert!(store.append(vec![wrong], IOFlushed::noop()).await.is_err());
    }
    append(&mut store, vec![command(4, 8, vec![])]).await;
}

#[test]
fn log_of_an_earlier_version_is_refused() {
    let dir = dir();
    fs::create_dir(dir.path().join("wal")).unwrap();
    let opened = LogStore::open(dir.path()).map(drop).unwrap_err();
    assert!(opened.to_string().contains("earlier version"), "{opened}");
}

#[tokio::test]
async fn open_log_is_locked_and_closes_with_its_last_handle() {
    let dir = dir();
    let store = LogStore::open(dir.path()).unwrap();
    let clone = store.clone();
    drop(store);
    let second = LogStore::open(dir.path()).map(drop);
    assert!(matches!(&second, Err(Error::Io(message)) if message.contains("locked")), "{second:?}");
    drop(clone);
    LogStore::open(dir.path()).unwrap();
}

// Reading

#[tokio::test]
async fn reads_are_limited_in_bytes_but_return_at_least_one_entry() {
    let dir = dir();
    let options = Options { read_bytes: 1 << 10, segment_bytes: 4 << 10, cache_bytes: 2 << 10 };
    let mut store = LogStore::open_with(dir.path(), options).unwrap();
    let written: Vec<_> = (0..50).map(|index| command(1, index, vec![index as u8; 400])).collect();
    append(&mut store, written.clone()).await;
    append(&mut store, vec![command(1, 50, vec![1; 5_000])]).await;
    // These entries have left the cache, so they are read from the files.
    let read = store.limited_get_log_entries(3, 50).await.unwrap();
    assert_eq!(read.as_slice(), written.get(3..5).unwrap());
    assert_eq!(store.limited_get_log_entries(50, 51).await.unwrap().len(), 1, "over the limit");
    let stream = store.entries_stream(2..=49).await;
    let read: Vec<_> = stream.map(std::result::Result::unwrap).collect().await;
    assert_eq!(read.as_slice(), written.get(2..).unwrap());
}

// Group commit

#[tokio::test]
async fn concurrent_appends_share_syncs() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    let before = store.fsyncs();
    let mut waiting = Vec::new();
    for index in 0..2_000 {
        waiting.push(start(&mut store, entries(index..index + 1)).await);
    }
    for done in waiting {
        done.await.unwrap().unwrap();
    }
    let fsyncs = store.fsyncs() - before;
    assert!(fsyncs <= 500, "{fsyncs} syncs for 2000 appends");
    assert_eq!(store.appended_entries(), 2_000);
    let image = crash_image(dir.path());
    assert_eq!(all(&mut LogStore::open(image.path()).unwrap()).await, entries(0..2_000));
}

#[tokio::test]
async fn a_vote_is_written_after_the_appends_before_it() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    for index in 0..100 {
        drop(start(&mut store, entries(index..index + 1)).await);
    }
    store.save_vote(&Vote::new(9, 1)).await.unwrap();
    let mut survivor = LogStore::open(crash_image(dir.path()).path()).unwrap();
    assert_eq!(survivor.read_vote().await.unwrap(), Some(Vote::new(9, 1)));
    assert_eq!(all(&mut survivor).await, entries(0..100), "the vote does not overtake entries");
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_syncs_entries_and_runs_their_callbacks() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    let mut waiting = Vec::new();
    for index in 0..50 {
        waiting.push(start(&mut store, entries(index..index + 1)).await);
    }
    drop(store);
    for done in waiting {
        done.await.unwrap().unwrap();
    }
    assert_eq!(all(&mut LogStore::open(dir.path()).unwrap()).await, entries(0..50));
}

/// After a failure nobody knows what is on disk, so all waiting and all later calls fail.
#[tokio::test]
async fn after_a_failure_all_waiting_and_later_calls_fail() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    append(&mut store, entries(0..1)).await;
    settle(&store);
    let waiting = {
        // This does not wake the writer, so it cannot take the callback before the failure.
        let (callback, waiting) = TypeConfig::oneshot();
        let callback = IOFlushed::signal(callback);
        store.handle.shared.change(|log| log.notify_when_synced(callback));
        store.handle.shared.fail(&Error::Io("the disk is gone".into()));
        waiting
    };
    assert!(waiting.await.unwrap().is_err());
    let refused = store.append(entries(1..2), IOFlushed::noop()).await.unwrap_err();
    assert!(refused.to_string().contains("the disk is gone"), "{refused}");
    assert!(store.save_vote(&Vote::new(9, 1)).await.is_err());
    assert!(store.close().is_err());
}

#[tokio::test]
async fn log_fails_if_a_new_segment_cannot_be_created() {
    let dir = dir();
    let mut store = LogStore::open_with(dir.path(), small_segments()).unwrap();
    append(&mut store, entries(0..1)).await;
    settle(&store);
    let files = dir.path().join(SEGMENTS);
    fs::rename(&files, dir.path().join("elsewhere")).unwrap();
    let mut failed = false;
    for index in 1..40 {
        let (callback, synced) = TypeConfig::oneshot();
        let entry = entries(index..index + 1);
        failed |= store.append(entry, IOFlushed::signal(callback)).await.is_err()
            || synced.await.unwrap().is_err();
    }
    assert!(failed);
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_see_entries_before_they_are_synced() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let (mut reader, flag) = (store.clone(), Arc::clone(&stop));
    let reading = tokio::spawn(async move {
        while !flag.load(Ordering::Relaxed) {
            let read = reader.try_get_log_entries(..).await.unwrap();
            assert_eq!(read, entries(0..read.len() as u64));
            tokio::task::yield_now().await;
        }
    });
    for index in 0..300 {
        drop(start(&mut store, entries(index..index + 1)).await);
        let read = store.try_get_log_entries(index..=index).await.unwrap();
        assert_eq!(read.len(), 1, "readable at once");
    }
    stop.store(true, Ordering::Relaxed);
    reading.await.unwrap();
}

/// An entry of a new leader was applied, since others had synced it, and then a power failure lost it and the
/// truncation before it. So the log holds entries from there on that were never committed.
#[tokio::test]
async fn entries_that_a_new_leader_replaced_are_dropped() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    append(&mut store, entries(0..8)).await;
    let held = all(&mut store).await;
    let at = |index: usize| held.get(index).unwrap().log_id;
    store.drop_overwritten(at(5)).unwrap();
    assert_eq!(all(&mut store).await, entries(0..8), "it holds the applied entry");
    let newer = log_id(at(5).committed_leader_id().term + 1, 5);
    store.drop_overwritten(log_id(9, 100)).unwrap();
    assert_eq!(all(&mut store).await, entries(0..8), "a log that is merely behind stays");
    store.drop_overwritten(newer).unwrap();
    assert_eq!(all(&mut store).await, entries(0..5));
    drop(store);
    let mut store = LogStore::open(dir.path()).unwrap();
    assert_eq!(all(&mut store).await, entries(0..5), "also on disk");
    store.purge(at(4)).await.unwrap();
    store.drop_overwritten(at(3)).unwrap();
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn passes_the_suite_of_openraft() {
        Suite::test_all(Stores).await.unwrap();
    }
}
