//! `kvdb calls`: many calls, one for each line of JSON.
//!
//! The lines travel in groups. So the output keeps up with an input that never ends, and a group of which nothing has
//! happened can be sent again.

use std::io::{BufRead, BufReader, Read};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use serde::Deserialize;
use tokio::sync::mpsc;

use super::console::{note, print_lines};
use super::failure::Failure;
use crate::api::Applied;
use crate::client::{Client, ClientError};

/// Maximum lines, and maximum bytes, that travel together; a longer line travels alone.
const GROUP_LINES: usize = 1000;
const GROUP_BYTES: usize = 1 << 20;
/// Maximum bytes of a line: more than a node takes.
const LINE_BYTES_MAX: u64 = 16 << 20;
/// Maximum time without a leader.
const PATIENCE: Duration = Duration::from_secs(15);
/// Pause before calls are sent again.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(super) struct Calls {
    /// Name of the bucket.
    bucket: String,
    /// File with a call on each line; `-` reads standard input.
    #[arg(default_value = "-")]
    file: String,
}

/// The part of an answer that decides how to go on.
#[derive(Deserialize)]
struct Answer {
    status: u16,
    applied: Applied,
    error: Option<Refusal>,
}

#[derive(Deserialize)]
struct Refusal {
    code: String,
}

/// Counts of the answers that were printed.
#[derive(Default)]
struct Tally {
    answered: usize,
    failed: usize,
    /// Failed calls that may have been applied.
    unknown: usize,
}

impl Calls {
    pub(super) async fn run(self, client: &Client) -> Result<ExitCode, Failure> {
        let (mut lines, mut tally) = (read_lines(&self.file)?, Tally::default());
        while let Some(first) = lines.recv().await {
            let mut group = Vec::new();
            let read = gather(first, &mut lines, &mut group);
            send(client, &self.bucket, &group, &mut tally).await?;
            read.map_err(|failure| tally.stopped(failure))?;
        }
        let Tally { answered, failed, unknown } = tally;
        if failed > 0 {
            note(&format!("{failed} of {answered} calls failed"));
        }
        if unknown > 0 {
            let text =
                format!("{unknown} of them may have been applied: their answers say `unknown`");
            return Err(Failure::Unknown(text));
        }
        Ok(ExitCode::from(u8::from(failed > 0)))
    }
}

