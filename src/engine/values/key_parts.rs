//! The parts of the keys that `kvdb.key` and `kvdb load` build. They are joined with `:`.

use kvdb_rows::kv::limits::KEY_BYTES_MAX;

/// The digits of the largest int64.
const DIGITS: usize = 19;

/// Appends a number, so that it sorts by value. Padding with `format!` would take most of the function's time.
pub fn push_digits(key: &mut Vec<u8>, mut int: u64) {
    let mut digits = [b'0'; DIGITS];
    for digit in digits.iter_mut().rev() {
        *digit += (int % 10) as u8;
        int /= 10;
        if int == 0 {
            break;
        }
    }
    key.extend_from_slice(&digits);
}

/// Appends a text, so that it is taken neither for two parts nor for a number.
pub fn push_text(key: &mut Vec<u8>, text: &[u8]) {
    let looks_like_integer = is_integer(text);
    for (index, &byte) in text.iter().take(KEY_BYTES_MAX + 1).enumerate() {
        if matches!(byte, b'%' | b':') || (looks_like_integer && index == 0) {
            key.extend_from_slice(format!("%{byte:02X}").as_bytes());
        } else {
            key.push(byte);
        }
    }
}

/// Returns true if a part has the form of a number.
pub fn is_integer(part: &[u8]) -> bool {
    part.len() == DIGITS && part.iter().all(u8::is_ascii_digit)
}
