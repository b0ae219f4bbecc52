//! The command line of `bench`.

#![expect(clippy::print_stdout, reason = "the table is what this program is for")]

use std::os::unix::fs::MetadataExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, Parser, Subcommand};
use cluster_tests::process::binary;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::released_binary;

use crate::databases::postgres;
use crate::machine::{self, Machine};
use crate::processes::find_program;
use crate::progress::print_progress;
use crate::report;
use crate::results::{Results, RowResult, RunSettings};
use crate::rows::{self, Measured, Row};
use crate::settings::Settings;
use crate::testbed::Testbed;
use crate::{soak, supervise};

/// Measures KVdb beside etcd, Valkey and others: the same load, on the same machine, one after the other.
///
/// Prints a line for each row when it is done: `name ours peer ratio target ok|short`. Progress goes to
/// stderr. The exit status is 0 if all rows were measured, 1 if one could not be measured, 2 for wrong
/// arguments, 130 after Ctrl-C. It measures the binary that KVDB_BIN names, or else `kvdb` beside this
/// program.
///
/// Examples:
///   bench run                           everything; writes docs/performance.md and docs/plots
///   bench run --quick                   everything within minutes, with less data
///   bench run --rows put-grpc,restart --rounds 9
///   bench run --resume                  continues after an interruption or a failed row
///   bench docs .kvdb/bench/results.json generates the document again; edit its template and build before
///   bench soak --minutes 10             sustained load; exits with 1 if a figure drifts
///   bench rows                          lists the rows
#[derive(Parser)]
#[command(verbatim_doc_comment)]
struct Cli {
    #[command(subcommand)]
    command: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Measures rows.
    Run(RunArgs),
    /// Runs sustained load, and checks that throughput, latency, memory and disk stay within 20 %.
    Soak {
        /// Duration. The last sixth is compared with the second.
        #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=1440))]
        minutes: u32,
    },
    /// Lists the rows with descriptions and targets.
    Rows,
    /// Writes the document and the plots from stored results.
    Docs {
        /// The file with the results.
        results: PathBuf,
    },
}

