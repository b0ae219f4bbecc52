//! The log stays short, and keeps what somebody needs.

use std::collections::BTreeSet;
use std::time::Duration;

use super::node::{Node, timing};
use super::{a_while, until};
use crate::raft::Timing;
use crate::raft::compaction::HoldLimit;

fn short_log() -> Timing {
    Timing { snapshot_entries: 10, keep_entries: 5, ..timing() }
}

/// Writes until the log is purged up to an index. A purge is only considered when an entry is applied.
async fn write_until_purged(node: &Node, index: u64, bytes: usize) {
    for _ in 0..5000 {
        if node.group.status().purged_index >= index {
            return;
        }
        node.fill(1, bytes).await;
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    panic!("the log is not purged up to {index}: {:?}", node.group.status());
}

/// Adds a learner that needs a snapshot, and holds up its transfer.
async fn begin_transfer(leader: &Node) -> Node {
    leader.purge_all().await;
    leader.network.held.send_replace("/raft/snapshot");
    let learner = leader.add(2).await;
    until("the transfer begins", || !leader.network.sizes("/raft/snapshot").is_empty()).await;
    learner
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_purged_by_its_entries_except_for_those_that_stay() {
    let leader = Node::leader(&short_log()).await;
    write_until_purged(&leader, 20, 10).await;
    let keeps_five = || {
        let status = leader.group.status();
        status.snapshot_index - status.purged_index == 5
    };
    until("five entries stay behind the snapshot", keeps_five).await;
    a_while().await;
    let snapshot = leader.group.status().snapshot_index;
    let mut snapshots = BTreeSet::new();
    for _ in 0..20 {
        leader.fill(1, 10).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
        snapshots.insert(leader.group.status().snapshot_index);
    }
    assert!(snapshots.range(snapshot + 1..).count() <= 4, "{snapshots:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_purged_by_its_bytes_also_those_from_before_a_restart() {
    let leader = Node::leader(&timing()).await;
    leader.fill(20, 10_000).await;
    let leader = leader.restart(&Timing { log_bytes: 100_000, ..timing() }).await;
    leader.leads().await;
    until("the log is purged", || leader.group.status().purged_index > 10).await;
    assert!(leader.group.status().purged_index < 22, "half of the limit stays");
    write_until_purged(&leader, leader.applied(), 10_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nearly_full_disk_shortens_the_log_at_once() {
    let leader = Node::leader(&timing()).await;
    let leader = leader.restart(&Timing { log_bytes: 1 << 20, ..timing() }).await;
    leader.leads().await;
    leader.fill(20, 10_000).await;
    leader.group.save_space(Some(50_000));
    until("the log is purged", || leader.group.status().purged_index > 15).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_kept_for_the_backup_from_each_start() {
    let timing = Timing { has_backup: true, ..short_log() };
    let leader = Node::leader(&timing).await;
    leader.fill(20, 10).await;
    let leader = leader.restart(&timing).await;
    leader.leads().await;
    leader.fill(20, 10).await;
    until("a snapshot is taken", || leader.group.status().snapshot_index > 30).await;
    a_while().await;
    assert_eq!(leader.group.status().purged_index, 0);
    leader.group.hold_for_backup(Some(12));
    assert_eq!([12, 13].map(|index| leader.group.holds_log(index)), [false, true]);
    write_until_purged(&leader, 12, 10).await;
    assert_eq!(leader.group.status().purged_index, 12);
    leader.group.hold_for_backup(None);
    write_until_purged(&leader, 13, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_kept_for_a_follower_from_its_snapshot_until_it_has_caught_up() {
    let leader = Node::leader(&short_log()).await;
    let learner = begin_transfer(&leader).await;
    let held = leader.group.state_machine.compaction().oldest_hold().unwrap();
    leader.fill(30, 10).await;
    leader.network.held.send_replace("/raft/stream");
    until("the snapshot is installed", || learner.applied() >= held).await;
    leader.fill(30, 10).await;
    a_while().await;
    assert!(leader.group.status().purged_index <= learner.applied());
    leader.network.held.send_replace("");
    learner.catches_up(&leader).await;
    assert_eq!(leader.network.sizes("/raft/snapshot").len(), 1);
    until("the hold ends", || !leader.group.holds_log(u64::MAX)).await;
    write_until_purged(&leader, leader.applied(), 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operators_purge_ends_a_hold_and_leaves_no_older_checkpoint() {
    let leader = Node::leader(&timing()).await;
    let learner = begin_transfer(&leader).await;
    leader.fill(3, 10).await;
    let upto = leader.applied() - 1;
    leader.group.purge(upto).await.unwrap();
    assert_eq!(leader.group.lost_hold(), Some((2, HoldLimit::Operator)));
    leader.network.held.send_replace("");
    until("the log is purged", || leader.group.status().purged_index == upto).await;
    learner.catches_up(&leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_ends_before_the_log_fills_the_disk_and_its_follower_gets_a_newer_snapshot() {
    let leader = Node::leader(&Timing { log_bytes: 50_000, ..timing() }).await;
    let learner = begin_transfer(&leader).await;
    leader.fill(10, 10_000).await;
    assert_eq!(leader.group.lost_hold(), None);
    leader.group.note_free_space(1000);
    leader.fill(1, 10).await;
    until("the hold ends", || leader.group.lost_hold() == Some((2, HoldLimit::Disk))).await;
    leader.network.held.send_replace("");
    learner.catches_up(&leader).await;
    until("the loss is forgotten", || leader.group.lost_hold().is_none()).await;
}
