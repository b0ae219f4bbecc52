//! The files of the log: segments of one size, whose files are used again.
//!
//! A sync of a file that has grown is two writes for the disk, the second for the file's new size. A sync of
//! bytes that were there before is one. So a file grows by steps of zeros, ahead of what is written. When all
//! entries of a segment are purged, its file is kept as a *spare*, under another name, until a new segment
//! needs a file.
//!
//! ```text
//! name           20 digits, the position in the log of the segment's first byte, then `.log`
//! preamble       magic, 8 bytes ‖ position u64 ‖ nonce u64 ‖ XXH3-64 of these      numbers big endian
//! then frames    the first holds one record, the head: the log's vote and bounds at this point
//! ```
//!
//! A segment gets its name only when its preamble and its head are on disk. So a file with such a name that
//! lacks them is damaged. The nonce is a new random number each time, which [`frame`] explains.
//!
//! Invariants:
//! - A new segment begins only when the one before it is synced. So every segment but the newest ends exactly
//!   where the next one begins.
//! - Spares hold nothing that is needed. Losing them costs only time.

use std::fs::TryLockError;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvdb_rows::error::{Error, Result};
use xxhash_rust::xxh3::xxh3_64;

use super::RAFT_LOG;
use super::codec::{self, Head, Record};
use super::disk::{Disk, DiskFile};
use super::frame::{self, FRAME_HEADER_BYTES};
use crate::storage::Space;

/// Bytes of a segment before its second frame: the preamble and the head.
pub(super) const SEGMENT_START_BYTES: u64 =
    (PREAMBLE_BYTES + FRAME_HEADER_BYTES + codec::HEAD_BYTES) as u64;
const PREAMBLE_BYTES: usize = 32;
const MAGIC: [u8; 8] = *b"KVDBLOG\x01";
/// A file grows by this much at a time…
const STEP_BYTES: u64 = 256 << 10;
/// …in pieces of this size: a page of memory, and a block of most file systems.
const PIECE_BYTES: u64 = ZEROS.len() as u64;
const ZEROS: [u8; 4096] = [0; 4096];
/// Maximum number of spares.
const SPARES_MAX: usize = 8;
/// Maximum number of spares on a disk with less space than [`SPARES_BYTES`]. With them, the log of a full disk still
/// takes deletions.
const SPARES_FEW: usize = 2;
const SPARES_BYTES: u64 = 512 << 20;
const SEGMENT_SUFFIX: &str = ".log";
const SPARE_PREFIX: &str = "spare-";

/// One file of the log.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    /// The position of its first byte in the log.
    pub(super) start: u64,
    /// The seed of its frames' checksums.
    pub(super) nonce: u64,
    pub(super) path: PathBuf,
    file: Arc<dyn DiskFile>,
}

impl Segment {
    /// Reads bytes at a position of the log.
    pub(super) fn read(&self, position: u64, length: usize) -> io::Result<Vec<u8>> {
        self.file.read(position - self.start, length as u64)
    }

    /// Returns true if a restart would not find the file, or not these bytes at a position of the log.
    pub(super) fn lacks(&self, position: u64, expected: &[u8]) -> bool {
        self.file.has_left(&self.path)
            || match self.read(position, expected.len()) {
                Ok(found) => found != expected,
                Err(error) => error.kind() == io::ErrorKind::UnexpectedEof,
            }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lacks(self.start, &preamble(self.start, self.nonce))
    }
}

/// The newest segment, which is being written.
#[derive(Debug)]
pub(super) struct ActiveSegment {
    pub(super) segment: Segment,
    /// Size of the file, including the zeros ahead of what is written.
    file_bytes: u64,
    /// Maximum size of the file, unless a frame is larger.
    segment_bytes: u64,
}

impl ActiveSegment {
    /// Completes a frame and writes it at a position of the log. Grows the file first if necessary. After an error
    /// for lack of space, it can be called again.
    pub(super) fn write(&mut self, frame: &mut [u8], position: u64) -> Result<()> {
        frame::seal(frame, self.segment.nonce, position)?;
        let at = position - self.segment.start;
        let end = at + frame.len() as u64;
        if end > self.file_bytes {
            self.grow(end.next_multiple_of(STEP_BYTES).min(self.segment_bytes.max(end)))?;
        }
        Ok(self.segment.file.write(at, frame)?)
    }

    /// Appends zeros up to a length. In small pieces, because the kernel keeps a large write as one piece of
    /// memory and writes all of it to disk again whenever a part of it changes.
    fn grow(&mut self, length: u64) -> io::Result<()> {
        while self.file_bytes < length {
            let piece = (PIECE_BYTES - self.file_bytes % PIECE_BYTES).min(length - self.file_bytes);
            let zeros = ZEROS.get(..usize::try_from(piece).unwrap_or(0)).unwrap_or(&ZEROS);
            self.segment.file.write(self.file_bytes, zeros)?;
            self.file_bytes += zeros.len() as u64;
        }
        Ok(())
    }

    /// Writes bytes at a position of the log where the same bytes are already.
    pub(super) fn rewrite(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.segment.file.write(position - self.segment.start, bytes)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.segment.file.sync()
    }
}

/// The directory of the segments and spares.
#[derive(Debug)]
pub(super) struct SegmentDir {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    spares: Vec<PathBuf>,
    /// The files of segments before this position are deleted instead of being kept.
    erased_before: u64,
    /// Locks the log against other processes.
    _lock: Arc<dyn DiskFile>,
}

