//! The configuration of a node: every option, once.
//!
//! The table in `options.rs` lists each option with its meaning, default and environment variable. A macro
//! makes everything else of it: the flags of `kvdb start`, the entries of the configuration file, the struct
//! that the node reads, and the reference that `kvdb start --print-config` prints. To add an option, add a
//! row; if not every value is valid, add a check in `check.rs`; then run `make reference`.
//!
//! An option takes its value from the first of these that sets it:
//! 1. the flag (`--node-id 2`),
//! 2. the environment (`KVDB_NODE_ID=2`),
//! 3. the file that `--config` names (TOML, `node-id = 2`),
//! 4. its default.
//!
//! [`Options`] holds what one source sets; most of its fields are empty. [`Config`] holds a value for every
//! option. [`Config::settle`] turns the first into the second and checks it: it reports all mistakes at once,
//! so that nobody has to start a node five times to find five of them.

mod check;
mod memory;
mod options;
mod reference;
mod tasks;
#[cfg(test)]
mod tests;
mod values;

pub use check::log_filter;
pub use memory::available_memory;
pub use options::{Config, Options};
pub use tasks::{Intervals, Task};
pub use values::size::parse as parse_size;
pub use values::{
    Addresses, CreateBuckets, LogFormat, OwnId, ScriptRouting, Secret, TlsMode, Toggle,
};
