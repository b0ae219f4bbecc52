//! The values of the rows of keys and scripts.

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use super::limits::CONTENT_TYPE_BYTES_MAX;
use crate::encoding;
use crate::error::{Error, Result};

/// The value of a key's row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The key's version: the bucket's revision after the last write of the key.
    pub version: u64,
    /// The time at which the key expires, in milliseconds since 1970.
    pub expires_at: Option<u64>,
    /// The content type that the writer gave; `text/plain` if none.
    pub content_type: Option<String>,
    pub value: Bytes,
}

/// A [`Record`] that borrows from the encoded row.
#[derive(Serialize, Deserialize)]
struct BorrowedRecord<'r> {
    version: u64,
    expires_at: Option<u64>,
    #[serde(borrow)]
    content_type: Option<&'r str>,
    #[serde(serialize_with = "as_bytes")]
    value: &'r [u8],
}

impl<'r> BorrowedRecord<'r> {
    fn decode(row: &'r [u8]) -> Result<Self> {
        encoding::decode_borrowed("record", row)
    }
}

/// Writes a slice at once. serde would otherwise write each byte by itself.
fn as_bytes<S: serde::Serializer>(bytes: &[u8], to: S) -> std::result::Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

impl Record {
    /// Encodes a record from borrowed parts.
    pub fn encode(
        version: u64,
        expires_at: Option<u64>,
        content_type: Option<&str>,
        value: &[u8],
    ) -> Result<Bytes> {
        encoding::encode_shared(&BorrowedRecord { version, expires_at, content_type, value })
    }

    /// Decodes a key's row. The value shares the row's memory and is not copied.
    pub fn decode(row: &Bytes) -> Result<Self> {
        Record::from_row(row.clone())
    }

    /// The same for a row that the caller no longer needs.
    pub fn from_row(mut row: Bytes) -> Result<Self> {
        let BorrowedRecord { version, expires_at, content_type, value } =
            BorrowedRecord::decode(&row)?;
        let content_type = content_type.map(str::to_owned);
        let (start, length) = (value.as_ptr().addr() - row.as_ptr().addr(), value.len());
        row.advance(start);
        row.truncate(length);
        Ok(Record { version, expires_at, content_type, value: row })
    }

    /// Decodes only the expiry time of a key's row.
    pub fn expires_at(row: &[u8]) -> Result<Option<u64>> {
        Ok(BorrowedRecord::decode(row)?.expires_at)
    }
}

/// Checks the content type of a value.
pub fn checked_content_type(content_type: Option<&str>) -> Result<Option<String>> {
    match content_type {
        Some(long) if long.len() > CONTENT_TYPE_BYTES_MAX => {
            Err(Error::TooLarge { limit: "a content type", max: CONTENT_TYPE_BYTES_MAX as u64 })
        }
        other => Ok(other.map(str::to_owned)),
    }
}

/// Returns true if a text can be sent as a `Content-Type`.
pub fn is_media_type(text: &str) -> bool {
    text.len() <= CONTENT_TYPE_BYTES_MAX
        && text.contains('/')
        && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

/// The value of a script's row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// The bucket's revision after the upload.
    pub version: u64,
    /// The SHA-256 of the source: the key of the cache of compiled scripts.
    pub sha256: [u8; 32],
    /// The Luau source.
    pub source: String,
    /// How calls run it.
    pub mode: ScriptMode,
}

/// How calls run a script. Each version has its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptMode {
    /// The script may not write, and every node runs it.
    pub readonly: bool,
    /// The script may access the whole bucket, whoever calls it: the script itself is the access control.
    /// Otherwise it may do what its caller may do.
    pub as_owner: bool,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn records_decode_in_place(
            version: u64, expires_at: Option<u64>, content_type: Option<String>, value: Vec<u8>, bit: usize,
        ) {
            let record = Record { version, expires_at, content_type, value: value.into() };
            let mut row = encoding::encode(&record).unwrap();
            let read = Record::decode(&row.clone().into()).unwrap();
            prop_assert_eq!(&read, &encoding::decode::<Record>("record", &row).unwrap());
            prop_assert_eq!(read, record);
            prop_assert_eq!(Record::expires_at(&row).unwrap(), expires_at);
            let bit = bit % (row.len() * 8);
            row[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(Record::expires_at(&row).is_err());
            prop_assert!(Record::decode(&row.into()).is_err());
        }
    }
}
