//! The files of the state: whether a restart would find them, and which of them are obsolete.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use kvdb_rows::error::{Error, Result};

use super::db::storage_error;
use super::directory::{Identity, decode_identity};
use super::kept_tables::is_table;
use super::ownership::is_lost;
use super::paths::is_same;
use super::state::{State, read_current};

impl State {
    /// The table files in use, with their sizes.
    pub fn tables(&self) -> Result<BTreeMap<PathBuf, u64>> {
        let db = self.db();
        let files = db.rocks().live_files().map_err(storage_error)?.into_iter();
        Ok(files
            .map(|file| (db.path().join(file.name.trim_start_matches('/')), file.size as u64))
            .collect())
    }

    /// Returns true if the state has stopped writing, because its path has led to other files.
    pub fn is_frozen(&self) -> bool {
        self.db().ownership.is_frozen()
    }

    /// Returns a file that a restart in the directory `data` needs and would not find. One that RocksDB is just replacing may be
    /// returned once.
    pub fn lost_file(&self, data: &Path) -> Option<PathBuf> {
        let (db, root) = (self.db(), self.directory().parent()?);
        let is_own = db.check_ownership();
        if is_lost(data, |found| root.metadata().is_ok_and(|own| !is_same(&own, &found))) {
            return Some(root.to_owned());
        }
        if !is_own {
            return Some(db.path().to_owned());
        }
        let manifest = fs::read_to_string(db.path().join("CURRENT")).unwrap_or_default();
        let of_node = ["IDENTITY", "log/SYNCED", "state/CURRENT"].map(|name| root.join(name));
        let of_db = ["CURRENT", manifest.trim()].into_iter().filter(|name| !name.is_empty());
        let small =
            of_node.into_iter().chain(of_db.map(|name| db.path().join(name))).map(|path| (path, 1));
        let mut all = small.chain(self.tables().unwrap_or_default());
        all.find(|(path, size)| is_lost(path, |found| found.len() < *size)).map(|(path, _)| path)
    }

    /// Reads the small files that lead a start to this state, and returns the identity among them.
    pub fn check_small_files(&self) -> Result<Identity> {
        let db = self.db();
        if read_current(self.directory())?.map(|name| self.directory().join(name)).as_deref()
            != Some(db.path())
        {
            return Err(Error::corrupt("state/CURRENT", "it does not name the database in use"));
        }
        let current = fs::read(db.path().join("CURRENT"))?;
        let manifest = current.strip_suffix(b"\n").map(OsStr::from_bytes);
        if !manifest.is_some_and(|name| db.path().join(name).is_file()) {
            return Err(Error::corrupt("the database's CURRENT", "it names no manifest"));
        }
        decode_identity(&fs::read(self.directory().with_file_name("IDENTITY"))?)
    }

    /// Returns a test that holds once no view has an earlier state than the present one. Until then, compactions keep its values.
    pub fn views_are_current(&self) -> impl Fn() -> bool + use<> {
        let db = self.db();
        let now = db.rocks().latest_sequence_number();
        move || {
            let oldest = db.rocks().property_int_value("rocksdb.oldest-snapshot-sequence");
            oldest.is_ok_and(|oldest| oldest == Some(0) || oldest >= Some(now))
        }
    }

    /// Rewrites all table files, so that none has a deleted row or its name.
    pub fn rewrite(&self) -> Result<()> {
        self.db().rewrite()
    }

    /// All table files in the node's directories, including those of checkpoints.
    pub fn tables_on_disk(&self) -> Result<Vec<PathBuf>> {
        let mut folders = Vec::from(
            ["state", "snapshots", "incoming", "base"]
                .map(|name| self.directory().with_file_name(name)),
        );
        let mut tables = Vec::new();
        while let Some(folder) = folders.pop() {
            let entries = match fs::read_dir(folder) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries.flatten() {
                if is_table(&entry.path()) {
                    tables.push(entry.path());
                } else if entry.path().is_dir() {
                    folders.push(entry.path());
                }
            }
        }
        Ok(tables)
    }
}
