//! Keys and values as fields of a JSON object: bytes that may or may not be text.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::ser::SerializeMap;
use serde_json::value::RawValue;

use crate::kv::json::is_number;

/// Adds `"NAME":"TEXT"`, or `"NAME_base64":"…"` if the bytes are not UTF-8.
pub(crate) fn add_text<M: SerializeMap>(
    object: &mut M,
    name: &str,
    bytes: &[u8],
) -> Result<(), M::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.serialize_entry(name, text),
        Err(_) => {
            let encoded = BASE64_STANDARD.encode(bytes);
            object.serialize_entry(&format!("{name}_base64"), &encoded)
        }
    }
}

/// Adds a value. A number is written without quotes, to the last digit as it is stored.
pub(crate) fn add_value<M: SerializeMap>(
    object: &mut M,
    name: &str,
    bytes: &[u8],
) -> Result<(), M::Error> {
    if is_number(bytes)
        && let Ok(number) = serde_json::from_slice::<&RawValue>(bytes)
    {
        return object.serialize_entry(name, number);
    }
    add_text(object, name, bytes)
}
