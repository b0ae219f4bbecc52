//! The runs of a microbenchmark under callgrind.

use crate::microbenchmarks::{Microbenchmark, Routine, measured};

/// Uncounted runs at the start, in which caches fill and buffers grow.
const WARM_UP_RUNS: u64 = 20;
/// Minimum number of counted calls: enough to average out the garbage collector.
const COUNTED_CALLS: u64 = 400;
/// Minimum number of counted runs.
const COUNTED_RUNS: u64 = 50;

/// Returns the number of counted runs of a microbenchmark.
pub fn counted_runs(benchmark: &Microbenchmark) -> u64 {
    (COUNTED_CALLS / benchmark.calls).max(COUNTED_RUNS)
}

/// Runs a microbenchmark for callgrind.
pub fn run(benchmark: &Microbenchmark) -> kvdb_rows::error::Result<()> {
    let Routine { mut prepare, mut run } = benchmark.start()?;
    for number in 0..WARM_UP_RUNS + counted_runs(benchmark) {
        prepare.iter_mut().for_each(|prepare| prepare());
        if number < WARM_UP_RUNS {
            run();
        } else {
            measured(&mut run);
        }
    }
    Ok(())
}
