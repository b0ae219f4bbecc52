//! `jepsen`: fault campaigns against clusters of the built binary.

use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use cluster_tests::campaign::{self, Knobs, Load, Progress, Settings, Trial};
use cluster_tests::lab::{self, Isolation};
use cluster_tests::{nemesis, workload};

/// Breaks clusters of kvdb in every way it knows, and judges what their clients saw.
///
/// The last line tells: `operations N, faults N of N kinds, violations N, unknown N`. The exit status is 0
/// where nothing was violated and nothing unknown, 1 where something was, 2 for a wrong call. `faults` ends
/// with `faults passed N, failed N, skipped N`, and with 0 where none failed.
///
/// Examples:
///   jepsen run                                       ten minutes, everything
///   jepsen run --minutes 60 --seed 7                 an hour, from a seed
///   jepsen run --faults kill-leader,power-all --workloads bank,append
///   jepsen run --faults power-all --knobs bench      nodes as the benchmark starts them
///   jepsen run --progress --load idle --rtt 300      does a majority keep serving?
///   jepsen preset nightly --seed 7                   the campaigns of a tier (`jepsen list`)
///   jepsen mutants                                   are planted bugs found?
///   jepsen faults --only disk-full,grow              does each fault come, go and lose nothing?
///   jepsen check REPORTS/003-seed-9                  judge a recorded history again
#[derive(Parser)]
#[command(verbatim_doc_comment)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs a campaign.
    Run(RunArgs),
    /// Runs named campaigns, four at a time.
    Preset {
        /// Presets, or groups of them (`jepsen list`).
        #[arg(required = true)]
        names: Vec<String>,
        /// Seed of all random choices. The groups `ci` and `shipped` always use the default.
        #[arg(long, default_value_t = campaign::FIXED_SEED)]
        seed: u64,
        /// Directory for reports, in which each preset has its own.
        #[arg(long, default_value = ".kvdb/jepsen")]
        reports: PathBuf,
    },
    /// Hunts the planted bugs; `KVDB_BIN` names a binary built with the feature `mutants`.
    Mutants {
        /// The mutants to hunt; all if none is named.
        #[arg(long, value_delimiter = ',')]
        only: Vec<String>,
        /// Maximum minutes for one mutant.
        #[arg(long, default_value_t = 10)]
        minutes: u64,
        /// Hunt only this part of the mutants, counted from 0, so that several processes can share them.
        #[arg(long, default_value_t = 0)]
        part: usize,
        /// Number of such parts.
        #[arg(long, default_value_t = NonZero::<usize>::MIN)]
        parts: NonZero<usize>,
        #[command(flatten)]
        common: Common,
    },
    /// Tries every kind of fault by itself on one cluster: does it take effect, can it be undone, does the
    /// cluster heal?
    Faults(FaultsArgs),
    /// Judges a recorded history again.
    Check {
        /// The directory of the history's report.
        dir: PathBuf,
    },
    /// Lists workloads, kinds of faults and presets.
    List,
}

