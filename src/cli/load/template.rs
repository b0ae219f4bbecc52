//! Builds keys from the fields and the number of a record.

use std::cell::LazyCell;

use kvdb_core::kv::key_parts;
use serde_json::Value;

/// The argument of `--key-template`.
#[derive(Clone, Debug)]
pub(super) struct Template(Vec<Part>);

#[derive(Clone, Debug)]
enum Part {
    Text(char),
    Field(String),
    /// The record's number, padded with zeros to this width.
    Number(usize),
}

impl Template {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        const SYNTAX: &str = "write fields in braces, as in '{country}:{address.zip}', {#} for the row number, and a literal brace twice";
        let (mut parts, mut rest) = (Vec::new(), text.chars());
        while let Some(next) = rest.next() {
            parts.push(match next {
                '{' | '}' if rest.as_str().starts_with(next) => {
                    rest.next();
                    Part::Text(next)
                }
                '{' => {
                    let (name, after) = rest.as_str().split_once('}').ok_or(SYNTAX)?;
                    rest = after.chars();
                    match name {
                        "" => return Err(SYNTAX),
                        _ if name.bytes().all(|byte| byte == b'#') => Part::Number(name.len()),
                        _ => Part::Field(name.to_owned()),
                    }
                }
                '}' => return Err(SYNTAX),
                _ => Part::Text(next),
            });
        }
        let is_constant = parts.iter().all(|part| matches!(part, Part::Text(_)));
        if is_constant { Err(SYNTAX) } else { Ok(Template(parts)) }
    }

    pub(super) fn first_field(&self) -> Option<&str> {
        self.0.iter().find_map(|part| match part {
            Part::Field(name) => Some(name.as_str()),
            Part::Text(_) | Part::Number(_) => None,
        })
    }

    /// The names of the parts that have the type `integer`, each with that of its field.
    pub(super) fn integer_fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(|part| match part {
            Part::Field(name) => Some((name.as_str(), name.strip_suffix(":integer")?)),
            Part::Text(_) | Part::Number(_) => None,
        })
    }

    /// Warns if a stored record has a field of another type than its part of the key. A script would build another key from it.
    pub(super) fn check_types(&self, value: &[u8]) -> Option<String> {
        let record = LazyCell::new(|| serde_json::from_slice::<Value>(value).unwrap_or_default());
        self.0.iter().find_map(|part| {
            let Part::Field(name) = part else { return None };
            let (name, kind) = split_type(name)?;
            let nested = || record.pointer(&format!("/{}", name.replace('.', "/")));
            let (stored, remedy) = match (kind, record.get(name).or_else(nested)?) {
                ("integer", Value::String(_)) => ("text", format!("write {{{name}:string}}, or convert the field in the file")),
                ("string", Value::Number(_)) => ("a number", format!("write {{{name}:integer}}, or store the field as text")),
                _ => return None,
            };
            Some(format!(
                "`{name}` is stored as {stored}, but its part of the key has the type {kind}, so `kvdb.key` builds another key from the record: {remedy}"
            ))
        })
    }

    /// Builds the key of a record. `field` returns the text of one of its fields.
    pub(super) fn key(
        &self,
        number: u64,
        field: impl Fn(&str) -> Result<String, String>,
    ) -> Result<String, String> {
        let mut key = String::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => key.push(*text),
                Part::Number(width) => key.push_str(&format!("{number:0width$}", width = *width)),
                Part::Field(name) => key.push_str(
                    &field(name).or_else(|missing| typed(name, &field).unwrap_or(Err(missing)))?,
                ),
            }
        }
        Ok(key)
    }
}

pub(super) fn split_type(name: &str) -> Option<(&str, &str)> {
    name.rsplit_once(':').filter(|(_, kind)| matches!(*kind, "integer" | "string"))
}

/// Formats `{NAME:integer}` or `{NAME:string}` as `kvdb.key` does. A field that has this whole name comes first.
fn typed(
    name: &str,
    field: impl Fn(&str) -> Result<String, String>,
) -> Option<Result<String, String>> {
    let (name, kind) = split_type(name)?;
    Some(field(name).and_then(|text| {
        let mut part = Vec::new();
        match (kind, text.trim().parse::<i64>()) {
            ("string", _) => key_parts::push_text(&mut part, text.as_bytes()),
            (_, Ok(int @ 0..)) => key_parts::push_digits(&mut part, int.unsigned_abs()),
            // As text, `7.0` would get a key that no script looks for.
            _ if text.contains('.') && text.trim().parse::<f64>().is_ok() => {
                return Err(format!(
                    "`{name}` is no whole number from 0: write it without a decimal point"
                ));
            }
            _ => {
                return Err(format!(
                    "`{name}` is no whole number from 0: correct it, or write {{{name}:string}}"
                ));
            }
        }
        Ok(String::from_utf8_lossy(&part).into_owned())
    }))
}
