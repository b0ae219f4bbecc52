//! `kvdb calls`: many calls, one for each line of JSON.
//!
//! The lines travel in groups. So the output keeps up with an input that never ends, and a group of which nothing has
//! happened can be sent again.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read};
use std::process::ExitCode;

use bytes::Bytes;
use clap::Args;
use kvdb_engine::api::data::check_one_line;
use kvdb_engine::api::{Applied, BatchResponse};
use tokio::sync::mpsc;

use crate::cli::client::{Client, ClientError, Retry};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print_lines};

/// Maximum lines, and maximum bytes, that travel together; a longer line travels alone.
const GROUP_LINES: usize = 1000;
const GROUP_BYTES: usize = 1 << 20;
/// Maximum bytes of a line: more than a node takes.
const LINE_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Args)]
pub(crate) struct Calls {
    /// Name of the bucket.
    bucket: String,
    /// File with a call on each line; `-` reads standard input.
    #[arg(default_value = "-")]
    file: String,
}

/// Counts of the answers that were printed.
#[derive(Default)]
struct Tally {
    answered: usize,
    failed: usize,
    /// Failed calls that may have been applied.
    unknown: usize,
    /// The numbers of the input lines that were read and have no response.
    waiting: VecDeque<usize>,
    /// Number of lines that were read, blank ones included.
    lines: usize,
    /// True once nobody reads the output.
    is_closed: bool,
}

impl Calls {
    pub(crate) async fn run(self, client: &Client) -> Result<ExitCode, CliError> {
        let (mut lines, mut tally) = (read_all_lines(&self.file, true)?, Tally::default());
        while let Some(first) = lines.recv().await {
            let mut group = Vec::new();
            let read = gather(first, &mut lines, &mut group, &mut tally);
            send(client, &self.bucket, &group, &mut tally).await?;
            read.map_err(|failure| tally.stopped(failure))?;
        }
        let Tally { answered, failed, unknown, .. } = tally;
        if failed > 0 {
            note(&format!("{failed} of {answered} calls failed"));
        }
        if unknown > 0 {
            let text = format!("{unknown} of them may have been applied: responses say `unknown`");
            return Err(CliError::Unknown(text));
        }
        Ok(ExitCode::from(u8::from(failed > 0)))
    }
}

/// Adds the lines that are there to a group. After a failure, the group has the lines before it.
fn gather(
    first: Result<Bytes, CliError>,
    lines: &mut mpsc::Receiver<Result<Bytes, CliError>>,
    group: &mut Vec<Bytes>,
    tally: &mut Tally,
) -> Result<(), CliError> {
    let mut bytes = 0;
    for line in std::iter::once(first).chain(std::iter::from_fn(|| lines.try_recv().ok())) {
        let line = line?;
        check_one_line(&line)?;
        tally.lines += 1;
        if line.trim_ascii().is_empty() {
            continue;
        }
        tally.waiting.push_back(tally.lines);
        bytes += line.len();
        group.push(line);
        if group.len() >= GROUP_LINES || bytes >= GROUP_BYTES {
            break;
        }
    }
    Ok(())
}

/// Sends calls, and prints their answers.
async fn send(
    client: &Client,
    bucket: &str,
    mut calls: &[Bytes],
    tally: &mut Tally,
) -> Result<(), CliError> {
    let mut retry = Retry::default();
    while !calls.is_empty() {
        if tally.is_closed {
            return Err(tally.stopped(CliError::Other("standard output was closed".to_owned())));
        }
        let before = tally.answered;
        let refusal = match client.calls(bucket, calls.concat().into()).await {
            Ok(responses) => {
                let refusal = tally.print(&responses)?;
                calls = calls.get(tally.answered - before..).unwrap_or_default();
                match refusal {
                    _ if calls.is_empty() => break,
                    Some(why) => CliError::NoWrites(why),
                    None => return Err(tally.broke_off("responses ended early", calls.len())),
                }
            }
            Err(ClientError::Refused { code, message, .. })
                if is_resumable(&code) || code == "overloaded" =>
            {
                CliError::NoWrites(message)
            }
            // The URL has worked before: a follower may still redirect to a leader that has stopped.
            Err(error @ ClientError::Unreachable { .. }) if before > 0 => error.into(),
            Err(
                error @ (ClientError::Broken { .. }
                | ClientError::Refused { applied: Applied::Unknown, .. }),
            ) => {
                return Err(tally.broke_off(&error.to_string(), calls.len()));
            }
            Err(error) => return Err(tally.stopped(error.into())),
        };
        if tally.answered > before {
            retry = Retry::default();
        }
        if !retry.pause().await {
            return Err(tally.stopped(refusal));
        }
    }
    Ok(())
}

