//! Trials of the faults themselves: each kind strikes a real cluster under load. Does it take effect, can it
//! be undone, does the cluster heal, and was nothing lost?
//!
//! A trial tests the faults, one at a time or a few together; a campaign tests the store. The load is a
//! counter, which shows by itself if an increment was lost or made twice.
//!
//! Invariants:
//! - One cluster lives through all rounds, and is healthy at the start of each.
//! - Every fault is undone twice, and the second time must succeed as well.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::health::Health;
use super::history::nodes;
use super::print_progress;
use crate::cluster::Cluster;
use crate::history::Finding;
use crate::lab::{Isolation, Lab};
use crate::launch::Launch;
use crate::load::{Load, LoadResult, Request};
use crate::location::Location;
use crate::nemesis::{self, Fault, Kind, Testbed};
use crate::wait::{self, holds};

/// The bucket of the load.
const BUCKET: &str = "faults";
/// Clients of the load: enough that every node writes, few enough to leave it the processors.
const CLIENTS: usize = 6;
/// Maximum time for a cluster to start, and to heal.
const HEALS: Duration = Duration::from_secs(60);
/// Maximum time for the nodes to reach one applied index after the last write.
const AGREE: Duration = Duration::from_secs(30);
/// Calls that must be acknowledged after the cluster has healed.
const CALLS_AFTER: u64 = 20;
/// Maximum time for these calls.
const SERVES: Duration = Duration::from_secs(20);

/// The settings of a trial of faults.
#[derive(Clone, Debug)]
pub struct Trial {
    pub kinds: Vec<&'static Kind>,
    /// Nodes of the cluster.
    pub nodes: u64,
    /// Times that each kind is tried; with several faults at once, the number of rounds.
    pub times: usize,
    /// Number of faults at once, drawn from the kinds. A fault that another one prevents is no failure.
    pub together: usize,
    /// Time that a fault stays.
    pub hold: Duration,
    /// The seed of all random choices.
    pub seed: u64,
    /// Directory of the cluster. It is kept if something failed.
    pub scratch: PathBuf,
}

/// The result of a trial.
#[derive(Debug, Default)]
pub struct TrialResult {
    /// Rounds without a failure.
    pub passed: u64,
    /// The failures.
    pub failed: Vec<String>,
    /// Kinds that the machine cannot do.
    pub skipped: u64,
}

impl TrialResult {
    /// Returns true if nothing failed and something passed.
    pub fn passed(&self) -> bool {
        self.failed.is_empty() && self.passed > 0
    }
}

impl fmt::Display for TrialResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.failed.iter().try_for_each(|why| writeln!(f, "FAILED: {why}"))?;
        let TrialResult { passed, failed, skipped } = self;
        write!(f, "faults passed {passed}, failed {}, skipped {skipped}", failed.len())
    }
}

/// Tries the kinds.
pub async fn try_faults(trial: &Trial, isolation: &Isolation) -> TrialResult {
    let dir = trial.scratch.join("faults");
    // An earlier trial may have left it.
    let _ = std::fs::remove_dir_all(&dir);
    let mut tried = TrialResult::default();
    match set_up(trial, isolation, &dir).await {
        Ok(mut testbed) => {
            run_schedule(trial, &mut testbed, &mut tried).await;
            tried.failed.extend(finish(testbed).await);
        }
        Err(why) => tried.failed.push(format!("the cluster did not start: {why}")),
    }
    if tried.failed.is_empty() {
        // Nothing failed, so nobody needs the data.
        let _ = std::fs::remove_dir_all(&dir);
    } else {
        print_progress(&format!("the nodes' logs are in {}", dir.display()));
    }
    tried
}

async fn set_up(trial: &Trial, isolation: &Isolation, dir: &Path) -> Result<Testbed, String> {
    let mut lab = Lab::new(isolation.clone(), dir)?;
    let places: Result<Vec<Location>, String> = (1..=trial.nodes).map(|id| lab.place(id)).collect();
    let launch = Launch::of(trial.nodes).snapshot_entries(2000).keep_entries(500);
    let mut cluster = Cluster::launch_at(&launch, dir.to_owned(), places?);
    cluster.try_ready(HEALS).await?;
    let leader = cluster.leader().await;
    cluster.create_bucket(leader, BUCKET, "").await;
    let rng = fastrand::Rng::with_seed(trial.seed);
    Ok(Testbed { cluster, lab, rng, last_id: trial.nodes, troubles: Vec::new() })
}

