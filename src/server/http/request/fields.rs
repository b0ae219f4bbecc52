//! Parses the named fields of a small body, which may be a form or JSON.
//!
//! Either way, each name gets a text. Any other kind of body is rejected. Values
//! may be secret keys, so no error message repeats one.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvdb_engine::api::schema;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::text::without_bom;
use schemars::JsonSchema;
use serde_json::Value;

use super::head::RequestHead;
use super::names::{Ignored, Others};
use super::query::Query;
use super::text::{is_off, is_on, parse_whole};

/// The text of each field by name; `null` in JSON is the empty text.
#[derive(Clone, Default)]
pub(crate) struct Fields {
    texts: BTreeMap<String, String>,
    /// The names whose values are lists or objects.
    nested: Vec<String>,
}

impl Fields {
    /// Parses a body.
    pub(crate) fn parse(head: &RequestHead, body: &Bytes) -> Result<Self> {
        let body = without_bom(body);
        if head.has_media_type("application/json") {
            return from_json(body);
        }
        // `echo` and editors end a form with a line break, which is not part of the last field.
        let body = body.trim_ascii_end();
        check_form(head, body)?;
        let form = Query::parse(body);
        let texts = form.texts().map(|(name, value)| (name.to_owned(), value)).collect();
        Ok(Fields { texts, nested: Vec::new() })
    }

    /// Checks the fields against those of a wire type. Ignoring one could create a bucket without the intended key.
    pub(crate) fn check<T: JsonSchema>(
        &self,
        tolerated: &'static [&'static str],
    ) -> Result<Ignored> {
        let known = schema::fields::<T>();
        self.check_names(
            &known.iter().map(String::as_str).collect::<Vec<_>>(),
            Others::AllRejected(tolerated),
        )
    }

    pub(crate) fn check_names(&self, known: &[&str], others: Others) -> Result<Ignored> {
        if let Some(name) = self.nested.iter().find(|name| known.contains(&name.as_str())) {
            return Err(Error::invalid(format!("`{name}` is a text or a number")));
        }
        let mut ignored = Ignored::default();
        for name in
            self.texts.keys().chain(&self.nested).filter(|name| !known.contains(&name.as_str()))
        {
            ignored.add(name, self.text(name).unwrap_or_default().as_bytes(), known, others)?;
        }
        Ok(ignored)
    }

    /// A field's text.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.texts.get(name).map(String::as_str)
    }

    /// A field's text as a key. Fails if no `Authorization` header can carry it: the caller would be locked out.
    pub(crate) fn key(&self, name: &str) -> Result<Option<String>> {
        let key = self.text(name);
        if key.is_some_and(|key| key.trim() != key || key.contains(char::is_control)) {
            return Err(Error::invalid(format!(
                "`{name}` has a line break or spaces around it, which `Authorization` cannot carry"
            )));
        }
        Ok(key.map(str::to_owned))
    }

    /// Returns true if a field is present, not empty, and not off.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.text(name).is_some_and(|text| !text.is_empty() && !is_off(text.as_bytes()))
    }

    /// A field that is on or off; `None` if it is absent or empty. Unlike a flag, it rejects a misspelled value.
    pub(crate) fn switch(&self, name: &str) -> Result<Option<bool>> {
        match self.text(name).unwrap_or_default().as_bytes() {
            b"" => Ok(None),
            text if is_on(text) || is_off(text) => Ok(Some(is_on(text))),
            _ => Err(Error::invalid(format!("`{name}` is true or false"))),
        }
    }

    /// A field's number; `None` if the field is absent or empty.
    pub(crate) fn number(&self, name: &str) -> Result<Option<u64>> {
        let text = self.text(name).filter(|text| !text.is_empty());
        let bad = || Error::invalid(format!("`{name}` is a whole number, 0 or more"));
        text.map(|text| parse_whole(text).ok_or_else(bad)).transpose()
    }

    /// A field's number as a limit. An empty field is 0, which removes the limit.
    pub(crate) fn limit(&self, name: &str) -> Result<Option<u64>> {
        let emptied = self.text(name).filter(|text| text.is_empty()).map(|_| 0);
        Ok(self.number(name)?.or(emptied))
    }
}

/// Refuses a body that is not a form, such as JSON that curl declares as a form by default. Parsed as a form
/// it would have none of the fields, and a bucket would be created without its keys.
fn check_form(head: &RequestHead, body: &[u8]) -> Result<()> {
    let first = body.iter().find(|byte| !byte.is_ascii_whitespace());
    if body.is_empty() || (head.is_form() && !matches!(first, Some(b'{' | b'['))) {
        // A line break would become part of the next field's name, and that field would be ignored.
        return match body.contains(&b'\n') {
            true => Err(Error::invalid("a form is one line: a line break in a value is `%0A`")),
            false => Ok(()),
        };
    }
    Err(Error::invalid(
        "the body is not a form: send JSON with `Content-Type: application/json`, or a form with \
         `Content-Type: application/x-www-form-urlencoded`",
    ))
}

