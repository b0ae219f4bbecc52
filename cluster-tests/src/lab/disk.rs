//! A disk for a node: an ext4 image on a loop device, whose power can be cut.
//!
//! ext4's `GOINGDOWN` ioctl stops the file system like a power cut: all that was not synced is lost, and the
//! next mount replays the journal.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;

use super::{run, shell};

/// Size of an image; sparse, so it costs what is written.
const BYTES: u64 = 1 << 30;
/// Sizes of the pieces that fill a disk; the next smaller one follows when there is no more room.
const CHUNKS: [i64; 4] = [64 << 20, 4 << 20, 128 << 10, 4 << 10];
/// Maximum time that a file system stays busy after its last process was killed.
const BUSY: Duration = Duration::from_secs(5);
/// Go down without flushing the journal.
const NO_FLUSH: u32 = 2;

mod ioctl {
    #![expect(unsafe_code, reason = "an ioctl has no safe wrapper")]
    nix::ioctl_write_ptr_bad!(go_down_raw, 0x8004_587d, u32);

    /// Stops a file system.
    pub(super) fn cut_power(descriptor: std::os::fd::RawFd, how: u32) -> nix::Result<()> {
        // SAFETY: the kernel reads four bytes at the pointer and keeps nothing of it.
        unsafe { go_down_raw(descriptor, &raw const how) }.map(drop)
    }
}

/// A node's disk.
pub struct Disk {
    image: PathBuf,
    mount: PathBuf,
    claimed: bool,
}

impl Disk {
    /// Makes an image of the usual size and mounts it at `disk` in the directory.
    pub(super) fn make(site: &Path) -> Result<Self, String> {
        Disk::of(site, BYTES)
    }

    /// Makes an image of this size and mounts it at `disk` in the directory. Needs root.
    pub fn of(site: &Path, bytes: u64) -> Result<Self, String> {
        let (image, mount) = (site.join("disk.img"), site.join("disk"));
        let disk = Disk { image, mount, claimed: false };
        let made = File::create(&disk.image).and_then(|image| image.set_len(bytes));
        made.and_then(|()| std::fs::create_dir_all(&disk.mount)).map_err(|e| e.to_string())?;
        run(shell("mkfs.ext4 -q -F -m 0").arg(&disk.image))?;
        disk.attach()?;
        Ok(disk)
    }

    /// Takes space on the disk, up to the last byte but for `left` bytes. Returns the file that has it.
    pub fn take(&self, left: u64) -> Result<PathBuf, String> {
        let filler = self.mount.join("filler");
        fill(&filler, left).map(|_| filler)
    }

    /// Its mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Its loop device's name, as `loop3`.
    pub fn device(&self) -> Result<String, String> {
        let found = run(shell("findmnt -n -o SOURCE --mountpoint").arg(&self.mount))?;
        Ok(found.trim().trim_start_matches("/dev/").to_owned())
    }

    fn attach(&self) -> Result<(), String> {
        run(shell("mount -t ext4 -o loop,errors=remount-ro").arg(&self.image).arg(&self.mount))
            .map(drop)
    }

    fn detach(&self) -> Result<(), String> {
        let deadline = Instant::now() + BUSY;
        loop {
            match run(shell("umount").arg(&self.mount)) {
                Ok(_) => return Ok(()),
                Err(why) if Instant::now() > deadline => return Err(why),
                // A process that was killed still holds its files for a moment.
                Err(_) => std::thread::sleep(Duration::from_millis(20)),
            }
        }
    }

    /// Stops the disk as if its power were cut now. Processes that use it must be stopped before and killed
    /// after.
    pub fn cut_power(&self) -> Result<(), String> {
        let root = File::open(&self.mount).map_err(|e| e.to_string())?;
        ioctl::cut_power(root.as_raw_fd(), NO_FLUSH).map_err(|e| format!("GOINGDOWN: {e}"))
    }

    /// Mounts it again: all that was synced is there, and the rest may be lost. No process may use it.
    pub fn restore_power(&self) -> Result<(), String> {
        self.detach()?;
        self.attach()
    }

    /// Claims it for one fault. A disk that is frozen, full or read-only must not lose its power as well, or
    /// it could not be unmounted.
    pub fn claim(&mut self) -> Result<(), String> {
        if std::mem::replace(&mut self.claimed, true) {
            return Err(format!("another fault has {}", self.mount.display()));
        }
        Ok(())
    }

    /// Gives it back.
    pub fn release(&mut self) {
        self.claimed = false;
    }

    /// Returns true if a fault has claimed it.
    pub fn is_claimed(&self) -> bool {
        self.claimed
    }

    /// Reports an error of the file system to the kernel, which makes it read-only.
    pub fn cause_error(&self) -> Result<(), String> {
        let path = format!("/sys/fs/ext4/{}/trigger_fs_error", self.device()?);
        std::fs::write(&path, "1").map_err(|e| format!("{path}: {e}"))
    }

    /// Checks the file system and mounts it again. No process may use it.
    pub fn repair(&self) -> Result<(), String> {
        self.detach()?;
        let checked = shell("fsck.ext4 -p").arg(&self.image).output().map_err(|e| e.to_string())?;
        // 1 and 2: errors were corrected.
        if !matches!(checked.status.code(), Some(0..=2)) {
            let said = String::from_utf8_lossy(&checked.stdout).into_owned();
            return Err(format!(
                "fsck.ext4 of {}: {}: {said}",
                self.image.display(),
                checked.status
            ));
        }
        self.attach()
    }

    /// Unmounts and deletes it.
    pub(super) fn remove(&mut self) -> Result<(), String> {
        self.detach()?;
        std::fs::remove_file(&self.image).map_err(|e| e.to_string())
    }
}

/// Makes a file that takes all space of its disk but for `left` bytes. Returns its size.
pub fn fill(filler: &Path, left: u64) -> Result<i64, String> {
    let told = |error: &dyn std::fmt::Display| format!("{}: {error}", filler.display());
    let file = File::create(filler).map_err(|e| told(&e))?;
    let free = || {
        let disk = statvfs(filler).map_err(|e| told(&e))?;
        Ok::<_, String>(disk.blocks_available() * disk.fragment_size())
    };
    let mut size = 0;
    for chunk in CHUNKS {
        while free()? >= left + chunk.unsigned_abs()
            && fallocate(file.as_fd(), FallocateFlags::empty(), size, chunk).is_ok()
        {
            size += chunk;
        }
    }
    Ok(size)
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Most disks were removed before. The mounts end with their namespace in any case.
        let _ = run(shell("umount -l").arg(&self.mount));
    }
}
