//! The reads and writes of the simulation, and the guarantees that they check.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvdb_rows::kv::{Command, CommandId, DIRECTORY, Effect, Row, Table, Write, store};
use kvdb_rows::{encoding, version};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::observer::{membership, meta};
use super::rare::Rare;
use crate::raft::{Proposal, ProposalOutcome, Proposer, RaftGroup};
use crate::storage::State;

/// The outcomes that the clients have seen.
#[derive(Default)]
pub(super) struct Outcomes {
    /// The number of each acknowledged write, by its revision.
    pub(super) acknowledged: BTreeMap<u64, u64>,
    /// The newest of those writes, with the index of the membership under which each was proposed.
    pub(super) unchecked: Vec<(Bytes, u64)>,
    /// The numbers of the writes that were refused, or were conflicts.
    rejected: BTreeSet<u64>,
    /// The last command that was proposed in each term. The next one builds on it, as in the executor.
    heads: BTreeMap<u64, CommandId>,
    /// The newest revision that a read has found.
    found: u64,
    /// The time of each successful read.
    pub(super) read_times: Vec<Duration>,
}

#[derive(Default)]
pub(super) struct Clients {
    pub(super) outcomes: Arc<Mutex<Outcomes>>,
    pub(super) writes: u64,
}

fn row(number: u64) -> Row {
    Row::named(Table::Key, &number.to_string())
}

fn has_write(state: &State, number: u64) -> bool {
    store::row(&state.latest(), DIRECTORY, &row(number)).unwrap().is_some()
}

impl Clients {
    /// Proposes so many commands together, as a turn of the executor does.
    pub(super) fn write(&mut self, group: &RaftGroup, state: &State, term: u64, commands: usize) {
        let proposals = (0..commands).map(|_| self.proposal(group, state, term)).collect();
        Proposer::new(group.raft().clone(), Handle::current()).propose(proposals);
        if commands > 1 {
            Rare::SeveralCommands.note();
        }
    }

    fn proposal(&mut self, group: &RaftGroup, state: &State, term: u64) -> Proposal {
        self.writes += 1;
        let id = CommandId { term, seq: self.writes };
        let prev = self.outcomes.lock().heads.insert(term, id).unwrap_or_else(|| meta(state).head);
        let mut writes = vec![Write { row: row(id.seq), value: Some(Bytes::new()) }];
        if store::cluster_version(&state.latest()).unwrap() < version::VERSION {
            let value = Some(version::VERSION.to_string().into());
            writes.push(Write { row: Row::cluster_version(), value });
        }
        let effect = Effect::Write(writes);
        let command = Command { bucket: DIRECTORY, prev, id, effect, ..Command::nothing() };
        let payload = Bytes::from(encoding::encode(&command).unwrap());
        let proposed = (payload.clone(), membership(group).0);
        let outcomes = Arc::clone(&self.outcomes);
        Proposal {
            payload,
            done: Box::new(move |outcome| outcomes.lock().note(id, proposed, &outcome)),
        }
    }

    /// Reads at a node that believes that it leads `term`. Some node has applied the entry `applied` already.
    ///
    /// With `asks_voters`, the read skips the choice between the two ways of confirming it. That choice is only about speed, so it must
    /// not hide a fault of the questions.
    pub(super) fn read(
        &self,
        group: RaftGroup,
        state: Arc<State>,
        term: u64,
        applied: u64,
        asks_voters: bool,
    ) {
        let outcomes = Arc::clone(&self.outcomes);
        let expected = outcomes.lock().newest_revision();
        tokio::spawn(async move {
            let begun = Instant::now();
            let confirmation = match asks_voters {
                true => group.confirmations.read_index(&group.raft).await,
                false => group.read_index().await.ok(),
            };
            let Some((index, confirmed)) = confirmation else { return };
            // A follower reads at this index, and its state may have nothing later.
            assert!(index >= applied, "a read got index {index} after {applied} was applied");
            assert!(confirmed >= term, "a read in term {term} was confirmed for term {confirmed}");
            if group.wait_applied(index).await.is_err() {
                return;
            }
            assert!(*group.applied_index().borrow() >= index, "a read did not wait for {index}");
            let (found, mut outcomes) = (meta(&state).revision, outcomes.lock());
            assert!(
                found >= expected,
                "a read found revision {found} after a client saw {expected}"
            );
            outcomes.found = outcomes.found.max(found);
            outcomes.read_times.push(begun.elapsed());
        });
    }

    /// Returns true once a write after the one of this number is acknowledged.
    pub(super) fn has_committed_after(&self, number: u64) -> bool {
        self.outcomes.lock().acknowledged.values().next_back() > Some(&number)
    }

    pub(super) fn has_all_writes(&self, state: &State) -> bool {
        self.outcomes.lock().acknowledged.values().rev().all(|number| has_write(state, *number))
    }

    pub(super) fn check_rejected(&self, state: &State) {
        for number in &self.outcomes.lock().rejected {
            assert!(!has_write(state, *number), "write {number} was rejected, and is applied");
        }
    }
}

impl Outcomes {
    fn newest_revision(&self) -> u64 {
        self.acknowledged.keys().next_back().map_or(0, |revision| *revision).max(self.found)
    }

    fn note(&mut self, id: CommandId, proposed: (Bytes, u64), outcome: &ProposalOutcome) {
        let rare = match outcome {
            ProposalOutcome::Applied { revision } => {
                let earlier = self.acknowledged.insert(*revision, id.seq);
                assert_eq!(earlier, None, "two writes got revision {revision}");
                return self.unchecked.push(proposed);
            }
            ProposalOutcome::Refused(_) => Rare::WriteRefused,
            ProposalOutcome::Conflict => Rare::WriteConflict,
            ProposalOutcome::Unknown(_) => Rare::WriteUnknown,
        };
        rare.note();
        self.heads.remove(&id.term);
        if rare != Rare::WriteUnknown {
            self.rejected.insert(id.seq);
        }
    }
}
