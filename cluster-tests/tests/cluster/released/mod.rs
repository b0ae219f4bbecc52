//! Data that any release stored opens whole. A folder for each release holds what it stored, and its responses on that data.

mod data;
mod killed;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

pub(crate) use killed::Killed;

/// The cluster version to which a node raises an older cluster.
pub(crate) const FLOOR: u64 = 8;

/// The names of the releases, oldest first.
static RELEASES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut names = names_in(&path("", ""));
    names.retain(|name| path(name, "").is_dir());
    names.sort_by_key(|name| number(name));
    names
});

fn number(release: &str) -> Vec<u32> {
    release.split('.').map(|part| part.parse().unwrap()).collect()
}

/// The releases from this one on.
fn since(first: &str) -> impl Iterator<Item = &'static str> {
    RELEASES.iter().map(String::as_str).filter(move |name| number(name) >= number(first))
}

fn latest() -> &'static str {
    RELEASES.last().unwrap()
}

/// The folder with the data that a release wrote.
fn data_of(release: &str) -> PathBuf {
    let folder = path(release, "");
    let name = names_in(&folder).into_iter().find(|name| name.starts_with("format-"));
    folder.join(name.unwrap_or_else(|| panic!("release {release} has no data")))
}

/// The cluster version by which a node works on the data of a release. It must not raise one from the floor on.
fn version_on(release: &str) -> u64 {
    let folder = data_of(release).file_name().unwrap().to_str().unwrap().to_owned();
    folder.split_once("-version-").map_or(FLOOR, |(_, own)| FLOOR.max(own.parse().unwrap()))
}

/// The sorted names of a folder's entries.
pub(crate) fn names_in(folder: &Path) -> Vec<String> {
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

fn unpack(dir: &Path, archive: &Path) {
    let unpacked = Command::new("tar").arg("-xzf").arg(archive).current_dir(dir).status();
    assert!(unpacked.is_ok_and(|status| status.success()), "the data cannot be unpacked");
}
