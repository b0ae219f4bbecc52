//! What a replica tells the layers above it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::Error;
use kvdb_rows::kv::{DIRECTORY, Record, Row, Table, Write};

use super::node::{Node, row, timing};
use super::until;
use crate::raft::types::Vote;
use crate::raft::{Leadership, Notice, ProposalOutcome, Received, applied_index, wire};

#[tokio::test(flavor = "multi_thread")]
async fn only_a_sole_voter_knows_by_itself_that_its_state_is_current() {
    let leader = Node::leader(&timing()).await;
    let learner = leader.add(2).await;
    learner.catches_up(&leader).await;
    assert_eq!((leader.group.state_age(), leader.group.quorum_age()), (Some(Duration::ZERO), None));
    assert_eq!(learner.group.state_age(), None);
    learner.group.note_current(Instant::now() - Duration::from_secs(3));
    assert!(learner.group.state_age() >= Some(Duration::from_secs(3)));
    let _voter = leader.add_voter(3).await;
    until("the leader has a quorum", || leader.group.quorum_age().is_some()).await;
    assert_eq!(leader.group.state_age(), None);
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

#[test]
fn a_leader_whose_disk_hangs_reports_the_successor_that_it_has_heard() {
    use crate::raft::RaftStatus;
    use crate::raft::status::HeardLeader;
    use crate::raft::types::Metrics;

    let metrics = Metrics {
        state: openraft::ServerState::Leader,
        current_term: 5,
        current_leader: Some(1),
        ..Metrics::new_initial(1)
    };
    let heard = HeardLeader::default();
    for (vote, expected) in [
        (Vote::new_committed(5, 1), ("leader", Some(1), 5)),
        (Vote::new(6, 2), ("leader", Some(1), 5)),
        (Vote::new_committed(7, 3), ("follower", Some(3), 7)),
        (Vote::new_committed(6, 2), ("follower", Some(3), 7)),
    ] {
        heard.note(vote);
        let status = RaftStatus::new(&metrics, 0, &heard);
        assert_eq!((status.state, status.leader, status.term), expected, "{vote}");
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
