//! The text of a JSON file, which two parsers share.
//!
//! A stream of `serde_json` reads byte by byte, and can only return a record as text, which must then be parsed again. So records
//! are parsed in a buffer, and skipped. The stream reads the rest: their surroundings, an array's first record, and anything malformed.

use std::cell::{Cell, RefCell};
use std::io::{self, Read};

use super::rows::RECORD_BYTES_MAX;

/// A position, as `serde_json` counts it.
#[derive(Clone, Copy)]
struct Position {
    line: usize,
    column: usize,
}

impl Position {
    const START: Self = Position { line: 1, column: 0 };

    fn after(self, text: &[u8]) -> Self {
        match text.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => Position {
                line: self.line + memchr::memchr_iter(b'\n', text).count(),
                column: text.len() - last - 1,
            },
            None => Position { column: self.column + text.len(), ..self },
        }
    }
}

/// The bytes that the buffer reads at once, unless a record is longer.
const PIECE_BYTES: usize = 1 << 20;

/// The text that was read ahead.
pub(super) struct Buffer<'t> {
    text: &'t mut dyn Read,
    bytes: Vec<u8>,
    consumed: usize,
    bytes_max: usize,
    /// An error waits until the text before it is parsed, which may have an earlier mistake.
    error: Option<io::Error>,
}

impl Buffer<'_> {
    pub(super) fn unread(&self) -> &[u8] {
        self.bytes.get(self.consumed..).unwrap_or_default()
    }

    pub(super) fn consume(&mut self, bytes: usize) {
        self.consumed += bytes;
    }

    /// Reads further, and returns true if that has added anything. Doubling keeps the attempts at a long record few.
    pub(super) fn extend(&mut self) -> bool {
        self.bytes.drain(..std::mem::take(&mut self.consumed));
        let held = self.bytes.len();
        if self.error.is_none() {
            let wanted = held.max(PIECE_BYTES).min(self.bytes_max - held);
            self.error = (&mut self.text).take(wanted as u64).read_to_end(&mut self.bytes).err();
        }
        self.bytes.len() > held
    }
}

impl Read for Buffer<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.unread().is_empty() && !self.extend() {
            return self.error.take().map_or(Ok(0), Err);
        }
        self.unread().read(out).inspect(|read| self.consume(*read))
    }
}

pub(super) struct Source<'t> {
    pub(super) buffer: RefCell<Buffer<'t>>,
    /// The stream's position in the bytes that it has read.
    streamed: Cell<Position>,
    /// That position at the last skipped record, and the position in the file after the record.
    resumed: Cell<(Position, Position)>,
    /// The bytes that the stream has read since the last record.
    pub(super) record_bytes: Cell<usize>,
    /// True while the stream passes a value that is no record, and may have any size.
    pub(super) is_skipping: Cell<bool>,
}

impl<'t> Source<'t> {
    pub(super) fn new(text: &'t mut dyn Read, bytes_max: usize) -> Self {
        let buffer = Buffer { text, bytes: Vec::new(), consumed: 0, bytes_max, error: None };
        Source {
            buffer: RefCell::new(buffer),
            streamed: Cell::new(Position::START),
            resumed: Cell::new((Position::START, Position::START)),
            record_bytes: Cell::new(0),
            is_skipping: Cell::new(false),
        }
    }

    /// The line of the last byte that was read. After a bare number, that may be its line end.
    pub(super) fn line(&self) -> u64 {
        let Position { line, column } = self.in_file(self.streamed.get());
        (line - usize::from(column == 0)) as u64
    }

    /// Counts bytes that the stream will not see.
    pub(super) fn skip(&self, text: &[u8]) {
        let streamed = self.streamed.get();
        self.resumed.set((streamed, self.in_file(streamed).after(text)));
    }

    /// The message of the stream's error, with its position in the file.
    pub(super) fn describe(&self, error: &serde_json::Error) -> String {
        let place = |Position { line, column }| format!(" at line {line} column {column}");
        let (message, streamed) =
            (error.to_string(), Position { line: error.line(), column: error.column() });
        match message.strip_suffix(&place(streamed)) {
            Some(cause) => cause.to_owned() + &place(self.in_file(streamed)),
            None => message,
        }
    }

    fn in_file(&self, Position { line, column }: Position) -> Position {
        let (streamed, file) = self.resumed.get();
        match line.saturating_sub(streamed.line) {
            0 => {
                Position { column: (file.column + column).saturating_sub(streamed.column), ..file }
            }
            lines => Position { line: file.line + lines, column },
        }
    }
}

impl Read for &Source<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.buffer.borrow_mut().read(buffer)?;
        self.streamed.update(|position| position.after(buffer.get(..read).unwrap_or_default()));
        self.record_bytes.update(|bytes| if self.is_skipping.get() { 0 } else { bytes + read });
        match self.record_bytes.get() > RECORD_BYTES_MAX {
            true => Err(io::Error::other(format!(
                "line {}: a record is larger than {} MiB: if it is a list of records, name it with --records",
                self.line(),
                RECORD_BYTES_MAX >> 20
            ))),
            false => Ok(read),
        }
    }
}
