//! Compares the nodes with each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvdb_rows::kv::{BucketMeta, DIRECTORY, store};
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;

use super::rare::{Moment, Rare};
use crate::peer::NodeId;
use crate::raft::divergence::term_changes;
use crate::raft::{RaftGroup, applied_entry, wire};
use crate::storage::State;

type Voters = BTreeSet<NodeId>;

#[derive(Default)]
pub(super) struct Observer {
    /// The leader of each term.
    pub(super) leaders: Arc<Mutex<BTreeMap<u64, NodeId>>>,
    entries: BTreeMap<u64, wire::Entry>,
    states: BTreeMap<u64, BucketMeta>,
    /// Each membership that a leader has had, with the index of its entry.
    memberships: BTreeSet<(u64, Vec<Voters>)>,
}

pub(super) fn meta(state: &State) -> BucketMeta {
    store::meta(&state.latest(), DIRECTORY).unwrap().unwrap_or_default()
}

/// The index of a node's newest membership, and its one or two sets of voters.
pub(super) fn membership(group: &RaftGroup) -> (u64, Vec<Voters>) {
    let stored = Arc::clone(&group.raft.metrics().borrow_watched().membership_config);
    (stored.log_id().map_or(0, |id| id.index), stored.membership().get_joint_config().clone())
}

/// The entries from one index up to another, as far as a node's log has them.
pub(super) fn entries(group: &RaftGroup, mut first: u64, last: u64) -> Vec<wire::Entry> {
    let (mut all, last) = (Vec::new(), last.min(*group.log.appended().borrow()));
    while first <= last {
        let (_, part) = group.log.copy_range(first, last + 1).unwrap().unwrap();
        first += part.len() as u64;
        all.extend(part);
    }
    all
}

impl Observer {
    /// The newest entry that any node has applied.
    pub(super) fn applied(&self) -> u64 {
        self.states.keys().next_back().map_or(0, |index| *index)
    }

    /// Returns true for a new term.
    pub(super) fn check_leader(&mut self, id: NodeId, group: &RaftGroup, term: u64) -> bool {
        self.memberships.insert(membership(group));
        let first = self.leaders.lock().insert(term, id);
        first.inspect(|first| assert_eq!(*first, id, "term {term} has two leaders")).is_none()
    }

    /// The situation of a node that believes that it leads a term.
    pub(super) fn moment(&self, group: &RaftGroup, state: &State, term: u64) -> Option<Moment> {
        let applied = applied_entry(&state.latest()).unwrap();
        if self.leaders.lock().keys().next_back() > Some(&term) {
            Some(Moment::DeposedLeader)
        } else if applied.is_none_or(|applied| applied.term < term) {
            Some(Moment::NewLeader)
        } else {
            (Some(membership(group).0) > applied.map(|own| own.index))
                .then_some(Moment::ChangeOfMembers)
        }
    }

    /// Returns true if these nodes could commit an entry under a membership from this index on.
    pub(super) fn is_quorum(&self, since: u64, is_among: impl Fn(NodeId) -> bool) -> bool {
        let has_majority =
            |voters: &Voters| 2 * voters.iter().filter(|id| is_among(**id)).count() > voters.len();
        self.memberships.range((since, Vec::new())..).any(|(_, sets)| sets.iter().all(has_majority))
    }

    /// Compares the entries that a node has applied since the last check, and its state, with those of the others.
    pub(super) fn check_applied(
        &mut self,
        id: NodeId,
        group: &RaftGroup,
        state: &State,
        checked: &mut u64,
    ) {
        let stopped = group.failure().or(group.divergence().borrow().clone());
        assert_eq!(stopped, None, "node {id} has stopped");
        let applied = *group.applied_index().borrow();
        if applied <= *checked {
            return;
        }
        for entry in entries(group, *checked + 1, applied) {
            let first = self.entries.entry(entry.log_id.index).or_insert_with(|| entry.clone());
            assert_eq!(*first, entry, "node {id} has applied another entry");
        }
        let first = self.states.entry(applied).or_insert_with(|| meta(state));
        assert_eq!(*first, meta(state), "node {id} has another state");
        *checked = applied;
    }

    /// Checks that a state knows on which entries its recent terms have ended and begun.
    pub(super) fn check_term_changes(&self, state: &State) {
        let recorded = term_changes(&state.latest()).unwrap();
        let Some(first) = recorded.first() else { return };
        let last = applied_entry(&state.latest()).unwrap().unwrap().index;
        let ids: Vec<_> =
            self.entries.range(first.index..=last).map(|(_, own)| own.log_id).collect();
        let changes = ids.windows(2).filter(|pair| pair[0].term != pair[1].term);
        assert_eq!(recorded, changes.flatten().copied().collect::<Vec<_>>());
        Rare::TermRecorded.note();
    }
}
