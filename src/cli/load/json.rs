//! Reads JSON, JSON lines and the exports of other stores, one record at a time.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead, Read};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::rows::{
    Expiry, Format, KeySource, Layout, RECORD_BYTES_MAX, Row, Sink, excerpt, find_field, position,
};
use super::wrapped::Wrapped;

type Result<T> = std::result::Result<T, String>;

/// Tells JSON from JSON lines by the opening of a file; `None` for anything else.
pub(super) fn guess(opening: &[u8]) -> Option<Format> {
    let mut values = serde_json::Deserializer::from_slice(opening).into_iter::<IgnoredAny>();
    let has_two = values.next().is_some_and(|first| first.is_ok()) && values.next().is_some();
    matches!(opening.trim_ascii_start().first(), Some(b'{' | b'[')).then_some(if has_two {
        Format::Jsonl
    } else {
        Format::Json
    })
}

pub(super) fn parse(
    mut text: impl BufRead,
    format: Format,
    layout: &Layout,
    sink: &mut dyn Sink,
) -> Result<()> {
    let place = Position { line: Cell::new(1), bytes: Cell::new(0), is_skipping: Cell::new(false) };
    let mut deserializer = serde_json::Deserializer::from_reader(Counted(&mut text, &place));
    let mut parser =
        Parser { format, layout, sink, place: &place, problem: None, has_values: None, count: 0 };
    let parsed = match format {
        Format::Jsonl => parser.lines(text),
        Format::Cloudflare => deserializer.deserialize_any(&mut parser).and_then(|()| {
            let mut rest = Vec::new();
            text.take(256).read_to_end(&mut rest).map_err(serde_json::Error::io)?;
            // Some versions of wrangler print this after the JSON.
            let is_end = matches!(rest.trim_ascii(), b"" | b"Success!") && rest.len() < 256;
            is_end
                .then_some(())
                .ok_or_else(|| de::Error::custom("trailing characters after the JSON"))
        }),
        _ => {
            let (path, is_skipping) = (layout.records.as_deref(), &place.is_skipping);
            let wrapped = Wrapped { path, records: &mut parser, is_skipping };
            wrapped.deserialize(&mut deserializer).and_then(|()| deserializer.end())
        }
    };
    parsed.map_err(|error| {
        parser.problem.unwrap_or_else(|| match error.to_string() {
            text if text.starts_with("trailing characters") && format == Format::Json => {
                format!("{text}: for a record on each line, pass --format jsonl")
            }
            text if text.starts_with("invalid unicode") => {
                format!("{text}: name the encoding, as in --encoding windows-1252")
            }
            text if error.is_eof() => format!("{text}: the file is incomplete"),
            text => text,
        })
    })
}

/// The parser's place in the text.
struct Position {
    line: Cell<u64>,
    /// Since the last record.
    bytes: Cell<usize>,
    is_skipping: Cell<bool>,
}

/// `serde_json` reads byte by byte, so this knows its place.
struct Counted<'p, R>(R, &'p Position);

impl<R: BufRead> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Counted(text, Position { line, bytes, is_skipping }) = self;
        let read = text.read(buffer)?;
        line.set(
            line.get() + buffer.iter().take(read).filter(|byte| **byte == b'\n').count() as u64,
        );
        bytes.set(if is_skipping.get() { 0 } else { bytes.get() + read });
        match bytes.get() > RECORD_BYTES_MAX {
            true => Err(io::Error::other(format!(
                "line {}: a record is larger than {} MiB: if it is a list of records, name it with --records",
                line.get(),
                RECORD_BYTES_MAX >> 20
            ))),
            false => Ok(read),
        }
    }
}

struct Parser<'p> {
    format: Format,
    layout: &'p Layout,
    sink: &'p mut dyn Sink,
    place: &'p Position,
    /// The mistake that stopped the parser. serde would add a position of its own.
    problem: Option<String>,
    /// Set once a record is read: true if the records have a field for the value.
    has_values: Option<bool>,
    /// The records so far.
    count: u64,
}

/// The fields of an object, and a name that occurs twice.
#[derive(Default)]
struct Fields<'de>(BTreeMap<String, &'de RawValue>, Option<String>);

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_map(Fields::default())
    }
}

impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(
        mut self,
        mut members: A,
    ) -> std::result::Result<Self, A::Error> {
        while let Some((name, value)) = members.next_entry::<String, _>()? {
            if self.0.insert(name.clone(), value).is_some() {
                self.1 = Some(name);
            }
        }
        Ok(self)
    }
}

#[derive(Deserialize)]
struct EtcdRecord {
    key: String,
    #[serde(default)]
    value: String,
    /// A number; a string from the HTTP gateway.
    lease: Option<Box<RawValue>>,
}

