//! The data of a stopped node: its checks, its unapplied entries, and a new cluster on it.

use std::sync::Arc;

use kvdb_rows::encoding;
use kvdb_rows::error::Error;
use kvdb_rows::kv::{
    BucketId, BucketMeta, Command, CommandId, DIRECTORY, Effect, Get, Store, store,
};
use openraft::storage::RaftLogStorage;

use super::network::Network;
use super::node::{Disk, Node, meta, peer, row, timing};
use crate::raft::applied::read_applied;
use crate::raft::log::LogStore;
use crate::raft::types::{Entry, EntryPayload, IOFlushed, Membership, Vote, log_id};
use crate::raft::{
    Replay, WholeLog, applied_index, apply_log, check_log, check_stopped_log, found_alone,
};
use crate::storage::{Identity, StoppedState};

fn members(index: u64, ids: &[u64]) -> Entry {
    let nodes = std::collections::BTreeMap::from_iter(ids.iter().map(|id| (*id, peer(*id).into())));
    let membership = Membership::new(vec![ids.iter().copied().collect()], nodes).unwrap();
    Entry { log_id: log_id(index.min(1), index), payload: EntryPayload::Membership(membership) }
}

/// An entry that writes a row with its index as the name, if the bucket's last command is that of entry `prev`.
fn write(term: u64, index: u64, prev: u64) -> Entry {
    let prev = if prev == 0 { CommandId::default() } else { CommandId { term: 1, seq: prev } };
    // The log needs several reads for these.
    let effect = Effect::Write(vec![row(&index.to_string(), 400_000)]);
    let id = CommandId { term: 1, seq: index };
    let command = Command { bucket: DIRECTORY, prev, id, effect, ..Command::nothing() };
    let payload = EntryPayload::Normal(encoding::encode(&command).unwrap().into());
    Entry { log_id: log_id(term, index), payload }
}

/// Entries 1, 2, 5 and 6 write. Entry 3 is a conflict, and entry 7 was proposed in another term than its own.
async fn unapplied() -> (Disk, LogStore) {
    let disk = Disk::new();
    let mut log = disk.open_log();
    let mut entries = vec![members(0, &[1]), write(1, 1, 0), write(1, 2, 1), write(1, 3, 1)];
    entries.extend([members(4, &[1, 2]), write(1, 5, 2), write(1, 6, 5), write(2, 7, 6)]);
    log.append(entries, IOFlushed::noop()).await.unwrap();
    (disk, log)
}

fn written(state: &(impl Get + ?Sized)) -> Vec<u64> {
    let row = |index: &u64| store::row(state, DIRECTORY, &row(&index.to_string(), 0).row).unwrap();
    (0..10).filter(|index| row(index).is_some()).collect()
}

