//! The data directory: its layout, its lock, and the node that it belongs to.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::version::{self, FIRST};
use serde::{Deserialize, Serialize};

use super::kept_tables::KEPT;
use super::paths::pin;

/// The layout of `IDENTITY` with a cluster's version in it.  A new node, and one whose cluster has never been raised, keeps the
/// layout without it, so that a directory stays usable by its old binary until the raise.
const VERSIONED: u8 = 4;

/// The mark of a directory that has become a new cluster.
const FORCED: &str = "FORCED";
/// The mark of a directory whose state is damaged, with the reason.
const DAMAGED: &str = "DAMAGED";
/// The mark of a directory whose history contradicts the cluster's, with the evidence.
const DIVERGED: &str = "DIVERGED";

/// The node that a data directory belongs to. Another directory with the same node id but another `instance`
/// belongs to another node: what that node voted for and acknowledged is not on this disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub node_id: u64,
    /// A random id of the directory.
    pub instance: String,
    /// The id of the cluster, once the node belongs to one.
    pub cluster_id: Option<String>,
    /// True while this node founds the cluster. It stays true if the node is interrupted.
    pub founding: bool,
    /// The newest version of the cluster that this directory may hold something of.
    #[serde(skip, default = "first_version")]
    pub cluster_version: u32,
}

/// The group keeps its access, which Kubernetes uses for volumes. A sticky directory, such as `/tmp`, is shared on purpose.
fn close_to_others(path: &Path) -> io::Result<()> {
    const OTHERS: u32 = 0o007;
    const STICKY: u32 = 0o1000;
    match fs::metadata(path)?.permissions().mode() {
        mode if mode & OTHERS == 0 || mode & STICKY != 0 => Ok(()),
        mode => fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)),
    }
}

fn first_version() -> u32 {
    FIRST
}

/// A data directory, locked for this process.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    /// The operating system releases the lock when the process ends, even if it crashes. A copy may lack the file.
    _lock: Option<File>,
}

