//! Reads the synced part of a log that is in use, to find the damage that would prevent the next start.

use kvdb_rows::error::{Error, Result};

use super::frame::{self, FRAME_HEADER_BYTES};
use super::segment::{self, Segment};
use super::{LogStore, RAFT_LOG};

impl LogStore {
    /// Fails with [`Error::Corrupt`] if a synced frame is damaged. `on_read` gets the size of each segment, and can end the work.
    pub(in crate::raft) fn scrub(
        &self,
        mut on_read: impl FnMut(usize) -> Result<()>,
    ) -> Result<()> {
        let (segments, last) = self.read(|log| Ok((log.segments(), log.last_frame)))?;
        let synced = last.map_or(0, |(position, header)| position + frame::length(&header));
        let ends = segments.iter().skip(1).map(|next| next.start).chain([synced]);
        for (segment, end) in segments.iter().zip(ends).filter(|(own, end)| own.start < *end) {
            let length = usize::try_from(end - segment.start).unwrap_or(usize::MAX);
            let checked = check(segment, length);
            // The file of a purged segment is used again, perhaps while it was read.
            let is_kept = |own: &Segment| own.start == segment.start;
            if checked.is_err() && self.read(|log| Ok(log.segments().iter().any(is_kept)))? {
                return checked;
            }
            on_read(length)?;
        }
        Ok(())
    }
}

/// Checks that the first bytes of a segment are whole frames.
fn check(segment: &Segment, length: usize) -> Result<()> {
    let damaged = |position: u64| {
        let name = segment.path.file_name().unwrap_or_default().display();
        Error::corrupt(RAFT_LOG, format!("{name} is damaged at {position}"))
    };
    let bytes = segment.read(segment.start, length).map_err(|error| match error.kind() {
        std::io::ErrorKind::UnexpectedEof => damaged(segment.start + length as u64),
        _ => error.into(),
    })?;
    if segment.is_lost() {
        return Err(damaged(segment.start));
    }
    let (mut rest, mut position) = segment::frames(&bytes, segment.start);
    while !rest.is_empty() {
        let records =
            frame::open(rest, segment.nonce, position).ok_or_else(|| damaged(position))?;
        rest = rest.get(FRAME_HEADER_BYTES + records.len()..).unwrap_or_default();
        position += (FRAME_HEADER_BYTES + records.len()) as u64;
    }
    Ok(())
}
