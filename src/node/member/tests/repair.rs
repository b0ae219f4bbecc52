//! Conditions that periodic tasks repair or report.

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::WatchReceiver;
use openraft::{EntryPayload, Membership};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_finishes_a_change_of_voters_that_nobody_drives() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(&dir, 3).await;
    let (raft, id) = (leader(&nodes).database().raft(), leader(&nodes).id());
    let voters = BTreeSet::from([id, id % 3 + 1]);
    let current = Arc::clone(&raft.raft().metrics().borrow_watched().membership_config);
    let peers: BTreeMap<_, _> = current.nodes().map(|(id, peer)| (*id, peer.clone())).collect();
    // Only the first of the change's two entries.
    let joint =
        Membership::new(vec![current.voter_ids().collect(), voters.clone()], peers).unwrap();
    raft.raft().append_membership(joint, EntryPayload::Blank, []).await.unwrap();
    eventually("two members", || raft.members().iter().map(|member| member.id).eq(voters.clone()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_that_is_ahead_of_the_clock_is_reported_without_its_name() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), WallClock::default());
    clock.set_ahead(HOUR_MS);
    let node = start_with_clocks(&dir, std::slice::from_ref(&clock)).await.remove(0);
    let bucket = BucketName::parse("unguessable").unwrap();
    node.database().create_bucket(bucket, PolicyPatch::default(), None).await.unwrap();
    for (ahead, is_reported) in [(HOUR_MS, false), (0, true), (HOUR_MS, false)] {
        clock.set_ahead(ahead);
        node.clock().follow();
        node.check_bucket_times().await;
        let warnings = node.status().warnings;
        assert_eq!(warnings.contains_key("time_ahead"), is_reported);
        assert!(!format!("{warnings:?}").contains("unguessable"));
    }
}
