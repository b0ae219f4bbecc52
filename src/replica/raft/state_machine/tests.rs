//! The batches, the marks and the checkpoints of a state machine without Raft.

use std::collections::BTreeSet;

use kvdb_rows::kv::{DIRECTORY, Effect, Row, Table, Write, store};
use tempfile::TempDir;

use super::*;
use crate::peer::Peer;
use crate::raft::types::log_id;
use crate::storage::{DataDir, Tuning};

fn open() -> (StateMachine, (DataDir, TempDir)) {
    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::open(dir.path()).unwrap();
    let state = Arc::new(State::open(&data, Tuning::default()).unwrap());
    (StateMachine::new(state, Arc::new(|_| Ok(()))).unwrap(), (data, dir))
}

/// A command of at least this size, which has no effect.
fn command(bytes: usize) -> EntryPayload {
    let write = Write { row: Row::named(Table::Key, "k"), value: Some(vec![0; bytes].into()) };
    let command = Command { effect: Effect::Write(vec![write]), ..Command::nothing() };
    EntryPayload::Normal(encoding::encode(&command).unwrap().into())
}

/// Applies entries from index 1 on, which are all there at once. Returns the last index of each batch.
async fn apply(machine: &mut StateMachine, payloads: Vec<EntryPayload>) -> Vec<u64> {
    let (applied, mut ends) = (machine.applied(), BTreeSet::new());
    let entries = (1..).zip(payloads).map(|(index, payload)| {
        ends.insert(*applied.borrow());
        Ok((Entry { log_id: log_id(1, index), payload }, None))
    });
    machine.apply(futures::stream::iter(entries)).await.unwrap();
    ends.insert(*applied.borrow());
    ends.into_iter().skip(1).collect()
}

#[tokio::test]
async fn a_batch_takes_the_entries_that_are_there_up_to_its_limits() {
    for (count, bytes, ends) in [(4100, 1, [4096, 4100]), (6, 1 << 20, [4, 6])] {
        let (mut machine, _files) = open();
        assert_eq!(apply(&mut machine, vec![command(bytes); count]).await, ends);
        assert_eq!(machine.applied_log_id(), Ok(Some(log_id(1, count as u64))));
        assert!(machine.apply_timer().last().is_some());
    }
}

#[tokio::test]
async fn a_restarted_state_machine_knows_the_last_entry_that_a_leader_must_have() {
    let (mut machine, _files) = open();
    apply(&mut machine, vec![command(1); 2]).await;
    let restarted = StateMachine::new(machine.state, machine.before_version).unwrap();
    assert_eq!(*restarted.applied().borrow(), 2);
    assert_eq!(*restarted.divergence.applied.lock(), Some(log_id(1, 2).into()));
}

#[tokio::test]
async fn the_views_at_a_mark_and_at_a_sample_have_exactly_the_entries_up_to_it() {
    let (mut machine, _files) = open();
    let mut payloads = vec![command(1); 6];
    payloads[1] = EntryPayload::Normal(scrub_marker());
    machine.sample.0.store(4, Ordering::Relaxed);
    assert_eq!(apply(&mut machine, payloads).await, [2, 4, 6]);
    let marked = machine.marked().borrow().clone().unwrap();
    assert_eq!((marked.index, applied_index(&*marked.view)), (2, Ok(2)));
    assert_eq!(applied_index(&*machine.sample.1.lock().clone().unwrap()), Ok(4));
}

#[tokio::test]
async fn the_state_records_the_data_directory_of_each_member() {
    let (mut machine, _files) = open();
    let peer =
        Peer { peer_addr: String::new(), url: String::new(), instance: "first disk".to_owned() };
    let nodes = std::collections::BTreeMap::from([(7, Arc::new(peer))]);
    apply(
        &mut machine,
        vec![EntryPayload::Membership(Membership::new(vec![[7].into()], nodes).unwrap())],
    )
    .await;
    assert_eq!(
        store::row(&machine.state.latest(), DIRECTORY, &Row::node(7)),
        Ok(Some("first disk".into()))
    );
}

#[tokio::test]
async fn a_checkpoint_is_kept_unless_the_state_is_empty_or_the_disk_is_full() {
    let (mut machine, _files) = open();
    assert!(machine.get_current_snapshot().await.unwrap().is_none());
    apply(&mut machine, vec![command(1); 2]).await;
    for log_bytes in [None, Some(1 << 20)] {
        machine.save_space(log_bytes);
        assert!(machine.snapshot.lock().is_none());
        assert_eq!(machine.compaction().saves_space(), log_bytes.is_some());
        let current = machine.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(last_index(&current.meta), 2);
        assert_eq!(machine.snapshot.lock().is_some(), log_bytes.is_none());
    }
}

#[tokio::test]
async fn an_installed_snapshot_is_announced_like_applied_entries() {
    let ((mut leader, _files), (mut follower, _other_files)) = (open(), open());
    apply(&mut leader, vec![command(1); 3]).await;
    let Snapshot { meta, snapshot } = leader.build_checkpoint().await.unwrap();
    leader.snapshot.lock().take();
    follower.install_snapshot(&meta, snapshot).await.unwrap();
    assert_eq!((*follower.applied().borrow(), applied_index(&*follower.state.view())), (3, Ok(3)));
    assert_eq!(*follower.divergence.applied.lock(), Some(log_id(1, 3).into()));
    assert_eq!([2, 3].map(|index| follower.compaction().has_log_after(index)), [false, true]);
}

/// openraft applies nothing while it waits for a checkpoint.
#[tokio::test]
async fn there_is_a_checkpoint_to_send_soon_after_a_snapshot_was_installed() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let data = dirs.each_ref().map(|dir| DataDir::open(dir.path()).unwrap());
    let [mut leader, mut follower] = data.each_ref().map(|data| {
        let state = State::open(data, Tuning::default()).unwrap();
        StateMachine::new(Arc::new(state), Arc::new(|_| Ok(()))).unwrap()
    });
    let entry = Entry { log_id: log_id(1, 1), payload: EntryPayload::Blank };
    leader.apply(futures::stream::iter([Ok((entry, None))])).await.unwrap();
    let Snapshot { meta, snapshot } = leader.build_checkpoint().await.unwrap();
    leader.snapshot.lock().take();
    follower.install_snapshot(&meta, snapshot).await.unwrap();
    let taken = async {
        while follower.snapshot.lock().is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), taken).await.unwrap();
    let current = follower.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(current.meta.last_log_id, meta.last_log_id);
}

#[tokio::test]
async fn a_checkpoint_is_not_sent_once_the_log_after_it_is_purged() {
    let (mut machine, _files) = open();
    apply(&mut machine, vec![command(1); 2]).await;
    machine.build_checkpoint().await.unwrap();
    let entry = Entry { log_id: log_id(1, 3), payload: EntryPayload::Blank };
    machine.apply(futures::stream::iter([Ok((entry, None))])).await.unwrap();
    for purged in [2, 3] {
        machine.compaction().force_purge(purged);
        let current = machine.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(last_index(&current.meta), purged);
    }
}
