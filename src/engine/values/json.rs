//! Keys and values as JSON text. A value that is a number is written without quotes and keeps all its digits.

use std::borrow::Cow;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::value::RawValue;

use super::number::Number;

/// Appends a JSON string. Bytes that are not UTF-8 become U+FFFD, because JSON cannot represent them.
pub fn push_string(text: &mut Vec<u8>, bytes: &[u8]) {
    // `from_utf8` is several times faster than the lossy conversion.
    let string = str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::from);
    serde_json::to_writer(text, &string).expect("a vector takes any string");
}

/// Appends a value: a number unchanged, anything else as a string.
pub fn push_value(text: &mut Vec<u8>, value: &[u8]) {
    if is_number(value) {
        text.extend_from_slice(value);
    } else {
        push_string(text, value);
    }
}

/// Returns the fields `value` and `value_base64` for a value: the second is set if it is not UTF-8.
pub fn value_fields(value: &[u8]) -> (Option<Box<RawValue>>, Option<String>) {
    match std::str::from_utf8(value) {
        Ok(number) if is_number(value) => (RawValue::from_string(number.to_owned()).ok(), None),
        Ok(text) => (serde_json::value::to_raw_value(text).ok(), None),
        Err(_) => (None, Some(BASE64_STANDARD.encode(value))),
    }
}

/// Appends `"NAME":VALUE`, or `"NAME_base64":"…"` if the bytes are not UTF-8, so that no byte is lost.
pub fn push_field(text: &mut Vec<u8>, name: &str, value: &[u8]) {
    if std::str::from_utf8(value).is_ok() {
        push_string(text, name.as_bytes());
        text.push(b':');
        return push_value(text, value);
    }
    push_string(text, format!("{name}_base64").as_bytes());
    text.push(b':');
    push_string(text, BASE64_STANDARD.encode(value).as_bytes());
}

/// Like `serde_json::from_slice`, but validates UTF-8 once instead of once per string.
pub fn parse<'a, T: serde::Deserialize<'a>>(text: &'a [u8]) -> serde_json::Result<T> {
    std::str::from_utf8(text).map_or_else(|_| serde_json::from_slice(text), serde_json::from_str)
}

/// Removes the blanks between the tokens of valid JSON. Numbers keep their spelling, which `serde_json::Value` would lose.
pub fn without_blanks(json: &str) -> String {
    let (mut text, mut kept, mut at) = (String::with_capacity(json.len()), 0, 0);
    let bytes = json.as_bytes();
    while let Some(byte) = bytes.get(at) {
        at += 1;
        if *byte == b'"' {
            while let Some(found) =
                bytes.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest))
            {
                let is_escape = bytes.get(at + found) == Some(&b'\\');
                at += found + 1 + usize::from(is_escape);
                if !is_escape {
                    break;
                }
            }
        } else if byte.is_ascii_whitespace() {
            text.extend(json.get(kept..at - 1));
            kept = at;
        }
    }
    text.extend(json.get(kept..));
    text
}

/// Ends the line of JSON that begins at `start`. U+0085, U+2028 and U+2029 are escaped: some clients split lines there too.
pub fn end_line(text: &mut Vec<u8>, start: usize) {
    let line = text.get(start..).unwrap_or_default();
    if memchr::memchr2(0xc2, 0xe2, line).is_some()
        && let Ok(line) = std::str::from_utf8(line)
        && line.contains(['\u{85}', '\u{2028}', '\u{2029}'])
    {
        let escaped = line
            .replace('\u{85}', "\\u0085")
            .replace('\u{2028}', "\\u2028")
            .replace('\u{2029}', "\\u2029");
        text.truncate(start);
        text.extend_from_slice(escaped.as_bytes());
    }
    text.push(b'\n');
}

/// Returns true if a value is a [`Number`] that is also valid JSON, and so needs no quotes.
pub fn is_number(value: &[u8]) -> bool {
    let spelled = value.first().is_some_and(|byte| *byte == b'-' || byte.is_ascii_digit())
        && value.last().is_some_and(u8::is_ascii_digit)
        && serde_json::from_slice::<serde_json::Number>(value).is_ok();
    spelled && Number::parse(value).is_ok()
}

/// Splits a name in quotes from the beginning of a path.
pub fn quoted_name(text: &str) -> Option<(String, &str)> {
    let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
    let name = strings.next()?.ok()?;
    let (written, rest) = text.split_at_checked(strings.byte_offset())?;
    let is_whole = rest.is_empty() || rest.starts_with('.') || rest.trim_start().starts_with(',');
    (is_whole && written.starts_with('"') && !written.contains(char::is_control))
        .then_some((name, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(push: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut text = Vec::new();
        push(&mut text);
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn numbers_have_no_quotes_and_keep_all_digits() {
        for number in ["9007199254740993", "-1", "0.1", "1e300", "9223372036854775807"] {
            assert_eq!(shown(|text| push_value(text, number.as_bytes())), number);
        }
        for other in ["", "01", "+1", " 1", "1 ", ".5", "9223372036854775808", "nan", "a\"b"] {
            let quoted = serde_json::Value::from(other).to_string();
            assert_eq!(shown(|text| push_value(text, other.as_bytes())), quoted);
        }
    }

    #[test]
    fn numbers_are_valid_json() {
        for number in
            ["0", "-1", "42", "1.5", "-0.5", "1e300", "9223372036854775807", "9007199254740993"]
        {
            assert!(is_number(number.as_bytes()), "{number}");
        }
        for other in [
            "",
            "+1",
            "007",
            ".5",
            "1.",
            " 1",
            "1 ",
            "nan",
            "0x1",
            "1e999",
            "true",
            "-",
            "9223372036854775808",
        ] {
            assert!(!is_number(other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn bytes_that_are_not_text_become_base64() {
        assert_eq!(shown(|text| push_field(text, "value", b"a")), r#""value":"a""#);
        assert_eq!(shown(|text| push_field(text, "value", b"7")), r#""value":7"#);
        assert_eq!(shown(|text| push_field(text, "value", b"\xff")), r#""value_base64":"/w==""#);
    }
}
