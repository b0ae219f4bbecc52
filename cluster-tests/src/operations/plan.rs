//! The set-up and the steps of one run.

use clap::ValueEnum;

use super::record::Invariant;

/// Number of steps that a seed draws.
const STEPS: usize = 5;
/// Of these, the number that go through all kinds in turn, so that a few consecutive seeds miss none.
const STEPS_IN_TURN: usize = 3;

/// A thing that an operator does, or that happens to one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Step {
    /// `backup create`.
    Backup,
    /// `backup create --full`.
    FullBackup,
    /// The store is unmounted under writes, and comes back.
    Away,
    /// An empty store takes its place for a while.
    Swap,
    /// The store rejects writes; only with S3.
    Full,
    /// The store is slow, and fails some requests; only with S3.
    Slow,
    /// Any object is deleted.
    Lose,
    /// The newest part of the log is deleted.
    LoseNewestLog,
    /// A bit of any object flips.
    Corrupt,
    /// A bit of the newest base flips, and the backup is pruned before anybody notices.
    CorruptAndPrune,
    /// `backup prune`.
    Prune,
    /// `kill -9` of a backup that catches up on megabytes.
    KillCatchUp,
    /// `kill -9` of `backup create`, `verify` or `prune`.
    KillCommand,
    /// `kill -9` of `restore --data` and of `restore --bucket`.
    KillRestore,
    /// `kill -9` of the leader.
    KillLeader,
    /// All nodes go back to old copies of their data directories.
    Rollback,
    /// One follower does, and the other one stops.
    OldFollower,
    /// `--force-new-cluster` on a survivor that lags.
    Force,
    /// One backup is restored twice, and the cluster carries on into the same store.
    Restore,
    /// The leader dies while it promotes a node.
    CutMembership,
    /// `cluster can-stop` while a follower is in trouble. A node that may stop is stopped.
    CanStop,
}

/// A way to keep the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Setup {
    /// By `backup create` into a directory, unless one of the others is named too.
    Manual,
    /// By `--backup-to`.
    Continuous,
    /// In S3.
    S3,
    /// With a key.
    Encrypted,
}

/// One run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed of all choices within the steps.
    pub seed: u64,
    /// The set-up.
    pub setup: Vec<Setup>,
    pub steps: Vec<Step>,
}

impl Plan {
    /// Draws a plan. A set-up or steps that are not empty are taken as they are.
    pub fn draw(seed: u64, setup: &[Setup], steps: &[Step]) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut kinds = Step::value_variants().to_vec();
        let needs_s3 = |step: &Step| matches!(step, Step::Full | Step::Slow);
        let turn = usize::try_from(seed % kinds.len() as u64).unwrap_or_default() * STEPS_IN_TURN;
        let mut drawn: Vec<_> =
            kinds.iter().copied().cycle().skip(turn).take(STEPS_IN_TURN).collect();
        let mut options = vec![Setup::Continuous, Setup::S3, Setup::Encrypted];
        options
            .retain(|option| random.bool() || (*option == Setup::S3 && drawn.iter().any(needs_s3)));
        let setup = if setup.is_empty() { options } else { setup.to_vec() };
        for steps in [&mut kinds, &mut drawn] {
            steps.retain(|step| setup.contains(&Setup::S3) || !needs_s3(step));
        }
        drawn.extend((drawn.len()..STEPS).filter_map(|_| random.choice(&kinds).copied()));
        random.shuffle(&mut drawn);
        Plan { seed, setup, steps: if steps.is_empty() { drawn } else { steps.to_vec() } }
    }
}

/// A planted bug for each invariant, with a step that finds it.
pub const MUTANTS: [(&str, Step, Invariant); 6] = [
    ("restore-past-end", Step::KillCatchUp, Invariant::ExactRestore),
    ("backup-end-ignored", Step::LoseNewestLog, Invariant::TrueClaims),
    ("prune-unverified", Step::CorruptAndPrune, Invariant::SafePrune),
    ("revisions-reused", Step::Restore, Invariant::UniqueRevisions),
    ("probe-ignores-commits", Step::OldFollower, Invariant::TrueReadiness),
    ("restore-leftovers-kept", Step::KillRestore, Invariant::Repeatable),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// `.ci/run operations-nightly` runs seven seeds.
    #[test]
    fn seven_consecutive_seeds_take_every_kind_of_step() {
        for first in [1, 2, 1000] {
            let plans = (first..first + 7).map(|seed| Plan::draw(seed, &[], &[]));
            let taken: Vec<_> = plans.flat_map(|plan| plan.steps).collect();
            assert_eq!(taken.len(), 7 * STEPS);
            for kind in Step::value_variants() {
                assert!(taken.contains(kind), "{kind:?} from seed {first}");
            }
        }
    }
}
