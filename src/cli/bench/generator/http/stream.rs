//! Many calls in one request: a line of JSON for each, and a line for each answer.

use std::io::Write;

use kvdb_replica::tls::Stream;
use memchr::{memchr, memmem};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::connection::{Connection, HOPS_MAX};
use super::message::{header_value, status_of};
use crate::cli::bench::generator::plan::StreamClient;

/// Writes the line of a call, without its end; checks the line of an answer.
pub trait LineGenerator {
    /// Adds the line of a call.
    fn next_line(&mut self, serial: u64, text: &mut String);
    /// Checks the answer to a call.
    ///
    /// # Errors
    /// A description of what is wrong with it.
    fn check_line(&mut self, line: &[u8]) -> Result<(), String>;
}

/// A client that sends all of its calls in one request, for as long as that lasts.
#[derive(Debug)]
pub struct LineClient<L> {
    connection: Connection,
    /// The path that takes lines.
    path: String,
    lines: L,
    stream: Option<Stream>,
    /// Lines to send.
    begun: String,
    output: Vec<u8>,
    /// Bytes that have arrived, and are not decoded yet.
    input: Vec<u8>,
    /// Answers, decoded; the last one may be incomplete.
    answers: Vec<u8>,
}

impl<L: LineGenerator> LineClient<L> {
    /// Creates a client that sends its calls over this connection to this path.
    pub fn new(connection: Connection, path: String, lines: L) -> Self {
        LineClient {
            connection,
            path,
            lines,
            stream: None,
            begun: String::new(),
            output: Vec::new(),
            input: Vec::new(),
            answers: Vec::new(),
        }
    }

    async fn exchange(&mut self) -> Result<(), String> {
        let broken = |error: std::io::Error| error.to_string();
        if !self.begun.is_empty() {
            self.output.clear();
            // Writing to memory cannot fail.
            let _ = write!(self.output, "{:x}\r\n{}\r\n", self.begun.len(), self.begun);
            self.begun.clear();
        }
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let opened = self.open().await?;
                self.stream.insert(opened)
            }
        };
        if !self.output.is_empty() {
            send(stream, &mut self.output).await?;
        }
        while !self.answers.contains(&b'\n') {
            if decode_chunks(&mut self.input, &mut self.answers)? {
                return Err("fewer responses than requests".to_owned());
            }
            if !self.answers.contains(&b'\n')
                && stream.read_buf(&mut self.input).await.map_err(broken)? == 0
            {
                return Err("the connection was closed".to_owned());
            }
        }
        Ok(())
    }

    /// Begins a request. The first lines are sent when a node asks for them: a follower that has got a part of a body waits
    /// for the rest before it redirects.
    async fn open(&mut self) -> Result<Stream, String> {
        for _ in 0..=HOPS_MAX {
            let mut stream = self.connection.open().await?;
            let mut head = self.connection.head("POST", &self.path);
            head.extend_from_slice(b"transfer-encoding: chunked\r\nexpect: 100-continue\r\n\r\n");
            send(&mut stream, &mut head).await?;
            self.input.clear();
            let mut head = read_head(&mut stream, &mut self.input).await?;
            if status_of(&head)? == 100 {
                send(&mut stream, &mut self.output).await?;
                head = read_head(&mut stream, &mut self.input).await?;
            }
            match status_of(&head)? {
                200 => return Ok(stream),
                307 => {
                    let mut lines = head.split(|byte| *byte == b'\n');
                    let location = lines.find_map(|line| header_value(line, b"location"));
                    self.connection.follow(location.unwrap_or_default())?;
                }
                status => {
                    return Err(format!("{status}: {}", String::from_utf8_lossy(&self.input)));
                }
            }
        }
        Err(format!("redirected {HOPS_MAX} times and more"))
    }
}

impl<L: LineGenerator> StreamClient for LineClient<L> {
    fn begin(&mut self, serial: u64) {
        self.lines.next_line(serial, &mut self.begun);
        self.begun.push('\n');
    }

    async fn responses(&mut self, outcomes: &mut Vec<Result<(), String>>) -> Result<(), String> {
        if let Err(why) = self.exchange().await {
            self.stream = None;
            self.connection.try_next_node();
            (self.output, self.input, self.answers) = <_>::default();
            return Err(why);
        }
        let mut at = 0;
        while let Some(end) = memchr(b'\n', self.answers.get(at..).unwrap_or_default()) {
            let line = self.answers.get(at..at + end).unwrap_or_default();
            outcomes.push(self.lines.check_line(line));
            at += end + 1;
        }
        self.answers.drain(..at);
        Ok(())
    }
}

/// Sends the bytes of a buffer, and empties it.
async fn send(stream: &mut Stream, bytes: &mut Vec<u8>) -> Result<(), String> {
    stream.write_all(bytes).await.map_err(|error| error.to_string())?;
    bytes.clear();
    stream.flush().await.map_err(|error| error.to_string())
}

/// Reads the head of an answer. The bytes behind it stay in the input.
async fn read_head(stream: &mut Stream, input: &mut Vec<u8>) -> Result<Vec<u8>, String> {
    loop {
        if let Some(end) = memmem::find(input, b"\r\n\r\n") {
            return Ok(input.drain(..end + 4).collect());
        }
        if stream.read_buf(input).await.map_err(|error| error.to_string())? == 0 {
            return Err("the connection was closed before the answer".to_owned());
        }
    }
}

/// Moves the content of complete chunks from the input to the text. Returns true if the last chunk has come.
fn decode_chunks(input: &mut Vec<u8>, text: &mut Vec<u8>) -> Result<bool, String> {
    let (mut at, mut is_last) = (0, false);
    while let Some(end) = memmem::find(input.get(at..).unwrap_or_default(), b"\r\n") {
        let size = input.get(at..at + end).and_then(|size| std::str::from_utf8(size).ok());
        let size = size.and_then(|size| usize::from_str_radix(size, 16).ok());
        let size = size.ok_or("a chunk without a size")?;
        let begin = at + end + 2;
        let Some(chunk) = input.get(begin..begin + size + 2) else { break };
        text.extend_from_slice(chunk.get(..size).unwrap_or_default());
        at = begin + size + 2;
        is_last |= size == 0;
    }
    input.drain(..at);
    Ok(is_last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_decoded_wherever_the_input_is_cut() {
        let whole = b"3\r\n{}\n\r\na\r\n0123456789\r\n0\r\n\r\n";
        for cut in 0..whole.len() {
            let (mut input, mut text) = (whole[..cut].to_vec(), Vec::new());
            let early = decode_chunks(&mut input, &mut text).unwrap();
            input.extend_from_slice(&whole[cut..]);
            assert!(early || decode_chunks(&mut input, &mut text).unwrap());
            assert_eq!(text, b"{}\n0123456789", "{cut}");
        }
        assert!(decode_chunks(&mut b"x\r\n".to_vec(), &mut Vec::new()).is_err());
    }
}
