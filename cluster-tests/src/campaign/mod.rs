//! Campaigns: histories one after the other, each with a fresh cluster, some workloads and some faults.
//!
//! Steps of a history: start a lab and a cluster, create the workloads' buckets, run clients while faults
//! come and go, undo all faults, wait until the cluster heals, read every node, run the checkers, write a
//! page. A failure on the way does not end the campaign: a cluster that does not heal is a trouble in the
//! report of its history, which is judged all the same.

mod audited;
mod cache;
mod coordination;
mod health;
mod history;
mod indexes;
mod jobs;
mod live;
mod members;
mod moves;
mod mutants;
mod observer;
mod plan;
mod presets;
mod progress;
mod schedule;
mod trial;
mod triggers;
mod watch;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub use cache::CACHE;
pub use coordination::{FENCING, QUEUE};
pub use history::run;
pub use indexes::INDEXES;
pub use jobs::JOBS;
pub use live::LIVE;
pub use mutants::{MutantResult, hunt, is_known, mutant_names};
pub use plan::Plan;
pub use presets::{FIXED_SEED, Preset, named_presets, presets, run_presets};
pub use progress::{Conditions, Load, Progress};
pub use trial::{Trial, TrialResult, try_faults};
pub use triggers::TRIGGERS;

use crate::lab::{Isolation, Needs};
use crate::nemesis::Kind;
use crate::process;
use crate::report::{self, Summary, Totals};

/// Maximum number of histories of a campaign without another limit.
const HISTORIES_MAX: u64 = 100_000;

/// The workloads that keep and judge a record of their own, outside the history of operations.
pub const OWN_RECORD: [&str; 8] =
    [CACHE, FENCING, INDEXES, JOBS, LIVE, QUEUE, TRIGGERS, watch::WATCH];

/// Starts those of them whose oracle is an audit.
async fn start_audited(
    cluster: &crate::cluster::Cluster,
    node: u64,
    plan: &Plan,
) -> Result<Vec<audited::Audited>, String> {
    let mut started = Vec::new();
    for name in &plan.workloads {
        match name.as_str() {
            INDEXES => started.push(indexes::start(cluster, node, plan.seed).await?),
            TRIGGERS => started.push(triggers::start(cluster, node, plan.seed).await?),
            _ => {}
        }
    }
    Ok(started)
}

/// The options that the nodes of a campaign are started with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Knobs {
    /// Tiny limits, so that rare events happen all the time.
    #[default]
    Tiny,
    /// The options of the benchmark: defaults, and for one of its rows a short log.
    Bench,
    /// The tiny limits, and another version at each start of a node: the released one, then the present one.
    Mixed,
    /// The tiny limits, while all buckets move to a second cluster and back.
    Moves,
}

impl Knobs {
    /// The binaries that the nodes run by turns; none means the one under test.
    fn binaries(self) -> Result<Vec<PathBuf>, String> {
        if self != Knobs::Mixed {
            return Ok(Vec::new());
        }
        let missing = "there is no released binary (.ci/build.sh previous)";
        Ok(vec![crate::tools::released_binary().ok_or(missing)?, process::binary()])
    }
}

/// The settings of a campaign.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Maximum time; the history that is under way then is finished.
    pub time: Duration,
    /// Maximum number of histories; `None`: as many as the time allows.
    pub histories: Option<u64>,
    /// Time that a history is under load.
    pub history: Duration,
    /// The seed of all random choices.
    pub seed: u64,
    /// Kinds of faults to draw from.
    pub kinds: Vec<&'static Kind>,
    /// Workloads to draw from.
    pub workloads: Vec<String>,
    /// Nodes of a cluster; `None`: drawn from 1, 3 and 5.
    pub nodes: Option<u64>,
    /// Options of the nodes.
    pub knobs: Knobs,
    /// Calls per second, over all clients.
    pub rate: f64,
    /// Set if the histories hold faults and check progress.
    pub progress: Option<Progress>,
    /// Directory for reports.
    pub reports: PathBuf,
    /// Directory for the clusters.
    pub scratch: PathBuf,
}

/// Runs histories until the time is over, and prints the result of each.
pub async fn campaign(settings: &Settings, isolation: &Isolation) -> std::io::Result<Totals> {
    let began = Instant::now();
    let missing_requirement = |kind: &&&Kind| isolation.has(kind.needs).is_err();
    let skipped: Vec<&str> =
        settings.kinds.iter().filter(missing_requirement).map(|kind| kind.name).collect();
    if !skipped.is_empty() {
        print_progress(&format!("skipped, this machine cannot do them: {}", skipped.join(", ")));
    }
    let mut settings = settings.clone();
    if isolation.has(Needs::Namespaces).is_err() {
        settings.progress.iter_mut().for_each(Progress::stay_local);
    }
    let mut summaries: Vec<Summary> = Vec::new();
    for number in 0..HISTORIES_MAX {
        let plan = plan::plan(&settings, number);
        print_progress(&format!("[{:4} s] {plan}", began.elapsed().as_secs()));
        let run = history::run(&plan, isolation, &settings.scratch).await;
        let page = report::write_run(&settings.reports, &run)?;
        let summary = Summary::of(&run);
        let (headline, faults) = (summary.headline(), summary.faults.values());
        let faults: u64 = faults.map(|count| count.confirmed).sum();
        let operations = summary.operations;
        print_progress(&format!(
            "         {headline}: {operations} operations, {faults} faults; {}",
            page.display()
        ));
        for violation in summary.violations.iter().filter(|found| found.checker == "progress") {
            print_progress(&format!("         no progress {}", violation.what));
        }
        let stalls: usize = run.periods.iter().map(|period| period.seen.stalls.len()).sum();
        if stalls > 0 {
            print_progress(&format!("         progress unchecked around {stalls} machine stalls"));
        }
        if let Some(first) = summary.unknown.first() {
            let first: String =
                first.lines().next().unwrap_or_default().chars().take(160).collect();
            print_progress(&format!("         first: {first}"));
        }
        summaries.push(summary);
        report::write_index(&settings.reports, &summaries)?;
        if began.elapsed() >= settings.time || settings.histories == Some(number + 1) {
            break;
        }
    }
    // It is empty if every history was clean.
    let _ = std::fs::remove_dir(&settings.scratch);
    print_progress(&corruptions(&summaries));
    Ok(Totals::of(&summaries))
}

/// Counts how nodes reacted to damaged files. Damage that a node took for good data shows as a violation.
fn corruptions(summaries: &[Summary]) -> String {
    let count = |outcome: &str| -> u64 {
        summaries.iter().filter_map(|summary| summary.damages.get(outcome)).sum()
    };
    let [refused, repaired, harmless] = ["refused", "repaired", "harmless"].map(count);
    format!("damages: refused {refused}, repaired {repaired}, harmless {harmless}")
}

/// Judges a recorded run again.
pub fn judge_recorded(dir: &Path) -> std::io::Result<Summary> {
    let mut run = report::read_run(dir)?;
    run.verdicts = crate::check::judge(&run.operations, &run.dumps, &run.faults);
    run.verdicts.extend(crate::check::progress::judge(&run.periods));
    report::write_run(dir.parent().unwrap_or(dir), &run)?;
    Ok(Summary::of(&run))
}

/// Prints a result to standard output.
pub fn print_line(line: &str) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Prints progress to standard error.
pub fn print_progress(line: &str) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stderr(), "{line}");
}
