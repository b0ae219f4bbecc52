//! Finds keys and values in a record of JSON. Values stay text, so that numbers keep their digits.

use std::borrow::Cow;
use std::fmt;

use kvdb_engine::values::json::without_blanks;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::rows::{excerpt, find_field, position};
use super::template::{Field, Record};

type Result<T> = std::result::Result<T, String>;

/// The fields of an object, sorted by name.
#[derive(Default)]
pub(super) struct Fields<'de>(Vec<(Cow<'de, str>, &'de str)>);

/// A name that is copied only if it has escapes.
#[derive(Deserialize)]
struct Name<'n>(#[serde(borrow)] Cow<'n, str>);

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_map(Fields(Vec::with_capacity(16)))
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
        while let Some((Name(name), value)) = members.next_entry::<_, &RawValue>()? {
            self.0.push((name, value.get()));
        }
        self.0.sort_by(|(a, _), (b, _)| a.cmp(b));
        Ok(self)
    }
}

impl<'de> Fields<'de> {
    pub(super) fn names(&self) -> Vec<&str> {
        self.0.iter().map(|(name, _)| &**name).collect()
    }

    /// The value at a position among the names.
    pub(super) fn at(&self, position: usize) -> &'de str {
        self.0.get(position).map_or("null", |(_, value)| value)
    }

    pub(super) fn get(&self, name: &str) -> Option<&'de str> {
        self.0.iter().rfind(|(field, _)| field == name).map(|(_, value)| *value)
    }

    /// A name that occurs twice.
    pub(super) fn repeated(&self) -> Option<&str> {
        let mut pairs = self.0.iter().zip(self.0.iter().skip(1));
        pairs.find(|((a, _), (b, _))| a == b).map(|((name, _), _)| &**name)
    }

    /// Returns the value at a path, which is written as in an index. A field whose own name is the path takes precedence.
    fn follow(&self, path: &str) -> Result<&'de str> {
        let names = self.names();
        if let Some(position) = position(&names, path) {
            return Ok(self.at(position));
        }
        let (name, rest) = first_name(path);
        below(&name, self.at(find_field(&names, &name, "--key-template")?), rest)
    }
}

impl Record for Fields<'_> {
    fn has(&self, path: &str) -> bool {
        match path.contains(['.', '"']) {
            true => self.follow(path).is_ok(),
            false => position(&self.names(), path).is_some(),
        }
    }

    fn field(&self, path: &str) -> Result<Field<'_>> {
        let value = self.follow(path)?;
        Ok(Field { text: key_of(value)?.into(), is_number: !value.starts_with('"') })
    }
}

/// Continues a path in the value of the field `name`.
fn below<'de>(name: &str, value: &'de str, path: Option<&str>) -> Result<&'de str> {
    let Some(path) = path else { return Ok(value) };
    if value.starts_with('[')
        && let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(value)
    {
        let (place, rest) = first_name(path);
        let item = place.parse().ok().and_then(|place: usize| items.get(place));
        let missing = || {
            format!(
                "the list `{name}` has no item `{place}`: choose a position from 0 with --key-template"
            )
        };
        return below(name, item.ok_or_else(missing)?.get(), rest);
    }
    match serde_json::from_str::<Fields<'_>>(value) {
        Ok(inner) if inner.repeated().is_none() => inner.follow(path),
        Ok(_) => Err(format!("`{name}` has a field twice")),
        Err(_) => {
            Err(format!("`{name}` is not an object: choose another field with --key-template"))
        }
    }
}

fn first_name(path: &str) -> (String, Option<&str>) {
    match (kvdb_engine::values::json::quoted_name(path), path.split_once('.')) {
        (Some((name, rest)), _) => (name, rest.strip_prefix('.')),
        (None, Some((name, rest))) => (name.to_owned(), Some(rest)),
        (None, None) => (path.to_owned(), None),
    }
}

pub(super) fn key_of(value: &str) -> Result<String> {
    match value.as_bytes().first() {
        Some(b'"' | b'-' | b'0'..=b'9') => stored(value),
        _ => Err(format!(
            "a key is a string or a number, not {}: choose another or a nested field with --key-template",
            excerpt(value.as_bytes())
        )),
    }
}

/// The text of a string, or else JSON without whitespace.
pub(super) fn stored(value: &str) -> Result<String> {
    if value.starts_with('"') {
        return serde_json::from_str(value)
            .map_err(|_| "a string has half of a surrogate pair".to_owned());
    }
    Ok(without_blanks(value))
}
