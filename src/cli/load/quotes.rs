//! Checks the quotes of a table before the crate `csv` sees it.

use std::io::{self, BufRead, Cursor, Read};

use super::rows::RECORD_BYTES_MAX;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum State {
    Between,
    Plain,
    Quoted,
    /// After a quote within a quoted cell: its end, or the first of two.
    Closed,
    Comment,
}

/// Rejects misplaced quotes, with which `csv` would silently merge rows. Also turns every line end outside of quotes into `\n`.
pub(super) struct Quotes<R> {
    inner: R,
    delimiter: u8,
    trims: bool,
    comment: Option<u8>,
    state: State,
    after_return: bool,
    line: u64,
    /// The line of the last opening quote.
    opened: u64,
    /// Of the current record.
    bytes: usize,
    /// The blanks after the text of an unquoted cell so far. They are dropped if the cell ends with them.
    blanks: Vec<u8>,
    /// The bytes to pass on.
    kept: Cursor<Vec<u8>>,
}

impl<R> Quotes<R> {
    /// `inner` begins with the line `line`.
    pub(super) fn new(
        inner: R,
        line: u64,
        delimiter: u8,
        trims: bool,
        comment: Option<u8>,
    ) -> Self {
        Quotes {
            inner,
            delimiter,
            trims,
            comment,
            state: State::Between,
            after_return: false,
            line,
            opened: 0,
            bytes: 0,
            blanks: Vec::new(),
            kept: Cursor::default(),
        }
    }

    /// Passes on the bytes within a cell that cannot change the state, and returns the others.
    fn pass_run<'b>(&mut self, bytes: &'b [u8]) -> &'b [u8] {
        let special = match self.state {
            State::Quoted => b'"',
            State::Plain if !self.trims => self.delimiter,
            _ => return bytes,
        };
        let (run, rest) =
            bytes.split_at(memchr::memchr3(special, b'\r', b'\n', bytes).unwrap_or(bytes.len()));
        self.after_return &= run.is_empty();
        self.bytes += run.len();
        self.kept.get_mut().extend_from_slice(run);
        rest
    }

    /// Returns the byte to pass on.
    fn step(&mut self, byte: u8) -> io::Result<Option<u8>> {
        let is_line_feed_of_pair =
            std::mem::replace(&mut self.after_return, byte == b'\r') && byte == b'\n';
        let is_end = matches!(byte, b'\r' | b'\n');
        self.line += u64::from(is_end && !is_line_feed_of_pair);
        self.bytes += 1;
        self.state = match (self.state, byte) {
            (State::Quoted, _) if self.bytes > RECORD_BYTES_MAX => return Err(self.unclosed()),
            _ if self.bytes > RECORD_BYTES_MAX => {
                return Err(io::Error::other(format!("line {} is too long", self.line)));
            }
            (State::Quoted, b'"') => State::Closed,
            (State::Quoted, _) | (State::Closed, b'"') => State::Quoted,
            _ if is_end => {
                (self.state, self.bytes) = (State::Between, 0);
                return Ok((!is_line_feed_of_pair).then_some(b'\n'));
            }
            (state, _)
                if state == State::Comment || (self.bytes == 1 && Some(byte) == self.comment) =>
            {
                self.state = State::Comment;
                return Ok(None);
            }
            _ if byte == self.delimiter => State::Between,
            (State::Between | State::Closed, b' ' | b'\t') if self.trims => return Ok(None),
            (State::Plain, b' ' | b'\t') if self.trims => {
                self.blanks.push(byte);
                return Ok(None);
            }
            (State::Between, b'"') => {
                self.opened = self.line;
                State::Quoted
            }
            (State::Closed, _) => {
                let (opened, line) = (self.opened, self.line);
                return Err(io::Error::other(format!(
                    "line {opened}: text follows a quoted cell's end in line {line}: write a quote within a cell twice"
                )));
            }
            (State::Between | State::Plain | State::Comment, _) => State::Plain,
        };
        Ok(Some(byte))
    }

    fn unclosed(&self) -> io::Error {
        io::Error::other(format!("line {}: a quote is never closed", self.opened))
    }
}

impl<R: Read> Read for Quotes<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.kept.fill_buf()?.is_empty() {
            self.kept.get_mut().clear();
            self.kept.set_position(0);
            let read = match self.inner.read(buffer)? {
                0 if self.state == State::Quoted => return Err(self.unclosed()),
                0 => break,
                read => read,
            };
            let mut rest = buffer.split_at(read).0;
            while let Some((byte, after)) = rest.split_first() {
                if let Some(byte) = self.step(*byte)? {
                    if self.state == State::Plain {
                        self.kept.get_mut().extend_from_slice(&self.blanks);
                    }
                    self.blanks.clear();
                    self.kept.get_mut().push(byte);
                }
                rest = self.pass_run(after);
            }
        }
        self.kept.read(buffer)
    }
}
