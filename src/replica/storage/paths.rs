//! The paths by which a running node reaches its data directory, and how errors name them.
//!
//! RocksDB and the log keep some files open, and create or delete others by name. If the directory is renamed, or a volume is
//! mounted over it, they would spread their files over two directories and damage both. No periodic check is fast enough to
//! prevent that. So a node *pins* its directory: its paths begin with the link of an open descriptor, which follows the directory.

use std::fs::{self, File};
use std::os::fd::{AsRawFd, IntoRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kvdb_rows::error::Result;
use rustix::fs::{Access, access};
use rustix::io::Errno;

const DESCRIPTORS: &str = "/proc/self/fd/";

/// Returns true if two files are the same one.
pub(super) fn is_same(a: &fs::Metadata, b: &fs::Metadata) -> bool {
    (a.dev(), a.ino()) == (b.dev(), b.ino())
}

/// A path that leads to one directory for as long as this exists.
pub(super) struct Pinned {
    /// On a system without links to descriptors, this is the directory's ordinary path.
    pub(super) path: PathBuf,
    open: File,
}

impl Pinned {
    pub(super) fn new(directory: &Path) -> Result<Self> {
        let open = File::open(directory)?;
        let link = PathBuf::from(format!("{DESCRIPTORS}{}", open.as_raw_fd()));
        let own = open.metadata()?;
        let has_link = link.metadata().is_ok_and(|found| is_same(&found, &own));
        Ok(Pinned { path: if has_link { link } else { directory.to_owned() }, open })
    }
}

/// Returns a path that always leads to this directory.
pub(super) fn pin(directory: &Path) -> Result<PathBuf> {
    let Pinned { path, open } = Pinned::new(directory)?;
    // The descriptor is never closed, because a path that outlived it would lead to the next file with its number.
    let _kept = open.into_raw_fd();
    Ok(path)
}

/// Replaces the pinned paths in a message by those that an operator knows.
pub fn with_real_paths(message: &str) -> String {
    let mut parts = message.split(DESCRIPTORS);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
        let link = format!("{DESCRIPTORS}{}", part.strip_suffix(rest).unwrap_or_default());
        text += &fs::read_link(&link).map_or(link, |real| real.display().to_string());
        text += rest;
    }
    text
}

/// Finds a file in a data directory that this user may not read or write, as after a run of the node as root.
pub fn inaccessible_file(path: &Path) -> Option<PathBuf> {
    // Table files never change.
    let needed = match super::is_table(path) {
        true => Access::READ_OK,
        false => Access::READ_OK | Access::WRITE_OK,
    };
    if access(path, needed) == Err(Errno::ACCESS) {
        return Some(path.to_owned());
    }
    let entries = fs::read_dir(path).ok()?.flatten();
    let mut own = entries.filter(|entry| entry.file_name() != "lost+found");
    own.find_map(|entry| inaccessible_file(&entry.path()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn a_pinned_path_follows_its_directory() {
        let parent = tempfile::tempdir().unwrap();
        let [data, old] =
            ["data", "old"].map(|name| parent.path().canonicalize().unwrap().join(name));
        fs::create_dir(&data).unwrap();
        let file = pin(&data).unwrap().join("file");
        fs::rename(&data, &old).unwrap();
        fs::create_dir(&data).unwrap();
        fs::write(&file, "1").unwrap();
        assert_eq!([&old, &data].map(|dir| dir.join("file").exists()), [true, false]);
        assert_eq!(
            with_real_paths(&format!("{0} and {0}: damaged", file.display())),
            format!("{0}/file and {0}/file: damaged", old.display())
        );
    }
}
