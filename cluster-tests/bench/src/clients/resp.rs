//! Valkey's protocol, RESP 2: commands are arrays of bulk strings.

use std::io::{BufRead, Error, ErrorKind, Write as _};

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// Maximum size of a bulk string that is read.
const BULK_MAX: usize = 16 << 20;

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// `+OK`
    Simple(String),
    /// `:1`
    Integer(i64),
    /// `$5 hello`; none for `$-1`
    Bulk(Option<Vec<u8>>),
    /// `*2`: so many replies follow.
    Array(i64),
    /// `-ERR …`
    Error(String),
}

/// Appends a command to the output buffer.
pub fn command(output: &mut Vec<u8>, words: &[&str]) {
    // Writing to memory cannot fail.
    let _ = write!(output, "*{}\r\n", words.len());
    for word in words {
        let _ = write!(output, "${}\r\n", word.len());
        output.extend_from_slice(word.as_bytes());
        output.extend_from_slice(b"\r\n");
    }
}

/// Parses the first line of a reply: returns the whole reply, or the number of bytes that follow.
fn first_line(line: &str) -> Result<Result<Reply, usize>, Error> {
    let wrong = || Error::new(ErrorKind::InvalidData, format!("no reply: {line}"));
    let line = line.trim_end_matches(['\r', '\n']);
    let (kind, rest) = line.split_at_checked(1).ok_or_else(wrong)?;
    let number = || rest.parse::<i64>().map_err(|_| wrong());
    Ok(Ok(match kind {
        "+" => Reply::Simple(rest.to_owned()),
        "-" => Reply::Error(rest.to_owned()),
        ":" => Reply::Integer(number()?),
        "*" => Reply::Array(number()?),
        "$" => match usize::try_from(number()?) {
            Ok(bytes) if bytes <= BULK_MAX => return Ok(Err(bytes)),
            Ok(_) => return Err(wrong()),
            Err(_) => Reply::Bulk(None),
        },
        _ => return Err(wrong()),
    }))
}

fn bulk(mut bytes: Vec<u8>) -> Reply {
    bytes.truncate(bytes.len().saturating_sub(2));
    Reply::Bulk(Some(bytes))
}

/// Reads one reply.
pub async fn read(input: &mut (impl AsyncBufRead + Unpin)) -> Result<Reply, Error> {
    let mut line = String::new();
    input.read_line(&mut line).await?;
    match first_line(&line)? {
        Ok(reply) => Ok(reply),
        Err(length) => {
            let mut bytes = vec![0; length + 2];
            input.read_exact(&mut bytes).await?;
            Ok(bulk(bytes))
        }
    }
}

/// Reads one reply, and blocks the thread meanwhile.
pub fn read_blocking(input: &mut impl BufRead) -> Result<Reply, Error> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    match first_line(&line)? {
        Ok(reply) => Ok(reply),
        Err(length) => {
            let mut bytes = vec![0; length + 2];
            input.read_exact(&mut bytes)?;
            Ok(bulk(bytes))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_arrays_of_bulk_strings() {
        let mut output = Vec::new();
        command(&mut output, &["SET", "k", "hello"]);
        command(&mut output, &["WAIT", "1", "0"]);
        let expected = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nhello\r\n*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n";
        assert_eq!(String::from_utf8(output).unwrap(), expected);
    }

    #[test]
    fn replies_are_read_one_after_the_other() {
        let mut input: &[u8] = b"+OK\r\n:1\r\n$5\r\nhe\r\nl\r\n$-1\r\n-ERR no\r\n";
        let mut next = || read_blocking(&mut input).unwrap();
        assert_eq!(next(), Reply::Simple("OK".into()));
        assert_eq!(next(), Reply::Integer(1));
        assert_eq!(next(), Reply::Bulk(Some(b"he\r\nl".into())));
        assert_eq!(next(), Reply::Bulk(None));
        assert_eq!(next(), Reply::Error("ERR no".into()));
        assert!(read_blocking(&mut input).is_err(), "the connection has ended");
    }

    #[test]
    fn invalid_replies_are_errors() {
        for text in ["\r\n", "%1\r\n", ":x\r\n", "$99999999999\r\n"] {
            assert!(read_blocking(&mut text.as_bytes()).is_err(), "{text:?}");
        }
    }
}
