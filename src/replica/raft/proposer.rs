//! Appends commands to the log in order, and reports the outcome of each.
//!
//! An outcome is reported as a refusal only if the command was certainly not appended. If nobody can know, it
//! is unknown: a client would repeat a refused write, and an unknown one may still be applied.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use kvdb_rows::error::Error;
use kvdb_rows::failpoint;
use kvdb_rows::kv::Outcome;
use openraft::raft::WriteOption;
use tokio::runtime::Handle;

use super::state_machine::StateMachine;
use super::types::{ClientWriteError, Payload, Raft, Response, WriteResult};

/// A command to append.
pub struct Proposal {
    /// The encoded command.
    pub payload: Bytes,
    /// Called once with the outcome. It must return quickly.
    pub done: Box<dyn FnOnce(ProposalOutcome) + Send>,
}

type Done = Box<dyn FnOnce(ProposalOutcome) + Send>;

/// The outcome of a proposal.
#[derive(Clone, Debug, PartialEq)]
pub enum ProposalOutcome {
    /// Committed and applied.
    Applied {
        /// The revision of the bucket after the command.
        revision: u64,
    },
    /// Committed but without effect, because its predecessor was not the bucket's head.
    Conflict,
    /// Certainly not appended on any node.
    Refused(Error),
    /// Perhaps appended. It may be applied later, or never.
    Unknown(String),
}

/// Appends proposals in the order of the calls.
#[derive(Clone)]
pub struct Proposer {
    raft: Raft<StateMachine>,
    runtime: Handle,
    /// The runtime that serves clients. Outcomes are reported there.
    clients: Handle,
}

impl Proposer {
    /// Creates a proposer. Must be called within openraft's runtime; outcomes are reported on that of the
    /// clients.
    pub fn new(raft: Raft<StateMachine>, clients: Handle) -> Self {
        Proposer { raft, runtime: Handle::current(), clients }
    }

    /// Appends commands, and reports their outcomes through their callbacks.
    ///
    /// All go to openraft in one message. If they went one by one, openraft would begin with the first alone,
    /// and the others would need a second sync and a second round of messages.
    ///
    /// This is called on a thread of the executor, and blocks it while openraft's queue is full. The log has
    /// the commands in the order of one thread's calls, and one thread at a time runs a bucket, so the
    /// commands of a bucket stay in order.
    ///
    /// If this node lost its leadership and leads again by now, the commands are appended in the new term.
    /// `kv::apply` refuses them there, because a command names its term.
    pub fn propose(&self, proposals: Vec<Proposal>) {
        if proposals.is_empty() {
            return;
        }
        let (payloads, pending): (Vec<_>, Vec<_>) = proposals
            .into_iter()
            .map(|Proposal { payload, done }| (Payload(payload), Pending(Some(done))))
            .unzip();
        if failpoint::reach_blocking("before-proposal").is_err() {
            return;
        }
        let mut sent = Box::pin(self.raft.client_write_many(payloads, WriteOption::default()));
        // This is ready at once, unless the queue is full.
        let sent = match sent.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(sent) => sent,
            Poll::Pending => self.runtime.block_on(sent),
        };
        // After an error the pending proposals are dropped, which reports them as unknown.
        if let (Ok(results), Ok(())) = (sent, failpoint::reach_blocking("after-proposal")) {
            self.runtime.spawn(report(results, pending, self.clients.clone()));
        }
    }
}

/// Reports outcomes on the clients' runtime, all that are there in one task. Sent one by one, each would wake
/// a thread there that takes this thread's core, answers one client, and sleeps again.
async fn report<E: Send + 'static>(
    results: impl Stream<Item = Result<WriteResult, E>>,
    pending: Vec<Pending>,
    clients: Handle,
) {
    let mut results = pin!(results.ready_chunks(pending.len()));
    let mut pending = pending.into_iter();
    while let Some(results) = results.next().await {
        // `pending` must come second: at the end of a chunk, `zip` has taken one item too many from the first
        // iterator.
        let reported: Vec<_> = results.into_iter().zip(pending.by_ref()).collect();
        clients.spawn(async move {
            for (result, pending) in reported {
                // After an error `pending` is dropped, which reports it as unknown.
                if let Ok(result) = result {
                    pending.report(outcome(result));
                }
            }
        });
    }
}

/// A proposal without an outcome yet. If it is dropped, the outcome is reported as unknown.
struct Pending(Option<Done>);

impl Pending {
    fn report(mut self, outcome: ProposalOutcome) {
        if let Some(done) = self.0.take() {
            done(outcome);
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(ProposalOutcome::Unknown("the node stopped before it knew".to_owned()));
        }
    }
}

fn outcome(result: WriteResult) -> ProposalOutcome {
    match result {
        Ok(written) => match written.response {
            Response(Some(Outcome::Applied { revision })) => ProposalOutcome::Applied { revision },
            Response(Some(Outcome::Conflict)) => ProposalOutcome::Conflict,
            Response(None) => ProposalOutcome::Unknown("the entry held no command".to_owned()),
        },
        // Only this error proves that nothing was appended. The error of a discarded entry also names another
        // leader, but that entry may still be committed.
        Err(ClientWriteError::ForwardToLeader(to)) => {
            ProposalOutcome::Refused(Error::NotLeader { leader: to.leader_id })
        }
        Err(error) => ProposalOutcome::Unknown(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::channel::mpsc::unbounded;
    use openraft::errors::ForwardToLeader;

    use super::*;
    use crate::raft::types::TypeConfig;

    /// A refusal that names a leader. The tests use its id to tell the results apart.
    fn rejected(leader: u64) -> Result<WriteResult, Infallible> {
        let to: ForwardToLeader<TypeConfig> =
            ForwardToLeader { leader_id: Some(leader), ..ForwardToLeader::empty() };
        Ok(Err(ClientWriteError::ForwardToLeader(to)))
    }

    #[test]
    fn a_discarded_entry_is_unknown_because_another_leader_may_commit_it() {
        let discarded = ClientWriteError::LogEntryDiscarded(ForwardToLeader::empty());
        assert!(matches!(outcome(Err(discarded)), ProposalOutcome::Unknown(_)));
    }

    #[tokio::test]
    async fn each_proposal_gets_its_own_outcome_in_chunks_of_any_size() {
        let (results, coming) = unbounded();
        let (reports, mut outcomes) = unbounded();
        let pending = (0..9_u64).map(|proposal| {
            let reports = reports.clone();
            Pending(Some(Box::new(move |outcome| {
                reports.unbounded_send((proposal, outcome)).unwrap()
            })))
        });
        tokio::spawn(report(coming, pending.collect(), Handle::current()));
        let mut proposals = 0..9;
        for chunk in [1, 3, 2] {
            for proposal in proposals.by_ref().take(chunk) {
                results.unbounded_send(rejected(proposal)).unwrap();
            }
            for _ in 0..chunk {
                let (proposal, outcome) = outcomes.next().await.unwrap();
                let own = Error::NotLeader { leader: Some(proposal) };
                assert_eq!(outcome, ProposalOutcome::Refused(own));
            }
        }
        drop(results);
        for proposal in proposals {
            let (reported, outcome) = outcomes.next().await.unwrap();
            assert!(
                reported == proposal && matches!(outcome, ProposalOutcome::Unknown(_)),
                "{outcome:?}"
            );
        }
    }
}
