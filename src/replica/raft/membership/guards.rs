//! Checks of the leader before a change of the members.
//!
//! Raft would take a change that ends the cluster's writes as readily as any other: a healthy voter could be removed
//! although one of those that stay does not answer. So the leader first looks who answers, and who has the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvdb_rows::error::{Error, Result};

use super::followers::Follower;
use crate::peer::NodeId;

/// Entries that a member may lack and still count as having the log: under load, the newest are always on their way.
pub const LAG_MAX: u64 = 20_000;

/// The leader's knowledge of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fitness {
    /// It answers, and has the log.
    Fit,
    /// It answers, and lacks so many entries.
    Behind(u64),
    /// It does not answer.
    Silent,
}

/// The members as the leader knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Members {
    fitness: BTreeMap<NodeId, Fitness>,
    pub(super) voters: BTreeSet<NodeId>,
}

impl Members {
    /// Judges each member by what it has answered to messages of the last `recently`.
    pub(super) fn judge(
        own: NodeId,
        followers: &BTreeMap<NodeId, Follower>,
        voters: BTreeSet<NodeId>,
        recently: Duration,
    ) -> Self {
        let fitness = |follower: &Follower| match follower {
            Follower { silence, .. } if silence.is_none_or(|silence| silence > recently) => {
                Fitness::Silent
            }
            Follower { lag, .. } if *lag > LAG_MAX => Fitness::Behind(*lag),
            _ => Fitness::Fit,
        };
        let others = followers.iter().map(|(id, follower)| (*id, fitness(follower)));
        Members { fitness: others.chain([(own, Fitness::Fit)]).collect(), voters }
    }

    pub(super) fn fitness(&self, id: NodeId) -> Fitness {
        self.fitness.get(&id).copied().unwrap_or(Fitness::Silent)
    }

    /// Fails if a member cannot take part in decisions at once, or cannot lead.
    pub(super) fn check_fit(&self, id: NodeId, otherwise: &str) -> Result<()> {
        match self.fitness(id) {
            Fitness::Fit => Ok(()),
            unfit => Err(Error::Conflict(format!("node {id} {}: {otherwise}", said(unfit)))),
        }
    }

    /// Fails if nothing can be decided now, because no majority of the voters is fit.
    pub(super) fn check_present(&self) -> Result<()> {
        let Some(missing) = self.missing(&self.voters) else { return Ok(()) };
        Err(Error::Conflict(format!(
            "no quorum, so no change either: {missing}. Start the silent nodes; if they are gone for good, see \
             --force-new-cluster"
        )))
    }

    /// Fails if these voters could not write anything, because no majority of them is fit.
    pub(super) fn check_quorum(&self, voters: &BTreeSet<NodeId>) -> Result<()> {
        let Some(missing) = self.missing(voters) else { return Ok(()) };
        Err(Error::Conflict(format!(
            "nothing could be written afterwards: {missing}. Recover them first, or remove those instead"
        )))
    }

    /// The unfit ones of these voters, if the others are no majority.
    fn missing(&self, voters: &BTreeSet<NodeId>) -> Option<String> {
        let unfit: Vec<_> =
            voters.iter().filter(|id| self.fitness(**id) != Fitness::Fit).copied().collect();
        if (voters.len() - unfit.len()) * 2 > voters.len() {
            return None;
        }
        let reasons: Vec<_> =
            unfit.iter().map(|id| format!("node {id} {}", said(self.fitness(*id)))).collect();
        Some(format!("of the voters {}, {}", list(voters), reasons.join(", ")))
    }
}

fn said(fitness: Fitness) -> String {
    match fitness {
        Fitness::Fit => "is fit".to_owned(),
        Fitness::Behind(lacks) => format!("lacks {lacks} entries of the log"),
        Fitness::Silent => "does not answer".to_owned(),
    }
}

fn list(ids: &BTreeSet<NodeId>) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three voters: this node, one with this silence and lag, and one that answers.
    fn members(silence: Duration, lag: u64) -> Members {
        let follower =
            |silence, lag| Follower { silence: Some(silence), lag, has_acknowledged: true };
        let followers = [(2, follower(silence, lag)), (3, follower(Duration::ZERO, 5))].into();
        Members::judge(1, &followers, [1, 2, 3].into(), Duration::from_millis(200))
    }

    #[test]
    fn voters_without_a_majority_that_answers_are_refused() {
        let one_silent = members(Duration::from_millis(300), 0);
        assert_eq!(one_silent.check_quorum(&[1, 2, 3].into()), Ok(()));
        assert_eq!(one_silent.check_quorum(&[1, 3].into()), Ok(()), "the silent one may go");
        let refused = one_silent.check_quorum(&[1, 2].into()).unwrap_err().to_string();
        assert!(refused.contains("of the voters 1, 2, node 2 does not answer"), "{refused}");
        let behind = members(Duration::from_millis(100), 30_000);
        let refused = behind.check_quorum(&[1, 2].into()).unwrap_err().to_string();
        assert!(refused.contains("node 2 lacks 30000 entries"), "{refused}");
    }
}
