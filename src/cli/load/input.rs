//! Opens the file, and parses it into batches on a thread of its own.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, OnceLock};

use kvdb_engine::clock::wall_ms;
use kvdb_engine::values::limits::{BATCH_OPERATIONS_MAX, TTL_SECONDS_MAX};
use kvdb_rows::kv::Key;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use xxhash_rust::xxh3::Xxh3;

use super::decoded::decode;
use super::duplicates::{Duplicates, Repeats};
use super::rows::{Expiry, Format, Layout, RECORD_BYTES_MAX, Row, Sink, excerpt};
use super::template::describe_mistyped;
use super::{csv, json};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::StatusLine;

/// Maximum rows of a batch: each takes two operations.
const BATCH_ROWS_MAX: usize = BATCH_OPERATIONS_MAX / 2;
/// Bytes from which a batch takes no further row.
const BATCH_BYTES: usize = 1 << 20;
/// The bytes in which the format and the header are looked for.
const OPENING_BYTES: u64 = 256 << 10;
const CHANGED: &str = "it has changed meanwhile";

pub(super) struct Input {
    name: String,
    file: Arc<File>,
    layout: Layout,
    /// The digest of the first whole pass. The others must read the bytes that it has checked.
    digest: OnceLock<u64>,
}

/// Reads the file for one pass. It has its own offset, because the thread of an abandoned pass may still be reading.
struct Pass {
    file: Arc<File>,
    offset: u64,
    hasher: Xxh3,
}

impl Read for Pass {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        self.hasher.update(buffer.split_at(read).0);
        Ok(read)
    }
}

/// The findings of a whole pass.
pub(super) struct Findings {
    pub(super) remarks: Vec<String>,
    pub(super) duplicates: Option<Repeats>,
    digest: u64,
}

/// The batches of one pass.
pub(super) struct Batches<'i> {
    input: &'i Input,
    batches: mpsc::Receiver<Vec<Row>>,
    parser: JoinHandle<Result<Findings, String>>,
}

impl Input {
    /// A pipe is copied to a temporary file, because it cannot be read twice.
    pub(super) fn open(path: &str, layout: &Layout) -> Result<Self, CliError> {
        let name = if path == "-" { "standard input" } else { path }.to_owned();
        let open = || {
            let mut pipe: Box<dyn Read> = match path {
                "-" => Box::new(io::stdin()),
                path => match File::open(path)? {
                    file if file.metadata()?.is_file() => return Ok(file),
                    other => Box::new(other),
                },
            };
            let (mut copy, progress) = (tempfile::tempfile()?, StatusLine::alone());
            progress.show(&format!("reading {name}"));
            io::copy(&mut pipe, &mut copy).map(|_| copy)
        };
        let file =
            open().map_err(|error| CliError::Other(format!("cannot read {name}: {error}")))?;
        let by_extension = match path.rsplit('.').next().map(str::to_ascii_lowercase).as_deref() {
            Some("csv" | "tsv") => Some(Format::Csv),
            Some("json") => Some(Format::Json),
            Some("jsonl" | "ndjson") => Some(Format::Jsonl),
            _ => None,
        };
        let layout = Layout { format_of_name: by_extension, ..layout.clone() };
        Ok(Input { name, file: Arc::new(file), layout, digest: OnceLock::new() })
    }

    pub(super) fn error(&self, problem: impl Display) -> CliError {
        CliError::Other(format!("{}: {problem}", self.name))
    }

    /// Reads the file up to the first repeated key, to name it: a file of one line has no other place to show.
    pub(super) async fn describe(
        &self,
        Repeats { count, first }: &Repeats,
    ) -> Result<String, CliError> {
        let (mut batches, mut number, mut earlier) = (self.read(false)?, 0, 0);
        while let Some(rows) = batches.next().await {
            for Row { line, key, .. } in rows {
                number += 1;
                if number == first.1 {
                    earlier = line;
                } else if number == first.0 {
                    let key = excerpt(&key);
                    let (unit, later, earlier) = if line == earlier {
                        ("record", first.0, first.1)
                    } else {
                        ("line", line, earlier)
                    };
                    return Ok(format!(
                        "{unit} {later} repeats the key of {unit} {earlier}, {key} (repeated keys in all: {count})"
                    ));
                }
            }
        }
        Err(self.error(CHANGED))
    }

