//! KVdb: a distributed, replicated key-value store that people program.
//!
//! Clients speak HTTP to any node of a cluster. A *bucket* holds keys, and Lua scripts that run next to them.
//! A call that writes runs on the leader as one transaction, and the rows that it wrote become one entry of
//! the Raft log, a *command*. All nodes apply the same commands in the same order; none of them runs the
//! script again.
//!
//! # Modules
//!
//! A module imports only modules above it in this list. `cluster-tests/tidy` has the exact table.
//! To learn the code, follow one call through the modules with `docs/internals/life-of-a-script.md`.
//!
//! - [`error`]: the one error type.
//! - [`version`]: the version of messages and stored data, and how to change them.
//! - `mutant`: planted bugs, in builds that test the tests. Read `mutant::is(…)` as `false`.
//! - `failpoint`: places at which those builds can pause or fail. Read `failpoint::reach(…)` as `Ok(())`.
//! - `testing`: generated input for unit tests.
//! - [`progress`]: bytes done, rate and time left of long work.
//! - [`metrics`]: all metrics of a node.
//! - [`dns`]: looks up host names, and keeps their last good addresses.
//! - [`tls`]: certificates, and encrypted connections.
//! - [`mod@bench`]: a load generator, for `kvdb bench`.
//! - [`encoding`]: the one binary encoding, for files and for messages between nodes.
//! - [`kv`]: the data, and the commands that change it.
//! - [`clock`]: the time and the randomness of a node.
//! - [`outbound`]: sends the requests of jobs to allowed addresses.
//! - [`config`]: all options of a node.
//! - [`script`]: runs Lua in a transaction, and limits what it uses.
//! - [`eval`]: evaluates one request in one transaction, without Raft or RocksDB.
//! - [`storage`]: keeps the data in RocksDB.
//! - [`peer`]: connections between nodes.
//! - [`raft`]: the replicated log, with its files, elections, snapshots and members.
//! - [`executor`]: runs the calls of each bucket in order, on the leader, ahead of the log.
//! - [`api`]: paths, messages and error codes of the HTTP interface.
//! - [`backup`]: backups, point-in-time restore and exports.
//! - [`group`]: everything that exists once for each Raft group: log, data, executor, reads.
//! - [`services`]: watches, live queries, the response cache, jobs, backfills, moves and backups.
//! - [`node`]: a member of the cluster, with its identity and clock. It starts, joins and stops.
//! - [`http`]: serves clients.
//! - [`server`]: assembles a node with its HTTP interface.
//! - [`cli`]: the command line, with its typed [`client`] and the web [`console`].
//! - `main`: the program `kvdb`.

pub mod dns;
pub mod error;
pub mod progress;
pub mod tls;
pub mod version;

mod failpoint;
mod mutant;
#[cfg(test)]
mod testing;

pub mod clock;
pub mod encoding;
pub mod kv;

pub mod outbound;
pub mod script;
pub mod storage;

pub mod peer;
pub mod raft;

pub mod eval;
pub mod executor;
pub mod group;
pub mod services;

pub mod config;
pub mod node;

pub mod api;
pub mod http;
pub mod metrics;
pub mod server;

pub mod backup;
pub mod bench;
mod bucket_shares;
pub mod cli;
pub use cli::{client, console};
