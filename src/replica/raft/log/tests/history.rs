//! The log as watches, backups and erasures use it.

use kvdb_rows::encoding;
use kvdb_rows::kv::Command;

use super::*;
use crate::raft::wire;

fn id(term: u64, index: u64) -> wire::LogId {
    wire::LogId { term, index }
}

#[tokio::test]
async fn a_range_begins_after_the_purged_entries_and_has_only_commands() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    let nothing =
        |term, index| command(term, index, encoding::encode(&Command::nothing()).unwrap());
    let blank = Entry { log_id: log_id(2, 3), payload: EntryPayload::Blank };
    append(&mut store, vec![nothing(1, 0), nothing(1, 1), nothing(1, 2), blank, nothing(2, 4)])
        .await;
    store.purge(log_id(1, 1)).await.unwrap();
    for (from, to, expected) in [
        (0, 9, (2, 5, vec![(1, 2), (2, 4)])),
        (2, 4, (2, 4, vec![(1, 2)])),
        (3, 4, (3, 4, vec![])),
        (5, 9, (5, 5, vec![])),
    ] {
        let range = store.read_range(from, to).unwrap();
        let commands = range.commands.iter().map(|own| (own.term, own.index)).collect();
        assert_eq!((range.from, range.to, commands), expected);
    }
    for (from, expected) in [
        (1, None),
        (2, Some((id(1, 1), vec![2, 3]))),
        (3, Some((id(1, 2), vec![3]))),
        (5, Some((id(2, 4), vec![]))),
        (6, None),
    ] {
        let copied = store.copy_range(from, 4).unwrap().map(|(before, entries)| {
            (before.unwrap(), entries.iter().map(|entry| entry.log_id.index).collect())
        });
        assert_eq!(copied, expected, "from {from}");
    }
    let held =
        [id(1, 1), id(1, 2), id(1, 3), id(2, 4), id(2, 5)].map(|id| store.holds(id).unwrap());
    assert_eq!(held, [false, true, false, true, false]);
}

#[tokio::test]
async fn an_erasure_keeps_every_entry_until_a_purge_deletes_the_earlier_files() {
    let dir = dir();
    let mut store = LogStore::open_with(dir.path(), small_segments()).unwrap();
    let secret = |index| command(1, index, b"secret".repeat(20));
    for index in 0..10 {
        append(&mut store, vec![secret(index)]).await;
    }
    append(&mut store, entries(10..13)).await;
    let (before, expected) = (segments(dir.path()), all(&mut store).await);
    assert_eq!(store.begin_erasure(9).await.unwrap(), before);
    assert_eq!(all(&mut store).await, expected);
    assert_eq!(all(&mut LogStore::open(crash_image(dir.path()).path()).unwrap()).await, expected);
    store.purge(log_id(1, 9)).await.unwrap();
    store.sync().await.unwrap();
    settle(&store);
    for file in files(dir.path(), |_| true) {
        assert!(memchr::memmem::find(&fs::read(&file).unwrap(), b"secret").is_none(), "{file:?}");
    }
    drop(store);
    assert_eq!(all(&mut LogStore::open(dir.path()).unwrap()).await, entries(10..13));
}

#[tokio::test]
async fn a_deleted_file_and_an_old_copy_over_a_file_are_noticed() {
    for is_deleted in [false, true] {
        let dir = dir();
        let mut store = LogStore::open(dir.path()).unwrap();
        append(&mut store, entries(0..1)).await;
        let (file, copy) = (segment(dir.path()), fs::read(segment(dir.path())).unwrap());
        append(&mut store, entries(1..2)).await;
        settle(&store);
        assert_eq!([store.lost_file(), store.lost_file()], [None, None]);
        if is_deleted { fs::remove_file(&file) } else { fs::write(&file, copy) }.unwrap();
        assert_eq!([store.lost_file(), store.lost_file()], [Some(file.clone()), Some(file)]);
    }
}

#[tokio::test]
async fn a_deleted_file_is_noticed_among_newer_ones() {
    let dir = dir();
    let store = log_of_many_files(dir.path()).await;
    let oldest = segments(dir.path()).remove(0);
    fs::remove_file(&oldest).unwrap();
    assert_eq!(store.lost_file(), Some(oldest));
}

#[tokio::test]
async fn a_truncation_of_all_entries_ends_the_log_at_the_purged_one() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    append(&mut store, entries(0..8)).await;
    store.purge(log_id(1, 4)).await.unwrap();
    store.truncate_after(Some(log_id(1, 4))).await.unwrap();
    assert_eq!(store.get_log_state().await.unwrap().last_log_id, Some(log_id(1, 4)));
}

#[tokio::test]
async fn an_entry_differs_from_one_with_its_id_if_either_has_another_command() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    let blank = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
    append(&mut store, vec![blank(0), command(1, 1, vec![1])]).await;
    for (other, differs) in [
        (blank(0), false),
        (command(1, 0, vec![1]), true),
        (blank(1), true),
        (command(1, 1, vec![1]), false),
        (command(1, 1, vec![2]), true),
        (command(2, 1, vec![2]), false),
        (command(1, 2, vec![2]), false),
    ] {
        let other = wire::Entry::from(other);
        let expected = differs.then_some(other.log_id);
        assert_eq!(store.first_differing(std::slice::from_ref(&other)), Ok(expected), "{other:?}");
    }
}
