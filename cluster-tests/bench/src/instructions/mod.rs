//! Counts the instructions of each microbenchmark with callgrind, and compares them with the table in the repository.
//!
//! On a shared machine, times differ from run to run by more than a careless change costs. Instructions do
//! not: each microbenchmark runs in a process of its own under callgrind, which counts the instructions of its thread
//! within [`crate::microbenchmarks::measured`], after some runs to warm up. Small differences remain: the seeds of
//! hash maps, and the order of threads where a microbenchmark waits. The count does not tell how long an instruction
//! takes: a cache miss, a lock or a system call adds little or nothing to it.
//!
//! The figures depend on the compiler, on the profile `counted` (with its debug assertions), and on the
//! processor that valgrind emulates, by which glibc chooses its `memcpy`: that of any machine with AVX2.

mod callgrind;
mod measure;
mod run;
mod table;

use std::path::{Path, PathBuf};

pub use callgrind::{Counted, count};
pub use measure::measure;
pub use run::{counted_runs, run};
pub use table::{Difference, Table, Verdict, compare, passes};

/// Returns the path of the table.
pub fn baseline_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("instructions.txt")
}
