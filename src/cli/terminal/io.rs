//! Reads what the user passes to a command, and writes what the user sees.
//!
//! In a pipe or a file, an answer arrives byte for byte. On a terminal it ends with a newline, and nothing in
//! it can steer the terminal: anybody may have written a key or a value.

use std::io::{ErrorKind, IsTerminal, Read, Write};

use bytes::Bytes;
use serde::Serialize;

use super::error::CliError;
use super::signals::Stop;

/// Maximum size of a file or of standard input: more than any node takes.
const INPUT_BYTES_MAX: u64 = 64 << 20;

/// Splits an argument `NAME=VALUE` at its first `=`.
pub(crate) fn name_and_value(argument: &str) -> Result<(String, String), CliError> {
    let (name, value) = argument
        .split_once('=')
        .ok_or_else(|| CliError::Usage(format!("`{argument}`: write NAME=VALUE")))?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Reads a file, or standard input for `-`.
pub(crate) fn read(file: &str) -> Result<Bytes, CliError> {
    let mut bytes = Vec::new();
    let read = match file {
        "-" => std::io::stdin().lock().take(INPUT_BYTES_MAX + 1).read_to_end(&mut bytes),
        path => std::fs::File::open(path)
            .and_then(|file| file.take(INPUT_BYTES_MAX + 1).read_to_end(&mut bytes)),
    };
    let name = if file == "-" { "standard input" } else { file };
    read.map_err(|error| CliError::Other(format!("cannot read {name}: {error}")))?;
    if bytes.len() as u64 > INPUT_BYTES_MAX {
        let most = INPUT_BYTES_MAX >> 20;
        return Err(CliError::Other(format!(
            "{name} has more than {most} MiB: no node takes that"
        )));
    }
    Ok(bytes.into())
}

/// Asks a question that has to be answered with yes. Where nobody can be asked, the answer is an error.
pub(crate) fn confirm(question: &str) -> Result<(), CliError> {
    if !std::io::stdin().is_terminal() {
        return Err(CliError::Usage(format!("{question} Say so with --yes")));
    }
    let mut answer = String::new();
    let _ = write!(std::io::stderr(), "{question} [y/N] ");
    let read = std::io::stdin().read_line(&mut answer);
    read.map_err(|error| CliError::Other(format!("cannot read the confirmation: {error}")))?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::Other("nothing was done".to_owned())),
    }
}

/// Writes bytes to standard output.
pub(crate) fn print(bytes: &[u8]) -> Result<(), CliError> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => CliError::Closed,
        _ => CliError::Other(format!("cannot write: {error}")),
    })
}

/// Writes an answer and the end of its line to standard output.
pub(crate) fn print_line(bytes: &[u8]) -> Result<(), CliError> {
    print(&[bytes, b"\n"].concat())
}

/// Writes a value in JSON, on one line.
pub(crate) fn print_json(value: &impl Serialize) -> Result<(), CliError> {
    let json = serde_json::to_vec(value);
    print_line(&json.map_err(|error| CliError::Other(format!("cannot write JSON: {error}")))?)
}

/// Writes a value that somebody stored, or the answer of a script.
pub(crate) fn print_value(bytes: &[u8]) -> Result<(), CliError> {
    if bytes.is_empty() || !std::io::stdout().is_terminal() {
        return print(bytes);
    }
    if !is_text(bytes) {
        let size = bytes.len();
        return Err(CliError::Other(format!(
            "these {size} bytes are no text: write them to a file with `>FILE`"
        )));
    }
    if bytes.ends_with(b"\n") { print(bytes) } else { print_line(bytes) }
}

/// Writes lines that contain keys or values.
pub(crate) fn print_lines(lines: &[u8]) -> Result<(), CliError> {
    if !std::io::stdout().is_terminal() {
        return print(lines);
    }
    print(escape(lines).as_bytes())
}

/// Prints a report whose reader may leave, as behind `| head`, without ending the work or changing the exit code.
pub(crate) fn report(text: &str) -> Result<(), CliError> {
    match print_line(text.as_bytes()) {
        Err(CliError::Closed) => Ok(()),
        printed => printed,
    }
}

/// Returns text that no terminal obeys.
fn escape(lines: &[u8]) -> String {
    let escaped = |c: char| match is_steering(c) {
        true => c.escape_default().to_string(),
        false => c.to_string(),
    };
    String::from_utf8_lossy(lines).chars().map(escaped).collect()
}

/// Returns true for text that a terminal shows and does not obey.
fn is_text(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| !text.contains(is_steering))
}

fn is_steering(c: char) -> bool {
    c.is_control() && !matches!(c, '\n' | '\r' | '\t')
}

/// Writes a remark or an error to standard error.
pub(crate) fn note(text: &str) {
    // Without a standard error there is nobody to read it; the exit code still tells.
    let _ = writeln!(std::io::stderr(), "kvdb: {}", escape(text.as_bytes()));
}

/// Runs work that leaves something behind if it ends early. After Ctrl-C it fails, and its caller can tidy up.
pub(crate) async fn unless_stopped<T>(
    work: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let mut stop = Stop::listen()?;
    tokio::select! {
        done = work => done,
        () = stop.received() => Err(CliError::Other("stopped".to_owned())),
    }
}

/// A line on the terminal that shows how far a command is, and is gone when this is dropped. It is there only
/// if it does not disturb the output.
pub(crate) struct StatusLine(bool);

impl StatusLine {
    /// Beside output that comes meanwhile.
    pub(crate) fn new() -> Self {
        StatusLine(std::io::stderr().is_terminal() && !std::io::stdout().is_terminal())
    }

    /// For work that prints nothing until it is done.
    pub(crate) fn alone() -> Self {
        StatusLine(std::io::stderr().is_terminal())
    }

    pub(crate) fn show(&self, text: &str) {
        if self.0 {
            // A carriage return and "erase to the end of the line".
            let _ = write!(std::io::stderr(), "\r{text}\x1b[K");
        }
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        self.show("");
    }
}

/// Formats a number with a noun whose plural ends in `s`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_is_split_at_its_first_equals_sign() {
        let pair = |argument| name_and_value(argument);
        assert_eq!(pair("a=b=c").unwrap(), ("a".to_owned(), "b=c".to_owned()));
        assert_eq!(pair("a=").unwrap(), ("a".to_owned(), String::new()));
        assert!(matches!(pair("a"), Err(CliError::Usage(_))));
    }

    #[test]
    fn text_does_not_steer_a_terminal() {
        for text in ["", "a\tb\r\n", "Grüße"] {
            assert!(is_text(text.as_bytes()), "{text}");
        }
        for other in [&b"\xff"[..], b"\x1b[2J", b"a\0", "\u{9b}2J".as_bytes()] {
            assert!(!is_text(other), "{other:?}");
        }
        assert_eq!(escape(b"a=\x1b[2J\nb=\xff\n"), "a=\\u{1b}[2J\nb=\u{fffd}\n");
    }
}
