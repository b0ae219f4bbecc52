//! Loads one bucket from a base, without reading the parts that hold only other buckets.
//!
//! The log refers to the directory and to the meta rows of all buckets, so those are loaded too. The other buckets are empty.

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{is_meta, meta_bucket, row_bucket, rows_end, rows_start};
use kvdb_rows::kv::{BucketId, BucketMeta, BucketName, DIRECTORY};

use super::catalog::{Base, Read, blame};
use super::parts::Rows;
use super::store::Store;

/// Passes the wanted rows of each part that it reads to `load`, with the part's number.
pub(super) async fn read_bucket(
    from: &Store,
    base: &Base,
    name: &BucketName,
    mut load: impl FnMut(usize, Rows) -> Read<()>,
) -> Read<()> {
    let (mut number, mut found) = (1, None);
    while number <= base.manifest.parts.len() {
        let Rows(rows) = base.read(from, number).await?;
        let last = rows.last().map(|(key, _)| key.clone()).unwrap_or_default();
        let wanted = select(rows, name, &mut found).map_err(|error| blame(&base.name, error))?;
        load(number, wanted)?;
        number += 1;
        // The meta rows come first, and then the rows of each bucket, beginning with the directory.
        match found {
            _ if *last < *rows_end(DIRECTORY) => {}
            Some(id) if *last < *rows_start(id) => {
                number = first_part_from(from, base, number, &rows_start(id)).await?;
            }
            Some(id) if *last < *rows_end(id) => {}
            _ => break,
        }
    }
    Ok(())
}

/// Keeps the wanted rows, and notes the bucket's number when it meets its meta row.
fn select(
    rows: Vec<(Bytes, Bytes)>,
    name: &BucketName,
    found: &mut Option<BucketId>,
) -> Result<Rows> {
    let mut wanted = Vec::new();
    for (key, mut value) in rows {
        if is_meta(&key) && meta_bucket(&key)? != DIRECTORY {
            let mut meta = BucketMeta::decode(&value)?;
            if meta.name == name.as_str() {
                *found = Some(meta_bucket(&key)?);
            } else {
                (meta.counts, meta.digest) = Default::default();
                value = meta.encode()?.into();
            }
        }
        if row_bucket(&key).is_none_or(|id| id == DIRECTORY || Some(id) == *found) {
            wanted.push((key, value));
        }
    }
    Ok(Rows(wanted))
}

/// Finds the first part from `low` on that does not end before a key, by bisection.
async fn first_part_from(from: &Store, base: &Base, mut low: usize, key: &[u8]) -> Read<usize> {
    let mut high = base.manifest.parts.len() + 1;
    while low < high {
        let middle = low.midpoint(high);
        let Rows(rows) = base.read(from, middle).await?;
        match rows.last() {
            Some((last, _)) if **last < *key => low = middle + 1,
            _ => high = middle,
        }
    }
    Ok(low)
}
