//! Parses a record for indexing. It accepts exactly the JSON that scripts can decode, so a query never returns a record
//! that they cannot read.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::tuple::Scalar;
use crate::values::limits::JSON_DEPTH_MAX;

/// A JSON value that borrows its strings where it can.
#[derive(Debug)]
pub(super) enum Json<'v> {
    Scalar(Scalar<'v>),
    List(Vec<Json<'v>>),
    Object(Vec<(Json<'v>, Json<'v>)>),
}

impl<'v> Json<'v> {
    /// Returns `None` unless the value is a JSON object.
    pub(super) fn of_record(value: &'v [u8]) -> Option<Self> {
        let value = kvdb_rows::text::without_bom(value);
        let json: Json<'v> = crate::values::json::parse(value).ok()?;
        (matches!(json, Json::Object(_)) && json.depth() <= JSON_DEPTH_MAX).then_some(json)
    }

    fn depth(&self) -> usize {
        match self {
            Json::Scalar(_) => 0,
            Json::List(items) => 1 + items.iter().map(Json::depth).max().unwrap_or(0),
            Json::Object(members) => {
                1 + members.iter().map(|(_, value)| value.depth()).max().unwrap_or(0)
            }
        }
    }

    /// The value at a dotted path by the first rules; `null` if it is missing.
    pub(super) fn at(&self, path: &str) -> &Self {
        path.split('.').fold(self, Json::member)
    }

    /// Of two members with one name, the last counts.
    fn member(&self, name: &str) -> &Self {
        let Json::Object(members) = self else { return &Json::Scalar(Scalar::Null) };
        let is_named = |key: &Json<'_>| matches!(key, Json::Scalar(Scalar::Text(key)) if **key == *name.as_bytes());
        members
            .iter()
            .rfind(|(key, _)| is_named(key))
            .map_or(&Json::Scalar(Scalar::Null), |(_, value)| value)
    }

    /// Collects the values at a path by the second rules. In a list, a number selects an element, and any other name
    /// applies to each element. Returns true if that has happened.
    pub(super) fn descend<'j>(&'j self, names: &[String], found: &mut Vec<&'j Self>) -> bool {
        let Some((name, rest)) = names.split_first() else {
            found.push(self);
            return false;
        };
        let Json::List(items) = self else { return self.member(name).descend(rest, found) };
        if let Ok(position) = name.parse::<usize>() {
            return items.get(position).is_some_and(|item| item.descend(rest, found));
        }
        for item in items {
            item.descend(names, found);
        }
        true
    }

    pub(super) fn scalar(&self) -> Option<&Scalar<'v>> {
        if let Json::Scalar(scalar) = self { Some(scalar) } else { None }
    }

    /// The elements of a list. A single value counts as a list of one.
    pub(super) fn elements(&self) -> &[Self] {
        match self {
            Json::List(items) => items,
            Json::Scalar(Scalar::Null) => &[],
            // Lua encodes an empty list as `{}`, unless it is marked.
            Json::Object(members) if members.is_empty() => &[],
            Json::Scalar(_) | Json::Object(_) => std::slice::from_ref(self),
        }
    }
}

impl<'v> Scalar<'v> {
    /// Parses a JSON scalar; `None` for any other text.
    pub fn parse(text: &'v [u8]) -> Option<Self> {
        serde_json::from_slice::<Json<'v>>(text).ok()?.scalar().cloned()
    }

    /// Parses a JSON array of scalars; `None` for any other text.
    pub fn parse_list(text: &'v [u8]) -> Option<Vec<Self>> {
        let Json::List(items) = serde_json::from_slice(text).ok()? else { return None };
        items.iter().map(|item| item.scalar().cloned()).collect()
    }
}

impl<'v> Deserialize<'v> for Json<'v> {
    fn deserialize<D: Deserializer<'v>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'v> Visitor<'v> for JsonVisitor {
    type Value = Json<'v>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Json<'v>, E> {
        Ok(Json::Scalar(Scalar::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json<'v>, E> {
        Ok(Json::Scalar(Scalar::Bool(value)))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json<'v>, E> {
        Ok(Json::Scalar(Scalar::Int(value.into())))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json<'v>, E> {
        Ok(Json::Scalar(Scalar::Int(value.into())))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json<'v>, E> {
        Ok(Json::Scalar(Scalar::Float(value)))
    }

    fn visit_borrowed_str<E>(self, value: &'v str) -> Result<Json<'v>, E> {
        Ok(Json::Scalar(Scalar::Text(Cow::Borrowed(value.as_bytes()))))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json<'v>, E> {
        Ok(Json::Scalar(Scalar::Text(Cow::Owned(value.into()))))
    }

    fn visit_seq<A: SeqAccess<'v>>(self, mut items: A) -> Result<Json<'v>, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose())
            .collect::<Result<_, _>>()
            .map(Json::List)
    }

    fn visit_map<A: MapAccess<'v>>(self, mut members: A) -> Result<Json<'v>, A::Error> {
        // Most records then need one allocation.
        let mut all = Vec::with_capacity(8);
        while let Some(member) = members.next_entry()? {
            all.push(member);
        }
        Ok(Json::Object(all))
    }
}
