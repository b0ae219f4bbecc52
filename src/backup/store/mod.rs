//! The place that keeps backups: a directory, or a bucket of an S3-compatible service.

mod directory;
mod object;
mod s3;

use std::sync::Arc;

use bytes::Bytes;
use directory::Directory;
use kvdb_rows::error::{Error, Result};
pub(super) use object::Object;
use s3::Bucket;
pub use s3::prefix_warning;

use super::encryption::Keys;

/// A store of backups; cheap to clone.
#[derive(Clone)]
pub struct Store {
    backend: Backend,
    pub(super) keys: Arc<Keys>,
}

#[derive(Clone)]
enum Backend {
    Directory(Directory),
    S3(Arc<Bucket>),
}

impl Store {
    /// Opens `s3://BUCKET/PREFIX` or a directory, which only `create` creates. `on_retry` gets the error of a request that keeps
    /// failing and is still being retried.
    pub fn open(
        place: &str,
        create: bool,
        keys: Arc<Keys>,
        on_retry: impl Fn(&Error) + Send + Sync + 'static,
    ) -> Result<Self> {
        let backend = match place.split_once("://") {
            Some(("s3", bucket)) => {
                Backend::S3(Arc::new(Bucket::open(bucket, Box::new(on_retry))?))
            }
            Some((scheme, _)) => {
                return Err(Error::Invalid(format!(
                    "{scheme}:// is not supported: name a directory or s3://BUCKET/PREFIX"
                )));
            }
            None => Backend::Directory(Directory::open(place.as_ref(), create)?),
        };
        Ok(Store { backend, keys })
    }

    /// Writes an object atomically and durably.
    pub(super) async fn write(&self, name: &str, bytes: Bytes) -> Result<()> {
        match &self.backend {
            Backend::Directory(root) => {
                root.run(name, move |root, name| root.write(name, &bytes)).await
            }
            Backend::S3(bucket) => bucket.write(name, bytes).await,
        }
    }

    /// Reads an object; `None` if it does not exist.
    pub(super) async fn read(&self, name: &str) -> Result<Option<Bytes>> {
        match &self.backend {
            Backend::Directory(root) => root.run(name, Directory::read).await,
            Backend::S3(bucket) => bucket.read(name).await,
        }
    }

    pub(super) async fn exists(&self, name: &str) -> Result<bool> {
        match &self.backend {
            Backend::Directory(root) => root.run(name, Directory::exists).await,
            Backend::S3(bucket) => bucket.exists(name).await,
        }
    }

    /// The objects below a folder whose full names sort after `after`, sorted.
    pub(super) async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>> {
        let after = after.to_owned();
        let mut objects = match &self.backend {
            Backend::Directory(root) => {
                root.run(folder, move |root, folder| root.list(folder, &after)).await?
            }
            Backend::S3(bucket) => bucket.list(folder, &after).await?,
        };
        objects.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(objects)
    }

    /// The full names of the folders in a folder, sorted.
    pub(super) async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        let mut folders = match &self.backend {
            Backend::Directory(root) => root.run(folder, Directory::folders).await?,
            Backend::S3(bucket) => bucket.folders(folder).await?,
        };
        folders.sort();
        Ok(folders)
    }

    /// Deletes an object, if it exists.
    pub(super) async fn remove(&self, name: &str) -> Result<()> {
        match &self.backend {
            Backend::Directory(root) => root.run(name, Directory::remove).await,
            Backend::S3(bucket) => bucket.remove(name).await,
        }
    }
}
