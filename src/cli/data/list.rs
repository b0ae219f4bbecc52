//! `kvdb list`: all keys of a bucket, page by page.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;

use crate::cli::client::{Client, Entry, ListFormat, ListOptions};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{StatusLine, print, print_lines};
use crate::cli::terminal::key_encoding::{KeyForm, push_line};

/// Maximum number of keys in a page.
const PAGE_KEYS: usize = 10_000;
/// Number of keys in the first page with values.
const PAGE_VALUES: usize = 1_000;
/// Size of a page from which on the next one has fewer keys. A page is held in memory.
const PAGE_BYTES: usize = 8 << 20;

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
        let exact = self.null || self.form.encoded;
        let mut options = ListOptions {
            prefix: self.form.read(self.prefix),
            start: self.start.map(|key| self.form.read(key)),
            end: self.end.map(|key| self.form.read(key)),
            values: self.values,
            reverse: self.reverse,
            stale: self.stale,
            format: if exact || self.json { ListFormat::JsonLines } else { ListFormat::Text },
            limit: None,
            cursor: None,
        };
        let (mut page, mut listed) = (if self.values { PAGE_VALUES } else { PAGE_KEYS }, 0);
        let most = self.limit.unwrap_or(usize::MAX);
        let status = StatusLine::new();
        loop {
            options.limit = Some(page.min(most.saturating_sub(listed)));
            let (lines, cursor) = client.list(&self.bucket, &options).await?;
            match exact {
                true => print(&rewrite(&lines, self.form.encoded)?)?,
                false => print_lines(&lines)?,
            }
            listed += memchr::memchr_iter(b'\n', &lines).count();
            if cursor.is_none() || listed >= most {
                return Ok(());
            }
            status.show(&format!("{listed} keys"));
            options.cursor = cursor;
            if lines.len() > PAGE_BYTES {
                page = page.div_ceil(2);
            }
        }
    }
}

/// Writes lines of JSON as encoded lines, or as bytes that end with NUL.
fn rewrite(lines: &Bytes, encoded: bool) -> Result<Vec<u8>, CliError> {
    let mut text = Vec::new();
    for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let entry = Entry::parse(line)
            .map_err(|error| CliError::Other(format!("the list cannot be read: {error}")))?;
        if encoded {
            push_line(&mut text, &entry, true);
            continue;
        }
        let parts = [Some(&entry.key), entry.value.as_ref()];
        if parts.into_iter().flatten().any(|part| part.contains(&0)) {
            let message = "a key or value contains NUL, so -0 cannot separate them: use --encoded";
            return Err(CliError::Other(message.to_owned()));
        }
        text.extend_from_slice(&entry.key);
        if let Some(value) = &entry.value {
            text.push(b'=');
            text.extend_from_slice(value);
        }
        text.push(0);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_encoded_or_end_with_nul() {
        let lines = Bytes::from_static(b"[\"a b\",\"x\\ny\"]\n\"c\"\n");
        assert_eq!(rewrite(&lines, true).unwrap(), b"a%20b=x%0Ay\nc\n");
        assert_eq!(rewrite(&lines, false).unwrap(), b"a b=x\ny\0c\0");
        let with_nul = Bytes::from_static(b"\"a\\u0000x\"\n");
        assert_eq!(rewrite(&with_nul, true).unwrap(), b"a%00x\n");
        assert!(rewrite(&with_nul, false).is_err());
    }
}