impl SegmentDir {
    /// Opens a directory and returns the positions of its segments, oldest first.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        segment_bytes: u64,
    ) -> Result<(SegmentDir, Vec<u64>)> {
        let lock = lock(&*disk, dir)?;
        // A file that was renamed just before a crash may not have its new name on disk yet. Nothing may rely
        // on the name before that.
        disk.sync_dir(dir)?;
        let (mut starts, mut spares) = (Vec::new(), Vec::new());
        for (path, _) in disk.list(dir)?.into_iter().filter(|(_, is_file)| *is_file) {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if let Some(start) = name.strip_suffix(SEGMENT_SUFFIX) {
                let number = start.parse().map_err(|_| Error::corrupt(RAFT_LOG, path.display()))?;
                starts.push(number);
            } else if name.starts_with(SPARE_PREFIX) {
                spares.push(path);
            }
        }
        starts.sort_unstable();
        let dir = dir.to_owned();
        Ok((SegmentDir { disk, dir, segment_bytes, spares, erased_before: 0, _lock: lock }, starts))
    }

    /// The path of the segment that begins at a position.
    pub(super) fn path(&self, start: u64) -> PathBuf {
        self.dir.join(format!("{start:020}{SEGMENT_SUFFIX}"))
    }

    /// Opens a segment and reads all of it.
    pub(super) fn read(&self, start: u64) -> Result<(Segment, Vec<u8>)> {
        let path = self.path(start);
        let file = self.disk.open(&path, false)?;
        let bytes = file.read(0, file.size()?)?;
        let nonce = nonce(&bytes, start).ok_or_else(|| {
            Error::corrupt(RAFT_LOG, format!("{} does not begin as a segment", path.display()))
        })?;
        Ok((Segment { start, nonce, path, file }, bytes))
    }

    /// Prepares the newest segment for more frames.
    pub(super) fn activate(&self, segment: Segment) -> io::Result<ActiveSegment> {
        let file_bytes = segment.file.size()?;
        Ok(ActiveSegment { segment, file_bytes, segment_bytes: self.segment_bytes })
    }

    /// Begins a segment at a position of the log, in a spare file if there is one. The segment is on disk
    /// when this returns. After an error for lack of space, it can be called again.
    pub(super) fn begin(&mut self, start: u64, head: Head) -> Result<ActiveSegment> {
        let new = || self.dir.join(format!("{SPARE_PREFIX}new"));
        let spare = self.spares.last().cloned().unwrap_or_else(new);
        let file = self.disk.open(&spare, true)?;
        if file.size()? > self.segment_bytes {
            file.resize(self.segment_bytes)?;
        }
        let nonce = draw_nonce()?;
        file.write(0, &preamble(start, nonce))?;
        let mut active = self.activate(Segment { start, nonce, path: self.path(start), file })?;
        let mut first = frame::begin(Vec::new());
        codec::encode(&Record::Head(head), &mut first)?;
        active.write(&mut first, start + PREAMBLE_BYTES as u64)?;
        active.sync()?;
        self.disk.rename(&spare, &self.path(start))?;
        self.spares.pop();
        self.sync_dir()?;
        Ok(active)
    }

    /// Deletes the spares, and makes none from the segments before a position: they hold old values.
    pub(super) fn erase_before(&mut self, position: u64) -> io::Result<()> {
        self.erased_before = position;
        self.spares.drain(..).try_for_each(|spare| self.disk.remove(&spare))
    }

    /// Keeps the file of an unused segment as a spare, or deletes it. Syncs each time: if a crash kept this
    /// segment and lost a newer one, the log would have a hole.
    pub(super) fn release(&mut self, segment: &Segment) -> io::Result<()> {
        let path = self.path(segment.start);
        let is_larger = segment.file.size()? > self.segment_bytes;
        let has_space = Space::of(&self.dir).is_ok_and(|disk| disk.free >= SPARES_BYTES);
        let spares_max = if has_space { SPARES_MAX } else { SPARES_FEW };
        if self.spares.len() < spares_max && !is_larger && segment.start >= self.erased_before {
            let spare = self.dir.join(format!("{SPARE_PREFIX}{:020}", segment.start));
            self.disk.rename(&path, &spare)?;
            self.spares.push(spare);
        } else {
            self.disk.remove(&path)?;
        }
        self.sync_dir()
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir(&self.dir)
    }
}

fn lock(disk: &dyn Disk, dir: &Path) -> Result<Arc<dyn DiskFile>> {
    let lock = disk.open(&dir.join("LOCK"), true)?;
    match lock.lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => {
            Err(Error::Io(format!("{RAFT_LOG}: {} is locked by another process", dir.display())))
        }
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

fn preamble(start: u64, nonce: u64) -> [u8; PREAMBLE_BYTES] {
    let mut bytes = [0; PREAMBLE_BYTES];
    let content = [MAGIC, start.to_be_bytes(), nonce.to_be_bytes()].concat();
    let fields = content.iter().copied().chain(xxh3_64(&content).to_be_bytes());
    bytes.iter_mut().zip(fields).for_each(|(to, from)| *to = from);
    bytes
}

/// Returns the nonce of the segment at a position, if its first bytes are valid.
fn nonce(bytes: &[u8], start: u64) -> Option<u64> {
    let nonce = bytes.get(16..)?.first_chunk::<8>().map(|nonce| u64::from_be_bytes(*nonce))?;
    bytes.starts_with(&preamble(start, nonce)).then_some(nonce)
}

fn draw_nonce() -> io::Result<u64> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(u64::from_be_bytes(bytes))
}

/// Returns the frames in the bytes of a segment, and the position of the first.
pub(super) fn frames(bytes: &[u8], start: u64) -> (&[u8], u64) {
    (bytes.get(PREAMBLE_BYTES..).unwrap_or_default(), start + PREAMBLE_BYTES as u64)
}
