//! The options that describe a file, and the rules by which its records become rows.

use bytes::Bytes;
use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

use crate::api::logs::one_line;
use crate::cli::terminal::time::seconds;

/// Maximum bytes of a record: more than any node accepts. It bounds the memory that a missing quote can take.
pub(super) const RECORD_BYTES_MAX: usize = 16 << 20;
/// Maximum characters that a message shows of a key or a value.
const EXCERPT_CHARS_MAX: usize = 80;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// A table with a header, separated by commas, semicolons, tabs or bars.
    #[value(alias = "tsv")]
    Csv,
    /// An object of keys and values, or an array of records or of [KEY, VALUE] pairs.
    Json,
    /// A record or a pair on each line.
    #[value(alias = "ndjson")]
    Jsonl,
    /// The output of `etcdctl get -w json`.
    Etcd,
    /// The output of `consul kv export`.
    Consul,
    /// The input of `wrangler kv bulk put`, or the output of `wrangler kv bulk get`.
    Cloudflare,
}

#[derive(Clone, Debug, Args)]
pub(super) struct Layout {
    /// Default: by the extension, or by the first character.
    #[arg(long)]
    pub(super) format: Option<Format>,
    /// The format that the file's extension suggests.
    #[arg(skip)]
    pub(super) format_of_name: Option<Format>,
    /// The column or field with the key. Default: `key`.
    #[arg(long, value_name = "NAME", alias = "key-column")]
    pub(super) key_field: Option<String>,
    /// The column or field with the value. Default: `value`; without one, the whole record as JSON.
    #[arg(long, value_name = "NAME", alias = "value-column")]
    pub(super) value_field: Option<String>,
    /// Store each whole record as JSON, even if it has a field `value`.
    #[arg(long, conflicts_with = "value_field")]
    pub(super) whole_record: bool,
    /// Put this before each key.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) prefix: String,
    /// Time to live of keys without an expiry of their own, as in 90, 30m or 7d. Default: the bucket's.
    #[arg(long, value_parser = seconds)]
    pub(super) ttl: Option<u64>,
    /// CSV: the separator, or `tab`. Default: that of the header.
    #[arg(long, value_name = "CHAR", value_parser = delimiter)]
    pub(super) delimiter: Option<u8>,
    /// CSV: there is no header. The columns are named 1, 2 and so on; the first is the key.
    #[arg(long)]
    pub(super) no_header: bool,
    /// CSV: remove the spaces around each cell.
    #[arg(long)]
    pub(super) trim: bool,
    /// CSV: take the first row that has the key's column as the header, even if the next row could be one too.
    #[arg(long, conflicts_with = "no_header")]
    pub(super) first_header: bool,
    /// etcd: load an export in which every value is empty, although --keys-only makes such a one too.
    #[arg(long)]
    pub(super) empty_values: bool,
    /// Such as windows-1252. Default: UTF-8, or UTF-16 after a byte order mark.
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(super) encoding: Option<&'static Encoding>,
}

fn delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("write one ASCII character, or `tab`"),
    }
}

fn encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("write a name such as windows-1252, latin1, shift_jis or utf-16le")
}

/// The expiry of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    /// After so many seconds.
    Ttl(u64),
    /// At this time, in Unix milliseconds.
    At(u64),
}

/// A key to write.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Row {
    /// The line at which its record begins.
    pub(super) line: u64,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) expiry: Option<Expiry>,
}

impl Row {
    pub(super) fn new(line: u64, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Row { line, key: key.into(), value: value.into(), expiry: None }
    }

    pub(super) fn describe(&self) -> String {
        format!("{} = {}", excerpt(&self.key), excerpt(&self.value))
    }
}

/// Receives what a parser finds. An error is a message, and ends the parser.
pub(super) trait Sink {
    fn row(&mut self, row: Row) -> Result<(), String>;
    /// Counts something that is not loaded as the file has it.
    fn remark(&mut self, about: &'static str);
}

pub(super) fn excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let shown: String = text.chars().take(EXCERPT_CHARS_MAX).collect();
    format!("`{}{}`", one_line(&shown), if shown.len() < text.len() { "…" } else { "" })
}

/// Finds a field by its name, or else by another case of it.
pub(super) fn position(names: &[&str], wanted: &str) -> Option<usize> {
    let loosely = || names.iter().position(|name| name.to_lowercase() == wanted.to_lowercase());
    names.iter().position(|name| *name == wanted).or_else(loosely)
}

impl Layout {
    pub(super) fn key_field(&self) -> &str {
        self.key_field.as_deref().unwrap_or(if self.no_header { "1" } else { "key" })
    }

    /// Chooses the key and the value among the fields of a record. Without a value, the whole record is stored.
    pub(super) fn choose(&self, names: &[&str]) -> Result<(usize, Option<usize>), String> {
        let listed =
            || names.iter().map(|name| excerpt(name.as_bytes())).collect::<Vec<_>>().join(", ");
        let find = |wanted: &str, option: &str| {
            position(names, wanted).ok_or_else(|| {
                format!("there is no field `{wanted}`: choose one of {} with {option}", listed())
            })
        };
        let key = find(self.key_field(), "--key-field")?;
        let value = match (
            &self.value_field,
            position(names, if self.no_header { "2" } else { "value" }),
        ) {
            (Some(wanted), _) => Some(find(wanted, "--value-field")?),
            (None, Some(value)) if !self.whole_record && names.len() > 2 => {
                let name = names.get(value).unwrap_or(&"");
                return Err(format!(
                    "the fields are {}: store only one with --value-field {name}, or all with --whole-record",
                    listed()
                ));
            }
            (None, value) => value.filter(|value| !self.whole_record && *value != key),
        };
        Ok((key, value))
    }
}