impl Tally {
    /// Prints and counts responses. If they end with calls that can be sent again, returns the reason: none from there on ran.
    fn print(&mut self, responses: &[u8]) -> Result<Option<String>, CliError> {
        let lines = responses.split_inclusive(|byte| *byte == b'\n');
        let parsed: serde_json::Result<Vec<(BatchResponse, usize)>> =
            lines.map(|line| Ok((serde_json::from_slice(line)?, line.len()))).collect();
        let mut parsed = parsed.map_err(|error| {
            self.broke_off(&format!("a response is not JSON: {error}"), self.waiting.len())
        })?;
        let mut refusal = None;
        while let Some((response, _)) = parsed.pop_if(|(response, _)| is_resumable(response.code()))
        {
            refusal = response.error.map(|error| error.message);
        }
        for (response, _) in &parsed {
            self.answered += 1;
            self.failed += usize::from(response.status >= 400 || response.applied == Applied::No);
            self.unknown += usize::from(response.applied == Applied::Unknown);
            self.waiting.pop_front();
        }
        match print_lines(
            responses.get(..parsed.iter().map(|(_, bytes)| bytes).sum()).unwrap_or_default(),
        ) {
            Err(CliError::Closed) => self.is_closed = true,
            printed => printed.map_err(|failure| self.stopped(failure))?,
        }
        Ok(refusal)
    }

    /// The number of the first line without a response.
    fn next_line(&self) -> usize {
        self.waiting.front().copied().unwrap_or(self.lines + 1)
    }

    /// The failure of a run whose next call did not run. Once calls have run, it must not advise to try the whole again.
    fn stopped(&self, failure: CliError) -> CliError {
        let why = match &failure {
            _ if self.answered == 0 => return failure,
            CliError::Client(error) => error.to_string(),
            other => other.to_string(),
        };
        let text = format!("{why}. Line {} and all later ones did not run", self.next_line());
        if self.unknown > 0 { CliError::Unknown(text) } else { CliError::Other(text) }
    }

    /// The failure of a run whose next calls were sent and have no answer.
    fn broke_off(&self, why: &str, calls: usize) -> CliError {
        let (next, last) =
            (self.next_line(), self.waiting.get(calls.saturating_sub(1)).unwrap_or(&self.lines));
        CliError::Unknown(format!(
            "{why}: the calls in lines {next} to {last} may have run or not, like any whose response is `unknown`; later ones were \
             not sent. With an `idempotency_key` each, they can be retried"
        ))
    }
}

/// Returns true for the errors after which a node runs no further line.
fn is_resumable(code: &str) -> bool {
    matches!(code, "no_leader" | "rate_limited")
}

/// The remedy for a file that is not plain UTF-8, by its first bytes.
fn wrong_encoding(start: &[u8]) -> Option<&'static str> {
    match start {
        [0x1f, 0x8b, ..] => {
            Some("is compressed with gzip: pipe it in through `gunzip`, and name `-` as the file")
        }
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            Some("is compressed with zstd: pipe it in through `zstdcat`, and name `-` as the file")
        }
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', ..] => {
            Some("is UTF-16: convert it with `iconv -f UTF-16 -t UTF-8`")
        }
        _ => None,
    }
}

/// Reads the lines that are not blank.
pub(crate) fn read_lines(file: &str) -> Result<mpsc::Receiver<Result<Bytes, CliError>>, CliError> {
    read_all_lines(file, false)
}

/// Reads lines on a thread of their own: an input may wait for ever.
fn read_all_lines(
    file: &str,
    keeps_blank: bool,
) -> Result<mpsc::Receiver<Result<Bytes, CliError>>, CliError> {
    let fail = |error: std::io::Error| CliError::Other(format!("cannot read {file}: {error}"));
    let input: Box<dyn Read + Send> = match file {
        "-" => Box::new(std::io::stdin()),
        path => Box::new(std::fs::File::open(path).map_err(fail)?),
    };
    let (sender, lines) = mpsc::channel(GROUP_LINES);
    let name = file.to_owned();
    std::thread::spawn(move || {
        let mut input = BufReader::new(input);
        if let Some(why) = input.fill_buf().ok().and_then(wrong_encoding) {
            let name = if name == "-" { "standard input" } else { &name };
            return drop(sender.blocking_send(Err(CliError::Other(format!("{name} {why}")))));
        }
        loop {
            let mut line = Vec::new();
            let read = input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
            let line = match read {
                Ok(0) => return,
                Ok(_) if !keeps_blank && line.trim_ascii().is_empty() => continue,
                Ok(_) if line.ends_with(b"\n") => Ok(line.into()),
                Ok(read) if read as u64 == LINE_BYTES_MAX => {
                    Err(CliError::Other(format!("{name} has a line that no node takes")))
                }
                Ok(_) => Ok([&line[..], b"\n"].concat().into()),
                Err(error) => Err(CliError::Other(format!("cannot read {name}: {error}"))),
            };
            let is_last = line.is_err();
            // Fails once the command has ended.
            if sender.blocking_send(line).is_err() || is_last {
                return;
            }
        }
    });
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_may_be_repeated_only_if_no_call_has_run() {
        let stopped = |answered, unknown| {
            Tally { answered, failed: unknown, unknown, lines: answered, ..Tally::default() }
                .stopped(CliError::NoWrites(String::new()))
        };
        assert_eq!([stopped(0, 0).code(), stopped(5, 0).code(), stopped(5, 1).code()], [3, 1, 4]);
        assert!(stopped(5, 0).to_string().ends_with("Line 6 and all later ones did not run"));
    }

    #[test]
    fn lines_before_an_unreadable_one_are_kept() {
        let ((sender, mut lines), mut group) = (mpsc::channel(1), Vec::new());
        sender.try_send(Err(CliError::Other(String::new()))).unwrap();
        assert!(gather(Ok("{}".into()), &mut lines, &mut group, &mut Tally::default()).is_err());
        assert_eq!(group, ["{}"]);
    }
}
