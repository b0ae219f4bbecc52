//! The options that describe a file, and the rules by which its records become rows.

use bytes::Bytes;
use clap::{Args, ValueEnum};
use encoding_rs::Encoding;
use kvdb_engine::api::logs::one_line;

use super::template::Template;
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
    /// Build the key from fields, as in `{country}:{address.zip}`. `{#}` is the row number, and `{####}` pads it with zeros. `{id:integer}` and `{name:string}` are formatted as by `kvdb.key`. Stores the whole record, unless --value-field is given.
    #[arg(long, value_name = "TEMPLATE", value_parser = Template::parse, conflicts_with = "key_field")]
    pub(super) key_template: Option<Template>,
    /// JSON: the field that holds the records, as in `features` or `data.items`.
    #[arg(long, value_name = "PATH")]
    pub(super) records: Option<String>,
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
    /// CSV: store this column as a number, or as null if the cell is empty. Can be repeated.
    #[arg(long = "number", value_name = "NAME")]
    pub(super) numbers: Vec<String>,
    /// CSV: a text that marks a missing number, such as NA. Can be repeated.
    #[arg(long = "null", value_name = "TEXT", requires = "numbers", allow_negative_numbers = true)]
    pub(super) nulls: Vec<String>,
    /// CSV: the numbers have a comma in place of the decimal point, as in 12,5.
    #[arg(long, requires = "numbers")]
    pub(super) decimal_comma: bool,
    /// CSV: skip the lines that begin with this character, such as `#`.
    #[arg(long, value_name = "CHAR", value_parser = delimiter)]
    pub(super) comment: Option<u8>,
    /// CSV: the number of columns, if rows may omit their last cells. Those count as empty.
    #[arg(long, value_name = "N")]
    pub(super) columns: Option<u16>,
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
    /// Notes a typed part of the key whose field is stored with the other type.
    fn mistyped(&mut self, _part: &str) {}
}

pub(super) fn excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let shown: String = text.chars().take(EXCERPT_CHARS_MAX).collect();
    format!("`{}{}`", one_line(&shown), if shown.len() < text.len() { "…" } else { "" })
}

/// Finds a field by its name, or else by another case of it.
pub(super) fn position(names: &[&str], wanted: &str) -> Option<usize> {
    let is_alike = |name: &&str| match name.is_ascii() && wanted.is_ascii() {
        true => name.eq_ignore_ascii_case(wanted),
        false => name.to_lowercase() == wanted.to_lowercase(),
    };
    let loosely = || names.iter().position(is_alike);
    names.iter().position(|name| *name == wanted).or_else(loosely)
}

fn listed(names: &[&str]) -> String {
    names.iter().map(|name| excerpt(name.as_bytes())).collect::<Vec<_>>().join(", ")
}

/// Finds the field that an option names.
pub(super) fn find_field(names: &[&str], wanted: &str, option: &str) -> Result<usize, String> {
    position(names, wanted).ok_or_else(|| {
        format!("there is no field `{wanted}`: choose one of {} with {option}", listed(names))
    })
}

/// The source of a record's key.
#[derive(Clone, Copy)]
pub(super) enum KeySource<'l> {
    Field(usize),
    Template(&'l Template),
}

impl Layout {
    /// The field with the key, or with its first part.
    pub(super) fn key_field(&self) -> &str {
        let first = self.key_template.as_ref().and_then(Template::first_field);
        self.key_field.as_deref().or(first).unwrap_or(if self.no_header { "1" } else { "key" })
    }

    /// Returns true if keys are built from row numbers alone.
    pub(super) fn numbers_rows(&self) -> bool {
        self.key_template.as_ref().is_some_and(|template| template.first_field().is_none())
    }

    /// Returns true if an option chooses the key or the value.
    pub(super) fn has_fields(&self) -> bool {
        self.key_field.is_some() || self.key_template.is_some() || self.value_field.is_some()
    }

    /// Chooses the key and the value among the fields of a record. Without a value, the whole record is stored.
    pub(super) fn choose(&self, names: &[&str]) -> Result<(KeySource<'_>, Option<usize>), String> {
        let find_value = |wanted: &str| find_field(names, wanted, "--value-field");
        if let Some(template) = &self.key_template {
            let value = self.value_field.as_deref().map(find_value).transpose()?;
            return Ok((KeySource::Template(template), value));
        }
        let options = "--key-field, or use nested fields or the row number with --key-template";
        let key = find_field(names, self.key_field(), options)?;
        let value = match (
            &self.value_field,
            position(names, if self.no_header { "2" } else { "value" }),
        ) {
            (Some(wanted), _) => Some(find_value(wanted.as_str())?),
            (None, Some(value)) if !self.whole_record && names.len() > 2 => {
                let name = names.get(value).unwrap_or(&"");
                return Err(format!(
                    "the fields are {}: store only one with --value-field {name}, or all with --whole-record",
                    listed(names)
                ));
            }
            (None, value) => value.filter(|value| !self.whole_record && *value != key),
        };
        Ok((KeySource::Field(key), value))
    }
}
