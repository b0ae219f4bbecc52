//! `operations`: the campaign for backups, restores and recovery procedures.

use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use clap::{Parser, ValueEnum};
use cluster_tests::campaign::print_line;
use cluster_tests::operations::{self, Invariant, MUTANTS, Plan, Setup, Step};

/// Runs operators' procedures under faults, and compares every success with a record of acknowledged writes.
///
/// KVDB_BIN names the binary. A run that fails keeps its directory, with a journal of all writes and commands.
///
/// Examples:
///   operations --seeds 200
///   operations --seed 17
///   operations --setup continuous,s3 --steps away,rollback,prune
#[derive(Parser)]
#[command(verbatim_doc_comment)]
struct Cli {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Number of seeds that run at a time.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// The set-up, instead of a drawn one.
    #[arg(long, value_delimiter = ',')]
    setup: Vec<Setup>,
    /// The steps, instead of drawn ones.
    #[arg(long, value_delimiter = ',')]
    steps: Vec<Step>,
    /// Test the campaign: succeed if it finds the planted bugs, in a build with the feature `mutants`.
    #[arg(long)]
    find_mutants: bool,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let passed = if cli.find_mutants { find(&MUTANTS) } else { campaign(&cli) };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn campaign(cli: &Cli) -> bool {
    let [next, restores, failed] = [cli.seed, 0, 0].map(AtomicU64::new);
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in seeds.take_while(|seed| *seed < cli.seed + cli.seeds) {
            match run(&Plan::draw(seed, &cli.setup, &cli.steps)) {
                Some(compared) => restores.fetch_add(compared, Ordering::Relaxed),
                None => failed.fetch_add(1, Ordering::Relaxed),
            };
        }
    };
    std::thread::scope(|scope| (0..cli.jobs).for_each(|_| drop(scope.spawn(work))));
    print_line(&format!("seeds {}, restores {restores:?}, failed {failed:?}", cli.seeds));
    failed.into_inner() == 0
}

/// Runs one plan, and returns the number of its restores unless it failed.
fn run(plan: &Plan) -> Option<u64> {
    let dir = tempfile::Builder::new().prefix(&format!("kvdb-operations-{}-", plan.seed)).tempdir();
    let (mut dir, begun) = (dir.expect("a temporary directory can be made"), Instant::now());
    let outcome = std::panic::catch_unwind(|| {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        runtime.expect("a runtime can be made").block_on(operations::run(plan, dir.path()))
    });
    let outcome = match outcome {
        Ok(outcome) => outcome.map_err(|violation| format!("VIOLATION {violation}")),
        Err(_) => Err("FAILED, see above".to_owned()),
    };
    dir.disable_cleanup(outcome.is_err());
    let result = outcome.as_ref().map_or_else(
        |why| format!("{why}\n  kept in {}", dir.path().display()),
        |_| "ok".to_owned(),
    );
    let Plan { seed, setup, steps } = plan;
    print_line(&format!(
        "seed {seed} {setup:?} {steps:?}, {} s: {result}",
        begun.elapsed().as_secs()
    ));
    outcome.ok()
}

/// Runs one step for each bug. Each must break its invariant, and pass without the bug.
fn find(bugs: &[(&str, Step, Invariant)]) -> bool {
    let mut scratch = tempfile::tempdir().expect("a temporary directory can be made");
    let finds = |(mutant, step, invariant): &(&str, Step, Invariant)| {
        let run = |variable: Option<(&str, &str)>| {
            let mut command =
                Command::new(std::env::current_exe().expect("a process knows its executable"));
            command
                .args(["--setup", &name(&Setup::Manual), "--steps", &name(step)])
                .env("TMPDIR", scratch.path());
            command.envs(variable).output().expect("it can be run")
        };
        let output = run(Some(("KVDB_MUTANT", mutant)));
        let text = String::from_utf8_lossy(&output.stdout);
        let (is_found, verdict) =
            match text.contains(&format!("VIOLATION {invariant:?}: {step:?}: ")) {
                false => (false, "NOT FOUND"),
                true if run(None).status.success() => (true, "found"),
                true => (false, "ALSO FAILS WITHOUT THE BUG"),
            };
        print_line(&format!("{verdict} {mutant}: {}", text.lines().next().unwrap_or_default()));
        is_found
    };
    let found = std::thread::scope(|scope| {
        let runs: Vec<_> = bugs.iter().map(|bug| scope.spawn(|| finds(bug))).collect();
        runs.into_iter().filter_map(|run| run.join().ok()).filter(|is_found| *is_found).count()
    });
    print_line(&format!("bugs {}, found {found}", bugs.len()));
    if found < bugs.len() {
        scratch.disable_cleanup(true);
        print_line(&format!("the journals and logs are in {}", scratch.path().display()));
    }
    found == bugs.len()
}

fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}
