//! Changes of the members and handovers. Each must have done what its result says.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvdb_rows::error::{Error, Result};

use super::cluster::Cluster;
use super::observer::membership;
use super::rare::Rare;
use crate::peer::{NodeId, Peer};
use crate::raft::RaftGroup;
use crate::raft::applied::read_applied;
use crate::storage::State;

/// Every change has a result within this many milliseconds, unless its node ends.
const RESULT_TIME: u64 = 30_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Add(NodeId),
    Promote(NodeId),
    /// The first node takes the place of the second, which had its address.
    Succeed(NodeId, NodeId),
    Remove(NodeId),
    HandOver(NodeId),
    /// Completes a change that an earlier leader has begun.
    Finish,
}

/// The members, each with true if it votes.
type Roles = BTreeMap<NodeId, bool>;

/// The term and the members of a leader that has committed its membership.
fn settled(group: &RaftGroup) -> Option<(u64, Roles)> {
    let ((index, sets), term) = (membership(group), group.leadership.borrow().own_term?);
    let roles = group.members().into_iter().map(|member| (member.id, member.voter)).collect();
    (sets.len() == 1 && index <= *group.applied_index().borrow()).then_some((term, roles))
}

/// The members in a node's state, which are committed.
pub(super) fn applied_roles(state: &State) -> Roles {
    let (_, stored) = read_applied(&*state.view()).unwrap();
    stored.nodes().map(|(id, _)| (*id, stored.voter_ids().any(|voter| voter == *id))).collect()
}

impl Change {
    async fn make(self, group: &RaftGroup, peer: Option<Peer>) -> Result<()> {
        match self {
            Change::Add(id) => group.add_learner(id, peer.unwrap()).await,
            Change::Promote(id) => group.promote(id, Duration::from_secs(2)).await,
            Change::Succeed(id, _) => group.promote_successor(id).await,
            Change::Remove(id) => group.remove(id).await,
            Change::HandOver(id) => group.transfer_leader(id).await,
            Change::Finish => {
                group.finish_change().await;
                Ok(())
            }
        }
    }

    fn is_done(self, roles: &Roles, has_led: impl Fn(NodeId) -> bool) -> bool {
        match self {
            Change::Add(id) => roles.contains_key(&id),
            Change::Promote(id) => roles.get(&id) == Some(&true),
            Change::Succeed(id, gone) => {
                roles.get(&id) == Some(&true) && !roles.contains_key(&gone)
            }
            Change::Remove(id) => !roles.contains_key(&id),
            Change::HandOver(id) => has_led(id),
            Change::Finish => true,
        }
    }
}

impl Cluster {
    /// Begins a change at a node. The cell gets its result.
    pub(super) fn begin_change(&self, at: NodeId, change: Change) -> Arc<OnceLock<Result<()>>> {
        self.trace(format_args!("fault: node {at} is asked to {change:?}"));
        let cell = Arc::<OnceLock<_>>::default();
        let peer = if let Change::Add(id) = change { Some(self.peer(id)) } else { None };
        let (own_cell, changes, leaders) =
            (Arc::clone(&cell), Arc::clone(&self.changes), Arc::clone(&self.observer.leaders));
        let state = Arc::clone(self.state(at));
        self.spawn(at, async move |group| {
            let number = changes.begun.fetch_add(1, Ordering::Relaxed);
            let is_alone = number == changes.ended.load(Ordering::Relaxed);
            let (before, term) = (settled(&group), group.log.term().unwrap_or(0));
            if group.leadership.borrow().own_term.is_some() && membership(&group).1.len() > 1 {
                Rare::ChangeInterrupted.note();
            }
            let result = change.make(&group, peer).await;
            changes.ended.fetch_add(1, Ordering::Relaxed);
            let is_alone = is_alone && changes.begun.load(Ordering::Relaxed) == number + 1;
            match &result {
                Ok(()) => {
                    let has_led =
                        |id| leaders.lock().range(term..).any(|(_, leader)| *leader == id);
                    let roles = applied_roles(&state);
                    assert!(
                        change.is_done(&roles, has_led),
                        "{change:?} has succeeded, and node {at} has {roles:?}"
                    );
                    if matches!(change, Change::HandOver(id) if id != at) {
                        Rare::HandedOver.note();
                    }
                }
                Err(Error::Unknown(_)) => {}
                Err(error) => {
                    if let Some((before, after)) = before
                        .zip(settled(&group))
                        .filter(|(one, other)| is_alone && one.0 == other.0)
                    {
                        assert_eq!(before, after, "{change:?} was refused: {error}");
                        Rare::ChangeRefused.note();
                    }
                }
            }
            own_cell.get_or_init(|| result);
        });
        cell
    }

    /// Makes a change at a node, and returns its result.
    pub(super) fn change_at(&mut self, at: NodeId, change: Change) -> Result<()> {
        let cell = self.begin_change(at, change);
        assert!(self.run_until(RESULT_TIME, |_| cell.get().is_some()), "{change:?} has no result");
        cell.get().unwrap().clone()
    }

    /// The same at the leader, once it has committed a write.
    pub(super) fn change(&mut self, change: Change) -> Result<()> {
        let leader = self.wait_for_commit();
        self.change_at(leader, change)
    }
}