    /// Begins a pass.
    pub(super) fn read(&self, finds_duplicates: bool) -> Result<Batches<'_>, CliError> {
        let mut pass = Pass { file: Arc::clone(&self.file), offset: 0, hasher: Xxh3::new() };
        let duplicates = finds_duplicates
            .then(Duplicates::new)
            .transpose()
            .map_err(|error| self.error(error))?;
        let ((sender, batches), layout) = (mpsc::channel(2), self.layout.clone());
        let parser = tokio::task::spawn_blocking(move || {
            let mut batcher = Batcher {
                layout: &layout,
                sender,
                rows: Vec::new(),
                bytes: 0,
                count: 0,
                remarks: BTreeMap::new(),
                duplicates,
                mistyped: None,
            };
            parse(&mut pass, &layout, &mut batcher)?;
            batcher.flush()?;
            let remarks = batcher.remarks.iter().map(|(about, count)| format!("{about}: {count}"));
            let remarks = remarks.chain(batcher.mistyped).collect();
            let duplicates = batcher
                .duplicates
                .map_or(Ok(None), Duplicates::find)
                .map_err(|error| error.to_string())?;
            Ok(Findings { remarks, duplicates, digest: pass.hasher.digest() })
        });
        Ok(Batches { input: self, batches, parser })
    }
}

impl Batches<'_> {
    /// Returns `None` at the end and after a mistake: [`Batches::finish`] tells which.
    pub(super) async fn next(&mut self) -> Option<Vec<Row>> {
        self.batches.recv().await
    }

    pub(super) async fn finish(self) -> Result<Findings, CliError> {
        let Batches { input, parser, .. } = self;
        let findings =
            parser.await.map_err(|error| input.error(error))?.map_err(|why| input.error(why))?;
        let is_same = *input.digest.get_or_init(|| findings.digest) == findings.digest;
        if is_same { Ok(findings) } else { Err(input.error(CHANGED)) }
    }
}

pub(super) fn parse(file: impl Read, layout: &Layout, sink: &mut dyn Sink) -> Result<(), String> {
    let mut file = BufReader::new(file);
    let start = file.fill_buf().map_err(|error| error.to_string())?;
    if let Some(problem) = foreign_format(start).filter(|_| layout.encoding.is_none()) {
        return Err(problem.to_owned());
    }
    let mut text = decode(file, layout.encoding).map_err(|error| error.to_string())?;
    let mut opening = Vec::new();
    text.by_ref()
        .take(OPENING_BYTES)
        .read_to_end(&mut opening)
        .map_err(|error| error.to_string())?;
    let format = layout
        .format
        .or(layout.format_of_name)
        .or_else(|| json::guess(&opening))
        .unwrap_or(Format::Csv);
    let is_table = layout.delimiter.is_some() || layout.no_header || layout.trim;
    let has_fields = layout.has_fields() || layout.whole_record;
    match format {
        _ if opening.trim_ascii().is_empty() && opening.len() < OPENING_BYTES as usize => Ok(()),
        _ if layout.records.is_some() && format != Format::Json => {
            Err("--records is for --format json".to_owned())
        }
        Format::Csv => csv::parse(&opening, text, layout, sink),
        _ if layout.comment.is_some() || layout.columns.is_some() => {
            Err("--comment and --columns are for --format csv".to_owned())
        }
        _ if !layout.numbers.is_empty() => Err("--number is for --format csv".to_owned()),
        _ if is_table => Err("--delimiter, --no-header and --trim are for --format csv".to_owned()),
        Format::Etcd | Format::Consul | Format::Cloudflare if has_fields => {
            Err("this format has fixed fields: none can be chosen".to_owned())
        }
        format => json::parse(opening.chain(text), RECORD_BYTES_MAX, format, layout, sink),
    }
}

