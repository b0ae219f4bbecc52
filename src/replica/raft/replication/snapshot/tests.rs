//! A snapshot from its sender to its receiver, whole and with each kind of damage.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use http::HeaderMap;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{self, Store};

use super::*;
use crate::peer::{Frames, frame};
use crate::raft::types::{Snapshot, SnapshotMeta, Vote};
use crate::storage::{Checkpoint, DataDir, Pace, State, Tuning};

/// Sends a state, in which one row may differ from its digest, and lets `damage` change the parts on their way.
async fn transfer(has_wrong_row: bool, damage: impl FnOnce(&mut Vec<Part>)) -> Result<()> {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [source, target] = folders.each_ref().map(|folder| DataDir::open(folder.path()).unwrap());
    let state = State::open(&source, Tuning::default()).unwrap();
    let mut batch = state.batch();
    kv::record_nodes(&mut batch, [(1, "disk".into())]).unwrap();
    if has_wrong_row {
        batch.put(kv::Row::node(1).encode(kv::DIRECTORY), "dusk".into());
    }
    batch.commit().unwrap();
    let checkpoint = Arc::new(state.checkpoint().unwrap());
    let files = checkpoint.files().unwrap();
    let (vote, meta) = (Vote::new_committed(3, 1), SnapshotMeta::default());
    let snapshot = Snapshot { meta, snapshot: checkpoint };
    let body = parts(vote, snapshot, [].into(), Pace::default(), |time| time).unwrap();
    let mut parts: Vec<Part> = Frames::new("snapshot", body).try_collect().await.unwrap();
    damage(&mut parts);

    let receiver = Receiver::new(target.incoming(), &target.state(), Pace::default());
    let body = stream::iter(parts).map(|part| frame(&part));
    let received = receiver.receive_body(&HeaderMap::new(), body).await;
    let received = received.map(|(sender, snapshot): (Vote, Snapshot<Arc<Checkpoint>>)| {
        assert_eq!((sender, snapshot.snapshot.files().unwrap()), (vote, files));
    });
    assert!(!target.incoming().join("0").exists(), "the files are not deleted");
    received
}

/// The position of the first file that has bytes.
fn file(parts: &[Part]) -> usize {
    parts.iter().position(|part| matches!(part, Part::File { bytes: 1.., .. })).unwrap()
}

fn resize(parts: &mut [Part], change: i64) {
    let Part::File { bytes, .. } = &mut parts[file(parts)] else { unreachable!() };
    *bytes = bytes.checked_add_signed(change).unwrap();
}

fn add_file(parts: &mut Vec<Part>, name: &str) {
    parts.insert(1, Part::File { name: name.to_owned(), bytes: 0 });
    let Some(Part::End { files }) = parts.last_mut() else { unreachable!() };
    *files += 1;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_snapshot_arrives_with_all_its_files() {
    assert_eq!(transfer(false, |_| {}).await, Ok(()));
    let keeps_alive = |parts: &mut Vec<Part>| parts.insert(1, Part::Chunk(Bytes::new()));
    assert_eq!(transfer(false, keeps_alive).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_snapshot_is_refused_with_its_cause() {
    type Damage = fn(&mut Vec<Part>);
    let damages: [(Damage, &str); 11] = [
        (|parts| drop(parts.remove(0)), "no header"),
        (|parts| drop(parts.pop()), "broke off"),
        (|parts| resize(parts, 1), "lacks 1 bytes"),
        (|parts| resize(parts, -1), "longer than announced"),
        (|parts| drop(parts.drain(file(parts)..file(parts) + 2)), "files of"),
        (|parts| drop(parts.remove(parts.len() - 2)), "a file lacks"),
        (|parts| parts.insert(1, Part::Chunk("x".into())), "bytes of no file"),
        (|parts| add_file(parts, "a/b"), "a file named"),
        (|parts| add_file(parts, ".."), "a file named"),
        (|parts| add_file(parts, ""), "a file named"),
        (
            |parts| {
                let Part::Header { meta, .. } = &mut parts[0] else { unreachable!() };
                meta.last_log_id = Some(wire::LogId { term: 1, index: 1 });
            },
            "announced as",
        ),
    ];
    for (damage, cause) in damages {
        let refused = transfer(false, damage).await.expect_err(cause);
        assert!(refused.to_string().contains(cause), "{cause}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_row_is_found_whether_the_tables_come_last_or_first() {
    let tables_first = |parts: &mut Vec<Part>| {
        let is_table =
            |part: &Part| matches!(part, Part::File { name, .. } if name.ends_with("sst"));
        let (first, end) = (parts.iter().position(is_table).unwrap(), parts.len() - 1);
        parts[1..end].rotate_left(first - 1);
    };
    assert_eq!(transfer(false, tables_first).await, Ok(()));
    for refused in [transfer(true, |_| {}).await, transfer(true, tables_first).await] {
        assert!(matches!(refused, Err(Error::Corrupt { .. })), "{refused:?}");
    }
}
