//! Tests of the campaign itself: it must find bugs that are planted in the product, each by one of the
//! checkers named here.
//!
//! The cargo feature `mutants` builds the bugs into the product, and `KVDB_MUTANT` chooses one. One is
//! planted from outside: a library that makes every fsync do nothing. Each mutant runs with the workloads and
//! faults that should show it, one short history after the other, until a checker finds it or its time is
//! over. The same history must then be clean without the bug.

use std::fmt;
use std::time::{Duration, Instant};

use super::history;
use super::plan::{self, Plan};
use super::{Knobs, Settings, print_progress};
use crate::history::{Finding, Run};
use crate::lab::Isolation;
use crate::nemesis;

/// Clients of each workload.
const CLIENTS: usize = 8;

/// A mutant, its workloads, its faults, and the checkers of which one must find it.
type MutantRow = (&'static str, &'static str, &'static str, &'static str);

/// Every mutant, with as few workloads and faults as it needs: in a mixture, finding it would be luck.
#[rustfmt::skip]
const MUTANTS: &[MutantRow] = &[
    ("local-read", "register counter", "pause-leader partition-leader", "linearizable certificate counter"),
    ("confirmation-reused", "register counter", "distance unseen-successor", "confirmations linearizable certificate counter"),
    ("confirmation-ignores-vote", "register counter", "distance unseen-successor", "confirmations linearizable certificate counter"),
    ("follower-read", "register counter", "partition-minority pause-one delay", "linearizable certificate counter"),
    ("ack-before-fsync", "set append list", "power-all", "set durability append serializable certificate"),
    ("no-rollback", "half", "", "half certificate"),
    ("applied-index-apart", "set append", "kill-one kill-all", "replicas set durability append certificate"),
    ("blind-retry", "counter append", "kill-leader pause-leader", "counter certificate linearizable append serializable"),
    ("snapshot-drops-a-key", "set list", "kill-one pause-one partition-minority", "replicas set durability"),
    ("no-head-check", "counter append", "kill-leader partition-leader pause-leader", "counter certificate linearizable append serializable"),
    ("answer-before-apply", "register set", "kill-leader partition-leader", "linearizable certificate set durability"),
    ("apply-skips-one", "set counter", "kill-one", "replicas set durability counter"),
    ("cas-ignores-version", "register", "", "linearizable certificate"),
    ("dirty-read", "bank append counter", "partition-leader pause-leader kill-leader", "serializable append certificate linearizable bank"),
    ("overlay-not-read", "counter append bank", "", "counter certificate serializable append bank linearizable"),
    ("redirect-denied", "set counter", "", "certificate set counter linearizable"),
    ("nondeterministic-apply", "set register", "", "replicas"),
    ("lying-digest", "set register", "", "replicas"),
    ("lost-delete", "register list", "", "linearizable certificate replicas"),
    ("list-stops-early", "list", "", "certificate"),
    ("error-not-confirmed", "register lock", "partition-leader pause-leader", "linearizable certificate lock"),
    ("record-forgotten", "idempotent", "kill-leader", "idempotent counter certificate linearizable"),
    ("check-ignored", "transactions", "", "versions bank certificate"),
    ("absent-ignored", "conditional", "", "linearizable certificate"),
    ("dies-late", "expiry", "", "expiry linearizable"),
    ("min-revision-ignored", "stale", "partition-minority kill-one", "stale"),
    ("age-zero", "stale", "partition-minority partition-leader", "stale"),
    ("push-in-two-entries", "app", "", "certificate answers"),
    ("new-key-per-attempt", "jobs counter", "kill-leader", "jobs"),
    ("queue-skips-head", "jobs counter", "kill-leader", "jobs"),
    ("sweep-leaves-entries", "indexes counter", "", "indexes"),
    ("prefix-bypasses-index", "indexes counter", "", "indexes"),
    ("build-skips-written", "indexes counter", "", "indexes"),
    ("unique-ignores-overlay", "indexes counter", "", "indexes"),
    ("counter-not-split", "indexes counter", "", "indexes"),
    ("rejected-leaves-entries", "indexes counter", "", "indexes"),
    ("index-ignores-scope", "indexes counter", "", "indexes"),
    ("trigger-misses-expiry", "triggers counter", "", "triggers"),
    ("live-skips-missing-key", "live counter", "", "live"),
    ("live-range-ends-early", "live counter", "", "live"),
    ("live-loses-commit-during-run", "live counter", "", "live"),
    ("live-shares-cookies", "live counter", "", "live"),
    ("live-ignores-expiry", "live counter", "", "live"),
    ("cache-ignores-headers", "cache counter", "", "cache"),
    ("cache-skips-validation", "cache counter", "", "cache"),
    ("cache-ignores-deadline", "cache counter", "", "cache"),
    ("lock-ignores-line", "fencing counter", "", "fencing"),
    ("lock-check-accepts-lost", "fencing counter", "", "fencing"),
    ("queue-ack-keeps-job", "queue counter", "", "queue"),
    ("queue-accepts-old-receipt", "queue counter", "", "queue"),
    ("queue-defer-uses-attempt", "queue counter", "", "queue"),
    ("queue-count-keeps-job", "queue counter", "", "queue"),
    ("divergence-ignored", "counter", "rollback", "incident"),
    ("always-healthy", "counter", "outage", "health"),
    ("joint-left", "counter", "abort-joint", "members"),
    ("watch-skips-event", "watch counter", "", "watch"),
    ("watch-repeats-event", "watch counter", "", "watch"),
    ("lying-fsync", "set append list", "power-all", "set durability append serializable certificate start"),
];

