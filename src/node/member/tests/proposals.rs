//! Many commands as one message, on a real node: each has its outcome, once.

use kvdb_replica::raft::{Proposal, ProposalOutcome, Proposer};
use kvdb_rows::encoding;
use kvdb_rows::kv::{Command, CommandId, Effect};

use super::*;

const SOON: Duration = Duration::from_secs(20);

/// Commands in a row that change nothing, with these terms.
async fn propose(node: &Node, terms: [u64; 4]) -> Vec<ProposalOutcome> {
    let name = BucketName::parse("b").unwrap();
    let view = node.database().state().view();
    let bucket = store::bucket_id(&*view, &name).unwrap().unwrap();
    let mut prev = store::meta(&*view, bucket).unwrap().unwrap().head;
    let (sender, mut verdicts) = tokio::sync::mpsc::unbounded_channel();
    let mut proposals = Vec::new();
    for (number, term) in terms.into_iter().enumerate() {
        let id = CommandId { term, seq: (1 << 60) + number as u64 };
        let command = Command {
            bucket,
            prev,
            id,
            now: 0,
            seed: 0,
            replaced: None,
            effect: Effect::Write(Vec::new()),
        };
        prev = id;
        let (payload, sender) = (encoding::encode(&command).unwrap().into(), sender.clone());
        let done = Box::new(move |verdict| sender.send((number, verdict)).unwrap());
        proposals.push(Proposal { payload, done });
    }
    drop(sender);
    let proposer = Proposer::new(node.database().raft().raft().clone(), Handle::current());
    tokio::task::spawn_blocking(move || proposer.propose(proposals)).await.unwrap();
    let mut told = Vec::new();
    while let Some((number, verdict)) =
        tokio::time::timeout(SOON, verdicts.recv()).await.expect("an outcome")
    {
        assert_eq!(number, told.len(), "outcomes in their order, each once");
        told.push(verdict);
    }
    told
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_of_a_message_has_its_outcome() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, 1).await.remove(0);
    let name = BucketName::parse("b").unwrap();
    let first =
        node.database().create_bucket(name, PolicyPatch::default(), None).await.unwrap().revision;
    let term = node.database().raft().leadership().borrow().own_term.unwrap();

    // A command of another term is appended and changes nothing. Neither does a command that was built on it.
    let told = propose(&node, [term, term + 1, term, term]).await;
    let applied = ProposalOutcome::Applied { revision: first + 1 };
    let conflict = ProposalOutcome::Conflict;
    assert_eq!(told, [applied, conflict.clone(), conflict.clone(), conflict]);

    node.database().raft().shutdown().await.unwrap();
    let told = propose(&node, [term; 4]).await;
    assert!(told.iter().all(|verdict| matches!(verdict, ProposalOutcome::Unknown(_))), "{told:?}");
    assert_eq!(told.len(), 4);
}