#[derive(Args)]
struct RunArgs {
    /// Less data, and shorter and fewer rounds, to finish within minutes.
    #[arg(long)]
    quick: bool,
    /// Measure only these rows, separated by commas.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// Rounds of a row. Default: 5; quick: 1.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=99))]
    rounds: Option<u16>,
    /// Duration of the counted load in seconds. Default: 3; quick: 0.7.
    #[arg(long)]
    seconds: Option<f64>,
    /// Write docs/performance.md and docs/plots even if only some rows were measured.
    #[arg(long)]
    write_docs: bool,
    /// Continue an unfinished run with the same options and binary: keep its rows, and measure the rest.
    #[arg(long)]
    resume: bool,
    /// Directory for databases and results. Default: .kvdb/bench in the checkout.
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl RunArgs {
    fn settings(&self) -> Result<Settings, String> {
        let base = if self.quick { Settings::QUICK } else { Settings::FULL };
        let seconds = self.seconds.unwrap_or(base.duration.as_secs_f64());
        if !(0.1..=3600.0).contains(&seconds) {
            return Err(format!("{seconds} seconds: choose 0.1 to 3600"));
        }
        let duration = Duration::from_secs_f64(seconds);
        Ok(Settings {
            rounds: self.rounds.map_or(base.rounds, usize::from),
            duration,
            warmup: base.warmup.min(duration / 2),
            ..base
        })
    }

    /// Returns true if the run writes the document.
    fn writes_documents(&self) -> bool {
        self.write_docs || (!self.quick && self.rows.is_empty())
    }
}

/// Runs the command line.
pub fn main() -> Result<ExitCode, String> {
    match Cli::parse().command {
        Action::Run(args) => run(&args),
        Action::Soak { minutes } => supervised(&default_dir(), Settings::FULL, |mut testbed| {
            let is_steady = soak::run(&mut testbed, minutes, |line| println!("{line}"))?;
            println!(
                "{}",
                if is_steady { "ok" } else { "FAILED: a figure drifted by more than 20 %" }
            );
            Ok(is_steady)
        }),
        Action::Rows => {
            for row in rows::ROWS {
                let target = row.result(Ok(Measured::default())).target_text();
                println!("{:<18} {target:>6}  {}; against {}", row.name, row.what, row.peer);
            }
            Ok(ExitCode::SUCCESS)
        }
        Action::Docs { results } => {
            report::write(&Results::read(&results)?, &docs())?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn docs() -> PathBuf {
    Scenario::checkout().join("docs")
}

fn run(args: &RunArgs) -> Result<ExitCode, String> {
    let settings = args.settings()?;
    let selection = rows::select(&args.rows)?;
    let dir = args.dir.clone().unwrap_or_else(default_dir);
    supervised(&dir, settings, |testbed| measure_all(args, &selection, testbed, &dir))
}

fn default_dir() -> PathBuf {
    Scenario::checkout().join(".kvdb/bench")
}

/// Runs work in a worker process, and cleans up after it. The work returns true if it succeeded.
fn supervised(
    dir: &Path,
    settings: Settings,
    work: impl FnOnce(Testbed) -> Result<bool, String>,
) -> Result<ExitCode, String> {
    match supervise::worker_data_dir()? {
        None => supervise::supervise(dir).map(|code| u8::try_from(code).unwrap_or(1).into()),
        Some(data) => Ok(if work(Testbed::new(settings, &data)?)? {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        }),
    }
}

/// Measures the selected rows; returns true if none failed.
fn measure_all(
    args: &RunArgs,
    selection: &[&Row],
    mut testbed: Testbed,
    dir: &Path,
) -> Result<bool, String> {
    if machine::in_memory(dir) {
        return Err(format!("{} is in memory, where a sync costs nothing", dir.display()));
    }
    // A run of some rows must not overwrite the results of the whole document.
    let path = dir.join(if args.writes_documents() { "results.json" } else { "partial.json" });
    let checkpoint = path.with_extension("unfinished.json");
    let mut results = empty_results(&testbed)?;
    if args.resume {
        let selected: Vec<_> = selection.iter().map(|row| row.name).collect();
        results = results.resume(&checkpoint, &selected)?;
        testbed.series = results.series.clone();
    } else if checkpoint.exists() {
        print_progress("warning: the first row replaces an unfinished run; --resume would keep it");
    }
    for (name, version) in &results.versions {
        print_progress(&format!("{name}: {version}"));
    }
    measure_rows(args, selection, &mut testbed, &mut results, &checkpoint)?;
    let plots_ok = !args.writes_documents() || measure_plots(&mut testbed);
    results.at = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    results.series = std::mem::take(&mut testbed.series);
    results.write(&path)?;
    if args.writes_documents() {
        report::write(&results, &docs())?;
    }
    let targets = || results.rows.iter().filter(|row| row.has_target());
    let (met, all) = (targets().filter(|row| row.met()).count(), targets().count());
    print_progress(&format!("{met} of {all} targets met; {}", path.display()));
    let is_complete = plots_ok && results.rows.iter().all(RowResult::is_measured);
    if is_complete {
        std::fs::remove_file(&checkpoint).map_err(|e| format!("{}: {e}", checkpoint.display()))?;
    } else {
        print_progress("to keep the measured rows, repeat the command with --resume");
    }
    Ok(is_complete && !results.rows.iter().any(RowResult::fails))
}

/// Describes the run that begins now.
fn empty_results(testbed: &Testbed) -> Result<Results, String> {
    let path = binary();
    let file = std::fs::metadata(&path).map_err(|e| format!("{}: {e}", path.display()))?;
    Ok(Results {
        build: build(),
        built_at: file.mtime(),
        how: RunSettings::from(&testbed.settings),
        machine: Machine::here(testbed.run_dir.path()),
        versions: versions(),
        ..Results::default()
    })
}

/// Adds the selected rows that `results` lacks, and saves the results after each row.
fn measure_rows(
    args: &RunArgs,
    selection: &[&Row],
    testbed: &mut Testbed,
    results: &mut Results,
    checkpoint: &Path,
) -> Result<(), String> {
    print_progress("row                     ours      peer    ratio  target");
    let settings = testbed.settings;
    for (row, number) in selection.iter().zip(1..) {
        if let Some(done) = results.rows.iter().find(|done| done.name == row.name) {
            println!("{}", done.line());
            continue;
        }
        print_progress(&format!("== {} ({number} of {})", row.name, selection.len()));
        if args.writes_documents() {
            testbed.settings = settings.for_published(row.name);
        }
        results.rows.push(measure(row, testbed));
        results.rows.sort_by_key(|done| rows::ROWS.iter().position(|row| row.name == done.name));
        results.series = testbed.series.clone();
        results.write(checkpoint)?;
    }
    testbed.settings = settings;
    Ok(())
}

/// Measures a row. A failure, even a panic, leaves the other rows to be measured.
fn measure(row: &Row, testbed: &mut Testbed) -> RowResult {
    print_progress(&format!("   {}; against {}", row.what, row.peer));
    let series = testbed.series.clone();
    let measured = catch_unwind(AssertUnwindSafe(|| (row.measure)(testbed)));
    let measured = measured.unwrap_or_else(|_| Err("it panicked, see above".to_owned()));
    let (ours, released) =
        (build_note(&binary()), released_binary().as_deref().and_then(build_note));
    let result = row.result(measured).for_builds(ours.as_deref(), released.as_deref());
    if !result.note.is_empty() {
        print_progress(&format!("   {}", result.note));
    }
    if !result.is_measured() {
        testbed.clear();
        // A resumed run measures the row again, and would otherwise plot its points twice.
        testbed.series = series;
    }
    println!("{}", result.line());
    result
}

/// Measures the plot that no row supplies. A failure drops only that plot, so that the rows are still saved.
fn measure_plots(testbed: &mut Testbed) -> bool {
    print_progress("== the remaining figures of the plots");
    let Err(reason) = rows::measure_by_clients(testbed) else { return true };
    print_progress(&format!("the plot of throughput against clients failed: {reason}"));
    testbed.series.clients.0.clear();
    false
}

fn versions() -> Vec<(String, String)> {
    let programs = [
        ("KVdb", Some(binary())),
        ("etcd", find_program("etcd")),
        ("Valkey", find_program("valkey-server")),
        ("PostgreSQL", postgres::programs().ok().map(|dir| dir.join("postgres"))),
        ("Node", find_program("node")),
        ("nginx", find_program("nginx")),
    ];
    let described = programs.into_iter().map(|(name, path)| {
        let flag = if name == "nginx" { "-v" } else { "--version" };
        let version = path.and_then(|path| machine::version(&path, flag));
        (name.to_owned(), version.unwrap_or_else(|| "not installed".to_owned()))
    });
    described.collect()
}

/// Returns how a binary was built, which `.ci/build.sh` notes in `BINARY.build`. An older note is about another build.
fn build_note(binary: &Path) -> Option<String> {
    let note = PathBuf::from(format!("{}.build", binary.display()));
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let text = std::fs::read_to_string(&note).ok()?;
    (modified(&note)? >= modified(binary)?).then(|| text.trim().to_owned())
}

/// Describes the measured binary: how it was built, and the commit of the checkout.
fn build() -> String {
    let note = build_note(&binary()).unwrap_or_else(|| "unknown profile".to_owned());
    let git = Command::new("git")
        .args(["describe", "--always", "--dirty"])
        .current_dir(Scenario::checkout())
        .output();
    let commit = git.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    format!("{note}, commit {}", commit.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(words: &[&str]) -> RunArgs {
        let cli = Cli::parse_from(["bench", "run"].iter().chain(words));
        match cli.command {
            Action::Run(args) => args,
            _ => panic!("it is a run"),
        }
    }

    #[test]
    fn only_a_full_run_of_all_rows_writes_the_document() {
        assert!(args(&[]).writes_documents());
        assert!(!args(&["--quick"]).writes_documents());
        assert!(!args(&["--rows", "put-grpc,restart"]).writes_documents());
        assert!(args(&["--quick", "--write-docs"]).writes_documents());
    }

    #[test]
    fn a_failed_plot_is_dropped_and_the_others_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut testbed = Testbed::new(Settings::QUICK, dir.path()).unwrap();
        testbed.series.memory.add("KVdb", (1000.0, 50.0));
        let others = testbed.series.clone();
        testbed.series.clients.add("KVdb", (1.0, 900.0));
        // A file in place of its data directory keeps the cluster from starting.
        std::fs::write(dir.path().join("ours-ours"), "").unwrap();
        assert!(!measure_plots(&mut testbed));
        assert_eq!(testbed.series, others);
    }

    #[test]
    fn a_failed_row_leaves_no_points_in_the_plots() {
        let dir = tempfile::tempdir().unwrap();
        let mut testbed = Testbed::new(Settings::QUICK, dir.path()).unwrap();
        testbed.series.memory.add("KVdb", (1000.0, 50.0));
        let others = testbed.series.clone();
        let failing = Row {
            measure: |testbed| {
                testbed.series.overload.add("KVdb", (1.0, 1.0));
                Err("no leader".to_owned())
            },
            ..rows::ROWS[0]
        };
        assert!(!measure(&failing, &mut testbed).is_measured());
        assert_eq!(testbed.series, others);
    }

    #[test]
    fn a_build_is_unknown_without_a_current_note() {
        let dir = tempfile::tempdir().unwrap();
        let binary = dir.path().join("kvdb-0.7");
        let file = std::fs::File::create(&binary).unwrap();
        assert_eq!(build_note(&binary), None);
        std::fs::write(dir.path().join("kvdb-0.7.build"), "profile release with PGO\n").unwrap();
        assert_eq!(build_note(&binary).unwrap(), "profile release with PGO");
        file.set_modified(SystemTime::now() + Duration::from_secs(1)).unwrap();
        assert_eq!(build_note(&binary), None);
    }

    #[test]
    fn settings_have_defaults_and_limits() {
        let full = args(&[]).settings().unwrap();
        assert_eq!((full.rounds, full.duration, full.quick), (5, Duration::from_secs(3), false));
        let quick = args(&["--quick", "--rounds", "3", "--seconds", "0.5"]).settings().unwrap();
        assert_eq!((quick.rounds, quick.duration), (3, Duration::from_millis(500)));
        let short = args(&["--seconds", "1"]).settings().unwrap();
        assert_eq!([full.warmup, short.warmup], [1000, 500].map(Duration::from_millis));
        assert!(args(&["--seconds", "0"]).settings().is_err());
        assert_eq!(args(&["--rows", "a,b"]).rows, ["a", "b"]);
    }
}
