//! The binary encoding of everything that KVdb stores or sends to peers. Only this module knows it.
//!
//! `format version (1 byte) ‖ bincode 2 standard configuration ‖ CRC-32 (4 bytes, little endian)`. The
//! checksum covers version and payload. A decoder reads exactly one value and refuses bytes after it: they
//! would mean that writer and reader disagree about the type. [`MAX_BYTES`] bounds all lengths inside, so
//! that hostile input cannot make the decoder reserve memory for bytes that it does not contain.
//!
//! bincode is unmaintained (RUSTSEC-2025-0141). No other module names it, so that replacing it changes one
//! file. Enum variants are numbered by position: never reorder them.

use std::cell::{Cell, RefCell};

use bincode::config::{Configuration, Limit, LittleEndian, Varint, standard};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::error::{Error, Result};

/// The format version, the first byte of every encoded value.
pub const FORMAT: u8 = 3;
/// Maximum length of an encoded value, in bytes: well above the largest transaction.
pub const MAX_BYTES: usize = 64 << 20;

const CONFIG: Configuration<LittleEndian, Varint, Limit<MAX_BYTES>> =
    standard().with_limit::<MAX_BYTES>();
const CHECKSUM_BYTES: usize = 4;
/// Bytes of the length in front of a value.
pub const LENGTH_BYTES: usize = 4;
/// Maximum size of the buffer that a thread keeps for encoding, in bytes.
const SCRATCH_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// The input of [`decode_shared`] while it runs.
    static INPUT: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
    /// A buffer to encode into. A value leaves it as a vector of its exact length: most values are small, and
    /// growing a new vector would be most of their cost.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Encodes a value. Fails only if it is larger than [`MAX_BYTES`].
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    encode_as(FORMAT, value)
}

/// Encodes a value whose type has a layout number of its own, in the place of [`FORMAT`].
pub fn encode_as<T: Serialize>(layout: u8, value: &T) -> Result<Vec<u8>> {
    encode_between(&[], layout, value, &[])
}

/// Encodes the first field of a struct in front of the other fields, as [`decode_first`] returned them.
pub fn encode_first<T: Serialize>(first: &T, rest: &[u8]) -> Result<Vec<u8>> {
    encode_between(&[], FORMAT, first, rest)
}

/// Encodes a value, with its length in front of it as four bytes, little endian.
pub fn encode_with_length<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    let mut bytes = encode_between(&[0; LENGTH_BYTES], FORMAT, value, &[])?;
    let length = u32::try_from(bytes.len() - LENGTH_BYTES)
        .map_err(|_| Error::TooLarge { limit: "encoded value", max: MAX_BYTES as u64 })?;
    bytes.iter_mut().zip(length.to_le_bytes()).for_each(|(byte, of_length)| *byte = of_length);
    Ok(bytes)
}

/// Encodes a value between other bytes. Those after it are part of the encoding.
fn encode_between<T: Serialize>(
    before: &[u8],
    layout: u8,
    value: &T,
    after: &[u8],
) -> Result<Vec<u8>> {
    encode_with((before, layout), value, after, <[u8]>::to_vec)
}

/// Encodes a value whose bytes will be cloned.
pub fn encode_shared<T: Serialize>(value: &T) -> Result<Bytes> {
    encode_with((&[], FORMAT), value, &[], shared_copy)
}

fn encode_with<T: Serialize, B: From<Vec<u8>>>(
    (before, layout): (&[u8], u8),
    value: &T,
    after: &[u8],
    copy: fn(&[u8]) -> B,
) -> Result<B> {
    // The buffer is taken, not borrowed, because encoding a value may encode another one inside.
    let mut bytes = SCRATCH.take();
    bytes.clear();
    bytes.extend_from_slice(before);
    bytes.push(layout);
    bincode::serde::encode_into_std_write(value, &mut bytes, CONFIG)
        .map_err(|e| Error::Internal(format!("encoding: {e}")))?;
    bytes.extend_from_slice(after);
    if bytes.len() > MAX_BYTES {
        return Err(Error::TooLarge { limit: "encoded value", max: MAX_BYTES as u64 });
    }
    let checksum = crc32fast::hash(bytes.get(before.len()..).unwrap_or_default());
    bytes.extend_from_slice(&checksum.to_le_bytes());
    if bytes.capacity() > SCRATCH_BYTES_MAX {
        return Ok(bytes.into());
    }
    let encoded = copy(&bytes);
    SCRATCH.set(bytes);
    Ok(encoded)
}

