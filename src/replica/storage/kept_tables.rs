//! Table files that the receiver of a snapshot has already, so that the sender can skip them.
//!
//! RocksDB never changes a table file. The receiver keeps a hard link to each one that has arrived, also across a restart, and
//! its own database may still have files of an earlier snapshot. Different files can have the same name and size, and a kept
//! file can be damaged. So files are identified only by a checksum that is computed from their bytes before each transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use kvdb_rows::error::{Error, Result};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

/// The name of the directory within `incoming`.
pub(super) const KEPT: &str = "kept";
const READ_BYTES: usize = 1 << 20;

/// Identifies the content of a table file. Its layout is part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableId {
    /// The size of the file.
    pub bytes: u64,
    /// Its XXH3-128.
    checksum: u128,
}

impl TableId {
    /// Reads a file. `progress` is called after each megabyte, and can end the work with an error.
    pub fn of(path: &Path, mut progress: impl FnMut() -> Result<()>) -> Result<Self> {
        let (mut file, mut buffer) = (File::open(path)?, vec![0; READ_BYTES]);
        let (mut hasher, mut bytes) = (Xxh3::new(), 0);
        while let Some(read @ [_, ..]) = file.read(&mut buffer).map(|read| buffer.get(..read))? {
            hasher.update(read);
            bytes += read.len() as u64;
            progress()?;
        }
        Ok(TableId { bytes, checksum: hasher.digest128() })
    }
}

/// Returns true for a file of a database that never changes.
pub fn is_table(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "sst")
}

/// The directory of kept table files.
#[derive(Clone, Debug)]
pub struct KeptTables {
    directory: PathBuf,
    /// The directory of this node's own databases.
    state: PathBuf,
}

impl KeptTables {
    /// Uses the directories `incoming` and `state` of a data directory.
    pub fn new(incoming: &Path, state: &Path) -> Self {
        KeptTables { directory: incoming.join(KEPT), state: state.to_owned() }
    }

    /// Keeps a table file, even if its other names are deleted.
    pub fn add(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        // Named by its inode, so that a file is kept once.
        match fs::hard_link(path, self.directory.join(path.metadata()?.ino().to_string())) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            linked => linked,
        }
    }

    /// Returns the tables that have one of these sizes, among those kept and the node's own. Deletes all other kept files, so
    /// they never take more space than one snapshot. Fails soon after `stop` is set.
    pub fn inventory(
        &self,
        sizes: &BTreeSet<u64>,
        stop: &AtomicBool,
    ) -> Result<BTreeMap<TableId, PathBuf>> {
        let is_wanted = |path: &Path| path.metadata().is_ok_and(|file| sizes.contains(&file.len()));
        for own in entries(&self.state).flat_map(|database| entries(&database)) {
            if is_table(&own) && is_wanted(&own) {
                // A compaction may have deleted it meanwhile. It is then sent like any other file.
                let _ = self.add(&own);
            }
        }
        let check_stop = || match stop.load(Ordering::Relaxed) {
            true => Err(Error::Io("the sender of the snapshot has gone".to_owned())),
            false => Ok(()),
        };
        let mut tables = BTreeMap::new();
        for path in entries(&self.directory) {
            let id = is_wanted(&path).then(|| TableId::of(&path, check_stop).ok()).flatten();
            check_stop()?;
            match id.filter(|id| !tables.contains_key(id)) {
                Some(id) => drop(tables.insert(id, path)),
                None => fs::remove_file(path)?,
            }
        }
        Ok(tables)
    }

    /// Returns true if there is something to clear.
    pub fn exists(&self) -> bool {
        self.directory.exists()
    }

    /// Deletes all kept files.
    pub fn clear(&self) -> io::Result<()> {
        if self.exists() { fs::remove_dir_all(&self.directory) } else { Ok(()) }
    }
}

/// The paths in a directory; none if it is missing or a file.
fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::DataDir;

    fn inventory(kept: &KeptTables, sizes: &[u64]) -> Vec<String> {
        let tables = kept.inventory(&sizes.iter().copied().collect(), &AtomicBool::new(false));
        let mut texts = Vec::new();
        for (id, path) in tables.unwrap() {
            assert_eq!(TableId::of(&path, || Ok(())), Ok(id));
            texts.push(fs::read_to_string(path).unwrap());
        }
        texts.sort();
        texts
    }

    #[test]
    fn received_and_own_tables_are_found_after_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let data = DataDir::open(root.path()).unwrap();
        let kept = KeptTables::new(&data.incoming(), &data.state());
        let (received, own) = (data.incoming().join("0"), data.state().join("db-1"));
        for (directory, name, text) in [
            (&received, "1.sst", "aaa"),
            (&received, "2.sst", "of another size"),
            (&own, "1.sst", "bbb"),
            (&own, "MANIFEST-1", "ccc"),
        ] {
            fs::create_dir_all(directory).unwrap();
            fs::write(directory.join(name), text).unwrap();
        }
        entries(&received).for_each(|path| kept.add(&path).unwrap());
        drop(data);
        let _restarted = DataDir::open(root.path()).unwrap();
        assert!(!received.exists());
        for _ in 0..2 {
            assert_eq!(inventory(&kept, &[3]), ["aaa", "bbb"]);
            assert_eq!(entries(&kept.directory).count(), 2);
        }
        kept.clear().unwrap();
        assert_eq!(inventory(&kept, &[3]), ["bbb"], "the database keeps its file");
    }
}