/// Adds the lines that are there to a group. After a failure, the group has the lines before it.
fn gather(
    first: Result<Bytes, Failure>,
    lines: &mut mpsc::Receiver<Result<Bytes, Failure>>,
    group: &mut Vec<Bytes>,
) -> Result<(), Failure> {
    let mut bytes = 0;
    for line in std::iter::once(first).chain(std::iter::from_fn(|| lines.try_recv().ok())) {
        let line = line?;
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
) -> Result<(), Failure> {
    let begun = Instant::now();
    while !calls.is_empty() {
        let before = tally.answered;
        let refusal = match client.calls(bucket, calls.concat().into()).await {
            Ok(answers) => {
                let was_refused = tally.print(&answers)?;
                calls = calls.get(tally.answered - before..).unwrap_or_default();
                if calls.is_empty() {
                    break;
                }
                if !was_refused {
                    return Err(tally.broke_off("the answers ended early", calls.len()));
                }
                Failure::NoWrites("there is no leader".to_owned())
            }
            Err(error) if has_no_leader(&error) => error.into(),
            // The URL has worked before: a follower may still redirect to a leader that has stopped.
            Err(error @ ClientError::Unreachable { .. }) if before > 0 => error.into(),
            Err(
                error @ (ClientError::Broken { .. }
                | ClientError::Malformed { .. }
                | ClientError::Refused { applied: Applied::Unknown, .. }),
            ) => {
                return Err(tally.broke_off(&error.to_string(), calls.len()));
            }
            Err(error) => return Err(tally.stopped(error.into())),
        };
        if begun.elapsed() >= PATIENCE {
            return Err(tally.stopped(refusal));
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

impl Tally {
    /// Prints and counts answers. Returns true if they end with `no_leader`: that call and those behind it did not run.
    fn print(&mut self, answers: &[u8]) -> Result<bool, Failure> {
        let mut bytes = 0;
        for line in answers.split_inclusive(|byte| *byte == b'\n') {
            let answer: Answer = serde_json::from_slice(line)
                .map_err(|error| Failure::Other(format!("an answer that is no JSON: {error}")))?;
            if answer.error.is_some_and(|error| error.code == "no_leader") {
                break;
            }
            self.answered += 1;
            self.failed += usize::from(answer.status >= 400);
            self.unknown += usize::from(answer.applied == Applied::Unknown);
            bytes += line.len();
        }
        print_lines(answers.get(..bytes).unwrap_or_default())?;
        Ok(bytes < answers.len())
    }

    /// The failure of a run whose next call did not run. Once calls have run, it must not advise to try the whole again.
    fn stopped(&self, failure: Failure) -> Failure {
        let why = match &failure {
            _ if self.answered == 0 => return failure,
            Failure::Client(error) => error.to_string(),
            other => other.to_string(),
        };
        let text = format!("{why}. Call {} and those behind it did not run", self.answered + 1);
        if self.unknown > 0 { Failure::Unknown(text) } else { Failure::Other(text) }
    }

    /// The failure of a run whose next calls were sent and have no answer.
    fn broke_off(&self, why: &str, calls: usize) -> Failure {
        let (next, last) = (self.answered + 1, self.answered + calls);
        Failure::Unknown(format!(
            "{why}: the calls {next} to {last} may have run or not, like any whose answer says `unknown`; later ones were \
             not sent. With an `idempotency_key` each, they can be sent again"
        ))
    }
}

/// Makes a call again while its outcome is not known, or while there is no leader: for calls that may happen twice.
pub(super) async fn until_answered<T>(
    mut call: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, Failure> {
    let begun = Instant::now();
    loop {
        match call().await.map_err(Failure::from) {
            Err(failure) if matches!(failure.code(), 3 | 4) && begun.elapsed() < PATIENCE => {
                tokio::time::sleep(PAUSE).await;
            }
            answer => return answer,
        }
    }
}

fn has_no_leader(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { code, .. } if code == "no_leader")
}

/// Reads lines on a thread of their own: an input may wait for ever.
pub(super) fn read_lines(file: &str) -> Result<mpsc::Receiver<Result<Bytes, Failure>>, Failure> {
    let fail = |error: std::io::Error| Failure::Other(format!("cannot read {file}: {error}"));
    let input: Box<dyn Read + Send> = match file {
        "-" => Box::new(std::io::stdin()),
        path => Box::new(std::fs::File::open(path).map_err(fail)?),
    };
    let (sender, lines) = mpsc::channel(GROUP_LINES);
    let name = file.to_owned();
    std::thread::spawn(move || {
        let mut input = BufReader::new(input);
        loop {
            let mut line = Vec::new();
            let read = input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
            let line = match read {
                Ok(0) => return,
                Ok(_) if line.trim_ascii().is_empty() => continue,
                Ok(_) if line.ends_with(b"\n") => Ok(line.into()),
                Ok(read) if read as u64 == LINE_BYTES_MAX => {
                    Err(Failure::Other(format!("{name} has a line that no node takes")))
                }
                Ok(_) => Ok([&line[..], b"\n"].concat().into()),
                Err(error) => Err(Failure::Other(format!("cannot read {name}: {error}"))),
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
            Tally { answered, failed: unknown, unknown }.stopped(Failure::NoWrites(String::new()))
        };
        assert_eq!([stopped(0, 0).code(), stopped(5, 0).code(), stopped(5, 1).code()], [3, 1, 4]);
        assert!(stopped(5, 0).to_string().ends_with("Call 6 and those behind it did not run"));
    }

    #[test]
    fn lines_before_an_unreadable_one_are_kept() {
        let ((sender, mut lines), mut group) = (mpsc::channel(1), Vec::new());
        sender.try_send(Err(Failure::Other(String::new()))).unwrap();
        assert!(gather(Ok("{}".into()), &mut lines, &mut group).is_err());
        assert_eq!(group, ["{}"]);
    }
}
