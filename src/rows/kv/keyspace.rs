//! The layout of the key space: all data of all buckets lies in one ordered map from bytes to bytes.
//!
//! | kind | key | value |
//! |---|---|---|
//! | 1 applied | `01` | the last applied log id and the membership, owned by `raft` |
//! | 2 bucket | `02 ‖ bucket (8, BE)` | `BucketMeta` |
//! | 3 row | `03 ‖ bucket (8, BE) ‖ table (1) ‖ name` | see [`Table`] |
//!
//! These numbers are on disk and in snapshots sent to other nodes: never change one. The encoding keeps the
//! order: buckets sort by number, tables by ordinal, rows of a table by the bytes of their names.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::id::BucketId;
use super::name::{BucketName, Key, ScriptName};
use crate::error::{Error, Result};

/// The key of the applied state.
pub const APPLIED: &[u8] = &[1];
const BUCKET: u8 = 2;
const ROW: u8 = 3;
/// Length of what precedes the expiring row's name in the name of its expiry row: time, table.
const EXPIRY_PREFIX_BYTES: usize = 9;
/// Stands in the place of the table in the expiry row of a key whose trigger has failed.
const POSTPONED: u8 = 0x81;
/// Length of what precedes a row's name: kind, bucket, table.
const ROW_PREFIX_BYTES: usize = 10;
/// Length of the key of a meta row: kind, bucket.
const META_KEY_BYTES: usize = 9;

/// The tables of a bucket. Each maps names to values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum Table {
    /// Key to `Record`.
    Key = 1,
    /// Script name to `Script`: the version that calls run.
    Script = 2,
    /// One row with an empty name: the `Policy`. The directory has [`Row::last_revision`] here.
    Policy = 3,
    /// In the directory: bucket name to bucket number.
    Bucket = 4,
    /// In the directory: each node id ever used to the data directory that used it.
    Node = 5,
    /// Expiry time, table and name of a row that expires, to nothing: a sweep reads it in the order of time.
    Expiry = 6,
    /// Token id to `Token`.
    Token = 7,
    /// `Idempotency-Key` to the answer that the call with this key got.
    Idempotency = 8,
    /// Script name and version to `Script`: every upload that is still stored.
    ScriptVersion = 9,
    /// Name of a read-only script to nothing. A node looks here to know that it need not send a call to the
    /// leader.
    Readonly = 10,
    /// The `App` that requests read, its `Manifest`, its declared jobs and its endpoints.
    App = 11,
    /// Path to `File`: the static files of the app.
    File = 12,
    /// Name of a private script to nothing.
    Private = 13,
    /// Name of a secret to its bytes.
    Secret = 14,
    /// In the directory: host name to bucket number.
    Host = 15,
    /// ID to `Job`.
    Job = 16,
    /// Endpoint (empty for scripts), `00`, time and ID of a job's next step, to nothing.
    Due = 17,
    /// Queue and `00` to its length; with a position after that, to the ID of a job.
    Queue = 18,
    /// One row with an empty name: the `Scheduler`.
    Scheduler = 19,
    /// The `Catalog` of indexes, and under an index's number its statistics and counts.
    Index = 20,
    /// An index's number, a record's fields and its key, to a flag.
    Entry = 21,
    /// Script name to `Migration`.
    Migration = 22,
    /// In the directory: the name of each bucket that does not serve clients, to nothing.
    Unserved = 23,
    /// In the directory: the birth of a bucket that has left and whose name is free, to its next URLs.
    Forgotten = 24,
}

impl Table {
    /// Returns true for a table that only the directory has.
    pub fn is_of_directory(self) -> bool {
        matches!(
            self,
            Table::Bucket | Table::Node | Table::Host | Table::Unserved | Table::Forgotten
        )
    }

