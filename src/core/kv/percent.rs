//! The characters that URLs escape.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// The characters that a value in a URL or a form escapes: all but the unreserved ones.
pub(super) const URL_ESCAPED: AsciiSet =
    NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Returns true for a character that [`URL_ESCAPED`] leaves alone.
pub(super) fn is_unreserved(byte: u8) -> bool {
    percent_encode(&[byte], &URL_ESCAPED).next().is_some_and(|text| text.len() == 1)
}
