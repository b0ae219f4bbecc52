//! Logs each change of the members once it is committed.

use std::collections::{BTreeMap, BTreeSet};

use super::types::StoredMembership;
use crate::peer::NodeId;

/// The role of each member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Learner,
    Voter,
}

/// A change of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Added,
    Promoted,
    Demoted,
    Removed,
}

/// The members in the last committed membership.
#[derive(Debug, Default)]
pub(super) struct Roles(BTreeMap<NodeId, Role>);

impl Roles {
    /// Logs how a committed membership differs from the last one. A node that is not in the last one is only catching
    /// up with changes of long ago.
    pub(super) fn note(&mut self, own: NodeId, membership: &StoredMembership) {
        let voters: BTreeSet<_> = membership.voter_ids().collect();
        let role = |id| if voters.contains(id) { Role::Voter } else { Role::Learner };
        let now = membership.nodes().map(|(id, _)| (*id, role(id))).collect();
        let before = std::mem::replace(&mut self.0, now);
        if !before.contains_key(&own) {
            return;
        }
        for (node, change) in changes(&before, &self.0) {
            match change {
                Change::Added => tracing::info!(node, "a node was added as a learner"),
                Change::Promoted => tracing::info!(node, "a learner was made a voter"),
                Change::Demoted => tracing::info!(node, "a voter was made a learner"),
                Change::Removed => tracing::info!(node, "a member was removed"),
            }
        }
    }
}

fn changes(before: &BTreeMap<NodeId, Role>, now: &BTreeMap<NodeId, Role>) -> Vec<(NodeId, Change)> {
    let ids: BTreeSet<_> = before.keys().chain(now.keys()).collect();
    let change = |id| match (before.get(id), now.get(id)) {
        (None, Some(_)) => Some(Change::Added),
        (Some(_), None) => Some(Change::Removed),
        (Some(Role::Learner), Some(Role::Voter)) => Some(Change::Promoted),
        (Some(Role::Voter), Some(Role::Learner)) => Some(Change::Demoted),
        _ => None,
    };
    ids.into_iter().filter_map(|id| Some((*id, change(id)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_of_a_member_is_named() {
        let before = [(1, Role::Voter), (2, Role::Voter), (3, Role::Voter), (4, Role::Learner)];
        let now = [(1, Role::Voter), (2, Role::Learner), (4, Role::Voter), (5, Role::Learner)];
        let changes = changes(&before.into(), &now.into());
        let expected =
            [(2, Change::Demoted), (3, Change::Removed), (4, Change::Promoted), (5, Change::Added)];
        assert_eq!(changes, expected);
    }
}