/// The HTTP API writes these names with capitals.
#[derive(Deserialize)]
struct ConsulRecord {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Flags")]
    flags: u64,
    #[serde(alias = "Value")]
    value: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CloudflareRecord {
    key: Option<String>,
    value: Box<RawValue>,
    #[serde(default)]
    base64: bool,
    expiration: Option<f64>,
    expiration_ttl: Option<f64>,
    metadata: Option<IgnoredAny>,
}

impl Parser<'_> {
    /// Parses whole lines, which is several times faster than a stream. From the first that is not one record, it continues as a stream.
    fn lines(&mut self, mut text: impl BufRead) -> serde_json::Result<()> {
        let (mut line, place) = (Vec::new(), self.place);
        while (&mut text)
            .take(RECORD_BYTES_MAX as u64)
            .read_until(b'\n', &mut line)
            .map_err(serde_json::Error::io)?
            > 0
            && line.ends_with(b"\n")
            && let Ok(record) = kvdb_core::kv::json::parse(&line)
        {
            self.take::<serde_json::Error>(None, record)?;
            place.line.set(place.line.get() + 1);
            line.clear();
        }
        // The parser counts the lines for its own messages.
        let rest =
            io::repeat(b'\n').take(place.line.get() - 1).chain(Counted(line.chain(text), place));
        serde_json::Deserializer::from_reader(rest)
            .into_iter::<Box<RawValue>>()
            .try_for_each(|record| self.take(None, &record?))
    }

    /// Takes an element of an array, or a member of an object.
    fn take<E: de::Error>(
        &mut self,
        name: Option<String>,
        record: &RawValue,
    ) -> std::result::Result<(), E> {
        self.place.bytes.set(0);
        self.count += 1;
        let line = self.place.line.get()
            - memchr::memchr_iter(b'\n', record.get().as_bytes()).count() as u64;
        let row = match (self.format, name.clone()) {
            (Format::Etcd, _) => self.etcd(line, record),
            (Format::Consul, _) => self.consul(line, record),
            (Format::Cloudflare, Some(_)) if is_missing(record) => {
                self.sink.remark("missing keys, which are skipped");
                return Ok(());
            }
            (Format::Cloudflare, name) if name.is_none() || record.get().starts_with('{') => {
                self.cloudflare(line, name, record)
            }
            (_, Some(name)) if name == "header" && record.get().contains("\"cluster_id\"") => {
                Err(other_format("etcd"))
            }
            (_, Some(name)) => stored(record).map(|value| Row::new(line, name, value)),
            (_, None) => self.record(line, record),
        };
        row.and_then(|row| self.sink.row(row)).map_err(|problem| {
            let key = self.key_to_show(name, record).map(|key| format!(" (key {})", excerpt(&key)));
            self.stop(format!("line {line}: {problem}{}", key.unwrap_or_default()))
        })
    }

    /// The key of a record that is rejected. Its line says little if the whole file is one.
    fn key_to_show(&self, name: Option<String>, record: &RawValue) -> Option<Vec<u8>> {
        if self.layout.key_template.is_some() {
            return None;
        }
        let of_record = || {
            let Fields(fields, _) = serde_json::from_str(record.get()).ok()?;
            let (_, key) = fields
                .iter()
                .find(|(name, _)| name.eq_ignore_ascii_case(self.layout.key_field()))?;
            key_of(key).ok()
        };
        let key = name.or_else(of_record).filter(|key| !key.is_empty())?;
        Some(base64(&key).ok().filter(|_| self.format == Format::Etcd).unwrap_or(key.into()))
    }

    fn stop<E: de::Error>(&mut self, problem: String) -> E {
        self.problem = Some(problem);
        E::custom("stopped")
    }

