//! The contents of the log in memory: its entries, what it records besides them, and the frame that is next
//! written.
//!
//! Callers add records to the frame. The writer takes the frame, writes it, and reports when it is synced.

use kvdb_rows::error::{Error, Result};
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{self, Head, Record};
use super::entries::{Entries, FoundEntry, Location};
use super::frame::{self, FRAME_HEADER_BYTES};
use super::segment::{SEGMENT_START_BYTES, Segment};
use super::{Options, RAFT_LOG};
use crate::raft::types::IOFlushed;
use crate::raft::wire::{Entry, LogId};

/// Maximum size of a buffer that is kept for the next frame.
const BUFFER_BYTES_MAX: usize = 1 << 20;

/// The position and the header of a frame.
pub(super) type FrameStart = (u64, [u8; FRAME_HEADER_BYTES]);

pub(super) struct LogContents {
    /// The last frame that was synced.
    pub(super) last_frame: Option<FrameStart>,
    /// Set if the next frame must begin a new file, to the index whose purge deletes the earlier files.
    erases: Option<u64>,
    pub(super) head: Head,
    pub(super) entries: Entries,
    /// Oldest first.
    segments: Vec<WrittenSegment>,
    segment_bytes: u64,
    /// The position after the last frame that the writer took.
    end: u64,
    /// The frame that new records are added to.
    frame: Vec<u8>,
    /// Run once the frame is synced.
    callbacks: Vec<IOFlushed>,
    /// The greatest index of an entry that was added to the frame, even if it is truncated by now.
    frame_newest: Option<u64>,
    /// The head before the frame's records: a new segment begins with it.
    head_before_frame: Head,
    /// An empty buffer for the next frame.
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct WrittenSegment {
    segment: Segment,
    /// The greatest index of an entry that was ever written into it.
    newest: Option<u64>,
}

/// A frame for the writer to write and sync.
pub(in crate::raft) struct Batch {
    pub(super) frame: Vec<u8>,
    pub(super) position: u64,
    /// The position after the frame.
    pub(super) end: u64,
    /// The position and head of a new segment, if the frame needs one.
    pub(super) new_segment: Option<(u64, Head)>,
    pub(super) callbacks: Vec<IOFlushed>,
    pub(super) has_callbacks: bool,
    /// If the earlier files must not be used again, the last index that is only in them.
    pub(super) erases: Option<u64>,
    newest: Option<u64>,
    /// Entries up to this index are purged once the frame is on disk.
    purged: Option<u64>,
}

impl LogContents {
    /// An empty log: a new one, or one that recovery replays records into.
    pub(super) fn new(options: Options) -> Self {
        LogContents {
            last_frame: None,
            erases: None,
            head: Head::default(),
            entries: Entries::new(options.cache_bytes as u64),
            segments: Vec::new(),
            segment_bytes: options.segment_bytes,
            end: 0,
            frame: frame::begin(Vec::new()),
            callbacks: Vec::new(),
            frame_newest: None,
            head_before_frame: Head::default(),
            buffer: Vec::new(),
        }
    }

    // Changes

    /// Adds entries after the last, and returns their number.
    pub(super) fn append(&mut self, entries: impl Iterator<Item = Entry>) -> Result<u64> {
        let mut count = 0;
        for entry in entries {
            self.check_order(entry.log_id)?;
            let at = self.frame.len();
            if let Err(error) = codec::encode_entry(&entry, &mut self.frame) {
                self.frame.truncate(at);
                return Err(error);
            }
            let record = self.frame.get(at..).unwrap_or_default();
            let location = location(entry.log_id.term, at as u64, record);
            self.frame_newest = self.frame_newest.max(Some(entry.log_id.index));
            self.push(entry, location);
            count += 1;
        }
        Ok(count)
    }

    /// Adds a record other than an entry, and applies it.
    pub(super) fn add_record(&mut self, record: Record) -> Result<()> {
        codec::encode(&record, &mut self.frame)?;
        self.apply(&record);
        Ok(())
    }

    /// Truncates the log from index `next` on. Does nothing if the log ends before it.
    pub(super) fn truncate(&mut self, next: u64) -> Result<()> {
        if self.head.last.is_none_or(|last| last.index < next) {
            return Ok(());
        }
        let before = next.checked_sub(1);
        let purged = self.head.purged.filter(|purged| purged.index + 1 >= next);
        let last = before.and_then(|before| self.entries.log_id(before)).or(purged);
        self.add_record(Record::Truncate(last))
    }

