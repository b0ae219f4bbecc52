//! The status, the notices and the marks that a replica reports to the layers above it.

use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::Error;
use kvdb_rows::kv::{DIRECTORY, Record, Row, Table, Write};
use openraft::ServerState::{Follower, Leader};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use super::node::{Node, row, timing};
use super::until;
use crate::raft::feed::{Notice, Received};
use crate::raft::status::{HeardLeader, follow_leadership, has_everything};
use crate::raft::types::{Metrics, Vote, log_id};
use crate::raft::{Leadership, ProposalOutcome, RaftStatus, applied_index, wire};

#[tokio::test(flavor = "multi_thread")]
async fn only_a_sole_voter_knows_by_itself_that_its_state_is_current() {
    let leader = Node::leader(&timing()).await;
    let learner = leader.add(2).await;
    learner.catches_up(&leader).await;
    until("the leader is current", || leader.group.has_everything()).await;
    assert_eq!(leader.group.quorum_age(), None);
    assert!(!learner.group.has_everything());
    let _voter = leader.add_voter(3).await;
    until("the leader has a quorum", || leader.group.quorum_age().is_some()).await;
    assert!(!leader.group.has_everything());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_start_of_a_leader_is_a_new_term_that_its_followers_count() {
    let leader = Node::leader(&timing()).await;
    let (first, learner) = (leader.leads().await, leader.add(2).await);
    learner.catches_up(&leader).await;
    let leader = leader.restart(&timing()).await;
    let second = leader.leads().await;
    assert!(second > first, "command IDs would repeat");
    learner.catches_up(&leader).await;
    let expected = Leadership { leader: Some(1), own_term: None, begun: 2 };
    until("the learner has seen two leaders", || *learner.group.leadership().borrow() == expected)
        .await;
    for (node, state) in [(&leader, "leader"), (&learner, "learner")] {
        let (status, last) = (node.group.status(), leader.applied());
        assert_eq!((status.state, status.leader, status.term), (state, Some(1), second));
        assert_eq!((status.applied_index, status.committed_index), (last, last));
    }
    let end = wire::LogId { term: second, index: leader.applied() };
    assert_eq!([&leader, &learner].map(|node| node.group.log_end_as_leader()), [Some(end), None]);
}

/// Such a leader cannot store the newer vote, so openraft does not report it.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_reports_the_successor_that_it_has_heard() {
    let node = Node::leader(&timing()).await;
    let (raft, term) = (node.group.raft().clone(), node.leads().await);
    let (heard, leadership) = (HeardLeader::default(), Arc::<watch::Sender<Leadership>>::default());
    tokio::spawn(follow_leadership(raft.clone(), heard.clone(), Arc::clone(&leadership)));
    for (vote, state, leader, later) in [
        (Vote::new_committed(term, 1), "leader", 1, 0),
        (Vote::new(term + 1, 2), "leader", 1, 0),
        (Vote::new_committed(term + 2, 3), "follower", 3, 2),
        (Vote::new_committed(term + 1, 2), "follower", 3, 2),
    ] {
        heard.note(vote);
        let status = RaftStatus::new(&raft.metrics().borrow_watched(), 0, &heard);
        assert_eq!((status.state, status.leader, status.term), (state, Some(leader), term + later));
        let (own_term, begun) = if later == 0 { (Some(term), 1) } else { (None, 2) };
        let expected = Leadership { leader: Some(leader), own_term, begun };
        until("the leadership is reported", || *leadership.borrow() == expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sole_voter_has_everything_only_as_the_leader_and_after_an_entry_of_its_own() {
    let node = Node::leader(&timing()).await;
    let metrics = node.group.raft().metrics().borrow_watched().clone();
    let last_applied = Some(log_id(metrics.current_term, 9));
    for (state, later, expected) in [(Leader, 0, true), (Leader, 1, false), (Follower, 0, false)] {
        let current_term = metrics.current_term + later;
        let metrics = Metrics { state, current_term, last_applied, ..metrics.clone() };
        assert_eq!(has_everything(&metrics), expected, "{state:?}, {later}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_gets_each_applied_command_once_its_state_has_it_and_no_conflict() {
    let leader = Node::leader(&timing()).await;
    let learner = leader.add(2).await;
    learner.catches_up(&leader).await;
    let mut watch = learner.group.feed().subscribe(DIRECTORY, Bytes::new(), None);
    let record = Record { version: 1, expires_at: None, content_type: None, value: "v".into() };
    let value = Some(encoding::encode(&record).unwrap().into());
    let command = leader.command(vec![Write { row: Row::named(Table::Key, "k"), value }]);
    let ProposalOutcome::Applied { revision } = leader.propose(&command).await else { panic!() };
    let index = leader.applied();
    watch.ready().await;
    assert_eq!(learner.meta().revision, revision);
    assert_eq!(leader.propose(&command).await, ProposalOutcome::Conflict);
    learner.catches_up(&leader).await;
    let Received::Notice(notice) = watch.receive() else { panic!("no notice") };
    let Notice::Command { after, .. } = &*notice else { panic!("{notice:?}") };
    assert_eq!((after.head, after.revision, after.next), (command.id, revision, index + 1));
    assert!(matches!(watch.receive(), Received::Nothing));
}

#[tokio::test(flavor = "multi_thread")]
async fn all_members_keep_their_state_at_a_mark_until_it_is_forgotten() {
    let leader = Node::leader(&timing()).await;
    let learner = leader.add(2).await;
    let mark = leader.group.scrub_marker().await.unwrap();
    assert!(leader.group.sample_at(mark + 2).is_none());
    leader.group.append_nothing().await.unwrap();
    leader.write(row("later", 1)).await;
    leader.fill(1, 1).await;
    learner.catches_up(&leader).await;
    assert_eq!(applied_index(&*leader.group.sample_at(u64::MAX).unwrap()), Ok(mark + 2));
    for node in [&leader, &learner] {
        node.group.forget_marked(mark - 1);
        let marked = node.group.marked().borrow().clone().unwrap();
        assert_eq!((marked.index, applied_index(&*marked.view)), (mark, Ok(mark)));
        node.group.forget_marked(mark);
        assert!(node.group.marked().borrow().is_none());
    }
    assert_eq!(learner.group.scrub_marker().await, Err(Error::NotLeader { leader: Some(1) }));
}
