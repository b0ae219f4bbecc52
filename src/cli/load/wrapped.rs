//! Finds the records within a JSON object, without keeping anything around them in memory.

use std::cell::Cell;
use std::fmt;

use serde::Deserializer;
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, Visitor};

use super::rows::excerpt;

/// Maximum fields that a message suggests.
const NAMES_MAX: usize = 20;

/// Passes the value at a dotted path to a visitor.
pub(super) struct Wrapped<'w, V> {
    /// The rest of the path; `None` at its end.
    pub(super) path: Option<&'w str>,
    pub(super) records: V,
    /// True while another value is skipped, which may have any size.
    pub(super) is_skipping: &'w Cell<bool>,
}

impl<'de, V: Visitor<'de, Value = ()>> DeserializeSeed<'de> for Wrapped<'_, V> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.path {
            Some(_) => deserializer.deserialize_map(self),
            None => deserializer.deserialize_any(self.records),
        }
    }
}

impl<'de, V: Visitor<'de, Value = ()>> Visitor<'de> for Wrapped<'_, V> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object with the field `{}` of --records", self.path.unwrap_or_default())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let (wanted, is_skipping) = (self.path.unwrap_or_default(), self.is_skipping);
        let (mut unused, mut names) = (Some(self.records), Vec::<String>::new());
        while let Some(name) = members.next_key::<String>()? {
            let path = wanted.strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix('.'));
            if name == wanted || path.is_some() {
                let Some(records) = unused.take() else {
                    return Err(de::Error::custom("two fields match --records"));
                };
                members.next_value_seed(Wrapped { path, records, is_skipping })?;
                continue;
            }
            is_skipping.set(true);
            members.next_value::<IgnoredAny>()?;
            is_skipping.set(false);
            if names.len() < NAMES_MAX {
                names.push(excerpt(name.as_bytes()));
            }
        }
        if unused.is_some() {
            return Err(de::Error::custom(format!(
                "--records finds no field `{wanted}` among {}",
                names.join(", ")
            )));
        }
        Ok(())
    }
}
