//! Members that get the leader's state instead of its entries.

use std::path::Path;

use bytes::Bytes;
use kvdb_rows::error::Error;
use kvdb_rows::kv::{DIRECTORY, Store, store};
use kvdb_rows::version::VERSION;

use super::node::{Node, row, timing, version_row};
use super::{a_while, until};
use crate::raft::applied::check_position;
use crate::raft::feed::{Notice, Received};
use crate::raft::replication::CHECKPOINT;
use crate::raft::types::Snapshot;

const SNAPSHOT: &str = "/raft/snapshot";

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_gets_a_snapshot_and_then_the_log_and_keeps_both_across_a_restart() {
    let leader = Node::leader(&timing()).await;
    leader.write(version_row(VERSION)).await;
    leader.fill(3, 300_000).await;
    leader.purge_all().await;
    let purged = leader.applied();
    leader.network.held.send_replace(SNAPSHOT);
    let learner = leader.add(2).await;
    let mut watch = learner.group.feed().subscribe(DIRECTORY, Bytes::new(), None);
    leader.network.held.send_replace("");
    leader.fill(3, 10).await;
    learner.catches_up(&leader).await;
    assert_eq!(leader.network.sizes(SNAPSHOT).len(), 1);
    assert_eq!(*learner.disk.versions.lock(), [VERSION]);
    assert!(
        matches!(watch.receive(), Received::Notice(notice) if matches!(*notice, Notice::Gap(_))),
        "a watch must learn that it has missed commands"
    );
    until("the snapshot is reported", || learner.group.status().purged_index == purged).await;

    let learner = learner.restart(&timing()).await;
    leader.fill(1, 10).await;
    learner.catches_up(&leader).await;
    assert_eq!(learner.group.members(), leader.group.members());
    assert_eq!(leader.network.sizes(SNAPSHOT).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_transfer_leaves_out_the_tables_that_have_arrived() {
    let leader = Node::leader(&timing()).await;
    leader.fill(1, 500_000).await;
    leader.purge_all().await;
    *leader.network.lost_response.lock() = Some(SNAPSHOT);
    let snapshots = || {
        Vec::from_iter(
            std::fs::read_dir(leader.disk.data.snapshots()).unwrap().map(|own| own.unwrap().path()),
        )
    };
    let before = snapshots();
    let learner = leader.add(2).await;
    learner.catches_up(&leader).await;
    let sizes = leader.network.sizes(SNAPSHOT);
    assert!(sizes[0] > 500_000 && sizes[1] < 250_000, "{sizes:?}");
    assert_eq!(snapshots(), before, "the snapshot is not taken for damaged");
    leader.fill(1, 10).await;
    let kept = || std::fs::read_dir(learner.disk.data.incoming()).unwrap().count();
    until("the received files are deleted", || kept() == 0).await;
}

/// Changes a file of a checkpoint, but not the state's file to which it is a hard link.
fn rewrite(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(path).unwrap();
    change(&mut bytes);
    std::fs::remove_file(path).unwrap();
    std::fs::write(path, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_replaces_a_snapshot_that_is_damaged_or_gone() {
    let damages: [fn(&Path); 5] = [
        |file| rewrite(file, |bytes| *bytes.iter_mut().nth_back(2).unwrap() ^= 1),
        |file| {
            rewrite(file, |bytes| {
                bytes.iter_mut().skip(10).step_by(100_000).for_each(|byte| *byte ^= 1)
            })
        },
        |file| rewrite(file, |bytes| bytes.truncate(bytes.len() / 2)),
        |file| std::fs::remove_file(file).unwrap(),
        |file| std::fs::remove_dir_all(file.parent().unwrap()).unwrap(),
    ];
    let files =
        |folder: &Path| std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    for (name, damage) in
        [".sst", "MANIFEST", "CURRENT"].iter().flat_map(|name| damages.map(|own| (name, own)))
    {
        let leader = Node::leader(&timing()).await;
        leader.fill(1, 500_000).await;
        leader.purge_all().await;
        let checkpoint = files(&leader.disk.data.snapshots()).max().unwrap();
        let named = files(&checkpoint).filter(|file| file.to_string_lossy().contains(name));
        damage(&named.max_by_key(|file| file.metadata().unwrap().len()).unwrap());
        leader.add(2).await.catches_up(&leader).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_leader_gives_its_state_to_nobody() {
    let leader = Node::leader(&timing()).await;
    leader.purge_all().await;
    leader.group.keep_state_back(true);
    let learner = leader.add(2).await;
    assert!(learner.checkpoint_of(1).await.unwrap_err().to_string().contains("corrupt"));
    a_while().await;
    assert_eq!((learner.applied(), leader.network.sizes(SNAPSHOT)), (0, vec![]));
    leader.group.keep_state_back(false);
    learner.catches_up(&leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_member_takes_no_entries_until_it_has_a_new_state() {
    let leader = Node::leader(&timing()).await;
    let learner = leader.add(2).await;
    leader.write(row("damaged", 10)).await;
    learner.catches_up(&leader).await;
    let mut batch = learner.disk.state.batch();
    batch.put(row("damaged", 0).row.encode(DIRECTORY), "wrong".into());
    batch.commit().unwrap();
    assert!(store::verify(&*learner.disk.state.view()).is_err());

    // Nothing is written meanwhile, so the checkpoint is only newer if the leader sees to that.
    let last = learner.replace_state(learner.checkpoint_of(1)).await.unwrap();
    assert_eq!((last, learner.applied()), (leader.applied(), last));
    learner.catches_up(&leader).await;
    let download = learner.send(learner.post(1, CHECKPOINT).await).await.unwrap();
    assert!(leader.group.holds_log(u64::MAX), "the log must be kept during a download");
    drop(download);
    learner.catches_up(&leader).await;
    let last = learner.applied();

    let failure = async {
        a_while().await;
        leader.fill(1, 10).await;
        a_while().await;
        assert!(*learner.group.log.appended().borrow() <= last, "it has taken an entry");
        assert!(leader.send(leader.post(2, "/raft/term").await).await.is_err());
        Err(Error::Io("the download broke off".to_owned()))
    };
    assert!(matches!(learner.replace_state(failure).await, Err(Error::Io(_))));
    learner.catches_up(&leader).await;
    assert!(leader.checkpoint_of(2).await.is_err(), "only a leader has every commit");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_of_an_earlier_term_replaces_no_state() {
    let leader = Node::leader(&timing()).await;
    let learner = leader.add(2).await;
    let outdated = learner.checkpoint_of(1).await;
    let leader = leader.restart(&timing()).await;
    leader.leads().await;
    learner.catches_up(&leader).await;
    let replaced = learner.replace_state(async { outdated }).await;
    assert!(matches!(replaced, Err(Error::NoLeader(_))), "{replaced:?}");
}

/// A leader with the same identity and another history is what a start from an old copy produces.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_lacks_an_applied_entry_is_refused() {
    // With more entries, the snapshot's last one contradicts nothing, and only its changes of term do.
    for entries in [0, 30] {
        let leader = Node::leader(&timing()).await;
        let learner = leader.add(2).await;
        leader.fill(20, 10).await;
        learner.catches_up(&leader).await;

        let other = Node::leader(&timing()).await;
        if entries > 0 {
            other.write(version_row(VERSION)).await;
        }
        let other = other.restart(&timing()).await;
        other.leads().await;
        other.fill(entries, 10).await;
        let snapshot = other.checkpoint_of(1).await.unwrap();

        let refused = leader.send(leader.post(2, SNAPSHOT).await.body(snapshot)).await.unwrap_err();
        assert!(refused.to_string().contains("another history"), "{refused}");
        assert!(learner.group.divergence().borrow().is_some());
        assert_eq!(learner.meta(), leader.meta());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_stops_rather_than_store_a_version_for_which_it_cannot_prepare() {
    for is_in_snapshot in [false, true] {
        let leader = Node::leader(&timing()).await;
        let before = leader.meta();
        if is_in_snapshot {
            let mut batch = leader.disk.state.batch();
            let command = leader.command(vec![version_row(100)]);
            kvdb_rows::kv::apply(&mut batch, command.id.term, leader.applied(), &command).unwrap();
            batch.commit().unwrap();
            leader.purge_all().await;
            let learner = leader.add(2).await;
            until("the learner stops", || learner.group.failure().is_some()).await;
            assert_eq!(store::cluster_version(&*learner.disk.state.view()), Ok(1));
        } else {
            leader.propose(&leader.command(vec![version_row(100)])).await;
            until("the leader stops", || leader.group.failure().is_some()).await;
            assert_eq!(leader.meta(), before);
            until("nobody leads", || leader.group.leadership().borrow().own_term.is_none()).await;
            assert_eq!(leader.group.status().leader, None);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn under_writes_each_checkpoint_has_its_true_position_and_serves_its_receiver() {
    let leader = Node::leader(&timing()).await;
    let writes = async {
        loop {
            leader.fill(1, 100).await;
        }
    };
    let transfers = async {
        for _ in 0..5 {
            let Snapshot { meta, snapshot } =
                leader.group.state_machine.build_checkpoint().await.unwrap();
            assert_eq!(check_position(&*snapshot.view().unwrap(), &meta), Ok(()));
        }
        leader.purge_all().await;
        let learner = leader.add(2).await;
        let joined = leader.applied();
        until("the learner has joined", || learner.applied() >= joined).await;
        let last = learner.replace_state(learner.checkpoint_of(1)).await.unwrap();
        assert!(last > joined && learner.applied() >= last);
        learner
    };
    let learner = tokio::select! { learner = transfers => learner, never = writes => never };
    leader.group.append_nothing().await.unwrap();
    learner.catches_up(&leader).await;
}
