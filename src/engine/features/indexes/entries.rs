//! Computes the entries of a record, and takes an entry apart.
//!
//! An entry's name is `number (4, BE) ‖ tuple ‖ key`. Its value is empty, or `01` if the record has a TTL: only then must a
//! query read the record to know that it is alive.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::record::Record;

use super::catalog::Index;
use super::definition::{Field, Kind};
use super::document::Json;
use super::path::Path;
use super::rules::Rules;
use super::tuple::{self, Scalar};
use crate::values::limits::{
    ENTRY_BYTES_MAX, RECORD_ENTRIES_BYTES_MAX, RECORD_ENTRIES_MAX, WORD_BYTES_MAX,
};

pub(super) const NUMBER_BYTES: usize = 4;

/// A stored record, parsed once for all indexes.
pub(super) struct Parsed<'r> {
    key: &'r [u8],
    json: Option<Json<'r>>,
    /// True if the value begins like an object, but cannot be parsed.
    is_malformed: bool,
    expires: bool,
}

/// The entries of one record in one index.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Entries {
    pub(super) names: BTreeSet<Bytes>,
    /// The value of each.
    pub(super) value: Bytes,
    /// True if there are none because the record or a field has the wrong type.
    pub(super) is_skipped: bool,
}

impl<'r> Parsed<'r> {
    pub(super) fn new(key: &'r [u8], record: &'r Record) -> Self {
        let json = Json::of_record(&record.value);
        let text = kvdb_rows::text::without_bom(&record.value);
        let is_malformed = json.is_none() && text.trim_ascii_start().starts_with(b"{");
        Parsed { key, json, is_malformed, expires: record.expires_at.is_some() }
    }

    /// Fails with the reason if the index must not accept this record.
    pub(super) fn entries(&self, index: &Index) -> std::result::Result<Entries, String> {
        let skipped = Entries { is_skipped: true, ..Entries::default() };
        // Other parsers accept more, and would see a duplicate.
        if self.is_malformed && index.definition.unique {
            return Err(
                "the value is not valid JSON, has a number out of range, or is nested too deeply"
                    .to_owned(),
            );
        }
        let Some(json) = &self.json else { return Ok(skipped) };
        let mut columns = Vec::with_capacity(index.definition.fields.len());
        for field in &index.definition.fields {
            match values(index, field, json) {
                Some(values) => columns.push((field, values)),
                // Otherwise `["kim"]` would be a second `"kim"`.
                None if index.definition.unique => {
                    return Err(format!(
                        "the field `{field}` has a list or an object instead of a value"
                    ));
                }
                None => return Ok(skipped),
            }
        }
        let names = self.combine(index, &columns)?;
        if self.expires && index.definition.counted && !names.is_empty() {
            return Err("a counted index cannot hold a key with a TTL: write it with ttl=0, which also overrides the bucket's default_ttl".to_owned());
        }
        Ok(Entries {
            names,
            value: Bytes::from_static(if self.expires { &[1] } else { &[] }),
            is_skipped: false,
        })
    }

    /// Returns true if a path of a field leads to something other than `null`.
    pub(super) fn has_value(&self, index: &Index, field: &Field, path: &Path) -> bool {
        self.json.as_ref().is_some_and(|json| {
            follow(index, field, path, json).is_none_or(|found| found.into_iter().any(is_value))
        })
    }

    /// The names of all combinations of the fields' values. At most one field has several.
    fn combine(
        &self,
        index: &Index,
        columns: &[(&Field, Vec<Vec<u8>>)],
    ) -> std::result::Result<BTreeSet<Bytes>, String> {
        let count = columns.iter().map(|(_, values)| values.len()).product();
        let longest = |values: &[Vec<u8>]| values.iter().map(Vec::len).max().unwrap_or(0);
        let length: usize = columns.iter().map(|(_, values)| longest(values)).sum();
        if let Some((field, _)) = columns
            .iter()
            .max_by_key(|(_, values)| longest(values))
            .filter(|_| length > ENTRY_BYTES_MAX)
        {
            return Err(format!(
                "the field `{field}` is too long: the fields of an entry are limited to {ENTRY_BYTES_MAX} bytes"
            ));
        }
        check_size(count, 0)?;
        let name = |number: usize| {
            let mut name = Vec::with_capacity(NUMBER_BYTES + length + self.key.len());
            name.extend_from_slice(&index.number.to_be_bytes());
            for value in
                columns.iter().filter_map(|(_, values)| values.get(number).or(values.first()))
            {
                name.extend_from_slice(value);
            }
            name.extend_from_slice(self.key);
            Bytes::from(name)
        };
        Ok((0..count).map(name).collect())
    }
}

