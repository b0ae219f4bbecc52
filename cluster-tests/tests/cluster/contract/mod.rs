//! A program that follows the manual of the previous release keeps working. `tests/contract/` has its requests, commands and
//! scripts, and the names that the release offered.

mod behaviour;
mod help;
mod interface;
mod monitoring;

use std::path::{Path, PathBuf};

/// A file or folder of the contract.
pub(crate) fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/contract").join(name)
}

/// Reads a file of the contract.
pub(crate) fn read(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap_or_else(|e| panic!("{name}: {e}"))
}
