//! The choice of the nodes that a fault strikes.
//!
//! Invariants:
//! - A node is drawn from those that run; the leader is looked up when the fault is installed, not before.
//! - A fault that needs a node's disk for itself is drawn for a disk that no other fault has, and claims it.

use std::time::Duration;

use super::{Testbed, requests};

/// Maximum time to look for a leader: if another fault has taken the quorum away, there is none.
const LEADER: Duration = Duration::from_secs(8);

/// One of the nodes that run.
pub(super) fn one(testbed: &mut Testbed) -> Option<u64> {
    let running = testbed.cluster.running();
    testbed.rng.choice(running)
}

/// This many of the nodes that run, in order.
pub(super) fn some(testbed: &mut Testbed, count: usize) -> Option<Vec<u64>> {
    let running = testbed.cluster.running();
    some_of(&mut testbed.rng, running, count)
}

/// This many of the ids, in order.
pub(super) fn some_of(
    rng: &mut fastrand::Rng,
    mut ids: Vec<u64>,
    count: usize,
) -> Option<Vec<u64>> {
    if count == 0 || ids.len() < count {
        return None;
    }
    rng.shuffle(&mut ids);
    ids.truncate(count);
    ids.sort_unstable();
    Some(ids)
}

/// Enough running nodes that the rest is no majority; not all of them, if there are more than needed.
pub(super) fn majority(testbed: &mut Testbed) -> Option<Vec<u64>> {
    let all = testbed.cluster.ids().len();
    let least = all / 2 + 1;
    let most = (all.saturating_sub(1)).max(least);
    let count = testbed.rng.usize(least..=most);
    some(testbed, count)
}

/// Every node that runs.
pub(super) fn all(testbed: &mut Testbed) -> Option<Vec<u64>> {
    let running = testbed.cluster.running();
    (!running.is_empty()).then_some(running)
}

/// The running nodes whose disk no fault has claimed. Nodes without disks of their own always count.
pub(super) fn free(testbed: &mut Testbed) -> Vec<u64> {
    let mut running = testbed.cluster.running();
    running.retain(|id| !testbed.lab.disk(*id).is_ok_and(|disk| disk.is_claimed()));
    running
}

/// The leader.
pub(super) async fn leader(testbed: &mut Testbed) -> Result<u64, String> {
    Ok(requests::await_leader(testbed, LEADER).await?.node_id)
}

/// The nodes that a fault strikes: drawn before, or the leader at the time of its installation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// These nodes.
    Nodes(Vec<u64>),
    /// The node that leads then.
    Leader,
}

impl Target {
    /// The nodes. The leader is looked up at the first call, and stays the target.
    pub(super) async fn resolve(&mut self, testbed: &mut Testbed) -> Result<Vec<u64>, String> {
        if *self == Target::Leader {
            *self = Target::Nodes(vec![leader(testbed).await?]);
        }
        Ok(self.nodes())
    }

    /// The nodes; none until the leader has been looked up.
    pub(super) fn nodes(&self) -> Vec<u64> {
        match self {
            Target::Nodes(ids) => ids.clone(),
            Target::Leader => Vec::new(),
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Target::Nodes(ids) => f.write_str(&list(ids)),
            Target::Leader => f.write_str("whoever leads"),
        }
    }
}

/// Ids as a report shows them: `1 3`.
pub(super) fn list(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

/// Splits ids at random into halves; the second is not smaller.
pub(super) fn halves(rng: &mut fastrand::Rng, mut ids: Vec<u64>) -> (Vec<u64>, Vec<u64>) {
    rng.shuffle(&mut ids);
    let mut rest = ids.split_off(ids.len() / 2);
    ids.sort_unstable();
    rest.sort_unstable();
    (ids, rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halves_are_even_and_complete() {
        let mut rng = fastrand::Rng::with_seed(1);
        let (a, b) = halves(&mut rng, (1..=5).collect());
        assert_eq!((a.len(), b.len()), (2, 3));
        let mut all = [a, b].concat();
        all.sort_unstable();
        assert_eq!(all, vec![1, 2, 3, 4, 5]);
    }

    #[test]
    fn some_are_as_many_as_asked_for_or_none() {
        let mut rng = fastrand::Rng::with_seed(1);
        let two = some_of(&mut rng, vec![3, 1, 2], 2).unwrap();
        assert!(two.len() == 2 && two.is_sorted(), "{two:?}");
        assert_eq!(some_of(&mut rng, vec![3, 1, 2], 3), Some(vec![1, 2, 3]));
        assert_eq!(some_of(&mut rng, vec![3, 1, 2], 4), None);
        assert_eq!(some_of(&mut rng, vec![3, 1, 2], 0), None);
    }
}
