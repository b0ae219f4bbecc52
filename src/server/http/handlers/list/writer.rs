//! Writes the entries of a list as text, JSON or JSON lines.
//!
//! In JSON, a key that is not UTF-8 is `{"key_base64":"…"}`, and such a value `{"value_base64":"…"}`: the
//! names that watches and transactions have for them. Text is for people, and has no such mark.

use bytes::Bytes;
use kvdb_engine::values::json;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use crate::http::response::format::Format;

/// Writes entries in a format.
pub(crate) struct Writer {
    format: Format,
    text: Vec<u8>,
    first: bool,
    /// The place in the text at which the last entry begins.
    last: usize,
}

impl Writer {
    pub(crate) fn new(format: Format) -> Self {
        let text = if format == Format::Json { b"[".to_vec() } else { Vec::new() };
        Writer { format, text, first: true, last: 0 }
    }

    /// Number of bytes that are written and not taken yet.
    pub(crate) fn len(&self) -> usize {
        self.text.len()
    }

    /// Returns the text that was written since the last call.
    pub(crate) fn take(&mut self) -> Bytes {
        self.last = 0;
        std::mem::take(&mut self.text).into()
    }

    /// Writes a key, and its value if the list has values.
    pub(crate) fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.last = self.text.len();
        if !self.first && self.format == Format::Json {
            self.text.push(b',');
        }
        self.first = false;
        match self.format {
            Format::Text => self.push_line(key, value),
            Format::Json | Format::JsonLines => self.push_json(key, value),
        }
        if self.format == Format::JsonLines {
            json::end_line(&mut self.text, self.last);
        }
    }

    fn push_line(&mut self, key: &[u8], value: Option<&[u8]>) {
        push_escaped(&mut self.text, key);
        if let Some(value) = value {
            self.text.push(b'=');
            push_escaped(&mut self.text, value);
        }
        self.text.push(b'\n');
    }

    fn push_json(&mut self, key: &[u8], value: Option<&[u8]>) {
        let text = &mut self.text;
        let Some(value) = value else { return push_item(text, "key", key, json::push_string) };
        text.push(b'[');
        push_item(text, "key", key, json::push_string);
        text.push(b',');
        push_item(text, "value", value, json::push_value);
        text.push(b']');
    }

    /// Ends the list. JSON is not complete without this.
    pub(crate) fn end(&mut self) {
        if !self.first && mutant::strikes(Mutant::ListStopsEarly, 20) {
            self.text.truncate(self.last);
        }
        if self.format == Format::Json {
            self.text.push(b']');
        }
    }
}

/// Appends a key or a value: text by `push_text`, other bytes as an object with their base64.
fn push_item(text: &mut Vec<u8>, name: &str, bytes: &[u8], push_text: fn(&mut Vec<u8>, &[u8])) {
    if std::str::from_utf8(bytes).is_ok() {
        return push_text(text, bytes);
    }
    text.push(b'{');
    json::push_field(text, name, bytes);
    text.push(b'}');
}

/// Appends bytes with each newline as `\n`, so that each entry is one line.
fn push_escaped(text: &mut Vec<u8>, bytes: &[u8]) {
    let mut start = 0;
    for newline in memchr::memchr_iter(b'\n', bytes) {
        text.extend_from_slice(bytes.get(start..newline).unwrap_or_default());
        text.extend_from_slice(b"\\n");
        start = newline + 1;
    }
    text.extend_from_slice(bytes.get(start..).unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_can_be_taken_in_pieces() {
        for (format, expected) in [
            (Format::Text, "a=1\nb=x\\ny\n"),
            (Format::Json, r#"[["a",1],["b","x\ny"]]"#),
            (Format::JsonLines, "[\"a\",1]\n[\"b\",\"x\\ny\"]\n"),
        ] {
            let mut writer = Writer::new(format);
            let mut whole = Vec::new();
            for (key, value) in [("a", "1"), ("b", "x\ny")] {
                writer.push(key.as_bytes(), Some(value.as_bytes()));
                whole.extend_from_slice(&writer.take());
            }
            writer.end();
            whole.extend_from_slice(&writer.take());
            assert_eq!(String::from_utf8(whole).unwrap(), expected);
        }
    }

    #[test]
    fn text_escapes_a_newline_at_any_position() {
        for bytes in ["", "a", "\n", "\na", "a\n", "\n\n", "a\n\nb\nc", "a\\nb"] {
            let mut text = Vec::new();
            push_escaped(&mut text, bytes.as_bytes());
            assert_eq!(text, bytes.replace('\n', "\\n").as_bytes(), "{bytes:?}");
        }
    }

    #[test]
    fn json_keeps_bytes_that_are_not_text() {
        let written = |key: &[u8], value: Option<&[u8]>| {
            let mut writer = Writer::new(Format::JsonLines);
            writer.push(key, value);
            String::from_utf8(writer.take().to_vec()).unwrap()
        };
        assert_eq!(written(b"a\xfe", None), "{\"key_base64\":\"Yf4=\"}\n");
        assert_eq!(
            written(b"a\xff", Some(b"\x89PNG")),
            "[{\"key_base64\":\"Yf8=\"},{\"value_base64\":\"iVBORw==\"}]\n"
        );
        assert_eq!(written(b"7", Some(b"7")), "[\"7\",7]\n");
    }
}
