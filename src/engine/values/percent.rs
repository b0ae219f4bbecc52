//! The characters that URLs escape, and the normal form of a path.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// The characters that a value in a URL or a form escapes: all but the unreserved ones.
pub(crate) const URL_ESCAPED: AsciiSet =
    NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Returns true for a character that [`URL_ESCAPED`] leaves alone.
pub(crate) fn is_unreserved(byte: u8) -> bool {
    percent_encode(&[byte], &URL_ESCAPED).next().is_some_and(|text| text.len() == 1)
}

/// Gives a path the one spelling that guards, routes and settings compare (RFC 3986, 6.2.2). Letters, digits and `-._~` are
/// decoded, and other escapes get capitals. Bytes outside of ASCII are escaped, and so is a `%` that begins no escape:
/// otherwise decoding twice could form a new one.
pub fn normalize_path(path: &str) -> Cow<'_, str> {
    if path.is_ascii() && !path.contains('%') {
        return path.into();
    }
    let (mut normal, mut rest) = (String::with_capacity(path.len()), path.as_bytes());
    while let Some((&first, after)) = rest.split_first() {
        let mut byte = [first];
        let digits = after.get(..2).filter(|_| first == b'%');
        let is_escape =
            digits.is_some_and(|digits| hex::decode_to_slice(digits, &mut byte).is_ok());
        let ([byte], is_plain) = (byte, first.is_ascii() && first != b'%');
        match is_plain || is_unreserved(byte) {
            true => normal.push(char::from(byte)),
            false => normal += percent_encoding::percent_encode_byte(byte),
        }
        rest = after.get(if is_escape { 2 } else { 0 }..).unwrap_or_default();
    }
    normal.into()
}
