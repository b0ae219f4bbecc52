//! Builds keys from the fields and the number of a record.

use std::borrow::Cow;
use std::io::Write;

use kvdb_engine::values::key_parts;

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

    /// Builds the key of a record. Also returns the first typed part whose field is stored with the other type.
    pub(super) fn key(
        &self,
        number: u64,
        record: &impl Record,
    ) -> Result<(Vec<u8>, Option<&str>), String> {
        let (mut key, mut mistyped) = (Vec::with_capacity(32), None);
        for part in &self.0 {
            match part {
                Part::Text(text) => key.extend(text.encode_utf8(&mut [0; 4]).as_bytes()),
                Part::Number(width) => _ = write!(key, "{number:0width$}", width = *width),
                // A field that has the whole name comes first.
                Part::Field(part) => match split_type(part).filter(|_| !record.has(part)) {
                    None => key.extend(record.field(part)?.text.as_bytes()),
                    Some((name, kind)) => {
                        let Field { text, is_number } = record.field(name)?;
                        push_typed(&mut key, name, kind, &text)?;
                        if is_number != (kind == "integer") {
                            mistyped.get_or_insert(part.as_str());
                        }
                    }
                },
            }
        }
        Ok((key, mistyped))
    }
}

/// The fields from which a template builds a key.
pub(super) trait Record {
    /// Unlike [`Record::field`], this does not spend time on a message.
    fn has(&self, name: &str) -> bool;
    fn field(&self, name: &str) -> Result<Field<'_>, String>;
}

pub(super) struct Field<'r> {
    pub(super) text: Cow<'r, str>,
    /// True if the whole record would store it as a number.
    pub(super) is_number: bool,
}

pub(super) fn split_type(name: &str) -> Option<(&str, &str)> {
    name.rsplit_once(':').filter(|(_, kind)| matches!(*kind, "integer" | "string"))
}

/// The warning about a typed part whose field is stored with the other type.
pub(super) fn describe_mistyped(part: &str) -> String {
    let (name, kind) = split_type(part).unwrap_or_default();
    let (stored, remedy) = match kind {
        "integer" => ("text", format!("write {{{name}:string}}, or convert the field in the file")),
        _ => ("a number", format!("write {{{name}:integer}}, or store the field as text")),
    };
    format!(
        "`{name}` is stored as {stored}, but its part of the key has the type {kind}, so `kvdb.key` builds another key from the record: {remedy}"
    )
}

/// Formats `{NAME:integer}` or `{NAME:string}` as `kvdb.key` does.
fn push_typed(key: &mut Vec<u8>, name: &str, kind: &str, text: &str) -> Result<(), String> {
    match (kind, text.trim().parse::<i64>()) {
        ("string", _) => key_parts::push_text(key, text.as_bytes()),
        (_, Ok(int @ 0..)) => key_parts::push_digits(key, int.unsigned_abs()),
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
    Ok(())
}
