//! Measures KVdb beside other databases: the same load on each, one after the other, on one machine.
//!
//! `make bench` runs it. The table in [`rows`] has a row for each question, such as "how many PUTs per
//! second?". To measure a row, a [`Testbed`](testbed::Testbed) starts the [`databases`] that it needs, and
//! [`clients`] put load on them, one database at a time. The load generator is that of `kvdb bench`. Each row
//! has several rounds, whose ratios are summarized by [`stats`]. The [`results`] are stored, and [`report`]
//! turns them into `docs/performance.md` and its plots.
//!
//! Independent of that, [`instructions`] counts the processor instructions of the [`microbenchmarks`].
//! The counts are the same on a busy machine, so they show whether a change of the code made a call more
//! expensive.
//!
//! Invariants:
//! - All databases get the same plan, the same keys and values, and the same generator; only the protocol
//!   differs. Valkey is also tried with other client setups, and its best result counts.
//! - A figure counts only if all answers were right.
//! - No process that a run started outlives it, and its data is deleted.
//!
//! The modules below form layers. A module imports only from its own layer and those before it, and never in a
//! ring.

// The machine, its processes and files.
pub mod machine;
pub mod processes;
pub mod progress;
pub mod run_dir;
pub mod supervise;

// Settings and figures, as plain data.
pub mod results;
pub mod settings;
pub mod stats;

// Databases under load.
pub mod clients;
pub mod databases;
pub mod load;
pub mod testbed;

// Measurements and their report.
pub mod report;
pub mod rows;
pub mod soak;

// Microbenchmarks and their instruction counts.
pub mod instructions;
pub mod microbenchmarks;

// The command line. It is in the library because no suite runs the unit tests of a binary.
pub mod cli;
