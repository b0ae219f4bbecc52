//! The two promises to those who build on a released version: a program written against it keeps working, and
//! data that it stored opens whole. A folder for each version holds what it answered, stored and offered.

mod behaviour;
mod data;
mod help;
mod interface;
mod monitoring;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use serde::Deserialize;

/// The releases, oldest first.
static RELEASES: LazyLock<Vec<Release>> = LazyLock::new(|| {
    let folders = names_in(&path("", "")).into_iter().filter(|name| path(name, "").is_dir());
    let mut releases: Vec<_> = folders.map(Release::load).collect();
    releases.sort_by_key(|release| {
        release.name.split('.').map(|part| part.parse().unwrap()).collect::<Vec<u32>>()
    });
    releases
});

/// A release, with the limits of what it can read from its `protocol.json`.
#[derive(Deserialize)]
pub(crate) struct Release {
    /// The name of its folder, such as `0.1`.
    #[serde(skip)]
    pub(crate) name: String,
    /// The newest cluster version that it knows.
    pub(crate) cluster_version: u64,
    /// The first number that it has for no effect of a command.
    pub(crate) unknown_effect: u64,
    /// The first number that it has for no table.
    pub(crate) unknown_table: u64,
    /// The first format of `IDENTITY` that it cannot read.
    pub(crate) unknown_identity: u8,
}

impl Release {
    fn load(name: String) -> Self {
        let protocol = serde_json::from_str(&read(&name, "protocol.json"));
        let protocol = protocol.unwrap_or_else(|e| panic!("{name}/protocol.json: {e}"));
        Release { name, ..protocol }
    }
}

/// The latest release, which is the only one whose binary CI has.
pub(crate) fn latest() -> &'static Release {
    RELEASES.last().unwrap()
}

/// The releases before the latest, oldest first.
pub(crate) fn earlier() -> &'static [Release] {
    RELEASES.split_last().unwrap().1
}

/// The sorted names of a folder's entries.
fn names_in(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).unwrap();
    let mut names: Vec<_> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// A file or folder of a release.
pub(crate) fn path(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(release).join(name)
}

/// The files or folders of this name: those of the releases, and that of the cases since.
pub(crate) fn folders(name: &str) -> Vec<PathBuf> {
    let all = RELEASES.iter().map(|release| release.name.as_str()).chain(["../unreleased"]);
    all.map(|release| path(release, name)).filter(|folder| folder.exists()).collect()
}

/// Reads a list to which each release adds lines.
fn read_all(name: &str) -> String {
    RELEASES.iter().map(|release| read(&release.name, name)).collect()
}

/// Reads a file of a release, without the lines that say why another was corrected.
fn read(release: &str, name: &str) -> String {
    let path = path(release, name);
    let text = std::fs::read_to_string(&path);
    let text = text.unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    text.split_inclusive('\n').filter(|line| !line.starts_with("# Corrected: ")).collect()
}