/// Reverted fixes of rare orderings. A failpoint forces each ordering, so finding them must not take luck.
const FORCED: [&str; 1] = ["joint-left"];
const FORCED_LIMIT: Duration = Duration::from_secs(180);

/// The checks that report a trouble instead of a verdict, each with the words of that trouble.
const TROUBLES: [(&str, &str); 7] = [
    ("incident", nemesis::MISHANDLED),
    ("panic", " panicked: "),
    ("start", " had ended by itself"),
    ("answers", "unexpected: 418"),
    ("acknowledgements", nemesis::UNSYNCED_ACK),
    ("confirmations", nemesis::STALE_CONFIRMATION),
    ("members", nemesis::LEFT_JOINT),
];

/// The result of the hunt for one mutant.
pub struct MutantResult {
    pub mutant: &'static str,
    /// The checker that found it.
    pub found_by: Option<String>,
    /// Time until then.
    pub took: Duration,
    /// Histories that were run.
    pub histories: u64,
    /// True if the history that found it is clean without the bug.
    pub is_control_clean: bool,
}

impl MutantResult {
    /// Returns true if a named checker found the bug, and nothing else.
    pub fn is_caught(&self) -> bool {
        self.found_by.is_some() && self.is_control_clean
    }
}

impl fmt::Display for MutantResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MutantResult { mutant, took, histories, .. } = self;
        match &self.found_by {
            Some(checker) if !self.is_control_clean => {
                write!(
                    f,
                    "{mutant:24} NOT CAUGHT: the history in which {checker} failed also fails without the bug"
                )
            }
            Some(checker) => write!(f, "{mutant:24} caught by {checker} after {took:.0?}"),
            None => write!(f, "{mutant:24} NOT CAUGHT in {histories} histories, {took:.0?}"),
        }
    }
}

/// Returns true if there is a mutant of this name.
pub fn is_known(name: &str) -> bool {
    MUTANTS.iter().any(|row| row.0 == name)
}

/// Returns the names of all mutants.
pub fn mutant_names() -> Vec<String> {
    MUTANTS.iter().map(|row| row.0.to_owned()).collect()
}

/// Runs each named mutant for at most `limit`.
pub async fn hunt(
    settings: &Settings,
    isolation: &Isolation,
    names: &[String],
    limit: Duration,
) -> Vec<MutantResult> {
    let mut hunts = Vec::new();
    for row in MUTANTS.iter().filter(|row| names.iter().any(|name| name == row.0)) {
        let limit = if FORCED.contains(&row.0) { limit.min(FORCED_LIMIT) } else { limit };
        let hunt = hunt_mutant(settings, isolation, row, limit).await;
        print_progress(&hunt.to_string());
        hunts.push(hunt);
    }
    hunts
}

async fn hunt_mutant(
    settings: &Settings,
    isolation: &Isolation,
    row: &MutantRow,
    limit: Duration,
) -> MutantResult {
    let began = Instant::now();
    let run = async |plan: &Plan| {
        let run = history::run(plan, isolation, &settings.scratch).await;
        if let Err(why) = crate::report::write_run(&settings.reports, &run) {
            print_progress(&format!("the report of {} was not written: {why}", run.name));
        }
        run
    };
    let (mut found_by, mut histories) = (None, 0);
    while found_by.is_none() && began.elapsed() < limit {
        found_by = finder(row, &run(&plan(settings, row, histories)).await);
        histories += 1;
    }
    let (took, last) = (began.elapsed(), plan(settings, row, histories.saturating_sub(1)));
    let control = Plan { name: format!("{}-control", row.0), mutant: None, ..last };
    let is_control_clean = found_by.is_some() && history::is_clean(&run(&control).await);
    MutantResult { mutant: row.0, found_by, took, histories, is_control_clean }
}