    fn from_ordinal(ordinal: u8) -> Result<Self> {
        Ok(match ordinal {
            1 => Table::Key,
            2 => Table::Script,
            3 => Table::Policy,
            4 => Table::Bucket,
            5 => Table::Node,
            6 => Table::Expiry,
            7 => Table::Token,
            8 => Table::Idempotency,
            9 => Table::ScriptVersion,
            10 => Table::Readonly,
            11 => Table::App,
            12 => Table::File,
            13 => Table::Private,
            14 => Table::Secret,
            15 => Table::Host,
            16 => Table::Job,
            17 => Table::Due,
            18 => Table::Queue,
            19 => Table::Scheduler,
            20 => Table::Index,
            21 => Table::Entry,
            22 => Table::Migration,
            23 => Table::Unserved,
            24 => Table::Forgotten,
            other => return Err(Error::corrupt("row key", format!("table {other}"))),
        })
    }
}

/// The place of a row in its bucket.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Row {
    pub table: Table,
    /// The name within the table.
    #[serde(deserialize_with = "crate::encoding::shared_name")]
    pub name: Bytes,
}

impl Row {
    /// The row with a name in a table.
    pub fn named(table: Table, name: &str) -> Self {
        Row { table, name: Bytes::copy_from_slice(name.as_bytes()) }
    }

    /// The row of a key.
    pub fn key(key: &Key) -> Self {
        Row { table: Table::Key, name: key.bytes().clone() }
    }

    /// The row of a script.
    pub fn script(name: &ScriptName) -> Self {
        Row { table: Table::Script, name: Bytes::copy_from_slice(name.as_str().as_bytes()) }
    }

    /// The row of the policy.
    pub fn policy() -> Self {
        Row { table: Table::Policy, name: Bytes::new() }
    }

    /// The row of a bucket in the directory.
    pub fn bucket(name: &BucketName) -> Self {
        Row { table: Table::Bucket, name: Bytes::copy_from_slice(name.as_str().as_bytes()) }
    }

    /// The row of a node id in the directory.
    pub fn node(id: u64) -> Self {
        Row { table: Table::Node, name: Bytes::copy_from_slice(&id.to_be_bytes()) }
    }

    /// The row of the cluster's version in the directory. Node ids begin with 1, so it is the row of no node.
    pub fn cluster_version() -> Self {
        Row::node(0)
    }

    /// The directory's row for a deleted bucket that was ahead of the log. The directory has no policy, so it uses that table.
    pub fn last_revision(bucket: &str) -> Self {
        Row::named(Table::Policy, bucket)
    }

    /// The directory's row with the time at which a leader last began to doubt a step of its clock. No bucket has this name.
    pub fn clock_doubt() -> Self {
        Row::named(Table::Policy, "clock doubt")
    }

    /// The row that lists another row under its expiry time.
    pub fn expiry(expires_at: u64, of: &Row) -> Self {
        Row::listed(expires_at, of.table as u8, of)
    }

    /// The row that lists an expired key under the time of its next sweep.
    pub fn postponed(until: u64, key: &Row) -> Self {
        Row::listed(until, POSTPONED, key)
    }

    /// Returns true for the name of such a row.
    pub fn is_postponed(name: &[u8]) -> bool {
        name.get(EXPIRY_PREFIX_BYTES - 1) == Some(&POSTPONED)
    }

    fn listed(expires_at: u64, tag: u8, of: &Row) -> Self {
        let mut name = Vec::with_capacity(EXPIRY_PREFIX_BYTES + of.name.len());
        name.extend_from_slice(&expires_at.to_be_bytes());
        name.push(tag);
        name.extend_from_slice(&of.name);
        Row { table: Table::Expiry, name: name.into() }
    }

    /// Reads the name of an expiry row: the time, and the row that expires then.
    pub fn expiring(name: &Bytes) -> Result<(u64, Self)> {
        let (prefix, own) = name
            .split_first_chunk::<EXPIRY_PREFIX_BYTES>()
            .ok_or_else(|| Error::corrupt("expiry row", "too short"))?;
        let [a, b, c, d, e, f, g, h, table] = *prefix;
        let expires_at = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
        let table = if table == POSTPONED { Table::Key } else { Table::from_ordinal(table)? };
        Ok((expires_at, Row { table, name: name.slice_ref(own) }))
    }

