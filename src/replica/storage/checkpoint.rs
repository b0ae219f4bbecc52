//! Checkpoints: copies of the database at one moment. They are directories of hard links, so making one
//! copies no data.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::store::Pair;
use kvdb_rows::kv::{Get, SharedView, View};
use parking_lot::Mutex;

use super::arriving::needed_at;
use super::db::Db;
use super::directory::sync_parent;
use super::ownership::is_lost;
use super::pace::{Pace, Paced};
use super::paths::is_same;
use super::threads::run_blocking;
use super::view::SnapshotView;

/// A directory with a whole database that never changes. It is deleted when this value is dropped.
#[derive(Debug)]
pub struct Checkpoint {
    path: PathBuf,
    /// Tells the directory from another that has taken its name.
    directory: Option<fs::Metadata>,
    is_damaged: AtomicBool,
}

impl Checkpoint {
    /// Takes over an existing directory.
    pub fn adopt(path: PathBuf) -> Self {
        Checkpoint { directory: path.metadata().ok(), path, is_damaged: AtomicBool::new(false) }
    }

    /// Notes that it cannot be used, and logs why. It may be old, so the state itself can be sound.
    pub fn note_damage(&self, why: &dyn std::fmt::Display) {
        if !self.is_damaged.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                %why,
                "this node's snapshot is damaged or gone, and is replaced. If that repeats, run `kvdb cluster check`"
            );
        }
    }

    /// Returns true after [`Checkpoint::note_damage`].
    pub fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The files with their sizes, sorted by name.
    pub fn files(&self) -> Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name != "LOCK" && !name.starts_with("LOG") {
                files.push((name, entry.metadata()?.len()));
            }
        }
        files.sort();
        Ok(files)
    }

    /// The same in an order that lets a receiver [read the rows](super::ArrivingView) early: the tables last, as a scan needs them.
    pub fn files_in_reading_order(&self) -> Result<Vec<(String, u64)>> {
        let (mut files, needed_at) = (self.files()?, needed_at(&self.path)?);
        files.sort_by_key(|(name, _)| needed_at.get(name));
        Ok(files)
    }

    /// A view of the state in it.
    pub fn view(&self) -> Result<SharedView> {
        Checkpoint::view_at(&self.path)
    }

    /// A view of a checkpoint that was [moved](Checkpoint::move_to).
    pub fn view_at(path: &Path) -> Result<SharedView> {
        Ok(Arc::new(SnapshotView::new(Arc::new(Db::open_read_only(path)?))))
    }

    /// Moves the directory. It is no longer deleted then.
    pub fn move_to(self, path: &Path) -> Result<()> {
        fs::rename(&self.path, path)?;
        sync_parent(path)
    }
}

/// A view that limits the speed of its reader, and can stop it: scans fail once `stop` is set.
pub struct PacedView<'a> {
    view: &'a dyn View,
    paced: Mutex<Paced>,
    stop: &'a AtomicBool,
    count: &'a dyn Fn(u64),
}

impl<'a> PacedView<'a> {
    /// Limits the readers of a view. `count` gets the size of each row that they scan.
    pub fn new(
        view: &'a dyn View,
        pace: Pace,
        stop: &'a AtomicBool,
        count: &'a dyn Fn(u64),
    ) -> Self {
        PacedView { view, paced: Mutex::new(pace.begin()), stop, count }
    }
}

impl Get for PacedView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.view.get(key)
    }
}

impl View for PacedView<'_> {
    fn scan(&self, start: &[u8], end: &[u8], reverse: bool) -> Box<dyn Iterator<Item = Pair> + '_> {
        Box::new(self.view.scan(start, end, reverse).map(|pair| {
            let bytes = pair.as_ref().map_or(0, |(key, value)| key.len() + value.len());
            (self.count)(bytes as u64);
            let rest = self.paced.lock().rest(bytes);
            std::thread::sleep(rest);
            if self.stop.load(Ordering::Relaxed) {
                return Err(Error::Io("nobody waits for this check any more".to_owned()));
            }
            pair
        }))
    }
}

/// Sets the flag that ends the work of a [`PacedView`] when nobody waits for it any more.
#[derive(Default)]
pub struct StopOnDrop(pub Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        let is_other = |found| self.directory.as_ref().is_some_and(|own| !is_same(own, &found));
        // The next start deletes what this fails to.
        let remove = || is_lost(&self.path, is_other) || fs::remove_dir_all(&self.path).is_ok();
        run_blocking(remove);
    }
}
