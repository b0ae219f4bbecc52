//! A disk in memory, which loses or tears whatever was not synced when its power is cut.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fastrand::Rng;
use parking_lot::Mutex;

use super::disk::{Disk, DiskFile};

/// Smaller than a real sector, so that small frames tear too.
const SECTOR_BYTES: usize = 64;

/// The number of each file; a directory has `None`.
type Names = BTreeMap<PathBuf, Option<usize>>;
/// A name that is removed and one that is added, atomically.
type NameChange = (Option<PathBuf>, Option<(PathBuf, Option<usize>)>);

#[derive(Clone, Debug, Default)]
pub(in crate::raft) struct LossyDisk(Arc<Mutex<Contents>>);

#[derive(Clone, Debug, Default)]
struct Contents {
    names: Names,
    synced_names: Names,
    unsynced: Vec<NameChange>,
    /// The bytes of each file as it is read, and as it was last synced.
    files: Vec<[Vec<u8>; 2]>,
    steps_left: Option<usize>,
}

fn change(names: &mut Names, (removed, added): NameChange) {
    removed.and_then(|path| names.remove(&path));
    names.extend(added);
}

impl LossyDisk {
    /// Makes all changes and syncs fail after so many more, as if the process had ended there.
    pub(in crate::raft) fn stop_after(&self, steps: Option<usize>) {
        self.0.lock().steps_left = steps;
    }

    pub(in crate::raft) fn has_stopped(&self) -> bool {
        self.0.lock().steps_left == Some(0)
    }

    /// Returns an independent disk with the same contents, as a snapshot of a volume has them.
    pub(in crate::raft) fn copy(&self) -> Self {
        LossyDisk(Arc::new(Mutex::new(self.0.lock().clone())))
    }

    /// Returns true if a file would still have these bytes after any power cut.
    pub(in crate::raft) fn has_synced(&self, bytes: &[u8]) -> bool {
        let disk = self.0.lock();
        let mut files = disk.synced_names.values().rev().flatten();
        files.any(|file| memchr::memmem::find(&disk.files[*file][1], bytes).is_some())
    }

    pub(in crate::raft) fn cut_power(&self, random: &mut Rng) {
        let (disk, share) = (&mut *self.0.lock(), [0.0, 0.5, 0.9][random.usize(..3)]);
        let mut survives = || random.f32() < share;
        disk.unsynced
            .drain(..)
            .filter(|_| survives())
            .for_each(|own| change(&mut disk.synced_names, own));
        let all = disk.synced_names.clone();
        disk.synced_names.retain(|path, _| {
            path.ancestors().all(|dir| dir.parent().is_none() || all.contains_key(dir))
        });
        disk.names = disk.synced_names.clone();
        for [written, synced] in &mut disk.files {
            if survives() {
                synced.resize(written.len(), 0);
            }
            for (old, new) in synced
                .chunks_mut(SECTOR_BYTES)
                .zip(written.chunks(SECTOR_BYTES))
                .filter(|_| survives())
            {
                old.iter_mut().zip(new).for_each(|(old, new)| *old = *new);
            }
            written.clone_from(synced);
        }
    }

    fn step(&self, work: impl FnOnce(&mut Contents)) -> Result<()> {
        let mut disk = self.0.lock();
        disk.steps_left = disk
            .steps_left
            .map(|left| left.checked_sub(1).ok_or(ErrorKind::BrokenPipe))
            .transpose()?;
        work(&mut disk);
        Ok(())
    }

    fn change(&self, removed: Option<&Path>, added: Option<(&Path, Option<usize>)>) -> Result<()> {
        let own = (removed.map(Path::to_owned), added.map(|(path, file)| (path.to_owned(), file)));
        self.step(|disk| {
            change(&mut disk.names, own.clone());
            disk.unsynced.push(own);
        })
    }

    fn find(&self, path: &Path) -> Result<Option<usize>> {
        Ok(*self.0.lock().names.get(path).ok_or(ErrorKind::NotFound)?)
    }
}

impl Disk for LossyDisk {
    fn open(&self, path: &Path, creates: bool) -> Result<Arc<dyn DiskFile>> {
        if creates && self.find(path).is_err() {
            let number = self.0.lock().files.len();
            self.0.lock().files.push(Default::default());
            self.change(None, Some((path, Some(number))))?;
        }
        Ok(Arc::new(File(self.clone(), self.find(path)?.unwrap())))
    }

    fn list(&self, dir: &Path) -> Result<Vec<(PathBuf, bool)>> {
        let names = self.0.lock().names.clone().into_iter();
        Ok(names
            .filter(|(path, _)| path.parent() == Some(dir))
            .map(|(path, file)| (path, file.is_some()))
            .collect())
    }

    fn create_dir(&self, dir: &Path) -> Result<()> {
        self.find(dir).map(drop).or_else(|_| self.change(None, Some((dir, None))))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.change(Some(from), Some((to, self.find(from)?)))
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.find(path).and_then(|_| self.change(Some(path), None))
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        let is_in_dir = |(removed, added): &mut NameChange| {
            removed
                .iter()
                .chain(added.iter().map(|(path, _)| path))
                .all(|path| path.parent() == Some(dir))
        };
        self.step(|disk| {
            disk.unsynced
                .extract_if(.., is_in_dir)
                .for_each(|own| change(&mut disk.synced_names, own))
        })
    }
}

#[derive(Debug)]
struct File(LossyDisk, usize);

impl DiskFile for File {
    fn read(&self, at: u64, length: u64) -> Result<Vec<u8>> {
        let disk = self.0.0.lock();
        Ok(disk.files[self.1][0]
            .get(at as usize..(at + length) as usize)
            .ok_or(ErrorKind::UnexpectedEof)?
            .to_vec())
    }

    fn write(&self, at: u64, bytes: &[u8]) -> Result<()> {
        self.0.step(|disk| {
            let (file, end) = (&mut disk.files[self.1][0], at as usize + bytes.len());
            file.resize(end.max(file.len()), 0);
            file[at as usize..end].copy_from_slice(bytes);
        })
    }

    fn size(&self) -> Result<u64> {
        Ok(self.0.0.lock().files[self.1][0].len() as u64)
    }

    fn resize(&self, size: u64) -> Result<()> {
        self.0.step(|disk| disk.files[self.1][0].resize(size as usize, 0))
    }

    fn sync(&self) -> Result<()> {
        self.0.step(|disk| disk.files[self.1][1] = disk.files[self.1][0].clone())
    }
}
