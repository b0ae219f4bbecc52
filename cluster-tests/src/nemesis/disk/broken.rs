//! Disks that stall, are full, or read-only.

use std::fmt;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::unistd::syncfs;

use crate::lab::{fill, shell};
use crate::nemesis::background::{self, Background, Stop};
use crate::nemesis::{Evidence, Fault, Task, Testbed, node};

/// Freezes a disk for a time.
pub(super) struct Stall {
    id: u64,
    lasts: Duration,
    frozen: Option<Background>,
}

impl Stall {
    pub(super) fn new(id: u64, lasts: Duration) -> Self {
        Stall { id, lasts, frozen: None }
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "disk of {} stalls for up to {} ms", self.id, self.lasts.as_millis())
    }
}

impl Fault for Stall {
    fn impaired(&self) -> Vec<u64> {
        vec![self.id]
    }

    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let mount = background::on_disk(testbed, self.id, |disk| {
                disk.claim()?;
                Ok(disk.path().to_owned())
            })?;
            let frozen = background::command(fsfreeze("-f", &mount)).await;
            // The disk is thawed in any case: a frozen disk could not even be unmounted.
            let (lasts, path) = (self.lasts, mount.clone());
            self.frozen = Some(Background::start(|stop| thaw(path, lasts, stop)));
            frozen?;
            match background::command(fsfreeze("-f", &mount)).await {
                Err(busy) if busy.contains("busy") => Ok("frozen: a second freeze is busy".into()),
                other => Err(format!("a second freeze was not busy: {other:?}")),
            }
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            let Some(frozen) = self.frozen.take() else { return Ok(()) };
            let thawed = frozen.end().await;
            testbed.lab.disk(self.id)?.release();
            thawed?;
            node::start(testbed, &[self.id]).await
        })
    }
}

fn fsfreeze(option: &str, mount: &Path) -> Command {
    let mut command = shell("fsfreeze");
    command.arg(option).arg(mount);
    command
}

async fn thaw(mount: PathBuf, after: Duration, stop: Stop) -> Result<(), String> {
    // The time is over, or the fault was stopped: both end it.
    let _ = tokio::time::timeout(after, stop).await;
    background::command(fsfreeze("-u", &mount)).await.map(drop)
}

/// Fills a disk.
pub(super) struct Full {
    id: u64,
    filler: Option<PathBuf>,
}

impl Full {
    pub(super) fn new(id: u64) -> Self {
        Full { id, filler: None }
    }

    /// Fills the disk. Returns the number of bytes, and the result of a write to another file.
    fn fill(filler: &Path) -> Result<(i64, std::io::Result<()>), String> {
        let size = fill(filler, 0)?;
        let probe = filler.with_extension("probe");
        let written = File::create(&probe).and_then(|mut file| file.write_all(&[0; 8 << 10]));
        // The file may not exist.
        let _ = fs::remove_file(probe);
        Ok((size, written))
    }

    /// Removes the filler durably. Until its journal is committed, ext4 does not reuse the space, and an error of the file
    /// system, which the next fault may cause, brings the file back.
    fn empty(filler: &Path) -> Result<(), String> {
        let mount = filler.parent().unwrap_or(filler);
        let removed = fs::remove_file(filler).and_then(|()| Ok(syncfs(File::open(mount)?)?));
        removed.map_err(|e| format!("{}: {e}", filler.display()))
    }
}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "disk of {} is full", self.id)
    }
}

impl Fault for Full {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let filler = background::on_disk(testbed, self.id, |disk| {
                disk.claim()?;
                Ok(disk.path().join("filler"))
            })?;
            self.filler = Some(filler.clone());
            let (size, written) = background::blocking(move || Full::fill(&filler)).await?;
            match written {
                Err(error) if error.kind() == ErrorKind::StorageFull => {
                    Ok(format!("{} MiB taken, a write: {error}", size >> 20))
                }
                other => Err(format!("{size} bytes taken, and a write said {other:?}")),
            }
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            let Some(filler) = self.filler.take() else { return Ok(()) };
            testbed.lab.disk(self.id)?.release();
            background::blocking(move || Full::empty(&filler)).await?;
            node::start(testbed, &[self.id]).await
        })
    }
}

/// Makes a file system read-only, by an error that the kernel finds in it.
pub(super) struct ReadOnly {
    id: u64,
    broken: bool,
}

impl ReadOnly {
    pub(super) fn new(id: u64) -> Self {
        ReadOnly { id, broken: false }
    }
}

impl fmt::Display for ReadOnly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "disk of {} becomes read-only", self.id)
    }
}

impl Fault for ReadOnly {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            background::on_disk(testbed, self.id, |disk| disk.claim())?;
            self.broken = true;
            background::on_disk(testbed, self.id, |disk| {
                disk.cause_error()?;
                match File::create(disk.path().join("probe")) {
                    Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {
                        Ok(format!("a write: {error}"))
                    }
                    other => Err(format!("a new file was {other:?}")),
                }
            })
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            if !self.broken {
                return Ok(());
            }
            node::kill(testbed, &[self.id]).await?;
            background::on_disk(testbed, self.id, |disk| {
                disk.repair()?;
                disk.release();
                Ok(())
            })?;
            self.broken = false;
            node::start(testbed, &[self.id]).await
        })
    }
}