impl DataDir {
    /// Opens or creates the directory, locks it, and deletes unfinished files of the last process.
    pub fn open(root: &Path) -> Result<Self> {
        let unwritable = |error: io::Error| {
            let path = root.display();
            Error::Io(format!("cannot write to the data directory {path}: {error}"))
        };
        if !root.exists() {
            root.parent().map_or(Ok(()), fs::create_dir_all).map_err(unwritable)?;
            DirBuilder::new().recursive(true).mode(0o700).create(root).map_err(unwritable)?;
            sync_parent(root)?;
        }
        let lock = File::create(root.join("LOCK")).map_err(unwritable)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let path = root.display();
                return Err(Error::Io(format!("{path} is in use by another process")));
            }
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
        let dir = DataDir { root: root.to_owned(), _lock: Some(lock) };
        for scratch in [dir.snapshots(), dir.incoming()] {
            fs::create_dir_all(&scratch)?;
            for entry in fs::read_dir(&scratch)? {
                match entry?.path() {
                    path if path == dir.incoming().join(KEPT) => {}
                    path if path.is_dir() => fs::remove_dir_all(path)?,
                    path => fs::remove_file(path)?,
                }
            }
        }
        fs::create_dir_all(dir.log())?;
        fs::create_dir_all(dir.state())?;
        for path in [
            dir.root.clone(),
            dir.log(),
            dir.state(),
            dir.snapshots(),
            dir.incoming(),
            dir.unfinished_base(),
        ] {
            // It fails for a volume of another user. Then the directories within protect the data.
            drop(close_to_others(&path));
        }
        Ok(dir)
    }

    /// Locks the directory of a stopped node, and changes nothing in it.
    pub(super) fn open_read_only(root: &Path) -> Result<Self> {
        let lock = match File::open(root.join("LOCK")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            lock => Some(lock?),
        };
        match lock.as_ref().map_or(Ok(()), File::try_lock) {
            Ok(()) => Ok(DataDir { root: root.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(Error::Conflict(
                "a node runs on this directory: stop it, or check all nodes by `kvdb cluster check`"
                    .to_owned(),
            )),
            Err(TryLockError::Error(error)) => Err(error.into()),
        }
    }

    /// From now on, all paths lead to this directory, even if another one takes its name.
    pub fn pinned(self) -> Result<Self> {
        Ok(DataDir { root: pin(&self.root)?, ..self })
    }

    /// The directory of the Raft log.
    pub fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    /// The directory of the databases.
    pub fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    /// The directory of checkpoints.
    pub fn snapshots(&self) -> PathBuf {
        self.root.join("snapshots")
    }

    /// The directory for snapshots that arrive from other nodes.
    pub fn incoming(&self) -> PathBuf {
        self.root.join("incoming")
    }

    /// The directory for the checkpoint of an unfinished base.
    pub fn unfinished_base(&self) -> PathBuf {
        self.root.join("base")
    }

    /// The file in which a node remembers the state of its backup.
    pub fn backup_record(&self) -> PathBuf {
        self.root.join("BACKUP")
    }

    /// Returns true if the last start of this node made a new cluster of it.
    pub fn is_forced(&self) -> bool {
        self.root.join(FORCED).exists()
    }

    /// Notes if this start makes a new cluster.
    pub fn set_forced(&self, forced: bool) -> Result<()> {
        self.set_mark(FORCED, forced.then_some(""))
    }

    /// The reason why the state counts as damaged, if it does.
    pub fn corruption(&self) -> Result<Option<String>> {
        self.mark(DAMAGED)
    }

    /// The evidence that this directory has another history than the cluster, if it has.
    pub fn divergence(&self) -> Result<Option<String>> {
        self.mark(DIVERGED)
    }

    /// Notes such evidence, or removes it.
    pub fn set_divergence(&self, why: Option<&str>) -> Result<()> {
        self.set_mark(DIVERGED, why)
    }

    fn mark(&self, name: &str) -> Result<Option<String>> {
        match fs::read_to_string(self.root.join(name)) {
            Ok(why) => Ok(Some(why)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Notes that the state is damaged, or that it no longer is.
    pub fn set_corruption(&self, why: Option<&str>) -> Result<()> {
        self.set_mark(DAMAGED, why)
    }

    fn set_mark(&self, name: &str, text: Option<&str>) -> Result<()> {
        let mark = self.root.join(name);
        if let Some(text) = text {
            return write_durably(&mark, text.as_bytes());
        }
        if mark.exists() {
            fs::remove_file(&mark)?;
            sync_parent(&mark)?;
        }
        Ok(())
    }

    /// Reads the identity; `None` for a new directory.
    pub fn identity(&self) -> Result<Option<Identity>> {
        match fs::read(self.root.join("IDENTITY")) {
            Ok(bytes) => decode_identity(&bytes).map(Some),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                self.reject_orphans()?;
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Fails if the directory has data but no identity: then it is not new, but has lost a file.
    fn reject_orphans(&self) -> Result<()> {
        let holds_log = fs::read_dir(self.log())?.next().is_some();
        if holds_log || self.state().join("CURRENT").exists() {
            let detail = format!("missing in {}, which holds data", self.root.display());
            return Err(Error::corrupt("IDENTITY", detail));
        }
        Ok(())
    }

    /// Writes the identity.
    pub fn set_identity(&self, identity: &Identity) -> Result<()> {
        let bytes = match identity.cluster_version {
            FIRST => encoding::encode(identity)?,
            version => encoding::encode_as(VERSIONED, &(version, identity))?,
        };
        write_durably(&self.root.join("IDENTITY"), &bytes)
    }
}

pub(super) fn decode_identity(bytes: &[u8]) -> Result<Identity> {
    if encoding::layout(bytes) != Some(VERSIONED) {
        return encoding::decode("IDENTITY", bytes);
    }
    let (cluster_version, identity): (u32, Identity) =
        encoding::decode_as("IDENTITY", VERSIONED, bytes)?;
    version::check_known(cluster_version)?;
    Ok(Identity { cluster_version, ..identity })
}

/// Replaces a file as a whole: after a crash, it has either the old or the new content.
pub fn write_durably(path: &Path, bytes: &[u8]) -> Result<()> {
    let scratch = path.with_extension("tmp");
    let mut file = File::create(&scratch)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&scratch, path)?;
    sync_parent(path)
}

/// Syncs the parent directory, so that a new or renamed file is still there after a power cut.
pub(super) fn sync_parent(path: &Path) -> Result<()> {
    if let Some(parent) = path.parent() {
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        File::open(parent)?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kvdb_rows::version::VERSION;

    use super::*;

    fn identity() -> Identity {
        let (instance, cluster_id) = ("i".into(), None);
        Identity { node_id: 7, instance, cluster_id, founding: false, cluster_version: FIRST }
    }

    #[test]
    fn other_users_cannot_enter_the_data() {
        let parent = tempfile::tempdir().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        for (before, after) in
            [(None, 0o700), (Some(0o755), 0o750), (Some(0o2775), 0o2770), (Some(0o1777), 0o1777)]
        {
            let root = parent.path().join(format!("{after:o}/data"));
            if let Some(before) = before {
                fs::create_dir_all(root.join("state")).unwrap();
                fs::set_permissions(&root, Permissions::from_mode(before)).unwrap();
            }
            let dir = DataDir::open(&root).unwrap();
            assert_eq!(mode(&root), after);
            assert!(
                [dir.log(), dir.state(), dir.snapshots(), dir.incoming()].iter().all(|path| mode(
                    path
                )
                    & 0o7
                    == 0)
            );
        }
    }

    /// Binaries of version 1 read layout 3 only, whatever else the file holds.
    #[test]
    fn an_older_binary_refuses_the_directory_of_a_newer_cluster() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        let layout = || encoding::layout(&fs::read(root.path().join("IDENTITY")).unwrap());
        dir.set_identity(&identity()).unwrap();
        assert_eq!(layout(), Some(encoding::FORMAT));
        let raised = Identity { cluster_version: VERSION, ..identity() };
        dir.set_identity(&raised).unwrap();
        assert_eq!((layout(), dir.identity()), (Some(VERSIONED), Ok(Some(raised))));
        dir.set_identity(&Identity { cluster_version: VERSION + 1, ..identity() }).unwrap();
        let refused = dir.identity().unwrap_err().to_string();
        assert!(refused.contains("install a newer"), "{refused}");
    }

    #[test]
    fn the_identity_is_kept_and_its_damage_is_found() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        assert_eq!(dir.identity().unwrap(), None);
        dir.set_identity(&identity()).unwrap();
        drop(dir);
        let dir = DataDir::open(root.path()).unwrap();
        assert_eq!(dir.identity().unwrap(), Some(identity()));

        let path = root.path().join("IDENTITY");
        let mut bytes = fs::read(&path).unwrap();
        bytes[3] ^= 1;
        fs::write(&path, bytes).unwrap();
        assert!(matches!(dir.identity(), Err(Error::Corrupt { what: "IDENTITY", .. })));

        fs::remove_file(&path).unwrap();
        assert_eq!(dir.identity().unwrap(), None, "nothing else is there");
        fs::write(dir.log().join("chunk"), b"x").unwrap();
        assert!(matches!(dir.identity(), Err(Error::Corrupt { what: "IDENTITY", .. })));
    }

    #[test]
    fn only_one_process_can_open_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let _held = DataDir::open(root.path()).unwrap();
        let refused = DataDir::open(root.path()).unwrap_err();
        assert!(refused.to_string().contains("in use by another process"));
    }

    #[test]
    fn an_unwritable_directory_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for root in [file.path().to_owned(), file.path().join("data")] {
            let error = DataDir::open(&root).unwrap_err().to_string();
            assert!(error.contains(&format!("data directory {}:", root.display())), "{error}");
        }
    }
}