    /// Reads an object with a key field, or a pair.
    fn record(&mut self, line: u64, record: &RawValue) -> Result<Row> {
        if record.get().starts_with('[')
            && let Ok((key, value)) = serde_json::from_str::<(&RawValue, &RawValue)>(record.get())
        {
            return match (key.get(), value.get()) {
                ("\"key\"", "\"value\"") if line == 1 => {
                    Err("it is a header: remove it".to_owned())
                }
                (key, _) if key.starts_with('{') => {
                    Err("it is an array of records: pass --format json".to_owned())
                }
                _ if self.layout.key_template.is_some() => {
                    Err("a pair [KEY, VALUE] has no fields: omit --key-template".to_owned())
                }
                _ => Ok(Row::new(line, key_of(key)?, stored(value)?)),
            };
        }
        let Fields(fields, repeated) = serde_json::from_str(record.get())
            .map_err(|_| "a record is an object, or a pair [KEY, VALUE]")?;
        if let Some(name) = repeated {
            return Err(format!(
                "the record has the field {} twice",
                super::rows::excerpt(name.as_bytes())
            ));
        }
        let has = |name: &str| fields.contains_key(name);
        let has_template = self.layout.key_template.is_some();
        let is_open =
            !has_template && self.layout.value_field.is_none() && !self.layout.whole_record;
        let is_pair = is_open && has("key") && has("value");
        if (is_pair && has("flags")) || (is_open && ["Key", "Value", "Flags"].into_iter().all(has))
        {
            return Err(other_format("consul"));
        } else if is_open && ["key", "create_revision", "mod_revision"].into_iter().all(has) {
            return Err(other_format("etcd"));
        } else if is_pair
            && ["base64", "expiration", "expiration_ttl", "metadata"].into_iter().any(has)
        {
            return Err(other_format("cloudflare"));
        } else if has("export") && !has_template && !has(self.layout.key_field()) {
            return Err("this is an export of KVdb: use `kvdb bucket import`".to_owned());
        }
        let (key, value) =
            self.layout.choose(&fields.keys().map(String::as_str).collect::<Vec<_>>())?;
        let field = |index: usize| fields.values().nth(index).copied().unwrap_or(record);
        if is_open && value.is_none() && fields.len() == 1 {
            return Err("the record has a key, but no value".to_owned());
        }
        if *self.has_values.get_or_insert(value.is_some()) != value.is_some() {
            return Err(
                "only some records have the field `value`: correct that, or pass --whole-record"
                    .to_owned(),
            );
        }
        let key = match key {
            KeySource::Field(index) => key_of(field(index))?,
            KeySource::Template(template) => {
                template.key(self.count, |path| key_at(&fields, path))?
            }
        };
        Ok(Row::new(line, key, stored(value.map_or(record, field))?))
    }

    fn etcd(&mut self, line: u64, record: &RawValue) -> Result<Row> {
        let EtcdRecord { key, value, lease } = decode(record, "etcd")?;
        self.has_values = self.has_values.max(Some(!value.is_empty()));
        if lease.is_some_and(|lease| lease.get().trim_matches('"') != "0")
            && self.layout.ttl.is_none()
        {
            return Err("the key has a lease, whose time the export lacks: pass --ttl for all keys, or --ttl 0 to keep them".to_owned());
        }
        Ok(Row::new(line, base64(&key)?, base64(&value)?))
    }

    fn consul(&mut self, line: u64, record: &RawValue) -> Result<Row> {
        let ConsulRecord { key, flags, value } = decode(record, "Consul")?;
        if flags != 0 {
            self.sink.remark("warning: keys whose flags are not copied");
        }
        Ok(Row::new(line, key, base64(&value.unwrap_or_default())?))
    }

    fn cloudflare(&mut self, line: u64, name: Option<String>, record: &RawValue) -> Result<Row> {
        let record: CloudflareRecord = decode(record, "Cloudflare KV")?;
        if record.value.get() == "null" {
            return Err("the value is null".to_owned());
        }
        if record.metadata.is_some() {
            self.sink.remark("warning: keys whose metadata is not copied");
        }
        let (key, value) =
            (name.or(record.key).ok_or("the record has no `key`")?, stored(&record.value)?);
        let ttl = record.expiration_ttl.map(|seconds| Expiry::Ttl(seconds as u64));
        let expiry = ttl.or(record.expiration.map(|seconds| Expiry::At((seconds * 1000.0) as u64)));
        Ok(Row {
            expiry,
            ..Row::new(line, key, if record.base64 { base64(&value)? } else { value.into() })
        })
    }

