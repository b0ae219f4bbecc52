//! Reads the log when it is opened: cuts off an interrupted write, and refuses damage.
//!
//! A power failure can leave any part of the last frame on disk, since a disk writes blocks in any order.
//! That frame was not synced, so nobody counts on it, and it must go. A frame that was synced must not go,
//! even if it is broken now: to cut it off breaks the promise that made it count towards a majority. Both
//! look alike, as a checksum that does not match. Three things tell them apart:
//!
//! - A frame is written only when all frames before it are synced. So a whole frame *after* a broken one
//!   proves that the broken one was synced. It is damaged, and the log is refused. Old bytes in a reused file
//!   cannot pass for such a frame, because every frame names its position.
//! - A segment begins only when the one before it is synced. So all segments but the newest must be whole.
//! - A log that ends before the position that was last noted as synced ([`super::synced_position`]) is
//!   damaged.
//!
//! One case remains: if the last frame is damaged, and the power failed before the kernel had written the
//! note to disk, then the frame is taken for an interrupted write.

use kvdb_rows::error::{Error, Result};

use super::RAFT_LOG;
use super::codec::{self, Record};
use super::contents::LogContents;
use super::frame::{self, FRAME_HEADER_BYTES};
use super::segment::{self, ActiveSegment, Segment, SegmentDir};

/// Replays all segments into a log. Returns the newest segment, if there is one, for the writer to go on
/// with. Everything that was replayed is on disk then.
pub(super) fn replay(
    dir: &SegmentDir,
    starts: &[u64],
    synced: u64,
    log: &mut LogContents,
) -> Result<Option<ActiveSegment>> {
    let (mut end, mut newest) = (0, None);
    for (at, &start) in starts.iter().enumerate() {
        if at > 0 && start != end {
            let path = dir.path(start);
            let detail = format!("{}: the segment before it ends at {end}", path.display());
            return Err(Error::corrupt(RAFT_LOG, detail));
        }
        let (segment, bytes) = dir.read(start)?;
        log.add_segment(segment.clone());
        let last = replay_segment(&segment, &bytes, log)?;
        end = last.end;
        if let Some(next) = starts.get(at + 1) {
            check_reaches(dir, start, end, *next)?;
        } else {
            check_tail(dir, &segment, &bytes, end)?;
            check_reaches(dir, start, end, synced)?;
            let active = dir.activate(segment)?;
            sync_last_frame(&active, &bytes, &last)?;
            newest = Some(active);
        }
    }
    if starts.is_empty() {
        check_reaches(dir, 0, 0, synced)?;
    }
    log.finish_replay(end)?;
    Ok(newest)
}

/// The positions of the last whole frame of a segment.
struct LastFrame {
    start: u64,
    end: u64,
}

/// Writes the last frame again and syncs it. After a crash of the process it may be whole but not synced, and
/// the next frame will prove that it is. A sync alone is not enough: if an earlier sync of the frame failed,
/// the kernel takes its copy in memory for written.
fn sync_last_frame(active: &ActiveSegment, bytes: &[u8], last: &LastFrame) -> Result<()> {
    let at = |position: u64| usize::try_from(position - active.segment.start).unwrap_or(usize::MAX);
    let frame = bytes.get(at(last.start)..at(last.end)).unwrap_or_default();
    active.rewrite(frame, last.start)?;
    Ok(active.sync()?)
}

/// Replays the whole frames of a segment, and returns the last of them.
fn replay_segment(segment: &Segment, bytes: &[u8], log: &mut LogContents) -> Result<LastFrame> {
    let (mut rest, mut position) = segment::frames(bytes, segment.start);
    let (mut is_first, mut last) = (true, position);
    while let Some(records) = frame::open(rest, segment.nonce, position) {
        replay_records(records, position + FRAME_HEADER_BYTES as u64, is_first, log)?;
        let length = FRAME_HEADER_BYTES + records.len();
        last = position;
        position += length as u64;
        rest = rest.get(length..).unwrap_or_default();
        is_first = false;
    }
    if is_first {
        let detail = format!("the segment at {} has no head", segment.start);
        return Err(Error::corrupt(RAFT_LOG, detail));
    }
    Ok(LastFrame { start: last, end: position })
}

/// Replays the records of a frame. The first frame of a segment, and no other, holds a head. The head of the
/// oldest segment is all that is left of the segments that were deleted before it.
fn replay_records(
    mut rest: &[u8],
    at: u64,
    is_first_frame: bool,
    log: &mut LogContents,
) -> Result<()> {
    let length = rest.len();
    while !rest.is_empty() {
        let before = rest;
        let position = at + (length - rest.len()) as u64;
        let record = codec::decode(&mut rest)?;
        let bytes = before.get(..before.len() - rest.len()).unwrap_or_default();
        if matches!(record, Record::Head(_)) != is_first_frame {
            return Err(Error::corrupt(RAFT_LOG, format!("a head out of place at {position}")));
        }
        log.replay(record, position, bytes)?;
    }
    Ok(())
}

/// Checks the bytes after the last whole frame. An interrupted write is cut off; a whole frame among them
/// means damage.
fn check_tail(dir: &SegmentDir, segment: &Segment, bytes: &[u8], end: u64) -> Result<()> {
    let at = usize::try_from(end - segment.start).unwrap_or(usize::MAX);
    let rest = bytes.get(at..).unwrap_or_default();
    let path = dir.path(segment.start);
    if let Some(next) = frame::find(rest, segment.nonce, end) {
        let detail =
            format!("{} is damaged at {end}, before a whole frame at {next}", path.display());
        return Err(Error::corrupt(RAFT_LOG, detail));
    }
    if frame::is_begun(rest, end) {
        tracing::warn!(
            path = %path.display(),
            position = end,
            "cutting a torn tail off the log"
        );
    }
    Ok(())
}

/// Refuses a log, or a segment, that ends before a position up to which it was synced.
fn check_reaches(dir: &SegmentDir, start: u64, end: u64, synced: u64) -> Result<()> {
    if end < synced {
        let path = dir.path(start);
        let detail = format!("{} ends at {end}, and was synced up to {synced}", path.display());
        return Err(Error::corrupt(RAFT_LOG, detail));
    }
    Ok(())
}