/// Runs all rounds, or those until the cluster does not heal.
async fn run_schedule(trial: &Trial, testbed: &mut Testbed, tried: &mut TrialResult) {
    for (number, kinds) in rounds(trial, testbed, tried).into_iter().enumerate() {
        let names: Vec<&str> = kinds.iter().map(|kind| kind.name).collect();
        let names = names.join(", ");
        print_progress(&format!("== {names}"));
        let Err(why) = round(&kinds, number, trial.hold, testbed).await else {
            tried.passed += 1;
            continue;
        };
        print_progress(&format!("   FAILED: {why}"));
        tried.failed.push(format!("{names}: {why}"));
        // The next round must not fail because of this one.
        if let Err(why) = testbed.cluster.try_ready(HEALS).await {
            tried.failed.push(format!("the cluster does not heal: {why}"));
            return;
        }
    }
}

/// The kinds of each round, without those that the machine cannot do.
fn rounds(trial: &Trial, testbed: &Testbed, tried: &mut TrialResult) -> Vec<Vec<&'static Kind>> {
    let mut able = Vec::new();
    for kind in trial.kinds.iter().copied() {
        match testbed.lab.has(kind.needs) {
            Ok(()) => able.push(kind),
            Err(lacks) => {
                print_progress(&format!("{} is skipped: {lacks}", kind.name));
                tried.skipped += 1;
            }
        }
    }
    if trial.together <= 1 {
        return able
            .iter()
            .flat_map(|kind| std::iter::repeat_n(vec![*kind], trial.times))
            .collect();
    }
    // A random stream of its own: the same seed gives the same rounds, whatever the faults draw.
    let mut rng = fastrand::Rng::with_seed(trial.seed);
    let beside: Vec<_> = able.into_iter().filter(|kind| !kind.alone).collect();
    (0..trial.times).map(|_| rng.choose_multiple(beside.iter().copied(), trial.together)).collect()
}

/// One round: installs faults one after the other, keeps them for a while, and undoes them in random order;
/// those that need a quorum for that go last.
async fn round(
    kinds: &[&Kind],
    number: usize,
    hold: Duration,
    testbed: &mut Testbed,
) -> Result<(), String> {
    let key = format!("round-{number}");
    let load = increments(&testbed.cluster, &key);
    let health = Health::start(nodes(&testbed.cluster), BUCKET);
    let (mut faults, mut problems) = (Vec::new(), Vec::new());
    for kind in kinds {
        match (kind.draw)(testbed) {
            None if kinds.len() == 1 => problems.push("nothing to do it to".to_owned()),
            None => figure(kind.name, "nothing to do it to now"),
            Some(mut fault) => {
                let installed = install(fault.as_mut(), testbed).await;
                // One of several faults may be in the way of another.
                problems.extend(installed.err().filter(|_| kinds.len() == 1));
                faults.push((nemesis::needs_quorum(kind), fault));
            }
        }
    }
    tokio::time::sleep(hold).await;
    testbed.rng.shuffle(&mut faults);
    faults.sort_by_key(|(needs_quorum, _)| *needs_quorum);
    for (_, mut fault) in faults {
        problems.extend(undo(fault.as_mut(), testbed).await.err());
    }
    let healing = Instant::now();
    testbed.cluster.try_ready(HEALS).await.map_err(|why| format!("does not heal: {why}"))?;
    figure("healthy after", format!("{:.1} s", healing.elapsed().as_secs_f64()));
    problems.extend(judge(load, &key, testbed).await.err());
    if let Some(Finding::Violated { what, .. }) = health.finish().await.map(|own| own.finding) {
        problems.push(what);
    }
    problems.append(&mut testbed.troubles);
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
}

fn figure(what: &str, value: impl fmt::Display) {
    print_progress(&format!("   {what}: {value}"));
}

async fn install(fault: &mut dyn Fault, testbed: &mut Testbed) -> Result<(), String> {
    let started = Instant::now();
    figure("drawn", &*fault);
    let installed = fault.install(testbed).await;
    let took = started.elapsed().as_secs_f64();
    match &installed {
        Ok(evidence) => figure("there", format!("{fault}: {evidence} ({took:.1} s)")),
        Err(why) => figure("NOT there", format!("{fault}: {why} ({took:.1} s)")),
    }
    installed.map(drop)
}

/// Undoes a fault, twice.
async fn undo(fault: &mut dyn Fault, testbed: &mut Testbed) -> Result<(), String> {
    let started = Instant::now();
    let undone = fault.undo(testbed).await;
    let took = started.elapsed().as_secs_f64();
    figure("undone", format!("{fault} ({took:.1} s)"));
    let again = fault.undo(testbed).await;
    undone.map_err(|why| format!("undoing {fault}: {why}"))?;
    again.map_err(|why| format!("undoing {fault} again: {why}"))
}

