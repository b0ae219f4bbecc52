//! Runs a microbenchmark under callgrind and reads the number of instructions.

use std::io;
use std::path::Path;
use std::process::Command;

use super::run::counted_runs;
use crate::microbenchmarks::Microbenchmark;

/// Pattern for the name of the measured function, mangled or not.
const MEASURED: &str = "*microbenchmarks*measured*";

/// Attempts for a microbenchmark that waits for a node: under callgrind, a node on a busy machine may lose its
/// leadership, or answer too late.
const ATTEMPTS_MAX: usize = 3;

/// The result of a count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counted {
    /// Instructions per call.
    pub per_call: u64,
}

/// Counts the instructions of a microbenchmark by running this program again under callgrind. `profile` names a file
/// to keep the profile in.
pub fn count(benchmark: &Microbenchmark, profile: Option<&Path>) -> io::Result<Counted> {
    let directory = tempfile::tempdir()?;
    let own = directory.path().join("profile");
    let file = profile.unwrap_or(&own);
    let mut attempts = if benchmark.waits { ATTEMPTS_MAX } else { 1 };
    loop {
        attempts -= 1;
        match run(benchmark, file) {
            Ok(()) => break,
            Err(error) if attempts == 0 => return Err(error),
            Err(_) => {}
        }
    }
    let total = total(&std::fs::read_to_string(file)?).ok_or_else(|| {
        io::Error::other(format!("{}: callgrind counted nothing", benchmark.name))
    })?;
    Ok(Counted { per_call: total / (counted_runs(benchmark) * benchmark.calls) })
}

fn run(benchmark: &Microbenchmark, file: &Path) -> io::Result<()> {
    let mut command = Command::new("valgrind");
    command
        // Threads take turns: else one that spins would block the thread that it waits for.
        .args(["--tool=callgrind", "--fair-sched=try", "--collect-atstart=no"])
        .arg(format!("--toggle-collect={MEASURED}"))
        .arg(format!("--callgrind-out-file={}", file.display()))
        .arg(std::env::current_exe()?)
        .args(["run", benchmark.name]);
    // The environment is stored on the stack, so a different one would move all that follows it.
    command.env_clear();
    let kept = ["PATH", "TMPDIR"].map(|name| (name, std::env::var_os(name)));
    command.envs(kept.into_iter().filter_map(|(name, value)| Some((name, value?))));
    let output = command.output().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            io::Error::other("valgrind is not installed: make setup ARGS=valgrind")
        }
        _ => error,
    })?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{}: {}\n{said}", benchmark.name, output.status)))
}

/// Reads the sum of all instructions from a profile.
fn total(profile: &str) -> Option<u64> {
    let totals = profile.lines().find_map(|line| line.strip_prefix("totals:"))?;
    totals.trim().parse().ok().filter(|total| *total > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_is_read_from_a_profile() {
        let profile = "version: 1\nevents: Ir\nsummary: 12\n\nfn=(1) a\n3 12\n\ntotals: 1234\n";
        assert_eq!(total(profile), Some(1234));
        assert_eq!(total("totals: 0\n"), None);
        assert_eq!(total("events: Ir\n"), None);
    }
}
