//! The files on which a node relies after a power cut are synced. This test program replaces the C library's calls to see that.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::storage::RaftLogStorage;
use parking_lot::Mutex;

use super::node::{Disk, Node, timing};
use crate::raft::testing::append;
use crate::raft::types::IOFlushed;
use crate::storage::{DataDir, Identity, State, Tuning};

/// The bytes of a file, or the entries of a directory with their inodes.
#[derive(PartialEq)]
enum Content {
    File(Vec<u8>),
    Directory(BTreeMap<PathBuf, u64>),
}

/// The content of each inode at its last sync. It is `None` until a test wants to know.
static SYNCED: Mutex<Option<BTreeMap<u64, Content>>> = Mutex::new(None);

fn content(path: &Path) -> Option<(u64, Content)> {
    let metadata = path.metadata().ok()?;
    if metadata.is_file() {
        return Some((metadata.ino(), Content::File(fs::read(path).ok()?)));
    }
    let entry =
        |entry: fs::DirEntry| Some((entry.file_name().into(), entry.metadata().ok()?.ino()));
    let entries = fs::read_dir(path).ok()?.filter_map(|own| entry(own.ok()?));
    Some((metadata.ino(), Content::Directory(entries.collect())))
}

#[expect(unsafe_code, reason = "it makes the system call that the replaced function makes")]
fn sync(call: libc::c_long, descriptor: c_int) -> c_int {
    if let Some(synced) = &mut *SYNCED.lock() {
        synced.extend(content(Path::new(&format!("/proc/self/fd/{descriptor}"))));
    }
    // SAFETY: both calls take only a descriptor, and fail if it is wrong.
    unsafe { libc::syscall(call, descriptor) as c_int }
}

#[expect(unsafe_code, reason = "the libraries find the function by this name")]
#[unsafe(no_mangle)]
extern "C" fn fsync(descriptor: c_int) -> c_int {
    sync(libc::SYS_fsync, descriptor)
}

#[expect(unsafe_code, reason = "the libraries find the function by this name")]
#[unsafe(no_mangle)]
extern "C" fn fdatasync(descriptor: c_int) -> c_int {
    sync(libc::SYS_fdatasync, descriptor)
}

fn record_syncs() {
    SYNCED.lock().get_or_insert_default();
}

/// Asserts that a power cut would not change a directory, nor these files in it.
#[track_caller]
fn assert_durable(directory: &Path, files: &[&str]) {
    for path in files.iter().map(|name| directory.join(name)).chain([directory.to_owned()]) {
        let (inode, now) = content(&path).unwrap();
        let is_synced = SYNCED.lock().as_ref().unwrap().get(&inode) == Some(&now);
        assert!(is_synced, "{path:?} has changed since its last sync");
    }
}

#[test]
fn the_identity_and_the_marks_of_a_data_directory_are_durable() {
    record_syncs();
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("data");
    let data = DataDir::open(&root).unwrap();
    assert_durable(folder.path(), &[]);
    for cluster_version in [1, 2] {
        let (instance, cluster_id) = ("disk".to_owned(), None);
        let identity =
            Identity { node_id: 1, instance, cluster_id, founding: true, cluster_version };
        data.set_identity(&identity).unwrap();
        assert_durable(&root, &["IDENTITY"]);
    }
    data.set_corruption(Some("a row")).unwrap();
    data.set_divergence(Some("an entry")).unwrap();
    assert_durable(&root, &["DAMAGED", "DIVERGED"]);
    assert_eq!(data.corruption(), Ok(Some("a row".into())));
    assert_eq!(data.divergence(), Ok(Some("an entry".into())));
    data.set_corruption(None).unwrap();
    assert_durable(&root, &[]);
    let _state = State::open(&data, Tuning::default()).unwrap();
    assert_durable(&data.state(), &["CURRENT"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_durable_when_it_has_arrived_and_when_it_is_installed() {
    record_syncs();
    let leader = Node::leader(&timing()).await;
    leader.fill(2, 300_000).await;
    let body = futures::stream::iter([leader.checkpoint_of(1).await]);
    let (_, received) =
        leader.group.snapshots.receive_body(&Default::default(), body).await.unwrap();
    let checkpoint = Arc::into_inner(received.snapshot).unwrap();
    let files = checkpoint.files().unwrap();
    assert_durable(checkpoint.path(), &Vec::from_iter(files.iter().map(|(name, _)| &**name)));

    let disk = Disk::new();
    // The view keeps the old database, whose deletion need not be durable.
    let _old = disk.state.view();
    disk.state.install(checkpoint).unwrap();
    assert_durable(&disk.data.state(), &["CURRENT"]);
    let current = fs::read_to_string(disk.data.state().join("CURRENT")).unwrap();
    assert_eq!(current, "db-2");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_on_a_real_disk_is_durable_when_it_is_acknowledged() {
    record_syncs();
    let disk = Disk::new();
    let (mut log, segments) = (disk.open_log(), disk.data.log().join("segments"));
    let entries = append(0, 3).entries;
    log.append(entries, IOFlushed::noop()).await.unwrap();
    log.sync().await.unwrap();
    assert_durable(&segments, &["00000000000000000000.log"]);
    assert_durable(&disk.data.log(), &[]);
}
