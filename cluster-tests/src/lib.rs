//! Real clusters of the built binary, real faults, and what must hold.
//!
//! A test is one [`Scenario`](scenario::Scenario): a line of named phases, printed as they begin. It starts a
//! [`Cluster`](cluster::Cluster) of child processes on loopback, breaks it, and asks any node over HTTP
//! what became of the data. Nothing here links the server: the tests see what a customer sees, the
//! binary and its wire. Corrupt rows are written by `tools/corrupt_row.rs`.
//!
//! Invariants:
//! - Tests run in parallel, each in its own process with its own ports. Those with a latency limit run alone
//!   (`.config/nextest.toml`).
//! - No process outlives its test, also when the test panics; the data and logs of a failed test stay.
//! - Nothing is slept for: a test waits for a condition with a deadline, and says what it waited for.
//! - An outcome is done, refused or unknown, and unknown is never taken for either.

// Nodes: starting them, and calling them.
pub mod cli;
pub mod cluster;
pub mod http;
pub mod launch;
pub mod location;
pub mod process;
pub mod relay;
pub mod scenario;
pub mod sse;
pub mod status;
pub mod tls;
pub mod tools;
pub mod wait;

// Calls and answers written as text files, and run.
pub mod contract;
pub mod session;
pub mod transcript;

// Services of others.
pub mod faulty_s3;
pub mod object_store;
pub mod receiver;

// Clients that keep account of what they were told.
pub mod connections;
pub mod counter;
#[cfg(test)]
mod fake_node;
pub mod load;
pub mod watcher;

// The record of a campaign, and the checkers that judge it.
pub mod check;
pub mod history;
pub mod model;

// The parts of a campaign: a lab for the nodes, faults, and clients at work.
pub mod lab;
pub mod nemesis;
pub mod node_shim;
pub mod overload;
pub mod workload;

// Campaigns, and their reports.
pub mod campaign;
pub mod operations;
pub mod report;
pub mod scale;

// The manifest names these only for their features.
use {nom as _, regex_automata as _, regex_syntax as _, scopeguard as _};
