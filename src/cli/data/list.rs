//! `kvdb list`: the keys of a bucket at one revision.
//!
//! A node streams a list from one view, so the command makes one request. If that breaks off, the command continues after
//! the last whole entry, and fails if the revision has changed by then.

use std::ffi::OsString;

use clap::Args;
use kvdb_engine::values::limits::LIST_LIMIT_DEFAULT;

use super::printer::Printer;
use crate::cli::client::{Client, Entry, ListFormat, ListOptions};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{StatusLine, print, print_lines};
use crate::cli::terminal::key_encoding::{KeyForm, push_line};

/// A node reads a list twice to find the cursor at its limit, unless the bucket has fewer keys. So a long list asks for this many.
const NO_LIMIT: usize = i64::MAX as usize;

#[derive(Debug, Args)]
pub(crate) struct List {
    /// Name of the bucket.
    bucket: String,
    /// List only keys that begin with this.
    #[arg(default_value = "")]
    prefix: OsString,
    /// Print the values too, as KEY=VALUE.
    #[arg(long)]
    values: bool,
    /// Maximum number of keys; without it, all are listed.
    #[arg(long)]
    limit: Option<usize>,
    /// List in descending order.
    #[arg(long)]
    reverse: bool,
    /// List only keys from this one on.
    #[arg(long, value_name = "KEY")]
    start: Option<OsString>,
    /// List only keys before this one.
    #[arg(long, value_name = "KEY")]
    end: Option<OsString>,
    #[command(flatten)]
    form: KeyForm,
    /// End each entry with a NUL byte, not a newline, and print its bytes as they are: for `xargs -0`.
    #[arg(short = '0', long, conflicts_with_all = ["encoded", "json"])]
    null: bool,
    /// Print a JSON text on each line: "KEY", or with --values ["KEY",VALUE].
    #[arg(long, conflicts_with = "encoded")]
    json: bool,
    /// Read from this node, not the leader: faster, maybe stale.
    #[arg(long)]
    stale: bool,
}

impl List {
    pub(crate) async fn run(self, client: &Client) -> Result<(), CliError> {
        let form = match self {
            List { json: true, .. } => Form::Json,
            List { null: true, .. } => Form::Null,
            _ if self.form.encoded => Form::Encoded,
            _ => Form::Text,
        };
        let mut listing = Listing {
            bucket: self.bucket,
            options: ListOptions {
                prefix: self.form.read(self.prefix),
                start: self.start.map(|key| self.form.read(key)),
                end: self.end.map(|key| self.form.read(key)),
                values: self.values,
                reverse: self.reverse,
                stale: self.stale,
                // Only this format tells the last key exactly.
                format: ListFormat::JsonLines,
                limit: None,
                cursor: None,
            },
            form,
            most: self.limit.unwrap_or(usize::MAX),
            listed: 0,
            revision: None,
            status: StatusLine::new(),
        };
        let is_exact = matches!(form, Form::Null | Form::Encoded);
        let mut printer = Printer::start(if is_exact { print } else { print_lines });
        let listed = listing.list_all(client, &mut printer).await;
        printer.finish().await.and(listed)
    }
}

/// The part of a list that is still to come.
struct Listing {
    bucket: String,
    options: ListOptions,
    form: Form,
    most: usize,
    listed: usize,
    /// The revision of the first request.
    revision: Option<u64>,
    status: StatusLine,
}

/// The end of one request.
#[derive(PartialEq, Eq)]
enum Ended {
    /// Nothing more is to be printed.
    Done,
    /// Another request must continue the list.
    Early,
}

impl Listing {
    async fn list_all(&mut self, client: &Client, printer: &mut Printer) -> Result<(), CliError> {
        while self.request(client, printer).await? == Ended::Early {}
        Ok(())
    }

