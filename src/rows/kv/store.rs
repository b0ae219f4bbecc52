//! The interface between the core and the place that holds its bytes: views to read, and stores to change.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::id::{BucketId, DIRECTORY};
use super::keyspace::{self, Row, Table};
use super::meta::{BucketMeta, Counts, row_digest};
use super::name::BucketName;
use crate::encoding;
use crate::error::{Error, Result};
use crate::version;

/// A key and its value, or the error that reading them met.
pub type Pair = Result<(Bytes, Bytes)>;

/// Reads single keys.
pub trait Get {
    /// The value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;
}

/// A point in time of a store: what it reads does not change.
pub trait View: Get {
    /// The pairs with `start <= key < end`, in byte order or in reverse. If the iterator meets damage, it
    /// yields the error; it never ends early as if the range were shorter.
    fn scan(&self, start: &[u8], end: &[u8], reverse: bool) -> Box<dyn Iterator<Item = Pair> + '_>;
}

/// A view that threads can share.
pub type SharedView = Arc<dyn View + Send + Sync>;

/// A store that commands are applied to. It reads its own changes.
pub trait Store: Get {
    /// Sets a key.
    fn put(&mut self, key: Vec<u8>, value: Bytes);
    /// Deletes a key, whether it exists or not.
    fn delete(&mut self, key: Vec<u8>);
    /// Deletes the keys with `start <= key < end`. None of them is read again.
    fn delete_range(&mut self, start: Vec<u8>, end: Vec<u8>);

    /// Sets or deletes a row of a bucket. A store can override this to spare the key's allocation.
    fn write(&mut self, bucket: BucketId, row: &Row, value: Option<Bytes>) {
        match value {
            Some(value) => self.put(row.encode(bucket), value),
            None => self.delete(row.encode(bucket)),
        }
    }

    /// Sets a row of a bucket, or deletes it if `value` is `None`; returns the old value.
    fn replace(&mut self, key: Vec<u8>, value: Option<Bytes>) -> Result<Option<Bytes>> {
        let old = self.get(&key)?;
        match value {
            Some(value) => self.put(key, value),
            None => self.delete(key),
        }
        Ok(old)
    }

    /// Reads a bucket's meta row. Every command reads and sets it, so a store may keep it decoded.
    fn meta(&self, bucket: BucketId) -> Result<Option<BucketMeta>> {
        meta(self, bucket)
    }

    /// Sets a bucket's meta row.
    fn put_meta(&mut self, bucket: BucketId, meta: BucketMeta) -> Result<()> {
        self.put(keyspace::meta_key(bucket), meta.encode()?.into());
        Ok(())
    }
}

/// Reads a bucket's meta row.
pub fn meta(view: &(impl Get + ?Sized), bucket: BucketId) -> Result<Option<BucketMeta>> {
    match view.get(&keyspace::meta_key(bucket))? {
        Some(bytes) => BucketMeta::decode(&bytes).map(Some),
        // The directory exists from the start, before its first command.
        None if bucket == DIRECTORY => Ok(Some(BucketMeta::default())),
        None => Ok(None),
    }
}

/// Reads the meta rows of all buckets, the directory first.
pub fn buckets(view: &(impl View + ?Sized)) -> Result<Vec<(BucketId, BucketMeta)>> {
    each_bucket(view).collect()
}

/// The digest of the meta rows of all buckets, in hex: equal states have the same.
pub fn digest(buckets: &[(BucketId, BucketMeta)]) -> Result<String> {
    Ok(format!("{:032x}", xxh3_128(&encoding::encode(&buckets)?)))
}

/// The earliest expiry time in a bucket, in milliseconds since 1970.
pub fn first_expiry(view: &(impl View + ?Sized), bucket: BucketId) -> Result<Option<u64>> {
    match rows(view, bucket, Table::Expiry, b"", None, false).next() {
        Some(pair) => Row::expiring(&pair?.0).map(|(at, _)| Some(at)),
        None => Ok(None),
    }
}

/// Iterates over the meta rows of all buckets, the directory first.
pub fn each_bucket(
    view: &(impl View + ?Sized),
) -> impl Iterator<Item = Result<(BucketId, BucketMeta)>> {
    let (start, end) = keyspace::meta_range();
    view.scan(&start, &end, false).map(|pair| {
        let (key, value) = pair?;
        Ok((keyspace::meta_bucket(&key)?, BucketMeta::decode(&value)?))
    })
}

/// Reads a row of a bucket.
pub fn row(view: &(impl Get + ?Sized), bucket: BucketId, row: &Row) -> Result<Option<Bytes>> {
    get_joined(view, &row.prefix(bucket), &row.name)
}

/// Reads the key that two parts make. A short one needs no allocation.
#[inline]
fn get_joined(view: &(impl Get + ?Sized), prefix: &[u8], name: &[u8]) -> Result<Option<Bytes>> {
    let mut buffer = [0; 128];
    let Some(key) = buffer.get_mut(..prefix.len() + name.len()) else {
        return view.get(&[prefix, name].concat());
    };
    let (start, rest) = key.split_at_mut(prefix.len());
    start.copy_from_slice(prefix);
    rest.copy_from_slice(name);
    view.get(key)
}

/// Looks up a bucket's number in the directory.
pub fn bucket_id(view: &(impl Get + ?Sized), name: &BucketName) -> Result<Option<BucketId>> {
    match named(view, DIRECTORY, Table::Bucket, name.as_str())? {
        Some(bytes) => encoding::decode("directory row", &bytes).map(Some),
        None => Ok(None),
    }
}

