//! The clients of the simulation, and the guarantees that they check.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::kv::{BucketMeta, Command, CommandId, DIRECTORY, Effect, Row, Table, Write, store};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::peer::NodeId;
use crate::raft::{Proposal, ProposalOutcome, Proposer, RaftGroup, wire};
use crate::storage::State;

#[derive(Default)]
pub(super) struct Observer {
    /// The number of each acknowledged write, by its revision.
    pub(super) acknowledged: Arc<Mutex<BTreeMap<u64, u64>>>,
    pub(super) writes: u64,
    /// The last command that was proposed in each term. The next one builds on it, as in the executor.
    heads: Arc<Mutex<BTreeMap<u64, CommandId>>>,
    leaders: BTreeMap<u64, NodeId>,
    entries: BTreeMap<u64, wire::Entry>,
    states: BTreeMap<u64, BucketMeta>,
}

fn meta(state: &State) -> BucketMeta {
    store::meta(&state.latest(), DIRECTORY).unwrap().unwrap()
}

fn row(number: u64) -> Row {
    Row::named(Table::Key, &number.to_string())
}

impl Observer {
    pub(super) fn write(&mut self, group: &RaftGroup, state: &State, term: u64) {
        self.writes += 1;
        let id = CommandId { term, seq: self.writes };
        let prev = self.heads.lock().insert(term, id).unwrap_or_else(|| meta(state).head);
        let effect = Effect::Write(vec![Write { row: row(id.seq), value: Some(Bytes::new()) }]);
        let command = Command { bucket: DIRECTORY, prev, id, effect, ..Command::nothing() };
        let (acknowledged, heads) = (Arc::clone(&self.acknowledged), Arc::clone(&self.heads));
        let done = Box::new(move |outcome| match outcome {
            ProposalOutcome::Applied { revision } => {
                assert_eq!(
                    acknowledged.lock().insert(revision, id.seq),
                    None,
                    "two writes got revision {revision}"
                );
            }
            _ => _ = heads.lock().remove(&term),
        });
        let payload = encoding::encode(&command).unwrap().into();
        Proposer::new(group.raft().clone(), Handle::current())
            .propose(vec![Proposal { payload, done }]);
    }

    pub(super) fn read(&self, group: RaftGroup, state: Arc<State>) {
        let expected =
            self.acknowledged.lock().last_key_value().map_or(0, |(revision, _)| *revision);
        tokio::spawn(async move {
            if let Ok((index, term)) = group.read_index().await
                && group.wait_applied(index).await.is_ok()
            {
                let found = meta(&state).revision;
                assert!(
                    found >= expected,
                    "a read in term {term} found revision {found} after {expected} was acknowledged"
                );
            }
        });
    }

    /// Returns true for a new term.
    pub(super) fn check_leader(&mut self, id: NodeId, term: u64) -> bool {
        self.leaders
            .insert(term, id)
            .inspect(|first| assert_eq!(*first, id, "term {term} has two leaders"))
            .is_none()
    }

    /// Compares the entries that a node has applied since the last check, and its state, with those of the others.
    pub(super) fn check_applied(
        &mut self,
        id: NodeId,
        group: &RaftGroup,
        state: &State,
        checked: &mut u64,
    ) {
        assert_eq!(
            group.failure().or(group.divergence().borrow().clone()),
            None,
            "node {id} has stopped"
        );
        let applied = *group.applied_index().borrow();
        if applied > *checked {
            for entry in group.log.copy_range(*checked + 1, applied + 1).unwrap().unwrap().1 {
                let first = self.entries.entry(entry.log_id.index).or_insert_with(|| entry.clone());
                assert_eq!(*first, entry, "node {id} has applied another entry");
            }
            assert_eq!(
                *self.states.entry(applied).or_insert_with(|| meta(state)),
                meta(state),
                "node {id} has another state"
            );
            *checked = applied;
        }
    }

    pub(super) fn has_all_writes(&self, state: &State) -> bool {
        self.acknowledged
            .lock()
            .values()
            .rev()
            .all(|number| store::row(&state.latest(), DIRECTORY, &row(*number)).unwrap().is_some())
    }
}