/// Decodes a value. `what` names it in an error.
pub fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T> {
    decode_borrowed(what, bytes)
}

/// Decodes only the first field of a struct, and returns the encoded others with it.
pub fn decode_first<'b, T: DeserializeOwned>(
    what: &'static str,
    bytes: &'b [u8],
) -> Result<(T, &'b [u8])> {
    let body = verify(what, FORMAT, bytes)?;
    let (first, read) = bincode::serde::borrow_decode_from_slice(body, CONFIG)
        .map_err(|e| Error::corrupt(what, e))?;
    Ok((first, body.get(read..).unwrap_or_default()))
}

/// Encodes a value with fields that a later layout has added. Without those, it keeps the shorter layout.
pub fn encode_extended<T: Serialize, E: Serialize>(
    layout: u8,
    value: &T,
    added: Option<E>,
) -> Result<Vec<u8>> {
    added.map_or_else(|| encode(value), |added| encode_as(layout, &(value, added)))
}

/// The inverse of [`encode_extended`].
pub fn decode_extended<T: DeserializeOwned, E: DeserializeOwned>(
    what: &'static str,
    extended: u8,
    bytes: &[u8],
) -> Result<(T, Option<E>)> {
    match layout(bytes) == Some(extended) {
        true => decode_as(what, extended, bytes).map(|(value, added)| (value, Some(added))),
        false => decode(what, bytes).map(|value| (value, None)),
    }
}

/// Decodes a value of a type with this layout number.
pub fn decode_as<T: DeserializeOwned>(what: &'static str, layout: u8, bytes: &[u8]) -> Result<T> {
    decode_body(what, verify(what, layout, bytes)?)
}

/// The number of the layout that a value was encoded with.
pub fn layout(bytes: &[u8]) -> Option<u8> {
    bytes.first().copied()
}

/// Decodes a value that borrows its strings and byte fields from the input.
pub fn decode_borrowed<'b, T: Deserialize<'b>>(what: &'static str, bytes: &'b [u8]) -> Result<T> {
    decode_body(what, verify(what, FORMAT, bytes)?)
}

fn decode_body<'b, T: Deserialize<'b>>(what: &'static str, body: &'b [u8]) -> Result<T> {
    let (value, read) = bincode::serde::borrow_decode_from_slice(body, CONFIG)
        .map_err(|e| Error::corrupt(what, e))?;
    if read != body.len() {
        return Err(Error::corrupt(what, format!("{} bytes after the value", body.len() - read)));
    }
    Ok(value)
}

/// Decodes a value whose marked fields are slices of the input. Each of them keeps the whole input in memory.
pub fn decode_shared<T: DeserializeOwned>(what: &'static str, bytes: &Bytes) -> Result<T> {
    INPUT.set(bytes.clone());
    let value = decode(what, bytes);
    INPUT.take();
    value
}

/// A byte field that can share the memory of the input.
struct SharedBytes(Bytes);

/// Deserializes a byte field into memory of its own, for `deserialize_with`. The library would first fill that memory with
/// zeros.
pub fn copied_bytes<'d, D: Deserializer<'d>>(
    deserializer: D,
) -> std::result::Result<Bytes, D::Error> {
    <&[u8]>::deserialize(deserializer).map(Bytes::copy_from_slice)
}

/// Deserializes an optional byte field: for serde's attribute `deserialize_with`. The field shares the memory
/// of the input of [`decode_shared`]; other functions copy it.
pub fn shared_bytes<'d, D: Deserializer<'d>>(
    deserializer: D,
) -> std::result::Result<Option<Bytes>, D::Error> {
    Ok(Option::<SharedBytes>::deserialize(deserializer)?.map(|SharedBytes(bytes)| bytes))
}

impl<'d> Deserialize<'d> for SharedBytes {
    fn deserialize<D: Deserializer<'d>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let bytes = <&[u8]>::deserialize(deserializer)?;
        Ok(SharedBytes(INPUT.with_borrow(|input| share_or_copy(input, bytes))))
    }
}

/// Copies bytes that will be cloned. `Bytes` allocates a reference count at its first clone; here short ones share one
/// allocation with theirs.
pub fn shared_copy(bytes: &[u8]) -> Bytes {
    let mut inline = [0; 56];
    let Some(start) = inline.get_mut(..bytes.len()) else { return Bytes::copy_from_slice(bytes) };
    start.copy_from_slice(bytes);
    let mut shared = Bytes::from_owner(inline);
    shared.truncate(bytes.len());
    shared
}

