//! Reads JSON, JSON lines and the exports of other stores, one record at a time.

use std::fmt;
use std::io::Read;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::json_fields::{Fields, key_of, stored};
use super::json_source::Source;
use super::rows::{Expiry, Format, KeySource, Layout, Row, Sink, excerpt};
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

/// Parses a text, of which it holds at most `buffer_bytes` at a time.
pub(super) fn parse(
    mut text: impl Read,
    buffer_bytes: usize,
    format: Format,
    layout: &Layout,
    sink: &mut dyn Sink,
) -> Result<()> {
    let source = Source::new(&mut text, buffer_bytes);
    let mut deserializer = serde_json::Deserializer::from_reader(&source);
    let mut parser =
        Parser { format, layout, sink, source: &source, problem: None, has_values: None, count: 0 };
    let parsed = match format {
        Format::Jsonl => parser.lines(),
        Format::Cloudflare => deserializer.deserialize_any(&mut parser).and_then(|()| {
            let mut rest = Vec::new();
            (&source).take(256).read_to_end(&mut rest).map_err(serde_json::Error::io)?;
            // Some versions of wrangler print this after the JSON.
            let is_end = matches!(rest.trim_ascii(), b"" | b"Success!") && rest.len() < 256;
            is_end
                .then_some(())
                .ok_or_else(|| de::Error::custom("trailing characters after the JSON"))
        }),
        _ => {
            let (path, is_skipping) = (layout.records.as_deref(), &source.is_skipping);
            let wrapped = Wrapped { path, records: &mut parser, is_skipping };
            wrapped.deserialize(&mut deserializer).and_then(|()| deserializer.end())
        }
    };
    parsed.map_err(|error| {
        parser.problem.unwrap_or_else(|| match source.describe(&error) {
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

struct Parser<'p, 't> {
    format: Format,
    layout: &'p Layout,
    sink: &'p mut dyn Sink,
    source: &'p Source<'t>,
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

/// A record, in the form that its format needs.
enum Parsed<'r> {
    Fields(Fields<'r>),
    Pair((&'r RawValue, &'r RawValue)),
    Etcd(EtcdRecord),
    Consul(ConsulRecord),
    Cloudflare(CloudflareRecord),
}

impl<'r> Parsed<'r> {
    /// Parses the record with which a text begins, and returns its length too.
    fn first(format: Format, text: &'r [u8]) -> Result<(Self, usize)> {
        let not_of = |store: &str, error: serde_json::Error| {
            let cause = error.to_string();
            let cause = cause.split(" at line ").next().unwrap_or_default();
            format!("this is no record of {store}: {cause}")
        };
        let not_a_record = |_| "a record is an object, or a pair [KEY, VALUE]".to_owned();
        match format {
            Format::Etcd => first(text, Parsed::Etcd).map_err(|error| not_of("etcd", error)),
            Format::Consul => first(text, Parsed::Consul).map_err(|error| not_of("Consul", error)),
            Format::Cloudflare => {
                first(text, Parsed::Cloudflare).map_err(|error| not_of("Cloudflare KV", error))
            }
            _ if text.starts_with(b"[") => first(text, Parsed::Pair).map_err(not_a_record),
            _ => first(text, Parsed::Fields).map_err(not_a_record),
        }
    }
}

fn first<'r, T: Deserialize<'r>>(
    text: &'r [u8],
    wrap: fn(T) -> Parsed<'r>,
) -> serde_json::Result<(Parsed<'r>, usize)> {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter();
    let value = values.next().unwrap_or_else(|| Err(de::Error::custom("it is empty")))?;
    Ok((wrap(value), values.byte_offset()))
}

impl Parser<'_, '_> {
    fn lines(&mut self) -> serde_json::Result<()> {
        self.take_buffered::<serde_json::Error>(b"")?;
        for record in
            serde_json::Deserializer::from_reader(self.source).into_iter::<Box<RawValue>>()
        {
            self.take::<serde_json::Error>(None, record?.get(), None)?;
            self.take_buffered::<serde_json::Error>(b"")?;
        }
        Ok(())
    }

    /// Takes the well-formed records that come next, each after a separator. The stream must be between two records.
    fn take_buffered<E: de::Error>(&mut self, separator: &[u8]) -> std::result::Result<(), E> {
        let (source, format) = (self.source, self.format);
        let mut buffer = source.buffer.borrow_mut();
        loop {
            let unread = buffer.unread();
            if let Some(start) =
                after_whitespace(unread).strip_prefix(separator).map(after_whitespace)
                && let Ok((parsed, length)) = Parsed::first(format, start)
                && let Some(Ok(record)) = start.get(..length).map(str::from_utf8)
            {
                let taken = unread.len() - start.len() + length;
                source.skip(unread.split_at(taken).0);
                self.take(None, record, Some(parsed))?;
                buffer.consume(taken);
            } else if !buffer.extend() {
                return Ok(());
            }
        }
    }

    /// Takes an element of an array, or a member of an object, which may be parsed already.
    fn take<E: de::Error>(
        &mut self,
        name: Option<String>,
        record: &str,
        parsed: Option<Parsed<'_>>,
    ) -> std::result::Result<(), E> {
        self.source.record_bytes.set(0);
        self.count += 1;
        let line =
            self.source.line() - memchr::memchr_iter(b'\n', record.as_bytes()).count() as u64;
        let row = match (self.format, name.clone()) {
            (Format::Cloudflare, Some(_)) if is_missing(record) => {
                self.sink.remark("missing keys, which are skipped");
                return Ok(());
            }
            (Format::Cloudflare, name @ Some(_)) if record.starts_with('{') => {
                self.row(line, name, record, parsed)
            }
            (_, Some(name)) if name == "header" && record.contains("\"cluster_id\"") => {
                Err(other_format("etcd"))
            }
            (_, Some(name)) => stored(record).map(|value| Row::new(line, name, value)),
            (_, None) => self.row(line, None, record, parsed),
        };
        row.and_then(|row| self.sink.row(row)).map_err(|problem| {
            let key = self.key_to_show(name, record).map(|key| format!(" (key {})", excerpt(&key)));
            self.stop(format!("line {line}: {problem}{}", key.unwrap_or_default()))
        })
    }

    fn row(
        &mut self,
        line: u64,
        name: Option<String>,
        record: &str,
        parsed: Option<Parsed<'_>>,
    ) -> Result<Row> {
        let parsed = match parsed {
            Some(parsed) => parsed,
            None => Parsed::first(self.format, record.as_bytes())?.0,
        };
        match parsed {
            Parsed::Fields(fields) => self.record(line, record, &fields),
            Parsed::Pair((key, value)) => self.pair(line, key.get(), value.get()),
            Parsed::Etcd(record) => self.etcd(line, record),
            Parsed::Consul(record) => self.consul(line, record),
            Parsed::Cloudflare(record) => self.cloudflare(line, name, record),
        }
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

    fn pair(&self, line: u64, key: &str, value: &str) -> Result<Row> {
        match (key, value) {
            ("\"key\"", "\"value\"") if line == 1 => Err("it is a header: remove it".to_owned()),
            _ if key.starts_with('{') => {
                Err("it is an array of records: pass --format json".to_owned())
            }
            _ if self.layout.key_template.is_some() => {
                Err("a pair [KEY, VALUE] has no fields: omit --key-template".to_owned())
            }
            _ => Ok(Row::new(line, key_of(key)?, stored(value)?)),
        }
    }

    /// Reads an object with a key field.
    fn record(&mut self, line: u64, record: &str, fields: &Fields<'_>) -> Result<Row> {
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
                let (key, mistyped) = template.key(self.count, fields)?;
                mistyped.filter(|_| value.is_none()).inspect(|part| self.sink.mistyped(part));
                key
            }
        };
        Ok(Row::new(line, key, stored(value.map_or(record, |index| fields.at(index)))?))
    }

    fn etcd(&mut self, line: u64, record: EtcdRecord) -> Result<Row> {
        let EtcdRecord { key, value, lease } = record;
        self.has_values = self.has_values.max(Some(!value.is_empty()));
        if lease.is_some_and(|lease| lease.get().trim_matches('"') != "0")
            && self.layout.ttl.is_none()
        {
            return Err("the key has a lease, whose time the export lacks: pass --ttl for all keys, or --ttl 0 to keep them".to_owned());
        }
        Ok(Row::new(line, base64(&key)?, base64(&value)?))
    }

    fn consul(&mut self, line: u64, record: ConsulRecord) -> Result<Row> {
        let ConsulRecord { key, flags, value } = record;
        if flags != 0 {
            self.sink.remark("warning: keys whose flags are not copied");
        }
        Ok(Row::new(line, key, base64(&value.unwrap_or_default())?))
    }

    fn cloudflare(
        &mut self,
        line: u64,
        name: Option<String>,
        record: CloudflareRecord,
    ) -> Result<Row> {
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

impl<'de> DeserializeSeed<'de> for &mut Parser<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(
        self,
        deserializer: D,
    ) -> std::result::Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for &mut Parser<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array or an object")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut records: A) -> std::result::Result<(), A::Error> {
        while let Some(record) = records.next_element::<Box<RawValue>>()? {
            self.take(None, record.get(), None)?;
            self.take_buffered(b",")?;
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

/// Skips JSON's whitespace, which lacks the form feed of ASCII's.
fn after_whitespace(mut text: &[u8]) -> &[u8] {
    while let [b' ' | b'\t' | b'\r' | b'\n', rest @ ..] = text {
        text = rest;
    }
    text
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

fn base64(text: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD.decode(text).map_err(|error| format!("a field is not base64: {error}"))
}
