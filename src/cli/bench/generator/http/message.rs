//! Requests and answers, and how an answer is read.

use kvdb_replica::tls::Stream;
use memchr::memchr;
use tokio::io::AsyncReadExt;

/// Maximum size of an answer's head.
const HEAD_MAX: usize = 64 * 1024;
/// Maximum size of an answer's body.
const BODY_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of bytes of an answer that an error quotes.
const QUOTED_MAX: usize = 200;

/// A request, whose buffers are reused for the next call.
#[derive(Clone, Debug, Default)]
pub struct Request {
    pub method: &'static str,
    /// The path with its query, encoded.
    pub path: String,
    /// Header lines of this request alone, each with its CRLF.
    pub headers: String,
    pub body: Vec<u8>,
}

impl Request {
    /// Empties the buffers but keeps their memory.
    pub fn clear(&mut self) {
        self.method = "GET";
        self.path.clear();
        self.headers.clear();
        self.body.clear();
    }
}

/// An answer, within the buffer that it was read into.
#[derive(Clone, Copy, Debug)]
pub struct Response<'a> {
    pub status: u16,
    pub body: &'a [u8],
    pub(super) head: &'a [u8],
}

impl<'a> Response<'a> {
    /// Returns the value of a header; `name` is in small letters.
    pub fn header(&self, name: &str) -> Option<&'a str> {
        self.head.split(|byte| *byte == b'\n').find_map(|line| header_value(line, name.as_bytes()))
    }

    /// Checks the status.
    ///
    /// # Errors
    /// The status and the begin of the body, when the status is another one.
    pub fn expect(&self, status: u16) -> Result<(), String> {
        if self.status == status {
            return Ok(());
        }
        let quoted = self.body.get(..QUOTED_MAX).unwrap_or(self.body);
        Err(format!("{}: {}", self.status, String::from_utf8_lossy(quoted).trim_end()))
    }
}

/// Returns the value if the line is a header of this name.
pub(super) fn header_value<'a>(line: &'a [u8], name: &[u8]) -> Option<&'a str> {
    let (own, rest) = line.split_at_checked(name.len())?;
    let value = rest.strip_prefix(b":").filter(|_| own.eq_ignore_ascii_case(name))?;
    std::str::from_utf8(value).ok().map(str::trim)
}

/// The parsed head of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) status: u16,
    /// Index where the body begins.
    pub(super) body: usize,
    /// Index where the answer ends.
    pub(super) end: usize,
    /// The server closes the connection after this answer.
    pub(super) close: bool,
}

/// Reads one answer. Bytes after its end are an error, since the next request is not sent yet.
pub(super) async fn read_response(
    stream: &mut Stream,
    input: &mut Vec<u8>,
) -> Result<Head, String> {
    input.clear();
    let head = loop {
        read_some(stream, input).await?;
        if let Some(head) = parse_head(input)? {
            break head;
        }
        if input.len() > HEAD_MAX {
            return Err("the response head is too long".to_owned());
        }
    };
    input.reserve(head.end.saturating_sub(input.len()));
    while input.len() < head.end {
        read_some(stream, input).await?;
    }
    if input.len() > head.end {
        return Err("more data than requested".to_owned());
    }
    Ok(head)
}

async fn read_some(stream: &mut Stream, input: &mut Vec<u8>) -> Result<(), String> {
    match stream.read_buf(input).await {
        Ok(0) => Err("the connection was closed before the answer ended".to_owned()),
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

/// Parses the head of an answer; returns `None` while it is incomplete.
fn parse_head(input: &[u8]) -> Result<Option<Head>, String> {
    let (mut status, mut length, mut close) = (None, None, false);
    let mut at = 0;
    loop {
        let rest = input.get(at..).unwrap_or_default();
        let Some(end) = memchr(b'\n', rest) else { return Ok(None) };
        let line = rest.get(..end).unwrap_or_default();
        at += end + 1;
        if status.is_none() {
            status = Some(status_of(line)?);
        } else if line.trim_ascii().is_empty() {
            break;
        } else if let Some(value) = header_value(line, b"content-length") {
            length = Some(value.parse().map_err(|_| format!("a content-length of `{value}`"))?);
        } else if let Some(value) = header_value(line, b"connection") {
            close = value.eq_ignore_ascii_case("close");
        } else if header_value(line, b"transfer-encoding").is_some() {
            return Err("this client does not read chunked responses".to_owned());
        }
    }
    let status = status.unwrap_or_default();
    let length: usize = match (status, length) {
        (204 | 304, _) => 0,
        (_, Some(length)) => length,
        (_, None) => return Err("a response without content-length".to_owned()),
    };
    if length > BODY_MAX {
        return Err(format!("a response of {length} bytes; the limit is {BODY_MAX}"));
    }
    Ok(Some(Head { status, body: at, end: at + length, close }))
}

pub(super) fn status_of(line: &[u8]) -> Result<u16, String> {
    let status = line.strip_prefix(b"HTTP/1.1 ").and_then(|rest| rest.get(..3));
    let status = status.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
    status.ok_or_else(|| "the response is not HTTP/1.1".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_heads() {
        let head = |text: &str| parse_head(text.as_bytes());
        let whole = "HTTP/1.1 503 No\r\nCONTENT-LENGTH:  12\r\nconnection: Close\r\n\r\n";
        let end = whole.len();
        let expected = Head { status: 503, body: end, end: end + 12, close: true };
        assert_eq!(head(whole), Ok(Some(expected)));
        for cut in 0..end {
            assert_eq!(head(&whole[..cut]), Ok(None), "{cut}");
        }
        let empty =
            head("HTTP/1.1 304 Not Modified\r\ncontent-length: 9\r\n\r\n").unwrap().unwrap();
        assert_eq!(empty.body, empty.end);
        for wrong in [
            "SSH-2.0\r\n\r\n",
            "HTTP/1.1 200 OK\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: -1\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: 99999999999\r\n\r\n",
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n",
        ] {
            assert!(head(wrong).is_err(), "{wrong}");
        }
    }
}