/// Checks that the cluster serves the load again, and that the counter is exact.
async fn judge(load: Load, key: &str, testbed: &Testbed) -> Result<(), String> {
    let goal = load.acked() + CALLS_AFTER;
    wait::try_until(SERVES, async || {
        let acked = load.acked();
        holds(acked >= goal, || format!("{acked} of {goal} calls acknowledged in {SERVES:?}"))
    })
    .await?;
    let result = load.stop().await;
    let node = *testbed.cluster.ids().first().ok_or("no node is left")?;
    let value = testbed.cluster.http.get(testbed.cluster.at(node, &format!("/{BUCKET}/{key}")));
    let value = value.send().await.map_err(|failure| failure.reason)?.text();
    let value = value.parse().map_err(|_| format!("the counter is {value:?}"))?;
    figure("increments", summary(&result, value));
    exact(&result, value)
}

fn increments(cluster: &Cluster, key: &str) -> Load {
    let path = format!("/{BUCKET}/{key}");
    Load::start(cluster.urls(&cluster.ids()), CLIENTS, i64::MAX, move |_| Request {
        method: "PATCH",
        path: path.clone(),
        body: "+1".to_owned(),
    })
}

fn summary(result: &LoadResult, value: u64) -> String {
    let (acked, unknown) = (result.acked.len(), result.unknown.len());
    format!("{acked} acknowledged, {unknown} unknown, {} refused; {value}", result.refused)
}

/// Checks that no acknowledged increment is lost, and that none was made or answered twice.
fn exact(result: &LoadResult, value: u64) -> Result<(), String> {
    let acked = result.acked.len() as u64;
    let most = acked + result.unknown.len() as u64;
    let mut values = result.values();
    values.dedup();
    if (acked..=most).contains(&value) && values.len() as u64 == acked {
        return Ok(());
    }
    Err(format!("LOST or twice: {}; {} answers differ", summary(result, value), values.len()))
}

/// Waits until all nodes have the same digest at the same applied index.
async fn agree(cluster: &Cluster) -> Result<(), String> {
    wait::try_until(AGREE, async || {
        let mut digests = Vec::new();
        for id in cluster.ids() {
            digests.push(cluster.try_digest(id).await?);
        }
        let same = digests.iter().all(|digest| Some(digest) == digests.first());
        holds(same, || format!("{digests:?}"))
    })
    .await
}

/// Takes the lab down. Returns the troubles of the whole trial, also if the nodes do not hold the same.
async fn finish(testbed: Testbed) -> Vec<String> {
    let Testbed { mut cluster, mut lab, mut troubles, .. } = testbed;
    // A cluster that does not heal was reported before.
    if cluster.try_ready(Duration::ZERO).await.is_ok() {
        match agree(&cluster).await {
            Ok(()) => print_progress("all nodes agree"),
            Err(why) => troubles.push(format!("the nodes do not agree: {why}")),
        }
    }
    drop(cluster);
    troubles.extend(lab.down().err().map(|why| format!("the lab was not taken down: {why}")));
    troubles
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(acked: &[u64], unknown: u64) -> LoadResult {
        let acked = (0..).zip(acked).map(|(serial, value)| (serial, value.to_string()));
        LoadResult {
            acked: acked.collect(),
            unknown: (0..unknown).collect(),
            ..LoadResult::default()
        }
    }

    #[test]
    fn a_lost_increment_and_a_double_one_are_seen() {
        assert_eq!(exact(&result(&[1, 2, 3], 0), 3), Ok(()));
        assert_eq!(exact(&result(&[1, 3], 2), 4), Ok(()));
        assert!(exact(&result(&[1, 2, 3], 2), 2).is_err(), "an acknowledged one is lost");
        assert!(exact(&result(&[1, 2, 3], 1), 5).is_err(), "one was done twice");
        assert!(exact(&result(&[1, 2, 2], 0), 3).is_err(), "two had the same answer");
    }

    #[test]
    fn nothing_tried_is_not_passed() {
        assert!(!TrialResult::default().passed());
        assert!(TrialResult { passed: 1, ..TrialResult::default() }.passed());
        let failed = TrialResult { passed: 1, failed: vec!["x: y".to_owned()], skipped: 2 };
        assert!(!failed.passed());
        assert_eq!(failed.to_string(), "FAILED: x: y\nfaults passed 1, failed 1, skipped 2");
    }
}
