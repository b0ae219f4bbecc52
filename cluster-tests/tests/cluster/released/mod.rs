//! The two promises to those who build on a released version: a program written against it keeps working, and
//! data that it stored opens whole. A folder for each version holds what it answered, stored and offered.

mod behaviour;
mod data;
mod help;
mod interface;
mod monitoring;

use std::path::{Path, PathBuf};

/// The releases, oldest first.
const RELEASES: [&str; 5] = ["0.1", "0.2", "0.3", "0.4", "0.5"];

/// A file or folder of a release.
pub(crate) fn path(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(release).join(name)
}

/// The folders of this name: those of the releases, and that of the cases since.
pub(crate) fn folders(name: &str) -> Vec<PathBuf> {
    let all = RELEASES.into_iter().chain(["../unreleased"]);
    all.map(|release| path(release, name)).filter(|folder| folder.exists()).collect()
}

/// Reads a list to which each release adds lines.
fn read_all(name: &str) -> String {
    RELEASES.map(|release| read(release, name)).concat()
}

/// Reads a file of a release, without the lines that say why another was corrected.
fn read(release: &str, name: &str) -> String {
    let path = path(release, name);
    let text = std::fs::read_to_string(&path);
    let text = text.unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    text.split_inclusive('\n').filter(|line| !line.starts_with("# Corrected: ")).collect()
}
