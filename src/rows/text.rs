//! Text as editors and shells save it.

use std::borrow::Cow;

/// Some editors write this at the start of a file.
pub const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Returns UTF-8 text behind its byte order mark, if it has one.
pub fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(text)
}

/// Decodes a file: UTF-8, or the encoding that its byte order mark names. Returns `None` if it is not text.
pub fn decode(file: &[u8]) -> Option<Cow<'_, str>> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(file);
    (!has_errors && !text.contains('\0')).then_some(text)
}

/// The message for a file that [`decode`] rejects.
pub const NOT_TEXT: &str = "the file is not UTF-8: save it with that encoding";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_decoded_by_its_mark_or_rejected() {
        let (text, marked) = ("grüße\r\n", "\u{feff}grüße\r\n");
        let little =
            |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for file in [text.into(), marked.into(), little(marked), big] {
            assert_eq!(decode(&file).as_deref(), Some(text), "{file:?}");
        }
        for file in [little("abc"), b"gr\xfc\xdfe".to_vec(), b"\xff\xfea".to_vec()] {
            assert_eq!(decode(&file), None, "{file:?}");
        }
    }
}
