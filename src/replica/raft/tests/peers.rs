//! The nodes that a member talks to.

use std::sync::Arc;

use axum::Router;
use http::{StatusCode, Uri};
use kvdb_rows::error::Error;
use kvdb_rows::version::{FLOOR, VERSION};
use openraft::raft::TransferLeaderRequest;
use openraft::storage::RaftLogStorage;
use parking_lot::Mutex;

use super::network::Network;
use super::node::{Disk, Node, peer, timing};
use super::{a_while, until};
use crate::peer::{HELLO, Peer, PeerIdentity};
use crate::raft::types::Vote;
use crate::raft::{ProposalOutcome, Timing};

#[tokio::test(flavor = "multi_thread")]
async fn every_route_refuses_a_request_that_is_not_from_this_cluster_for_this_disk() {
    let node = Node::leader(&timing()).await;
    let senders = [
        ("c", "other secret", 1, "disk-1", StatusCode::UNAUTHORIZED),
        ("d", "secret", 1, "disk-1", StatusCode::FORBIDDEN),
        ("c", "secret", 3, "disk-1", StatusCode::FORBIDDEN),
        ("c", "secret", 1, "disk-3", StatusCode::FORBIDDEN),
    ];
    let routes = "append stream vote pre-vote transfer snapshot term inventory checkpoint";
    for route in routes.split(' ') {
        for (cluster, secret, to, disk, status) in senders {
            let sender = PeerIdentity::new(2, "disk-2".into(), Some(cluster.into()), secret);
            let request = node.post(1, &format!("/raft/{route}")).await;
            let request = request.headers(sender.headers(to, disk).unwrap());
            let response = node.connector.link.send(request).await.unwrap();
            assert_eq!(response.status(), status, "{route}: {cluster}, {secret}, {to}, {disk}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_an_older_binary_gets_neither_entries_nor_a_snapshot() {
    for is_purged in [false, true] {
        let leader = Node::leader(&timing()).await;
        let learner = leader.add(2).await;
        learner.catches_up(&leader).await;
        let before = learner.applied();
        leader.connector.identity.set_cluster_version(VERSION + 1);
        leader.fill(3, 10).await;
        if is_purged {
            leader.purge_all().await;
        }
        a_while().await;
        assert_eq!((learner.applied(), leader.group.acknowledged_by(2)), (before, Some(before)));
        leader.connector.identity.set_cluster_version(VERSION);
        learner.catches_up(&leader).await;
    }
}

/// An old voter would elect this node, or keep it in office, and then get no entries from it.
#[tokio::test(flavor = "multi_thread")]
async fn below_the_floor_a_member_with_an_older_binary_is_only_asked_for_its_version() {
    let eager = Timing { election_ms: 100, ..timing() };
    for restarted in [1, 2] {
        let leader = Node::leader(&timing()).await;
        let follower = leader.add_voter(2).await;
        let network = leader.network.clone();
        let mut disks = vec![leader.stop().await, follower.stop().await];
        let paths = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&paths);
        let old = Router::new().fallback(async move |uri: Uri| {
            seen.lock().push(uri.path().to_owned());
            [("x-kvdb-peer-version", (FLOOR - 1).to_string())]
        });
        network.routes.lock().insert(3 - restarted, old);
        let disk = disks.remove(usize::try_from(restarted).unwrap() - 1);
        let node = Node::start(restarted, &network, &eager, disk).await;
        until("it is refused", || node.connector.identity.outdated_peer().is_some()).await;
        a_while().await;
        assert!(paths.lock().iter().all(|path| path == HELLO), "{restarted}: {paths:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_learns_a_new_address() {
    let leader = Node::leader(&timing()).await;
    let learner = leader.add(2).await;
    let moved = Peer { peer_addr: "127.0.0.1:22".to_owned(), ..peer(2) };
    leader.connector.addresses.note_move(2, moved.clone());
    assert_eq!(leader.group.member(2).unwrap().peer, moved);
    assert_eq!(leader.group.members()[1].peer, moved);
    assert_eq!(leader.group.recorded_member(2).unwrap().peer, peer(2));
    leader.group.set_addresses(2, moved.clone()).await.unwrap();
    let is_known = || learner.connector.addresses.peer_addr(2).as_ref() == Some(&moved.peer_addr);
    until("the learner knows the address", is_known).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_finds_the_voters_that_store_an_entry() {
    let leader = Node::leader(&timing()).await;
    let (second, third) = (leader.add_voter(2).await, leader.add_voter(3).await);
    let _learner = leader.add(4).await;
    third.stop().await;
    assert_eq!(leader.group.probe_voters(3).await, Ok([1, 2].into()));
    assert!(second.group.probe_voters(3).await.is_err());
    let followers = leader.group.followers();
    assert_eq!(Vec::from_iter(followers.keys().copied()), [2, 3, 4]);
    assert!(followers[&2].lag == 0 && followers[&3].lag > 0, "{followers:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_resigns_follows_its_successor() {
    let leader = Node::leader(&timing()).await;
    let (second, third) = (leader.add_voter(2).await, leader.add_voter(3).await);
    third.catches_up(&leader).await;
    leader.group.resign(3).await.unwrap();
    // openraft refuses writes until a majority has responded to the new leader.
    until("the successor has a quorum", || third.group.quorum_age().is_some()).await;
    third.leads().await;
    for node in [&leader, &second] {
        node.catches_up(&third).await;
        assert_eq!(node.group.read_index().await, Err(Error::NotLeader { leader: Some(3) }));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handover_succeeds_only_if_the_chosen_voter_takes_over() {
    for winner in [2, 3] {
        let leader = Node::leader(&timing()).await;
        let voters = [leader.add_voter(2).await, leader.add_voter(3).await];
        for voter in &voters {
            voter.catches_up(&leader).await;
        }
        leader.network.held.send_replace("/raft/transfer");
        let vote = Vote::new_committed(leader.group.status().term, 1);
        let election = async {
            until("the handover has begun", || !leader.network.sizes("/raft/transfer").is_empty())
                .await;
            for voter in &voters {
                let request = TransferLeaderRequest::new(vote, winner, None);
                voter.group.raft.handle_transfer_leader(request).await.unwrap().unwrap();
            }
        };
        let (handover, ()) = tokio::join!(leader.group.transfer_leader(2), election);
        let lost = Error::Conflict("node 2 did not take over: node 3 leads".to_owned());
        assert_eq!(handover, if winner == 2 { Ok(()) } else { Err(lost) });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_shut_down_neither_leads_nor_confirms_a_leader() {
    let node = Node::start(1, &Network::default(), &timing(), Disk::new()).await;
    assert_eq!(node.group.is_founded().await, Ok(false));
    node.group.found_cluster([(1, peer(1))].into()).await.unwrap();
    node.leads().await;
    assert!(node.send(node.post(1, "/raft/term").await).await.is_ok());
    node.group.shutdown().await.unwrap();
    assert!(node.send(node.post(1, "/raft/term").await).await.is_err());
    assert!(matches!(node.group.read_index().await, Err(Error::NoLeader(_))));
    let outcome = node.propose(&node.command(Vec::new())).await;
    assert!(matches!(outcome, ProposalOutcome::Unknown(_)), "{outcome:?}");
}

/// Only a leader that has started from an old copy of its disk hears of a later victory of its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_does_not_take_back_a_later_term_that_it_has_forgotten() {
    for is_purged in [false, true] {
        let leader = Node::leader(&timing()).await;
        if is_purged {
            leader.purge_all().await;
        }
        let disk = Disk::new();
        disk.open_log().save_vote(&Vote::new_committed(9, 1)).await.unwrap();
        let _learner = Node::start(2, &leader.network, &timing(), disk).await;
        // The change may lose its leader.
        _ = leader.group.add_learner(2, peer(2)).await;
        until("the leader hears of the term", || leader.group.log.term().unwrap() >= 9).await;
        a_while().await;
        assert_ne!(leader.group.leadership().borrow().own_term, Some(9));
    }
}