    /// The row of a token.
    pub fn token(id: &str) -> Self {
        Row { table: Table::Token, name: Bytes::copy_from_slice(id.as_bytes()) }
    }

    /// The row of the answer recorded under an idempotency key.
    pub fn idempotency(name: impl Into<Bytes>) -> Self {
        Row { table: Table::Idempotency, name: name.into() }
    }

    /// The row that marks a script as read-only.
    pub fn readonly(name: &ScriptName) -> Self {
        Row { table: Table::Readonly, name: Bytes::copy_from_slice(name.as_str().as_bytes()) }
    }

    /// The row of one version of a script. A script's name holds no zero byte.
    pub fn script_version(name: &ScriptName, version: u64) -> Self {
        let mut bytes = script_versions_start(name);
        bytes.extend_from_slice(&version.to_be_bytes());
        Row { table: Table::ScriptVersion, name: bytes.into() }
    }

    /// The key of the row in the key space.
    pub fn encode(&self, bucket: BucketId) -> Vec<u8> {
        [&self.prefix(bucket), &self.name[..]].concat()
    }

    /// The part of that key before the name.
    pub fn prefix(&self, bucket: BucketId) -> [u8; ROW_PREFIX_BYTES] {
        let [b0, b1, b2, b3, b4, b5, b6, b7] = bucket.0.to_be_bytes();
        [ROW, b0, b1, b2, b3, b4, b5, b6, b7, self.table as u8]
    }

    /// The inverse of [`Row::encode`].
    pub fn decode(bytes: &Bytes) -> Result<(BucketId, Self)> {
        let (prefix, name) = bytes
            .split_first_chunk::<ROW_PREFIX_BYTES>()
            .ok_or_else(|| Error::corrupt("row key", "too short"))?;
        let [kind, b0, b1, b2, b3, b4, b5, b6, b7, table] = *prefix;
        if kind != ROW {
            return Err(Error::corrupt("row key", format!("kind {kind}")));
        }
        let bucket = BucketId(u64::from_be_bytes([b0, b1, b2, b3, b4, b5, b6, b7]));
        Ok((bucket, Row { table: Table::from_ordinal(table)?, name: bytes.slice_ref(name) }))
    }
}

/// The common prefix of the names of all versions of a script.
pub fn script_versions_start(name: &ScriptName) -> Vec<u8> {
    [name.as_str().as_bytes(), &[0]].concat()
}

/// The key at which a table of a bucket begins.
pub fn table_start(bucket: BucketId, table: Table) -> Vec<u8> {
    let mut bytes = rows_start(bucket);
    bytes.push(table as u8);
    bytes
}

/// The key at which the rows of a bucket begin.
pub fn rows_start(bucket: BucketId) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(ROW_PREFIX_BYTES + 32);
    bytes.push(ROW);
    bytes.extend_from_slice(&bucket.0.to_be_bytes());
    bytes
}

/// The key at which the rows of a bucket end (exclusive).
pub fn rows_end(bucket: BucketId) -> Vec<u8> {
    match bucket.0.checked_add(1) {
        Some(next) => rows_start(BucketId(next)),
        None => vec![ROW + 1],
    }
}

/// The bucket among whose rows a key lies; `None` for keys of other kinds.
pub fn row_bucket(key: &[u8]) -> Option<BucketId> {
    key.strip_prefix(&[ROW])?.first_chunk().map(|id| BucketId(u64::from_be_bytes(*id)))
}

/// Returns true if a key is that of a row of this table, in any bucket.
pub fn is_in_table(key: &[u8], table: Table) -> bool {
    key.first() == Some(&ROW) && key.get(ROW_PREFIX_BYTES - 1) == Some(&(table as u8))
}

/// Returns true for rows that are rarely read twice. In a cache they would only evict others.
pub fn is_read_once(key: &[u8]) -> bool {
    is_in_table(key, Table::Expiry)
        || is_in_table(key, Table::Due)
        || is_in_table(key, Table::Entry)
        || is_in_table(key, Table::Idempotency)
}