#[derive(Args)]
struct RunArgs {
    /// Minutes of the campaign; the history that is under way then is finished.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// End after this many histories.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    histories: Option<u64>,
    /// Kinds of faults, separated by commas; all if none is named (`jepsen list`).
    #[arg(long, value_delimiter = ',')]
    faults: Vec<String>,
    /// Workloads, separated by commas; all if none is named.
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<String>,
    /// Nodes of every cluster; if not given, mostly 3, sometimes 5 or 1.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: Option<u64>,
    /// Options that the nodes are started with.
    #[arg(long, value_enum, default_value_t)]
    knobs: Knobs,
    /// Hold one fault at a time for 30 seconds, and check that the majority keeps serving.
    #[arg(long)]
    progress: bool,
    /// Load of every progress history; random if not given.
    #[arg(long, value_enum, requires = "progress")]
    load: Option<Load>,
    /// Round trip between the nodes of every progress history, in milliseconds; random if not given.
    #[arg(long, requires = "progress", value_parser = clap::value_parser!(u64).range(..=300))]
    rtt: Option<u64>,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
struct FaultsArgs {
    /// Kinds of faults, separated by commas; all if none is named (`jepsen list`).
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: u64,
    /// Times that each kind is tried; with --together, the number of rounds.
    #[arg(long, default_value_t = 1)]
    times: usize,
    /// Number of faults at once, drawn from the kinds. A fault that another one prevents is no failure.
    #[arg(long, default_value_t = 1)]
    together: usize,
    /// Milliseconds that a fault stays.
    #[arg(long, default_value_t = 2000)]
    hold: u64,
    /// Seed of all random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Directory of the cluster. It is kept if something failed.
    #[arg(long, default_value_os_t = scratch())]
    scratch: PathBuf,
}

#[derive(Args)]
struct Common {
    /// Seconds that a history is under load.
    #[arg(long, default_value_t = 45)]
    seconds: u64,
    /// Seed of all random choices; random if none is given.
    #[arg(long)]
    seed: Option<u64>,
    /// Calls per second, over all clients.
    #[arg(long, default_value_t = 400.0)]
    rate: f64,
    /// Directory for reports.
    #[arg(long, default_value = ".kvdb/jepsen")]
    reports: PathBuf,
    /// Directory for the clusters. Those of failed histories are kept.
    #[arg(long, default_value_os_t = scratch())]
    scratch: PathBuf,
}

/// A directory that no other harness has at the same time.
fn scratch() -> PathBuf {
    std::env::temp_dir().join(format!("kvdb-jepsen-{}", lab::harness_name()))
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    match cli.command {
        Command::List => list(),
        Command::Check { dir } => check(&dir),
        Command::Preset { names, seed, reports } => presets(&names, seed, &reports),
        Command::Run(args) => match args.settings() {
            Ok(settings) => {
                in_the_lab(async |isolation: &Isolation| run(&settings, isolation).await)
            }
            Err(mistake) => wrong(&mistake),
        },
        Command::Faults(args) => match args.trial() {
            Ok(trial) => in_the_lab(async |isolation: &Isolation| faults(&trial, isolation).await),
            Err(mistake) => wrong(&mistake),
        },
        Command::Mutants { only, .. } if !only.iter().all(|name| campaign::is_known(name)) => {
            wrong("no such mutant: cluster-tests/src/campaign/mutants.rs lists them")
        }
        Command::Mutants { part, parts, .. } if part >= parts.get() => {
            wrong("--part must be less than --parts")
        }
        Command::Mutants { only, minutes, part, parts, common } => {
            let only = if only.is_empty() { campaign::mutant_names() } else { only };
            let only: Vec<_> = only.into_iter().skip(part).step_by(parts.get()).collect();
            let settings = common.settings(Duration::ZERO);
            let limit = Duration::from_secs(minutes * 60);
            in_the_lab(async |isolation: &Isolation| {
                mutants(&settings, isolation, &only, limit).await
            })
        }
    }
}

fn wrong(mistake: &str) -> ExitCode {
    campaign::print_progress(&format!("jepsen: {mistake}"));
    ExitCode::from(2)
}

fn list() -> ExitCode {
    campaign::print_line("workloads:");
    workload::NAMES
        .iter()
        .chain(&campaign::OWN_RECORD)
        .for_each(|name| campaign::print_line(&format!("  {name}")));
    for (title, kinds) in [
        ("faults:", nemesis::kinds()),
        ("faults with --progress:", nemesis::held_kinds()),
        ("incidents:", nemesis::INCIDENTS.iter().collect()),
    ] {
        campaign::print_line(title);
        for kind in kinds {
            campaign::print_line(&format!("  {:24} {}", kind.name, kind.about));
        }
    }
    let mut group = "";
    for preset in campaign::presets(campaign::FIXED_SEED) {
        if std::mem::replace(&mut group, preset.group) != preset.group {
            campaign::print_line(&format!("presets of the group `{group}`:"));
        }
        campaign::print_line(&format!("  {:24} {}", preset.name, preset.arguments));
    }
    ExitCode::SUCCESS
}

fn presets(names: &[String], seed: u64, reports: &Path) -> ExitCode {
    let presets = match campaign::named_presets(names, seed) {
        Ok(presets) => presets,
        Err(mistake) => return wrong(&mistake),
    };
    let repeat = |names: String| format!("make jepsen ARGS='preset {names} --seed {seed}'");
    campaign::print_line(&format!("to repeat this run: {}", repeat(names.join(" "))));
    let failed = campaign::run_presets(&presets, reports);
    if !failed.is_empty() {
        campaign::print_line(&format!("to repeat the failures: {}", repeat(failed.join(" "))));
    }
    campaign::print_line(&format!("presets {}, failed {}", presets.len(), failed.len()));
    passed(failed.is_empty())
}

fn check(dir: &Path) -> ExitCode {
    match campaign::judge_recorded(dir) {
        Ok(summary) => {
            campaign::print_line(&summary.headline());
            passed(summary.passed())
        }
        Err(error) => wrong(&format!("{}: {error}", dir.display())),
    }
}

fn passed(clean: bool) -> ExitCode {
    if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs something inside the lab's namespaces until it ends or Ctrl-C is pressed. (Inside, this is the first
/// process, which no signal ends by itself.)
fn in_the_lab(work: impl AsyncFnOnce(&Isolation) -> ExitCode) -> ExitCode {
    let isolation = match lab::enter() {
        Ok(isolation) => isolation,
        Err(code) => return code,
    };
    campaign::print_progress(&format!("nodes are {isolation}"));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.expect("threads can be started");
    // Installing a fault blocks this thread; clients run on the others.
    runtime.block_on(async {
        tokio::select! {
            code = work(&isolation) => code,
            _ = tokio::signal::ctrl_c() => {
                lab::thaw_disks();
                campaign::print_progress("interrupted; what was judged so far is in the report");
                ExitCode::from(130)
            }
        }
    })
}

/// Returns an error message if the machine cannot inject one of these kinds, and `KVDB_NO_SKIPS` is set.
fn forbidden_skip(kinds: &[&nemesis::Kind], isolation: &Isolation) -> Option<String> {
    std::env::var_os("KVDB_NO_SKIPS")?;
    let missing = kinds.iter().find_map(|kind| isolation.has(kind.needs).err())?;
    Some(format!("KVDB_NO_SKIPS is set, but faults would be skipped: {missing}"))
}

async fn run(settings: &Settings, isolation: &Isolation) -> ExitCode {
    if settings.kinds.iter().all(|kind| isolation.has(kind.needs).is_err()) {
        return wrong("this machine can do none of these faults");
    }
    if let Some(reason) = forbidden_skip(&settings.kinds, isolation) {
        return wrong(&reason);
    }
    match campaign::campaign(settings, isolation).await {
        Ok(totals) => {
            campaign::print_line(&totals.to_string());
            passed(totals.passed())
        }
        Err(error) => wrong(&format!("the report cannot be written: {error}")),
    }
}

async fn faults(trial: &Trial, isolation: &Isolation) -> ExitCode {
    if let Some(reason) = forbidden_skip(&trial.kinds, isolation) {
        return wrong(&reason);
    }
    let tried = campaign::try_faults(trial, isolation).await;
    campaign::print_line(&tried.to_string());
    passed(tried.passed())
}

async fn mutants(
    settings: &Settings,
    isolation: &Isolation,
    only: &[String],
    limit: Duration,
) -> ExitCode {
    let hunts = campaign::hunt(settings, isolation, only, limit).await;
    let caught = hunts.iter().filter(|hunt| hunt.is_caught()).count();
    campaign::print_line(&format!("mutants {}, caught {caught}", hunts.len()));
    passed(caught == hunts.len() && caught > 0)
}

impl RunArgs {
    fn settings(&self) -> Result<Settings, String> {
        let all: Vec<String> = workload::NAMES
            .iter()
            .chain(&campaign::OWN_RECORD)
            .map(|name| (*name).to_owned())
            .collect();
        let unknown = self.workloads.iter().find(|name| !all.contains(name));
        if let Some(name) = unknown {
            return Err(format!("no workload `{name}`; there are {}", all.join(", ")));
        }
        let mut workloads = if self.workloads.is_empty() { all } else { self.workloads.clone() };
        if self.knobs == Knobs::Moves {
            // These expect an unbroken history, which a move ends by design.
            workloads.retain(|name| !["watch", campaign::LIVE].contains(&name.as_str()));
        }
        let (kinds, progress) = if self.progress {
            if self.nodes.is_some_and(|nodes| nodes < 3) {
                return Err("--progress needs at least three nodes".to_owned());
            }
            let progress = Progress::new(self.load, self.rtt);
            (progress.kinds(&self.faults)?, Some(progress))
        } else {
            (nemesis::named(&self.faults)?, None)
        };
        let time = Duration::from_secs(self.minutes * 60);
        let (nodes, histories, knobs) = (self.nodes, self.histories, self.knobs);
        Ok(Settings {
            workloads,
            kinds,
            nodes,
            histories,
            knobs,
            progress,
            ..self.common.settings(time)
        })
    }
}

impl FaultsArgs {
    fn trial(self) -> Result<Trial, String> {
        let FaultsArgs { only, nodes, times, together, hold, seed, scratch } = self;
        let (kinds, hold) = (nemesis::named(&only)?, Duration::from_millis(hold));
        Ok(Trial { kinds, nodes, times, together, hold, seed, scratch })
    }
}

impl Common {
    fn settings(&self, time: Duration) -> Settings {
        Settings {
            time,
            histories: None,
            history: Duration::from_secs(self.seconds),
            seed: self.seed.unwrap_or_else(|| fastrand::u64(0..1_000_000)),
            kinds: Vec::new(),
            workloads: Vec::new(),
            nodes: None,
            knobs: Knobs::Tiny,
            rate: self.rate,
            progress: None,
            reports: self.reports.clone(),
            scratch: self.scratch.clone(),
        }
    }
}