/// Reads the meta row of a bucket that does not serve clients. For any other, this costs one lookup.
pub fn unserved(
    view: &(impl Get + ?Sized),
    name: &BucketName,
) -> Result<Option<(BucketId, BucketMeta)>> {
    if named(view, DIRECTORY, Table::Unserved, name.as_str())?.is_none() {
        return Ok(None);
    }
    let Some(id) = bucket_id(view, name)? else { return Ok(None) };
    Ok(meta(view, id)?.map(|meta| (id, meta)))
}

/// The highest node id that was ever used; 0 if there is none.
pub fn last_node(view: &(impl View + ?Sized)) -> Result<u64> {
    let Some(row) = rows(view, DIRECTORY, Table::Node, &[], None, true).next() else {
        return Ok(0);
    };
    let (name, _) = row?;
    let id = name.as_ref().try_into().map(u64::from_be_bytes);
    id.map_err(|_| Error::corrupt("the row of a node", format!("{name:?}")))
}

/// The ids of all nodes that were ever members.
pub fn nodes(view: &(impl View + ?Sized)) -> Result<Vec<u64>> {
    let version = Row::cluster_version().name;
    let rows = rows(view, DIRECTORY, Table::Node, &[], None, false);
    let names = rows.map(|row| row.map(|(name, _)| name));
    let id = |name: Result<Bytes>| {
        let name = name?;
        let id = name.as_ref().try_into().map(u64::from_be_bytes);
        id.map_err(|_| Error::corrupt("the row of a node", format!("{name:?}")))
    };
    names.filter(|name| !name.as_ref().is_ok_and(|name| *name == version)).map(id).collect()
}

/// Reads the version that the cluster works by.
pub fn cluster_version(view: &(impl Get + ?Sized)) -> Result<u32> {
    match row(view, DIRECTORY, &Row::cluster_version())? {
        Some(text) => parse_version(&text),
        None => Ok(version::FIRST),
    }
}

/// Reads the value of the row of the cluster's version.
pub fn parse_version(text: &[u8]) -> Result<u32> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| Error::corrupt("the cluster's version", format!("{text:?}")))
}

/// The rows of a table with `start <= name < end`. An end of `None` is the end of the table.
pub fn rows<'v, V: View + ?Sized>(
    view: &'v V,
    bucket: BucketId,
    table: Table,
    start: &[u8],
    end: Option<&[u8]>,
    reverse: bool,
) -> impl Iterator<Item = Pair> + use<'v, V> {
    let mut from = keyspace::table_start(bucket, table);
    let to = match end {
        Some(end) => [&from, end].concat(),
        // The start of the next table. Ordinals are small, so there is a next one.
        None => keyspace::prefix_end(&from).unwrap_or_else(|| keyspace::rows_end(bucket)),
    };
    from.extend_from_slice(start);
    view.scan(&from, &to, reverse).map(|pair| {
        let (key, value) = pair?;
        Ok((Row::decode(&key)?.1.name, value))
    })
}

/// Computes a bucket's counts and digest from its rows, to compare them with its meta row.
pub fn recount(view: &(impl View + ?Sized), bucket: BucketId) -> Result<(Counts, u128)> {
    let (start, end) = (keyspace::rows_start(bucket), keyspace::rows_end(bucket));
    let (mut counts, mut digest) = (Counts::default(), 0u128);
    for pair in view.scan(&start, &end, false) {
        let (key, value) = pair?;
        let (_, row) = Row::decode(&key)?;
        counts.add(&row, value.len());
        digest = digest.wrapping_add(row_digest(&row, &value));
    }
    Ok((counts, digest))
}

/// Estimates the bytes of all keys and values from the buckets' counts, to show the progress of a scan.
pub fn estimate_bytes(view: &(impl View + ?Sized)) -> Result<u64> {
    /// Bytes that the counts omit for each row, and the usual size of a row that they only count.
    const PREFIX_BYTES: u64 = 10;
    const SMALL_ROW_BYTES: u64 = 40;
    each_bucket(view).try_fold(0u64, |sum, bucket| {
        let counts = bucket?.1.counts;
        let parts = [
            counts.bytes,
            counts.scripts_bytes,
            counts.idempotency_bytes,
            counts.keys.saturating_add(counts.idempotency_records).saturating_mul(PREFIX_BYTES),
            counts.expiring.saturating_add(counts.tokens).saturating_mul(SMALL_ROW_BYTES),
        ];
        Ok(parts.into_iter().fold(sum, u64::saturating_add))
    })
}

/// Fails if the rows of any bucket do not match the counts and digest in its meta row.
pub fn verify(view: &(impl View + ?Sized)) -> Result<()> {
    for (bucket, meta) in buckets(view)? {
        if recount(view, bucket)? != (meta.counts, meta.digest) {
            let detail =
                format!("bucket {} ({}): rows do not match its digest", bucket.0, meta.name);
            return Err(Error::corrupt("state", detail));
        }
    }
    Ok(())
}

/// Reads a row by a borrowed name.
pub fn named(
    view: &(impl Get + ?Sized),
    bucket: BucketId,
    table: Table,
    name: &str,
) -> Result<Option<Bytes>> {
    get_joined(view, &Row { table, name: Bytes::new() }.prefix(bucket), name.as_bytes())
}
