//! Counts all microbenchmarks.

use std::io;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::callgrind::count;
use super::table::Table;
use crate::microbenchmarks::{MICROBENCHMARKS, Microbenchmark};

/// Counts all microbenchmarks, or those whose names contain one of these words, on all processors in parallel.
pub fn measure(words: &[String]) -> io::Result<Table> {
    let chosen = |benchmark: &&Microbenchmark| {
        words.is_empty() || words.iter().any(|word| benchmark.name.contains(word.as_str()))
    };
    let benchmarks: Vec<&Microbenchmark> = MICROBENCHMARKS.iter().filter(chosen).collect();
    let (next, rows) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let work = || -> io::Result<()> {
        while let Some(benchmark) = benchmarks.get(next.fetch_add(1, Ordering::Relaxed)) {
            let counted = count(benchmark, None)?;
            rows.lock().push((benchmark.name.to_owned(), counted.per_call));
        }
        Ok(())
    };
    let workers = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("it returns its errors"))
    })?;
    let counted = rows.into_inner();
    Ok(Table { made_by: made_by()?, rows: in_order(counted) })
}

/// Sorts rows into the order of [`MICROBENCHMARKS`].
fn in_order(mut rows: Vec<(String, u64)>) -> Vec<(String, u64)> {
    rows.sort_by_key(|(name, _)| {
        MICROBENCHMARKS.iter().position(|benchmark| benchmark.name == name)
    });
    rows
}

/// Describes what the figures depend on besides the sources.
fn made_by() -> io::Result<String> {
    let version = |program: &str| -> io::Result<String> {
        let output = Command::new(program).arg("--version").output();
        let output = output.map_err(|error| io::Error::other(format!("{program}: {error}")))?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let rustc = std::env::var("RUSTC").unwrap_or_else(|_| "rustc".to_owned());
    Ok(format!("{}, {}, {}", version(&rustc)?, version("valgrind")?, std::env::consts::ARCH))
}