fn replay(disk: &Disk, log: &LogStore, range: std::ops::Range<u64>) {
    let (_, entries) = log.copy_range(range.start, range.end).unwrap().unwrap();
    Replay::new(&disk.state).unwrap().apply(&entries, |_, _, _| true).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_whole_log_has_the_same_effect_in_memory_and_on_disk() {
    let (disk, log) = unapplied().await;
    replay(&disk, &log, 0..2);
    let whole = WholeLog::replay(disk.state.view(), &log).unwrap();
    assert_eq!((whole.index, written(&*whole.view)), (7, vec![1, 2, 5, 6]));
    assert_eq!(written(&*disk.state.view()), [1]);
    for _ in 0..2 {
        assert_eq!(apply_log(&disk.state, &log), Ok(7));
    }
    let view = disk.state.view();
    assert_eq!((written(&*view), meta(&*view).head), (vec![1, 2, 5, 6], meta(&*whole.view).head));
    let (last, members) = read_applied(&*view).unwrap();
    assert_eq!((last, *members.log_id()), (Some(log_id(2, 7)), Some(log_id(1, 4))));
    assert_eq!(store::nodes(&*view), Ok(vec![1, 2]));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_entry_is_applied_behind_a_gap_or_behind_one_that_a_later_leader_has_replaced() {
    let (disk, log) = unapplied().await;
    replay(&disk, &log, 0..2);
    let replaced = Entry { log_id: log_id(2, 2), payload: EntryPayload::Blank };
    Replay::new(&disk.state).unwrap().apply(&[replaced.into()], |_, _, _| true).unwrap();
    assert_eq!(apply_log(&disk.state, &log), Ok(2));
    assert_eq!(written(&*disk.state.view()), [1]);

    let (disk, mut log) = unapplied().await;
    replay(&disk, &log, 0..3);
    log.purge(log_id(1, 3)).await.unwrap();
    assert_eq!(WholeLog::replay(disk.state.view(), &log).unwrap().index, 2);
    assert_eq!(apply_log(&disk.state, &log), Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_asks_about_each_command_with_an_effect_and_stops_before_a_refused_one() {
    for (refused, asked, last, rows) in
        [(5, vec![1, 2, 5], 4, vec![1, 2]), (7, vec![1, 2, 5, 6], 7, vec![1, 2, 5, 6])]
    {
        let (disk, mut log) = unapplied().await;
        let entries = openraft::RaftLogReader::try_get_log_entries(&mut log, ..).await.unwrap();
        let entries: Vec<_> = entries.into_iter().map(Into::into).collect();
        let mut seen = Vec::new();
        let takes = |index, command: &Command, meta: &BucketMeta| {
            assert_eq!((command.id.seq, command.prev), (index, meta.head));
            seen.push(index);
            index != refused
        };
        Replay::new(&disk.state).unwrap().apply(&entries, takes).unwrap();
        let view = disk.state.view();
        assert_eq!((seen, applied_index(&*view), written(&*view)), (asked, Ok(last), rows));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_repeats_no_term_no_index_and_no_revision_of_the_old_one() {
    // The state's last entry is of term 2. A restored state has no vote.
    for (voted, time, attempts) in [(None, 500, &[100][..]), (Some(9), 2000, &[50, 100])] {
        let (disk, mut log) = unapplied().await;
        if let Some(term) = voted {
            log.save_vote(&Vote::new(term, 2)).await.unwrap();
        }
        apply_log(&disk.state, &log).unwrap();
        let mut batch = disk.state.batch();
        batch.put_meta(DIRECTORY, BucketMeta { now: 1000, ..meta(&batch) }).unwrap();
        for (id, revision, has_moved) in [(1, 5, false), (2, 5, true), (3, 900, true)] {
            let placed = has_moved.then(Box::default);
            batch
                .put_meta(BucketId(id), BucketMeta { revision, placed, ..Default::default() })
                .unwrap();
        }
        batch.commit().unwrap();
        for index in attempts {
            found_alone(&disk.state, &log, (*index, time), 7, peer(7)).await.unwrap();
        }
        assert!(disk.state.unflushed_bytes() < 100_000, "the state is not on disk");
        let buckets = store::buckets(&*disk.state.view()).unwrap();
        let buckets = Vec::from_iter(buckets.iter().map(|(_, meta)| (meta.revision, meta.now)));
        assert_eq!(buckets, [(100, time.max(1000)), (100, 0), (100, 0), (900, 0)]);
        let begun = log.term().unwrap();
        assert!(begun > voted.unwrap_or(2));
        log.close().unwrap();

        let node = Node::start(7, &Network::default(), &timing(), disk).await;
        assert!(node.leads().await > begun);
        node.fill(1, 10).await;
        assert!(node.applied() > 100);
        assert_eq!(written(&*node.disk.state.view()), [1, 2, 5, 6]);
        assert_eq!(Vec::from_iter(node.group.members().iter().map(|member| member.id)), [7]);
    }
}

fn identity(is_member: bool, founding: bool) -> Identity {
    let cluster_id = is_member.then(|| "c".to_owned());
    Identity { node_id: 1, instance: "disk-1".into(), cluster_id, founding, cluster_version: 1 }
}

fn corrupt_part(checked: Result<(), Error>) -> &'static str {
    match checked {
        Ok(()) => "",
        Err(Error::Corrupt { what, .. }) => what,
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_refuses_a_log_a_state_and_an_identity_that_do_not_belong_together() {
    let (member, founder, new) =
        (identity(true, false), identity(false, true), identity(false, false));
    for (log_has, applied, identity, corrupt) in [
        ("nothing", 0, &new, ""),
        ("nothing", 0, &member, ""),
        ("nothing", 1, &member, "raft log"),
        ("a vote", 1, &member, ""),
        ("a vote", 0, &founder, ""),
        ("a vote", 0, &new, "IDENTITY"),
        ("an entry", 0, &new, "IDENTITY"),
        ("a purge", 5, &member, ""),
        ("a purge", 4, &member, "state"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let mut log = LogStore::open(folder.path()).unwrap();
        match log_has {
            "a vote" => log.save_vote(&Vote::new(1, 1)).await.unwrap(),
            "an entry" => log.append([members(0, &[1])], IOFlushed::noop()).await.unwrap(),
            "a purge" => log.purge(log_id(1, 5)).await.unwrap(),
            _ => {}
        }
        assert_eq!(
            corrupt_part(check_log(&log, applied, identity)),
            corrupt,
            "{log_has}, {applied}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_node_gets_the_checks_of_a_start() {
    for (has_identity, purged, corrupt) in
        [(true, 1, ""), (true, 2, "state"), (false, 1, "IDENTITY")]
    {
        let (disk, mut log) = unapplied().await;
        replay(&disk, &log, 0..2);
        log.purge(log_id(1, purged)).await.unwrap();
        log.close().unwrap();
        let Disk { state, data, folder, .. } = disk;
        if has_identity {
            data.set_identity(&identity(true, false)).unwrap();
        }
        Arc::into_inner(state).unwrap().close().unwrap();
        drop(data);
        let stopped = StoppedState::open(folder.path()).unwrap();
        assert_eq!(corrupt_part(check_stopped_log(&stopped)), corrupt);
        if has_identity {
            std::fs::remove_dir_all(stopped.data().log()).unwrap();
            assert_eq!(corrupt_part(check_stopped_log(&stopped)), "raft log");
        }
    }
}

/// The state has reached the disk with an entry of a new leader, and the log has lost that entry in a power cut.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_with_a_state_whose_last_entry_has_replaced_one_in_its_log() {
    let (disk, mut log) = unapplied().await;
    replay(&disk, &log, 0..2);
    let replaced = Entry { log_id: log_id(3, 2), payload: EntryPayload::Blank };
    Replay::new(&disk.state).unwrap().apply(&[replaced.into()], |_, _, _| true).unwrap();
    log.save_vote(&Vote::new(3, 1)).await.unwrap();
    log.close().unwrap();
    let node = Node::start(1, &Network::default(), &timing(), disk).await;
    assert_eq!(node.group.is_founded().await, Ok(true));
    node.leads().await;
    assert_eq!(written(&*node.disk.state.view()), [1]);
}