    /// Begins a new file with copies of the entries after an index. They are truncated and added again in one frame, so a
    /// crash leaves the same log either way.
    pub(super) fn erase_through(&mut self, index: u64) -> Result<()> {
        let later = self.read_entries(index + 1, u64::MAX, u64::MAX)?;
        self.truncate(index + 1)?;
        self.append(later.into_iter())?;
        self.erases = Some(index);
        Ok(())
    }

    /// Refuses an entry that does not follow the last one. An empty log takes any entry.
    fn check_order(&self, id: LogId) -> Result<()> {
        let follows = match self.head.last {
            Some(last) => id.index == last.index + 1 && id.term >= last.term,
            None => true,
        };
        if follows {
            return Ok(());
        }
        let last = self.head.last.map(|last| (last.term, last.index));
        Err(Error::corrupt(RAFT_LOG, format!("entry {:?} behind {last:?}", (id.term, id.index))))
    }

    fn push(&mut self, entry: Entry, location: Location) {
        self.head.last = Some(entry.log_id);
        self.entries.push(entry.log_id.index, location, entry.body);
    }

    /// Applies a record other than an entry to the contents in memory.
    fn apply(&mut self, record: &Record) {
        match record {
            Record::Entry(_) => {}
            Record::Vote(vote) => self.head.vote = Some(*vote),
            Record::Committed(committed) => self.head.committed = Some(*committed),
            Record::Truncate(last) => {
                self.entries.truncate(last.map_or(0, |last| last.index + 1));
                self.head.last = *last;
            }
            Record::Purge(upto) => {
                self.entries.purge(upto.index);
                self.head.purged = self.head.purged.max(Some(*upto));
                self.head.last = self.head.last.max(Some(*upto));
            }
            Record::Head(head) => self.head = *head,
        }
    }

    // Reads

    /// Returns the log id of an entry, unless it is purged.
    pub(super) fn log_id(&self, index: u64) -> Option<LogId> {
        self.entries.log_id(index)
    }

    /// Returns true if no entry from this index on has to be read from disk.
    pub(super) fn is_in_memory(&self, index: u64) -> bool {
        let first = self.entries.range(index, index.saturating_add(1)).next();
        !matches!(first, Some(FoundEntry::OnDisk(..)))
    }

    /// Reads the entries from index `from` to before `to`: at most `bytes_max`, but at least one entry.
    pub(super) fn read_entries(&self, from: u64, to: u64, bytes_max: u64) -> Result<Vec<Entry>> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for found in self.entries.range(from, to) {
            let entry = match found {
                FoundEntry::InMemory(log_id, body) => Entry { log_id, body: body.clone() },
                FoundEntry::OnDisk(log_id, location) => self.read_from_disk(log_id, location)?,
            };
            bytes += codec::approximate_bytes(&entry.body);
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn read_from_disk(&self, log_id: LogId, location: Location) -> Result<Entry> {
        let position = location.position;
        let damaged = |why: String| {
            Error::corrupt(RAFT_LOG, format!("entry {} at {position}: {why}", log_id.index))
        };
        let after = self.segments.partition_point(|at| at.segment.start <= position);
        let segment = after.checked_sub(1).and_then(|at| self.segments.get(at));
        let segment = segment.ok_or_else(|| damaged("its segment is gone".to_owned()))?;
        let bytes = segment.segment.read(position, location.length as usize)?;
        if lower_half(xxh3_64(&bytes)) != location.checksum {
            return Err(damaged("its checksum does not match".to_owned()));
        }
        match codec::decode(&mut bytes.as_slice())? {
            Record::Entry(entry) if entry.log_id == log_id => Ok(entry),
            other => Err(damaged(format!("it is {other:?}"))),
        }
    }

    /// Bytes from the start of the oldest segment to the end of the log.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.end - self.segments.first().map_or(0, |oldest| oldest.segment.start)
    }

