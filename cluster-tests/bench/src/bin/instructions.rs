//! `instructions`: counts the instructions of each microbenchmark with callgrind.
#![expect(clippy::print_stdout, reason = "it is what the program is for")]

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use bench::instructions::{self, Table, Verdict};
use bench::microbenchmarks::{MICROBENCHMARKS, Microbenchmark, find_microbenchmark};
use clap::{Parser, Subcommand};

/// Counts the instructions of each microbenchmark, and compares them with the table in the repository.
///
/// The exit status is 0 if no microbenchmark rose by more than a tenth, 1 if one did or if the table has other microbenchmarks,
/// 2 if nothing could be counted.
#[derive(Parser)]
#[command(verbatim_doc_comment)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Counts and compares with the table.
    Check {
        /// Only microbenchmarks whose names contain one of these words.
        words: Vec<String>,
    },
    /// Counts and writes the table.
    Baseline,
    /// Writes the profile of one microbenchmark, for callgrind_annotate or kcachegrind.
    Profile {
        /// Name of the microbenchmark.
        name: String,
        /// File for the profile.
        file: PathBuf,
    },
    /// Runs one microbenchmark; callgrind uses this.
    Run {
        /// Name of the microbenchmark.
        name: String,
    },
    /// Lists the microbenchmarks.
    List,
}

fn main() -> ExitCode {
    match run(Cli::parse().command) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("instructions: {error}");
            ExitCode::from(2)
        }
    }
}

fn run(command: Command) -> io::Result<ExitCode> {
    match command {
        Command::Check { words } => return check(&words),
        Command::Baseline => baseline()?,
        Command::Profile { name, file } => {
            let counted = instructions::count(named(&name)?, Some(&file))?;
            println!("{name}: {} instructions a call; {}", counted.per_call, file.display());
        }
        Command::Run { name } => instructions::run(named(&name)?).map_err(io::Error::other)?,
        Command::List => MICROBENCHMARKS
            .iter()
            .for_each(|benchmark| println!("{:<24}{}", benchmark.name, benchmark.what)),
    }
    Ok(ExitCode::SUCCESS)
}

fn named(name: &str) -> io::Result<&'static Microbenchmark> {
    let unknown = || {
        io::Error::other(format!(
            "there is no microbenchmark `{name}`: `instructions list` has them"
        ))
    };
    find_microbenchmark(name).ok_or_else(unknown)
}

fn read_baseline() -> io::Result<Table> {
    let path = instructions::baseline_path();
    let text = std::fs::read_to_string(&path).map_err(|error| {
        io::Error::other(format!(
            "{}: {error}; `make bench-check ARGS=baseline` makes it",
            path.display()
        ))
    })?;
    Table::parse(&text).map_err(io::Error::other)
}

fn baseline() -> io::Result<()> {
    let table = instructions::measure(&[])?;
    std::fs::write(instructions::baseline_path(), table.to_string())?;
    print!("{table}");
    Ok(())
}

fn check(words: &[String]) -> io::Result<ExitCode> {
    let (mut before, now) = (read_baseline()?, instructions::measure(words)?);
    if !words.is_empty() {
        before.rows.retain(|(name, _)| words.iter().any(|word| name.contains(word.as_str())));
    }
    println!("{:<24}{:>10}{:>10}{:>10}", "instructions a call", "table", "now", "change");
    let differences = instructions::compare(&before, &now);
    differences.iter().for_each(|difference| println!("{difference}"));
    if before.made_by != now.made_by {
        println!("the table was made by {}, these by {}", before.made_by, now.made_by);
    }
    let is = |verdict| differences.iter().any(|difference| difference.verdict() == verdict);
    if is(Verdict::Fell) {
        println!(
            "a microbenchmark fell: `make bench-check ARGS=baseline`, so that the next rise is seen"
        );
    }
    if differences.is_empty() {
        return Err(io::Error::other(format!(
            "no microbenchmark has {} in its name",
            words.join(" or ")
        )));
    }
    if !instructions::passes(&differences) {
        println!(
            "bench-check: FAILED. Is it worth it? Then `make bench-check ARGS=baseline`, and say why in the commit"
        );
        return Ok(ExitCode::from(1));
    }
    println!("bench-check: ok, {} microbenchmarks", now.rows.len());
    Ok(ExitCode::SUCCESS)
}