fn plan(settings: &Settings, &(mutant, workloads, faults, _): &MutantRow, number: u64) -> Plan {
    let seed = settings.seed.wrapping_add(number);
    let mut rng = fastrand::Rng::with_seed(seed);
    let named = |kind: &&'static nemesis::Kind| among(faults, kind.name);
    Plan {
        name: format!("{mutant}-{:02}", number + 1),
        seed,
        nodes: 3,
        // Without faults, nothing rare has to happen.
        time: if faults.is_empty() { settings.history / 4 } else { settings.history },
        workloads: workloads.split(' ').map(str::to_owned).collect(),
        clients: CLIENTS,
        rate: settings.rate,
        kinds: nemesis::kinds()
            .into_iter()
            .chain(nemesis::LASTING)
            .chain(nemesis::INCIDENTS)
            .filter(named)
            .collect(),
        knobs: Knobs::Tiny,
        flags: plan::knobs(&mut rng),
        mutant: Some(mutant.to_owned()),
        progress: None,
    }
}

/// Returns true if `word` is one of `words`, which are separated by blanks.
fn among(words: &str, word: &str) -> bool {
    words.split(' ').any(|other| other == word)
}

/// The checker that found the mutant, if it is one of those named.
fn finder((_, _, _, checkers): &MutantRow, run: &Run) -> Option<String> {
    let found = run.verdicts.iter().find(|verdict| {
        matches!(verdict.finding, Finding::Violated { .. }) && among(checkers, &verdict.checker)
    });
    let trouble = TROUBLES.iter().find(|(checker, words)| {
        among(checkers, checker) && run.troubles.iter().any(|trouble| trouble.contains(words))
    });
    found
        .map(|verdict| format!("{} ({})", verdict.checker, verdict.workload))
        .or_else(|| trouble.map(|(checker, _)| (*checker).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::super::plan::LYING_FSYNC;
    use super::*;
    use crate::workload;

    /// Checks that the product's mutants and the table here agree.
    #[test]
    fn every_mutant_is_hunted() {
        let checkout = crate::scenario::Scenario::checkout();
        let source = std::fs::read_to_string(checkout.join("src/rows/mutant.rs")).unwrap();
        let simulation =
            std::fs::read_to_string(checkout.join("src/engine/features/moves/tests.rs")).unwrap();
        let unit_tests = [
            "src/engine/eval/tests/golden.rs",
            "src/engine/eval/tests/call_cache.rs",
            "src/engine/features/coordination/tests/queue_failures.rs",
            "src/engine/features/coordination/tests/queue_guarantees.rs",
            "src/replica/raft/simulation/mod.rs",
            "src/engine/features/indexes/rank_cache.rs",
        ]
        .map(|path| std::fs::read_to_string(checkout.join(path)).unwrap())
        .concat();
        let arm = |line: &str| {
            let (variant, name) = line.trim().strip_suffix("\",")?.split_once(" = \"")?;
            // The simulation of moves lists the variants that it must catch, one per line.
            let is_simulated = simulation.lines().any(|line| line.trim() == format!("{variant},"));
            let has_unit_test =
                unit_tests.contains(&format!("Mutant::{variant}")) || unit_tests.contains(name);
            (is_known(name) || !is_simulated && !has_unit_test).then(|| name.to_owned())
        };
        let mut planted: Vec<String> = source.lines().filter_map(arm).collect();
        planted.retain(|name| crate::operations::MUTANTS.iter().all(|row| row.0 != name));
        assert!(planted.len() > 20, "{planted:?}");
        for mutant in planted.iter().map(String::as_str).chain([LYING_FSYNC]) {
            assert!(MUTANTS.iter().any(|row| row.0 == mutant), "`{mutant}` is not hunted");
        }
        assert!(FORCED.into_iter().all(is_known));
        assert_eq!(MUTANTS.len(), planted.len() + 1, "one is hunted that is not planted");
    }

    #[test]
    fn what_is_hunted_with_exists() {
        for (mutant, workloads, faults, checkers) in MUTANTS {
            for name in workloads.split(' ') {
                assert!(
                    workload::NAMES.contains(&name) || crate::campaign::OWN_RECORD.contains(&name),
                    "{mutant}: {name}"
                );
            }
            let names: Vec<String> = faults.split_whitespace().map(str::to_owned).collect();
            assert!(names.is_empty() || nemesis::named(&names).is_ok(), "{mutant}: {faults}");
            assert!(!checkers.is_empty(), "{mutant}");
        }
    }
}