fn share_or_copy(input: &Bytes, bytes: &[u8]) -> Bytes {
    match input.as_ptr_range().contains(&bytes.as_ptr()) {
        true => input.slice_ref(bytes),
        false => Bytes::copy_from_slice(bytes),
    }
}

/// Checks the layout and the checksum, and returns the payload between them.
fn verify<'a>(what: &'static str, layout: u8, bytes: &'a [u8]) -> Result<&'a [u8]> {
    let (content, checksum) = bytes
        .split_last_chunk::<CHECKSUM_BYTES>()
        .ok_or_else(|| Error::corrupt(what, format!("{} bytes are too few", bytes.len())))?;
    if crc32fast::hash(content) != u32::from_le_bytes(*checksum) {
        return Err(Error::corrupt(what, "checksum does not match"));
    }
    match content.split_first() {
        Some((found, body)) if *found == layout => Ok(body),
        Some((found, _)) if *found > layout => Err(Error::corrupt(
            what,
            format!(
                "format {found} was written by a newer release, and is intact: upgrade the `kvdb` command"
            ),
        )),
        Some((found, _)) => {
            Err(Error::corrupt(what, format!("format {found}, this binary reads {layout}")))
        }
        None => Err(Error::corrupt(what, "no format version")),
    }
}

/// Decodes a field that [`decode_shared`] does not copy.
pub fn shared_name<'d, D: Deserializer<'d>>(
    deserializer: D,
) -> std::result::Result<Bytes, D::Error> {
    SharedBytes::deserialize(deserializer).map(|SharedBytes(bytes)| bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn round_trips(value: (u64, String, Option<Vec<u8>>)) {
            let bytes = encode(&value).unwrap();
            prop_assert_eq!(decode::<(u64, String, Option<Vec<u8>>)>("test", &bytes).unwrap(), value);
        }

        #[test]
        fn refuses_any_flipped_bit(value: Vec<u8>, bit: usize) {
            let mut bytes = encode(&value).unwrap();
            let bit = bit % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(decode::<Vec<u8>>("test", &bytes).is_err());
        }

        #[test]
        fn never_panics_on_garbage(bytes: Vec<u8>) {
            let _ = decode::<Vec<String>>("test", &bytes);
        }
    }

    #[derive(Serialize, Deserialize)]
    struct Parts {
        #[serde(deserialize_with = "shared_bytes")]
        large: Option<Bytes>,
        #[serde(deserialize_with = "shared_bytes")]
        small: Option<Bytes>,
        #[serde(deserialize_with = "shared_bytes")]
        none: Option<Bytes>,
    }

    #[test]
    fn fields_share_the_input_only_when_asked_to() {
        let parts = Parts { large: Some(vec![7; 100].into()), small: Some("s".into()), none: None };
        let bytes = Bytes::from(encode(&parts).unwrap());
        let is_within = |field: &Bytes| bytes.as_ptr_range().contains(&field.as_ptr());
        let decoded: Parts = decode_shared("test", &bytes).unwrap();
        let (large, small) = (decoded.large.unwrap(), decoded.small.unwrap());
        assert!(is_within(&large) && is_within(&small) && decoded.none.is_none());
        assert_eq!((&large[..], &small[..]), (&[7; 100][..], &b"s"[..]));
        let copied: Parts = decode("test", &bytes).unwrap();
        assert!(copied.large.is_some_and(|copy| copy == large && !is_within(&copy)));
    }

    #[test]
    fn refuses_trailing_bytes_and_other_versions() {
        let mut inner = vec![FORMAT, 7, 7];
        inner.extend(crc32fast::hash(&inner).to_le_bytes());
        assert!(decode::<u8>("test", &inner).unwrap_err().to_string().contains("1 bytes after"));
        let mut other = vec![FORMAT + 1, 7];
        other.extend(crc32fast::hash(&other).to_le_bytes());
        assert!(decode::<u8>("test", &other).unwrap_err().to_string().contains("format 4"));
    }

    mod ci {
        use super::*;

        proptest! {
            #[test]
            fn the_first_field_can_be_replaced_alone(old: Option<u64>, new: Option<u64>, rest: Vec<String>) {
                let bytes = encode(&(old, &rest)).unwrap();
                let (first, others) = decode_first::<Option<u64>>("test", &bytes).unwrap();
                prop_assert_eq!(first, old);
                prop_assert_eq!(encode_first(&new, others).unwrap(), encode(&(new, &rest)).unwrap());
            }
        }
    }
}