    pub(super) fn segments(&self) -> Vec<Segment> {
        self.segments.iter().map(|own| own.segment.clone()).collect()
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    // Writes to disk

    pub(super) fn has_callbacks(&self) -> bool {
        !self.callbacks.is_empty()
    }

    /// Runs a callback once all records so far are synced.
    pub(super) fn notify_when_synced(&mut self, callback: IOFlushed) {
        self.callbacks.push(callback);
    }

    /// Takes all records that were added since the last batch, if somebody waits for them.
    pub(super) fn take_batch(&mut self, even_if_nobody_waits: bool) -> Option<Batch> {
        let is_wanted = even_if_nobody_waits || self.has_callbacks();
        if !is_wanted || (frame::is_empty(&self.frame) && !self.has_callbacks()) {
            return None;
        }
        let next = frame::begin(std::mem::take(&mut self.buffer));
        let frame = std::mem::replace(&mut self.frame, next);
        let erases = self.erases.take();
        let new_segment = (erases.is_some() || self.needs_new_segment(frame.len()))
            .then_some((self.end, self.head_before_frame));
        let start_bytes = if new_segment.is_some() { SEGMENT_START_BYTES } else { 0 };
        let position = self.end + start_bytes;
        self.entries.set_frame_position(position);
        self.head_before_frame = self.head;
        self.end = position + if frame::is_empty(&frame) { 0 } else { frame.len() as u64 };
        Some(Batch {
            frame,
            position,
            end: self.end,
            new_segment,
            erases,
            has_callbacks: self.has_callbacks(),
            callbacks: std::mem::take(&mut self.callbacks),
            newest: self.frame_newest.take(),
            purged: self.head.purged.map(|purged| purged.index),
        })
    }

    fn needs_new_segment(&self, frame_bytes: usize) -> bool {
        let Some(newest) = self.segments.last() else { return true };
        let used = self.end - newest.segment.start;
        let fits = used + frame_bytes as u64 <= self.segment_bytes;
        frame_bytes > FRAME_HEADER_BYTES && !fits && used > SEGMENT_START_BYTES
    }

    /// Adds a segment that was created on disk.
    pub(super) fn add_segment(&mut self, segment: Segment) {
        self.segments.push(WrittenSegment { segment, newest: None });
    }

    /// Notes that a batch is on disk. Returns the segments that hold only purged entries now.
    pub(super) fn batch_synced(&mut self, batch: Batch) -> Vec<Segment> {
        self.entries.frame_synced();
        if let Some(newest) = self.segments.last_mut() {
            newest.newest = newest.newest.max(batch.newest);
        }
        if batch.erases.is_some() {
            // Later entries were truncated or copied, and must not keep the earlier segments.
            let earlier = self.segments.iter_mut().rev().skip(1);
            earlier.for_each(|own| own.newest = own.newest.min(batch.erases));
        }
        if batch.end > batch.position {
            self.last_frame = batch.frame.first_chunk().map(|header| (batch.position, *header));
        }
        if batch.frame.capacity() <= BUFFER_BYTES_MAX {
            self.buffer = batch.frame;
        }
        let before_last = self.segments.len().saturating_sub(1);
        let is_purged = |at: &WrittenSegment| at.newest <= batch.purged;
        let unused = self.segments.iter().take(before_last).take_while(|at| is_purged(at)).count();
        self.segments.drain(..unused).map(|at| at.segment).collect()
    }

    /// Takes all callbacks, to report that the log failed.
    pub(super) fn take_callbacks(&mut self) -> Vec<IOFlushed> {
        std::mem::take(&mut self.callbacks)
    }

    // Recovery

    /// Applies a record that was read at a position of the newest segment.
    pub(super) fn replay(&mut self, record: Record, position: u64, bytes: &[u8]) -> Result<()> {
        let Record::Entry(entry) = record else {
            self.apply(&record);
            return Ok(());
        };
        self.check_order(entry.log_id)?;
        if let Some(newest) = self.segments.last_mut() {
            newest.newest = newest.newest.max(Some(entry.log_id.index));
        }
        let location = location(entry.log_id.term, position, bytes);
        self.push(entry, location);
        self.entries.set_frame_position(0);
        self.entries.frame_synced();
        Ok(())
    }

    /// Ends the replay at the position `end`. Refuses a log that lacks its first entries.
    pub(super) fn finish_replay(&mut self, end: u64) -> Result<()> {
        let oldest = self.segments.first().map_or(0, |oldest| oldest.segment.start);
        let expected =
            self.head.purged.map(|purged| purged.index + 1).or((oldest > 0).then_some(0));
        let first = self.entries.first();
        if first.is_none() && self.head.last != self.head.purged {
            let detail = format!("entries up to {:?} are missing", self.head.last);
            return Err(Error::corrupt(RAFT_LOG, detail));
        }
        if let (Some(expected), Some(first)) = (expected, first)
            && first > expected
        {
            let detail = format!("entries {expected} to {} are missing", first - 1);
            return Err(Error::corrupt(RAFT_LOG, detail));
        }
        (self.end, self.head_before_frame) = (end, self.head);
        Ok(())
    }
}

fn location(term: u64, position: u64, record: &[u8]) -> Location {
    // A record is shorter than its frame, whose length is a `u32`: `frame::seal` refuses a longer one.
    let length = u32::try_from(record.len()).unwrap_or(u32::MAX);
    Location { term, position, length, checksum: lower_half(xxh3_64(record)) }
}

#[allow(clippy::cast_possible_truncation)]
fn lower_half(checksum: u64) -> u32 {
    checksum as u32
}
