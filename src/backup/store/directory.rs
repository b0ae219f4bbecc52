//! A store in a directory. Unlike `object_store`'s, it keeps files private, and does not create its root again: a share
//! that is unmounted must fail.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown, lchown};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kvdb_engine::clock::random_name;
use kvdb_rows::error::{Error, Result};

use super::object::Object;

#[derive(Clone)]
pub(super) struct Directory(PathBuf);

impl Directory {
    pub(super) fn open(path: &Path, create: bool) -> Result<Self> {
        if create && !path.is_dir() {
            // Not its parents: an unmounted share or a misspelt name would look like a backup.
            create_folder(path).map_err(|error| {
                Error::Io(format!("cannot create the directory {}: {error}", path.display()))
            })?;
        }
        let root = Directory(path.to_owned());
        root.check("").map(|()| root)
    }

    fn check(&self, remedy: &str) -> Result<()> {
        let path = self.0.display();
        match found(self.0.metadata()) {
            Ok(Some(root)) if root.is_dir() => Ok(()),
            Ok(_) => Err(Error::Io(format!("there is no directory {path}{remedy}"))),
            Err(error) => Err(Error::Io(format!("{path}: {error}"))),
        }
    }

    /// Runs an operation on a blocking thread. Without the root it fails, so that an outage does not look like lost objects.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        name: &str,
        operation: impl FnOnce(&Self, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let (root, name) = (self.clone(), name.to_owned());
        let done = tokio::task::spawn_blocking(move || {
            let result = operation(&root, &name);
            root.check(" any more: check the mount")?;
            result.map_err(|error| {
                let remedy = if error.kind() == ErrorKind::StorageFull {
                    ": enlarge the store, or run `kvdb backup prune`"
                } else {
                    ""
                };
                Error::Io(format!("{}: {error}{remedy}", root.0.join(name).display()))
            })
        });
        done.await.map_err(|error| Error::Io(error.to_string()))?
    }

    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        // Files that root adds must stay readable for the nodes. Other users cannot change owners.
        let owner = Some(self.0.metadata()?.uid());
        for (end, _) in name.match_indices('/') {
            let folder = self.0.join(name.split_at(end).0);
            if create_folder(&folder)? {
                let _ = lchown(&folder, owner, None);
            }
        }
        let (path, partial) = (self.0.join(name), self.0.join(format!("{name}#{}", random_name())));
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
        let _ = fchown(&file, owner, None);
        let written = file.write_all(bytes).and_then(|()| file.sync_all());
        written
            .and_then(|()| fs::rename(&partial, &path))
            .inspect_err(|_| drop(fs::remove_file(&partial)))?;
        sync_parent(&path)
    }

    pub(super) fn read(&self, name: &str) -> io::Result<Option<Bytes>> {
        found(fs::read(self.0.join(name)).map(Bytes::from))
    }

    pub(super) fn exists(&self, name: &str) -> io::Result<bool> {
        self.0.join(name).try_exists()
    }

    pub(super) fn list(&self, folder: &str, after: &str) -> io::Result<Vec<Object>> {
        let mut objects = Vec::new();
        for name in self.children(folder)?.into_iter().filter(|name| name.as_str() > after) {
            match found(self.0.join(&name).metadata())? {
                Some(child) if child.is_dir() => objects.extend(self.list(&name, after)?),
                Some(file) => objects.push(Object::new(name, file.len(), file.modified()?)),
                None => {}
            }
        }
        Ok(objects)
    }

    pub(super) fn folders(&self, folder: &str) -> io::Result<Vec<String>> {
        Ok(self.children(folder)?.into_iter().filter(|name| self.0.join(name).is_dir()).collect())
    }

    fn children(&self, folder: &str) -> io::Result<Vec<String>> {
        let entries = found(fs::read_dir(self.0.join(folder)))?.into_iter().flatten();
        entries
            .map(|entry| Ok(Path::new(folder).join(entry?.file_name()).display().to_string()))
            .collect()
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        found(fs::remove_file(self.0.join(name)))?;
        for (end, _) in name.rmatch_indices('/') {
            if fs::remove_dir(self.0.join(name.split_at(end).0)).is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// Returns false if it existed.
fn create_folder(path: &Path) -> io::Result<bool> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        created => created.and_then(|()| sync_parent(path)).map(|()| true),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
