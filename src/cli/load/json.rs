//! Reads JSON, JSON lines and the exports of other stores, one record at a time.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, Read};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::json_fields::{Fields, key_of, stored};
use super::rows::{Expiry, Format, KeySource, Layout, RECORD_BYTES_MAX, Row, Sink, excerpt};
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
            && let Some((record, fields)) = str::from_utf8(&line).ok().and_then(parse_line)
        {
            self.take::<serde_json::Error>(None, record, fields)?;
            place.line.set(place.line.get() + 1);
            line.clear();
        }
        // The parser counts the lines for its own messages.
        let rest =
            io::repeat(b'\n').take(place.line.get() - 1).chain(Counted(line.chain(text), place));
        serde_json::Deserializer::from_reader(rest)
            .into_iter::<Box<RawValue>>()
            .try_for_each(|record| self.take(None, record?.get(), None))
    }

    /// Takes an element of an array, or a member of an object, with its fields if they are parsed already.
    fn take<E: de::Error>(
        &mut self,
        name: Option<String>,
        record: &str,
        fields: Option<Fields<'_>>,
    ) -> std::result::Result<(), E> {
        self.place.bytes.set(0);
        self.count += 1;
        let line =
            self.place.line.get() - memchr::memchr_iter(b'\n', record.as_bytes()).count() as u64;
        let row = match (self.format, name.clone()) {
            (Format::Etcd, _) => self.etcd(line, record),
            (Format::Consul, _) => self.consul(line, record),
            (Format::Cloudflare, Some(_)) if is_missing(record) => {
                self.sink.remark("missing keys, which are skipped");
                return Ok(());
            }
            (Format::Cloudflare, name) if name.is_none() || record.starts_with('{') => {
                self.cloudflare(line, name, record)
            }
            (_, Some(name)) if name == "header" && record.contains("\"cluster_id\"") => {
                Err(other_format("etcd"))
            }
            (_, Some(name)) => stored(record).map(|value| Row::new(line, name, value)),
            (_, None) => self.record(line, record, fields),
        };
        row.and_then(|row| self.sink.row(row)).map_err(|problem| {
            let key = self.key_to_show(name, record).map(|key| format!(" (key {})", excerpt(&key)));
            self.stop(format!("line {line}: {problem}{}", key.unwrap_or_default()))
        })
    }

    /// The key of a record that is rejected. Its line says little if the whole file is one.
    fn key_to_show(&self, name: Option<String>, record: &str) -> Option<Vec<u8>> {
        if self.layout.key_template.is_some() {
            return None;
        }
        let of_record = || {
            let fields: Fields<'_> = serde_json::from_str(record).ok()?;
            let is_key = |name: &&str| name.eq_ignore_ascii_case(self.layout.key_field());
            key_of(fields.at(fields.names().iter().position(is_key)?)).ok()
        };
        let key = name.or_else(of_record).filter(|key| !key.is_empty())?;
        Some(base64(&key).ok().filter(|_| self.format == Format::Etcd).unwrap_or(key.into()))
    }

    fn stop<E: de::Error>(&mut self, problem: String) -> E {
        self.problem = Some(problem);
        E::custom("stopped")
    }

    /// Reads an object with a key field, or a pair.
    fn record(&mut self, line: u64, record: &str, fields: Option<Fields<'_>>) -> Result<Row> {
        if record.starts_with('[')
            && let Ok((key, value)) = serde_json::from_str::<(&RawValue, &RawValue)>(record)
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
                (key, value) => Ok(Row::new(line, key_of(key)?, stored(value)?)),
            };
        }
        let fields = fields
            .map_or_else(|| serde_json::from_str(record), Ok)
            .map_err(|_| "a record is an object, or a pair [KEY, VALUE]")?;
        if let Some(name) = fields.repeated() {
            return Err(format!(
                "the record has the field {} twice",
                super::rows::excerpt(name.as_bytes())
            ));
        }
        let has = |name: &str| fields.get(name).is_some();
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
        let names = fields.names();
        let (key, value) = self.layout.choose(&names)?;
        if is_open && value.is_none() && names.len() == 1 {
            return Err("the record has a key, but no value".to_owned());
        }
        if *self.has_values.get_or_insert(value.is_some()) != value.is_some() {
            return Err(
                "only some records have the field `value`: correct that, or pass --whole-record"
                    .to_owned(),
            );
        }
        let key = match key {
            KeySource::Field(index) => key_of(fields.at(index))?.into_bytes(),
            KeySource::Template(template) => {
                let (key, mistyped) = template.key(self.count, &fields)?;
                mistyped.filter(|_| value.is_none()).inspect(|part| self.sink.mistyped(part));
                key
            }
        };
        Ok(Row::new(line, key, stored(value.map_or(record, |index| fields.at(index)))?))
    }

    fn etcd(&mut self, line: u64, record: &str) -> Result<Row> {
        let EtcdRecord { key, value, lease } = decode(record, "etcd")?;
        self.has_values = self.has_values.max(Some(!value.is_empty()));
        if lease.is_some_and(|lease| lease.get().trim_matches('"') != "0")
            && self.layout.ttl.is_none()
        {
            return Err("the key has a lease, whose time the export lacks: pass --ttl for all keys, or --ttl 0 to keep them".to_owned());
        }
        Ok(Row::new(line, base64(&key)?, base64(&value)?))
    }

    fn consul(&mut self, line: u64, record: &str) -> Result<Row> {
        let ConsulRecord { key, flags, value } = decode(record, "Consul")?;
        if flags != 0 {
            self.sink.remark("warning: keys whose flags are not copied");
        }
        Ok(Row::new(line, key, base64(&value.unwrap_or_default())?))
    }

    fn cloudflare(&mut self, line: u64, name: Option<String>, record: &str) -> Result<Row> {
        let record: CloudflareRecord = decode(record, "Cloudflare KV")?;
        if record.value.get() == "null" {
            return Err("the value is null".to_owned());
        }
        if record.metadata.is_some() {
            self.sink.remark("warning: keys whose metadata is not copied");
        }
        let (key, value) =
            (name.or(record.key).ok_or("the record has no `key`")?, stored(record.value.get())?);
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
            self.take(None, record.get(), None)?;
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
            self.take(Some(name), value.get(), None)?;
        }
        Ok(())
    }
}

/// Returns the record of a line, and its fields if it is an object. `None` unless the line is one valid record.
fn parse_line(line: &str) -> Option<(&str, Option<Fields<'_>>)> {
    let record = line.trim_matches([' ', '\t', '\r', '\n']);
    match record.starts_with('{') {
        true => Some((record, Some(serde_json::from_str(record).ok()?))),
        false => serde_json::from_str::<IgnoredAny>(record).ok().map(|_| (record, None)),
    }
}

/// Returns true for wrangler's remote and local forms of a key that does not exist.
fn is_missing(record: &str) -> bool {
    let has_no_value = |fields: Fields<'_>| fields.get("value") == Some("null");
    record == "null" || serde_json::from_str(record).is_ok_and(has_no_value)
}

fn other_format(name: &str) -> String {
    format!(
        "this looks like the format `{name}`: pass --format {name}, or choose a field with --value-field"
    )
}

fn decode<T: DeserializeOwned>(record: &str, store: &str) -> Result<T> {
    serde_json::from_str(record).map_err(|error| {
        format!(
            "this is no record of {store}: {}",
            error.to_string().split(" at line ").next().unwrap_or_default()
        )
    })
}

fn base64(text: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD.decode(text).map_err(|error| format!("a field is not base64: {error}"))
}