fn from_json(body: &[u8]) -> Result<Fields> {
    let fields: BTreeMap<String, Value> = serde_json::from_slice(body).map_err(|e| {
        // serde's message can quote the body, which may contain a key: only the place is reported.
        let (line, column) = (e.line(), e.column());
        Error::invalid(format!("the body is not a JSON object (line {line}, column {column})"))
    })?;
    let (mut texts, mut nested) = (BTreeMap::new(), Vec::new());
    for (name, value) in fields {
        let text = match value {
            // A variable that is not set must not widen a token.
            Value::Null if name == "prefix" => {
                return Err(Error::invalid(
                    "`prefix` is null: name the keys, or leave it out for all keys",
                ));
            }
            Value::Null => String::new(),
            Value::String(text) => text,
            Value::Number(number) => number.to_string(),
            // It would become the key "false", which anybody can guess.
            Value::Bool(_)
                if ["secret_key", "write_key", "read_key", "signing_key"]
                    .contains(&name.as_str()) =>
            {
                return Err(Error::invalid(format!("`{name}` is a text: leave it out for no key")));
            }
            Value::Bool(flag) => flag.to_string(),
            // A list of words is the same as their text with commas.
            Value::Array(words) if name == "permissions" && words.iter().all(Value::is_string) => {
                let words: Vec<_> = words.iter().filter_map(Value::as_str).collect();
                words.join(",")
            }
            Value::Array(_) | Value::Object(_) => {
                nested.push(name);
                continue;
            }
        };
        texts.insert(name, text);
    }
    Ok(Fields { texts, nested })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::head::Origin;

    fn parsed(content_type: &str, body: &'static str) -> Result<Fields> {
        let request =
            http::Request::post("/").header("content-type", content_type).body(()).unwrap();
        let head = RequestHead::new(request.into_parts().0, Origin::default());
        Fields::parse(&head, &Bytes::from_static(body.as_bytes()))
    }

    #[test]
    fn a_form_and_json_give_the_same_fields() {
        let form = parsed("application/x-www-form-urlencoded", "a=x+y&n=7&f=true&e=").unwrap();
        let json = r#"{"a":"x y","n":7,"f":true,"e":null,"o":{}}"#;
        let json = parsed("application/json; charset=utf-8", json).unwrap();
        assert_eq!(form.texts, json.texts);
        assert_eq!((form.text("a"), form.number("n").unwrap()), (Some("x y"), Some(7)));
        assert!(form.flag("f") && !form.flag("e") && !form.flag("absent"));
        assert_eq!((form.number("e").unwrap(), form.number("absent").unwrap()), (None, None));
        assert_eq!((form.limit("e").unwrap(), form.limit("absent").unwrap()), (Some(0), None));
        assert!(form.number("a").is_err() && form.limit("a").is_err());
        let words = parsed("application/json", r#"{"permissions":["read","write"]}"#).unwrap();
        assert_eq!(words.text("permissions"), Some("read,write"));
    }

    #[test]
    fn a_file_around_the_fields_does_not_change_them() {
        let form = "application/x-www-form-urlencoded";
        for (content_type, body) in [
            (form, "\u{feff}id=b&secret_key=s\r\n"),
            (form, "secret_key=s&id=b\n"),
            ("application/json", "\u{feff}{\"id\":\"b\",\"secret_key\":\"s\"}\n"),
        ] {
            let fields = parsed(content_type, body).unwrap();
            assert_eq!((fields.text("id"), fields.text("secret_key")), (Some("b"), Some("s")));
        }
        assert!(parsed(form, "id=b&\nsecret_key=s").is_err(), "the key would be ignored");
        let numbers = parsed("application/json", r#"{"a":60.0,"b":1e3,"c":1.5}"#).unwrap();
        assert_eq!(
            (numbers.number("a").unwrap(), numbers.number("b").unwrap()),
            (Some(60), Some(1000))
        );
        assert!(numbers.number("c").is_err());
        let flags = parsed(form, "a=False&b=OFF&c=True").unwrap();
        assert!(!flags.flag("a") && !flags.flag("b") && flags.flag("c"));
    }

    #[test]
    fn a_body_that_is_neither_form_nor_json_is_refused() {
        let form = "application/x-www-form-urlencoded";
        let json = r#"{"id":"b","secret_key":"s"}"#;
        for (content_type, body) in [
            (form, json),
            (form, " \n[1]"),
            ("", json),
            ("", "id=b"),
            ("text/plain", "id=b"),
            ("multipart/form-data; boundary=x", "--x\r\n"),
        ] {
            let error = parsed(content_type, body).err().unwrap().to_string();
            assert!(error.contains("`Content-Type: application/json`"), "{content_type}: {error}");
        }
        for content_type in ["", form, "text/plain", "multipart/form-data; boundary=x"] {
            assert!(parsed(content_type, "").unwrap().texts.is_empty(), "{content_type}");
        }
        for body in ["", "[1]", "1", "{"] {
            assert!(parsed("application/json", body).is_err(), "{body}");
        }
    }
}