    /// Prints the entries of one request. It fails only if it has made no progress.
    async fn request(&mut self, client: &Client, printer: &mut Printer) -> Result<Ended, CliError> {
        let listed_before = self.listed;
        let left = self.most - self.listed;
        self.options.limit = Some(if left <= LIST_LIMIT_DEFAULT { left } else { NO_LIMIT });
        let waiting = std::cell::LazyCell::new(StatusLine::alone);
        let note_wait = || waiting.show("waiting until other lists have ended");
        let mut stream = client.open_list(&self.bucket, &self.options, note_wait).await?;
        drop(waiting);
        if let Some((first, now)) =
            self.revision.zip(stream.revision).filter(|(first, now)| first != now)
        {
            return Err(CliError::Other(format!(
                "the list is incomplete: it broke off after {} keys of revision {first}, and the bucket is now at {now}. Run the command again",
                self.listed
            )));
        }
        self.revision = stream.revision;
        loop {
            let lines = match stream.next_lines().await {
                Ok(Some(lines)) => lines,
                Ok(None) if stream.has_more && self.listed > listed_before => {
                    return Ok(Ended::Early);
                }
                Ok(None) => return Ok(Ended::Done),
                Err(_) if self.listed > listed_before => return Ok(Ended::Early),
                Err(error) => return Err(error.into()),
            };
            let text = self.take(&lines)?;
            if !printer.push(text)? || self.listed == self.most {
                return Ok(Ended::Done);
            }
        }
    }

    /// Returns the output for whole lines of JSON, and leaves their keys out of the next request.
    fn take(&mut self, lines: &[u8]) -> Result<Vec<u8>, CliError> {
        let mut text = Vec::new();
        let mut last = None;
        for line in lines.split_inclusive(|byte| *byte == b'\n').take(self.most - self.listed) {
            self.form.push(&mut text, line)?;
            self.listed += 1;
            last = Some(line);
        }
        if let Some(Entry { key, .. }) = last.map(parse).transpose()? {
            match self.options.reverse {
                true => self.options.end = Some(key.into()),
                false => self.options.start = Some([&key, &b"\0"[..]].concat()),
            }
        }
        if self.listed >= LIST_LIMIT_DEFAULT {
            self.status.show(&format!("{} keys", self.listed));
        }
        Ok(text)
    }
}

fn parse(line: &[u8]) -> Result<Entry, CliError> {
    Entry::parse(line).map_err(|error| CliError::Other(format!("the list cannot be read: {error}")))
}

/// The form of the output.
#[derive(Clone, Copy)]
enum Form {
    /// The text format of a node: `KEY=VALUE`, with each newline as `\n`.
    Text,
    Json,
    Encoded,
    Null,
}

impl Form {
    /// Appends the entry in a line of JSON.
    fn push(self, text: &mut Vec<u8>, line: &[u8]) -> Result<(), CliError> {
        match self {
            Form::Json => text.extend_from_slice(line),
            Form::Encoded => push_line(text, &parse(line)?, true),
            Form::Text => {
                let entry = joined(parse(line)?);
                let parts = Vec::from_iter(entry.split(|byte| *byte == b'\n'));
                text.extend(parts.join(&b"\\n"[..]));
                text.push(b'\n');
            }
            Form::Null => {
                let entry = joined(parse(line)?);
                if entry.contains(&0) {
                    let message =
                        "a key or value contains NUL, so -0 cannot separate them: use --encoded";
                    return Err(CliError::Other(message.to_owned()));
                }
                text.extend(entry);
                text.push(0);
            }
        }
        Ok(())
    }
}

/// Returns `KEY`, or `KEY=VALUE`.
fn joined(Entry { key, value }: Entry) -> Vec<u8> {
    match value {
        Some(value) => [key, value].join(&b'='),
        None => key.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(form: Form, lines: &[u8]) -> Result<Vec<u8>, CliError> {
        let mut text = Vec::new();
        lines
            .split_inclusive(|byte| *byte == b'\n')
            .try_for_each(|line| form.push(&mut text, line))?;
        Ok(text)
    }

    #[test]
    fn entries_are_text_or_encoded_or_end_with_nul() {
        let lines = b"[\"a b\",\"x\\ny\"]\n\"c\"\n";
        assert_eq!(written(Form::Text, lines).unwrap(), b"a b=x\\ny\nc\n");
        assert_eq!(written(Form::Json, lines).unwrap(), lines);
        assert_eq!(written(Form::Encoded, lines).unwrap(), b"a%20b=x%0Ay\nc\n");
        assert_eq!(written(Form::Null, lines).unwrap(), b"a b=x\ny\0c\0");
        let with_nul = b"\"a\\u0000x\"\n";
        assert_eq!(written(Form::Encoded, with_nul).unwrap(), b"a%00x\n");
        assert!(written(Form::Null, with_nul).is_err());
    }
}
