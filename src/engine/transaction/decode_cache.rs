//! Keeps decoded rows that nearly every call of a bucket reads: its policy, its catalog of indexes and its scripts.
//!
//! Each transaction still reads the bytes of the row, in the state that it runs on. The cache only maps bytes to the value that
//! they encode, so an entry is never out of date. Bytes are recognized by their address, because the cache of rows gives the
//! same memory to all readers. An entry keeps that memory alive, so no other row can get its address.

use std::any::Any;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::DECODED_ROW_BYTES_MAX;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use serde::de::DeserializeOwned;

/// Maximum size of all rows and their values, for the whole process.
const BYTES_MAX: u64 = 16 << 20;
/// The low estimate keeps the cache in few shards, so that the largest row fits.
const ENTRIES_EXPECTED: usize = 128;
/// Memory of an entry besides its row and its value.
const ENTRY_BYTES: usize = 1024;

/// The address and the length of a row.
type Address = (usize, usize);
type Entry = (Bytes, Arc<dyn Any + Send + Sync>);

#[derive(Clone)]
struct BySize;

impl Weighter<Address, Entry> for BySize {
    fn weight(&self, (_, length): &Address, _: &Entry) -> u64 {
        (2 * length + ENTRY_BYTES) as u64
    }
}

static DECODED: LazyLock<Cache<Address, Entry, BySize>> =
    LazyLock::new(|| Cache::with_weighter(ENTRIES_EXPECTED, BYTES_MAX, BySize));

/// Decodes a row, or finds its value in the cache. `what` names the row in an error.
pub(crate) fn decode<T: DeserializeOwned + Send + Sync + 'static>(
    what: &'static str,
    row: Bytes,
) -> Result<Arc<T>> {
    decode_with(row, |row| encoding::decode(what, row))
}

/// The same for a type with several layouts.
pub(crate) fn decode_with<T: Send + Sync + 'static>(
    row: Bytes,
    decode: impl FnOnce(&[u8]) -> Result<T>,
) -> Result<Arc<T>> {
    let place = (row.as_ptr().addr(), row.len());
    if let Some(value) = DECODED.get(&place).and_then(|(_, value)| value.downcast().ok()) {
        return Ok(value);
    }
    let value: Arc<T> = Arc::new(decode(&row)?);
    if row.len() <= DECODED_ROW_BYTES_MAX {
        DECODED.insert(place, (row, Arc::<T>::clone(&value)));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(text: &str) -> Bytes {
        encoding::encode(&text).unwrap().into()
    }

    fn is_decoded_once(row: &Bytes) -> bool {
        let [first, second] = [(); 2].map(|()| decode::<String>("test", row.clone()).unwrap());
        Arc::ptr_eq(&first, &second)
    }

    #[test]
    fn a_row_is_decoded_once_unless_it_is_large() {
        assert!(is_decoded_once(&row("a")));
        assert!(!is_decoded_once(&row(&"a".repeat(DECODED_ROW_BYTES_MAX))));
        assert!(decode::<String>("test", Bytes::from_static(b"damaged")).is_err());
    }

    #[test]
    fn rows_that_come_and_go_are_never_confused_and_the_cache_is_bounded() {
        for text in (0..20_000).map(|number| format!("{number:0100}")) {
            assert_eq!(*decode::<String>("test", row(&text)).unwrap(), text);
        }
        assert!(DECODED.weight() <= BYTES_MAX);
    }
}