/// The key of a bucket's meta row.
pub fn meta_key(bucket: BucketId) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(META_KEY_BYTES);
    bytes.push(BUCKET);
    bytes.extend_from_slice(&bucket.0.to_be_bytes());
    bytes
}

/// Returns true if a key is that of a meta row.
pub fn is_meta(key: &[u8]) -> bool {
    key.first() == Some(&BUCKET)
}

/// The range of all meta rows, end exclusive.
pub fn meta_range() -> (Vec<u8>, Vec<u8>) {
    (vec![BUCKET], vec![BUCKET + 1])
}

/// Reads the bucket from the key of a meta row.
pub fn meta_bucket(key: &[u8]) -> Result<BucketId> {
    match key.split_first_chunk::<1>() {
        Some(([BUCKET], rest)) => <[u8; 8]>::try_from(rest)
            .map(|number| BucketId(u64::from_be_bytes(number)))
            .map_err(|_| Error::corrupt("bucket key", "not nine bytes")),
        _ => Err(Error::corrupt("bucket key", "kind")),
    }
}

/// The first key after this one.
pub fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The smallest byte string that sorts after all strings with this prefix. There is none for a prefix of only
/// `ff`.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return Some(end);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_row() -> impl Strategy<Value = (BucketId, Row)> {
        let table = prop_oneof![
            Just(Table::Key),
            Just(Table::Script),
            Just(Table::Policy),
            Just(Table::Bucket),
            Just(Table::Node),
            Just(Table::Expiry),
            Just(Table::Token),
            Just(Table::Idempotency),
            Just(Table::ScriptVersion),
            Just(Table::Readonly),
            Just(Table::File),
            Just(Table::Host)
        ];
        (any::<u64>(), table, prop::collection::vec(any::<u8>(), 0..20))
            .prop_map(|(bucket, table, name)| (BucketId(bucket), Row { table, name: name.into() }))
    }

    proptest! {
        #[test]
        fn rows_round_trip((bucket, row) in any_row()) {
            let decoded = Row::decode(&row.encode(bucket).into()).unwrap();
            prop_assert_eq!(decoded, (bucket, row));
        }

        #[test]
        fn expiry_rows_round_trip((_, row) in any_row(), expires_at: u64) {
            let expiry = Row::expiry(expires_at, &row);
            prop_assert_eq!(Row::expiring(&expiry.name).unwrap(), (expires_at, row));
        }

        #[test]
        fn rows_keep_their_order(a in any_row(), b in any_row()) {
            let encoded = a.1.encode(a.0).cmp(&b.1.encode(b.0));
            prop_assert_eq!(encoded, a.cmp(&b));
        }

        #[test]
        fn rows_lie_in_the_range_of_their_bucket((bucket, row) in any_row()) {
            let key = row.encode(bucket);
            prop_assert!(rows_start(bucket) <= key && key < rows_end(bucket));
        }

        #[test]
        fn prefix_end_bounds_the_prefix(prefix: Vec<u8>, tail: Vec<u8>, other: Vec<u8>) {
            if let Some(end) = prefix_end(&prefix) {
                prop_assert!([prefix.clone(), tail].concat() < end);
                let inside = prefix <= other && other < end;
                prop_assert_eq!(inside, other.starts_with(&prefix));
            }
        }
    }

    /// The bytes on disk. If this test has to change, the format changes.
    #[test]
    fn golden_keys() {
        let row = Row { table: Table::Key, name: Bytes::from_static(b"ab") };
        assert_eq!(row.encode(BucketId(0x0102)), [3, 0, 0, 0, 0, 0, 0, 1, 2, 1, b'a', b'b']);
        assert_eq!(meta_key(BucketId(7)), [2, 0, 0, 0, 0, 0, 0, 0, 7]);
        assert_eq!(meta_bucket(&meta_key(BucketId(7))).unwrap(), BucketId(7));
        assert_eq!(Row::node(1).name.as_ref(), [0, 0, 0, 0, 0, 0, 0, 1]);
    }
}