    fn visit_etcd<'de, A: MapAccess<'de>>(
        &mut self,
        mut members: A,
    ) -> std::result::Result<(), A::Error> {
        while let Some(name) = members.next_key::<String>()? {
            match name.as_str() {
                "kvs" => members.next_value_seed(&mut *self)?,
                "more" if members.next_value()? => {
                    return Err(self.stop(
                        "etcd has more keys than this export: make it without --limit".to_owned(),
                    ));
                }
                "more" => {}
                "header" | "count" => drop(members.next_value::<Box<RawValue>>()?),
                _ => return Err(self.stop("this is no output of `etcdctl get -w json`".to_owned())),
            }
        }
        if self.has_values == Some(false) && !self.layout.empty_values {
            let text = "no key has a value: make the export without --keys-only, or pass --empty-values if they are all empty";
            return Err(self.stop(text.to_owned()));
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Parser<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(
        self,
        deserializer: D,
    ) -> std::result::Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for &mut Parser<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array or an object")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut records: A) -> std::result::Result<(), A::Error> {
        while let Some(record) = records.next_element::<Box<RawValue>>()? {
            self.take(None, &record)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> std::result::Result<(), A::Error> {
        match self.format {
            Format::Etcd => return self.visit_etcd(members),
            Format::Consul => {
                return Err(
                    self.stop("an export of Consul is an array, and this is an object".to_owned())
                );
            }
            _ if self.layout.has_fields() => {
                return Err(self.stop("fields are chosen from an array of records, and this is an object: select the array with --records, or pass --format jsonl".to_owned()));
            }
            _ => {}
        }
        // One line of JSON lines is also an object with the keys `key` and `value`, in either order.
        let mut may_be_record = self.layout.format.is_none();
        while let Some((name, value)) = members.next_entry::<String, Box<RawValue>>()? {
            may_be_record &= name == "key" || name == "value";
            if may_be_record && name == "key" {
                return Err(self.stop(
                    "this looks like a record and not like an object of keys: pass --format jsonl, or else --format json"
                        .to_owned(),
                ));
            }
            if value.get().strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with('{'))
            {
                self.sink.remark(
                    "lists of records that become one value each, unless --records names one",
                );
            }
            self.take(Some(name), &value)?;
        }
        Ok(())
    }
}

/// Returns true for wrangler's remote and local forms of a key that does not exist.
fn is_missing(record: &RawValue) -> bool {
    let has_no_value = |Fields(fields, _)| {
        fields.get("value").is_some_and(|value: &&RawValue| value.get() == "null")
    };
    record.get() == "null" || serde_json::from_str(record.get()).is_ok_and(has_no_value)
}

fn other_format(name: &str) -> String {
    format!(
        "this looks like the format `{name}`: pass --format {name}, or choose a field with --value-field"
    )
}

fn decode<T: DeserializeOwned>(record: &RawValue, store: &str) -> Result<T> {
    serde_json::from_str(record.get()).map_err(|error| {
        format!(
            "this is no record of {store}: {}",
            error.to_string().split(" at line ").next().unwrap_or_default()
        )
    })
}

fn base64(text: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD.decode(text).map_err(|error| format!("a field is not base64: {error}"))
}

/// Returns the part of a key at a path, which is written as in an index. A field whose own name is the path takes precedence.
fn key_at(fields: &BTreeMap<String, &RawValue>, path: &str) -> Result<String> {
    let names: Vec<_> = fields.keys().map(String::as_str).collect();
    let (name, rest) = match position(&names, path) {
        Some(_) => (path.to_owned(), None),
        None => first_name(path),
    };
    let index = find_field(&names, &name, "--key-template")?;
    key_below(&name, fields.values().nth(index).copied().unwrap_or(RawValue::NULL), rest)
}

/// Continues a path in the value of the field `name`.
fn key_below(name: &str, value: &RawValue, path: Option<&str>) -> Result<String> {
    let Some(path) = path else { return key_of(value) };
    if let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(value.get()) {
        let (place, rest) = first_name(path);
        let item = place.parse().ok().and_then(|place: usize| items.get(place));
        let missing = || {
            format!(
                "the list `{name}` has no item `{place}`: choose a position from 0 with --key-template"
            )
        };
        return key_below(name, item.ok_or_else(missing)?, rest);
    }
    match serde_json::from_str::<Fields<'_>>(value.get()) {
        Ok(Fields(inner, None)) => key_at(&inner, path),
        Ok(_) => Err(format!("`{name}` has a field twice")),
        Err(_) => {
            Err(format!("`{name}` is not an object: choose another field with --key-template"))
        }
    }
}

fn first_name(path: &str) -> (String, Option<&str>) {
    match (kvdb_core::kv::index::quoted_name(path), path.split_once('.')) {
        (Some((name, rest)), _) => (name, rest.strip_prefix('.')),
        (None, Some((name, rest))) => (name.to_owned(), Some(rest)),
        (None, None) => (path.to_owned(), None),
    }
}

fn key_of(value: &RawValue) -> Result<String> {
    match value.get().as_bytes().first() {
        Some(b'"' | b'-' | b'0'..=b'9') => stored(value),
        _ => Err(format!(
            "a key is a string or a number, not {}: choose another or a nested field with --key-template",
            super::rows::excerpt(value.get().as_bytes())
        )),
    }
}

/// The text of a string, or else JSON without whitespace. Numbers keep their digits.
fn stored(value: &RawValue) -> Result<String> {
    if value.get().starts_with('"') {
        return serde_json::from_str(value.get())
            .map_err(|_| "a string has half of a surrogate pair".to_owned());
    }
    if memchr::memchr3(b' ', b'\n', b'\t', value.get().as_bytes()).is_none()
        && memchr::memchr(b'\r', value.get().as_bytes()).is_none()
    {
        return Ok(value.get().to_owned());
    }
    let (mut is_string, mut is_escaped) = (false, false);
    let is_kept = |c: &char| {
        is_string ^= *c == '"' && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        is_string || !c.is_ascii_whitespace()
    };
    Ok(value.get().chars().filter(is_kept).collect())
}