impl Entries {
    /// The number of entries, and their bytes.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.names.len(), self.names.iter().map(Bytes::len).sum())
    }
}

/// Checks the entries of a record in all indexes together, so that one transaction can always delete it.
pub(super) fn check_size(entries: usize, bytes: usize) -> std::result::Result<(), String> {
    match entries <= RECORD_ENTRIES_MAX && bytes <= RECORD_ENTRIES_BYTES_MAX {
        true => Ok(()),
        false => Err(format!(
            "a record is limited to {RECORD_ENTRIES_MAX} entries and {RECORD_ENTRIES_BYTES_MAX} bytes in all indexes: it has too \
             many distinct words or elements"
        )),
    }
}

fn is_value(json: &Json<'_>) -> bool {
    json.scalar() != Some(&Scalar::Null)
}

/// Finds the values at a path: one, unless the field takes several. `None` if a unique index would miss values.
fn follow<'j, 'v>(
    index: &Index,
    field: &Field,
    path: &Path,
    json: &'j Json<'v>,
) -> Option<Vec<&'j Json<'v>>> {
    if index.rules == Rules::First {
        return Some(vec![json.at(&path.text)]);
    }
    let mut found = Vec::new();
    let has_branched = json.descend(&path.names, &mut found);
    if field.is_multiple() || !(has_branched || found.is_empty()) {
        return Some(found);
    }
    let is_missed = index.definition.unique && found.into_iter().any(is_value);
    (!is_missed).then(|| vec![&Json::Scalar(Scalar::Null)])
}

/// The distinct encoded values of a field; `None` if it has the wrong type.
fn values(index: &Index, field: &Field, json: &Json<'_>) -> Option<Vec<Vec<u8>>> {
    let mut values = Vec::new();
    for path in &field.paths {
        let elements = follow(index, field, path, json)?.into_iter().flat_map(|found| {
            if field.is_multiple() { found.elements() } else { std::slice::from_ref(found) }
        });
        for element in elements {
            match (field.kind, element.scalar()?, index.rules) {
                (Kind::Words, Scalar::Null | Scalar::Bool(_), _)
                | (Kind::Words, Scalar::Int(_) | Scalar::Float(_), Rules::First) => {}
                (Kind::Words, scalar, _) => {
                    let words = words(index, field, scalar)
                        .into_iter()
                        .filter(|word| word.len() <= WORD_BYTES_MAX);
                    values.extend(words.map(|word| encode_word(&word)));
                }
                (_, scalar, _) => values.push(encode(index, field, scalar)),
            }
        }
    }
    values.sort_unstable();
    values.dedup();
    Some(values)
}

/// The words of a value, of a record or of a search, in their order.
pub(super) fn words(index: &Index, field: &Field, value: &Scalar<'_>) -> Vec<String> {
    index.folding(field).words(&match value {
        Scalar::Text(text) => String::from_utf8_lossy(text),
        Scalar::Int(number) => number.to_string().into(),
        Scalar::Float(number) => number.to_string().into(),
        Scalar::Bool(word) => word.to_string().into(),
        Scalar::Null => "".into(),
    })
}

pub(super) fn encode_word(word: &str) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(word.len() + 2);
    tuple::encode_text(word.as_bytes(), &mut encoded);
    encoded
}

/// Encodes one value of a field, of a record or of a query.
pub(super) fn encode(index: &Index, field: &Field, value: &Scalar<'_>) -> Vec<u8> {
    let mut encoded = Vec::new();
    match value {
        Scalar::Text(text) if field.folds() => {
            // A bound such as "Ber\255" is UTF-8 only in its beginning.
            let valid = text.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            let mut folded = index.folding(field).fold(valid).into_bytes();
            folded.extend_from_slice(text.split_at(valid.len()).1);
            tuple::encode_text(&folded, &mut encoded);
        }
        value => value.encode(&mut encoded),
    }
    encoded
}

/// An entry's name, taken apart.
pub(super) struct Parts {
    /// The index's number and the tuple.
    pub(super) values: Bytes,
    pub(super) has_null: bool,
    pub(super) key: Bytes,
}

impl Parts {
    pub(super) fn of(index: &Index, name: &Bytes) -> Result<Self> {
        let tuple = name
            .get(NUMBER_BYTES..)
            .and_then(|tuple| tuple::skip(tuple, index.definition.fields.len()));
        let (key, has_null) =
            tuple.ok_or_else(|| Error::corrupt("index entry", "its name is no tuple"))?;
        let at = name.len() - key.len();
        Ok(Parts { values: name.slice(..at), has_null, key: name.slice(at..) })
    }
}
