//! The fields of one operation of a transaction, or of one line of a batch.

use std::fmt;

use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use smallvec::SmallVec;
use smol_str::SmolStr;

const FIELDS_MAX: usize = 6;

/// At most [`FIELDS_MAX`] fields, sorted by name, and no name twice. A load sends millions, so most need no allocation.
#[derive(Default)]
pub(crate) struct OperationFields<'a>(SmallVec<(SmolStr, &'a RawValue), 3>);

impl<'a> OperationFields<'a> {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &'a RawValue)> {
        self.0.iter().map(|(name, value)| (name.as_str(), *value))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|(name, _)| name)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&'a RawValue> {
        self.iter().find(|(field, _)| *field == name).map(|(_, value)| value)
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<&'a RawValue> {
        let position = self.keys().position(|field| field == name)?;
        Some(self.0.remove(position).1)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<'de> Deserialize<'de> for OperationFields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(OperationFields::default())
    }
}

impl<'de> Visitor<'de> for OperationFields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an operation")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = items.next_entry::<SmolStr, &'de RawValue>()? {
            match self.0.binary_search_by(|(field, _)| field.cmp(&name)) {
                Err(position) if self.0.len() < FIELDS_MAX => {
                    self.0.insert(position, (name, value))
                }
                _ => return Err(A::Error::custom("a field twice, or too many fields")),
            }
        }
        Ok(self)
    }
}