/// The remedy for a file that is no text, by its first bytes.
fn foreign_format(start: &[u8]) -> Option<&'static str> {
    match start {
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            Some("it is compressed: pipe it through `zcat` or `zstdcat`, and name `-` as the file")
        }
        [b'P', b'K', 3, 4, ..] | [0xd0, 0xcf, 0x11, 0xe0, ..] => {
            Some("it is a workbook or an archive: save the sheet as CSV")
        }
        [b'P', b'A', b'R', b'1', 0x15, ..] | [b'A', b'R', b'R', b'O', b'W', b'1', 0, ..] => {
            Some("it is a Parquet or Arrow file: convert it to CSV or JSON lines")
        }
        [_, 0, _, 0, ..] | [0, _, 0, _, ..] => {
            Some("it is UTF-16 without a byte order mark: pass --encoding utf-16le or utf-16be")
        }
        _ => None,
    }
}

/// Validates rows, and sends them on in batches.
struct Batcher<'b> {
    layout: &'b Layout,
    sender: mpsc::Sender<Vec<Row>>,
    rows: Vec<Row>,
    bytes: usize,
    /// The rows so far.
    count: u64,
    remarks: BTreeMap<&'static str, u64>,
    duplicates: Option<Duplicates>,
    /// The first warning about the type of a field.
    mistyped: Option<String>,
}

impl Batcher<'_> {
    fn flush(&mut self) -> Result<(), String> {
        self.bytes = 0;
        match std::mem::take(&mut self.rows) {
            rows if rows.is_empty() => Ok(()),
            rows => self.sender.blocking_send(rows).map_err(|_| "stopped".to_owned()),
        }
    }
}

impl Sink for Batcher<'_> {
    fn row(&mut self, mut row: Row) -> Result<(), String> {
        if row.key.is_empty() {
            return Err(
                "the key is empty: choose another with --key-field or --key-template".to_owned()
            );
        }
        if !self.layout.prefix.is_empty() {
            row.key = [self.layout.prefix.as_bytes(), &row.key].concat().into();
        }
        Key::parse(row.key.clone())
            .map_err(|error| format!("{error}, unlike {}", excerpt(&row.key)))?;
        row.expiry = row.expiry.or(self.layout.ttl.map(Expiry::Ttl));
        let seconds = match row.expiry {
            Some(Expiry::At(at)) if at <= wall_ms() => {
                self.remark("expired keys, which are skipped");
                return Ok(());
            }
            Some(Expiry::At(at)) => at.saturating_sub(wall_ms()) / 1000,
            Some(Expiry::Ttl(seconds)) => seconds,
            None => 0,
        };
        if seconds > TTL_SECONDS_MAX {
            return Err("the key expires in more than ten years, which is the limit".to_owned());
        }
        self.count += 1;
        if let Some(duplicates) = &mut self.duplicates {
            duplicates
                .add(&row.key, self.count)
                .map_err(|error| format!("a temporary file: {error}"))?;
        }
        let bytes = row.key.len() + row.value.len();
        // Each batch after the first leaves room for a check that the one before it was written.
        let rows_max = BATCH_ROWS_MAX - usize::from(self.count > BATCH_ROWS_MAX as u64);
        if self.rows.len() >= rows_max || self.bytes + bytes > BATCH_BYTES {
            self.flush()?;
        }
        self.bytes += bytes;
        self.rows.push(row);
        Ok(())
    }

    fn remark(&mut self, about: &'static str) {
        *self.remarks.entry(about).or_default() += 1;
    }

    fn mistyped(&mut self, part: &str) {
        self.mistyped.get_or_insert_with(|| format!("warning: {}", describe_mistyped(part)));
    }
}
