//! The meta row of a bucket: its head, revision and time, and totals over its rows.

use std::sync::LazyLock;

use bytes::BufMut;
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::id::CommandId;
use super::keyspace::{Row, Table};
use super::placement::Placement;
use crate::encoding;
use crate::error::Result;

/// The layout of a meta row that has a [`Placement`] after its other fields.
const WITH_PLACEMENT: u8 = 4;

/// Length of what precedes a row's name in the input of its digest: its table, the length of the name.
const DIGEST_HEAD_BYTES: usize = 9;
/// Maximum input of a digest that is copied into one buffer and hashed in one call.
const DIGEST_JOINED_MAX: usize = 512;

/// The state of a bucket apart from its rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketMeta {
    /// The name; empty for the directory.
    pub name: SmolStr,
    /// The head: the command that was applied last.
    pub head: CommandId,
    /// The number of the bucket's newest state: the log index of its creation, plus one for each command
    /// since.
    pub revision: u64,
    /// The bucket's time, in milliseconds since 1970. Only an operator sets it back.
    pub now: u64,
    /// Totals over the bucket's rows.
    pub counts: Counts,
    /// The sum of the digests of all rows: replicas with equal rows have equal sums.
    pub digest: u128,
    /// Set once it takes part in a move or an in-place restore.
    #[serde(skip)]
    pub placed: Option<Box<Placement>>,
}

impl BucketMeta {
    /// Encodes the row. That of a bucket which never moved keeps the shorter layout.
    pub fn encode(&self) -> Result<Vec<u8>> {
        encoding::encode_extended(WITH_PLACEMENT, self, self.placed.as_ref())
    }

    /// Decodes the row.
    pub fn decode(row: &[u8]) -> Result<Self> {
        let (meta, placed) = encoding::decode_extended("bucket meta", WITH_PLACEMENT, row)?;
        Ok(BucketMeta { placed, ..meta })
    }

    pub fn placement(&self) -> &Placement {
        static NEVER_MOVED: LazyLock<Placement> = LazyLock::new(Placement::default);
        self.placed.as_deref().unwrap_or(&NEVER_MOVED)
    }

    /// Fails unless the bucket serves clients in this cluster.
    pub fn check_serving(&self) -> Result<()> {
        self.placed.as_ref().map_or(Ok(()), |placement| placement.check(&self.name))
    }
}

/// Numbers and sizes of a bucket's rows. The difference of two is also a `Counts`, whose numbers wrap below
/// zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Keys, including expired ones that are not deleted yet.
    pub keys: u64,
    /// Bytes of the keys and their rows, and of the app, the secrets, the jobs and the index entries.
    pub bytes: u64,
    /// Rows that have an expiry time.
    pub expiring: u64,
    /// Scripts.
    pub scripts: u64,
    /// Bytes of the scripts' rows, all stored versions included.
    pub scripts_bytes: u64,
    /// Tokens.
    pub tokens: u64,
    /// Answers recorded under an idempotency key.
    pub idempotency_records: u64,
    /// Bytes of these answers' names and rows.
    pub idempotency_bytes: u64,
}

impl Counts {
    /// Adds a row whose value has this length.
    pub fn add(&mut self, row: &Row, value_bytes: usize) {
        self.count(row, value_bytes, u64::wrapping_add);
    }

    /// Subtracts a row whose value has this length.
    pub fn remove(&mut self, row: &Row, value_bytes: usize) {
        self.count(row, value_bytes, u64::wrapping_sub);
    }

    fn count(&mut self, row: &Row, value_bytes: usize, op: fn(u64, u64) -> u64) {
        let bytes = (row.name.len() + value_bytes) as u64;
        let (count, sum) = match row.table {
            Table::Key => (&mut self.keys, Some(&mut self.bytes)),
            Table::Expiry => (&mut self.expiring, None),
            Table::Script => (&mut self.scripts, Some(&mut self.scripts_bytes)),
            Table::ScriptVersion => {
                self.scripts_bytes = op(self.scripts_bytes, bytes);
                return;
            }
            Table::Token => (&mut self.tokens, None),
            Table::Idempotency => {
                (&mut self.idempotency_records, Some(&mut self.idempotency_bytes))
            }
            Table::App | Table::File | Table::Secret | Table::Job | Table::Entry => {
                self.bytes = op(self.bytes, bytes);
                return;
            }
            Table::Policy
            | Table::Bucket
            | Table::Node
            | Table::Readonly
            | Table::Private
            | Table::Host
            | Table::Due
            | Table::Queue
            | Table::Index
            | Table::Migration
            | Table::Unserved
            | Table::Forgotten
            | Table::Scheduler => return,
        };
        *count = op(*count, 1);
        if let Some(sum) = sum {
            *sum = op(*sum, bytes);
        }
    }

    /// The bytes of all counted rows.
    pub fn all_bytes(self) -> u64 {
        self.bytes + self.scripts_bytes + self.idempotency_bytes
    }

    /// The sum of both.
    pub fn plus(self, other: Counts) -> Counts {
        self.combine(other, u64::wrapping_add)
    }

    /// The difference of both.
    pub fn minus(self, other: Counts) -> Counts {
        self.combine(other, u64::wrapping_sub)
    }

    fn combine(self, other: Counts, op: fn(u64, u64) -> u64) -> Counts {
        Counts {
            keys: op(self.keys, other.keys),
            bytes: op(self.bytes, other.bytes),
            expiring: op(self.expiring, other.expiring),
            scripts: op(self.scripts, other.scripts),
            scripts_bytes: op(self.scripts_bytes, other.scripts_bytes),
            tokens: op(self.tokens, other.tokens),
            idempotency_records: op(self.idempotency_records, other.idempotency_records),
            idempotency_bytes: op(self.idempotency_bytes, other.idempotency_bytes),
        }
    }
}

/// The digest of a row. [`BucketMeta::digest`] is the sum over all rows, which does not depend on the order
/// of writes. It detects damage and bugs, not an adversary, so a fast hash is enough.
pub fn row_digest(row: &Row, value: &[u8]) -> u128 {
    let bytes = DIGEST_HEAD_BYTES + row.name.len() + value.len();
    let mut joined = [0; DIGEST_JOINED_MAX];
    let Some(joined) = joined.get_mut(..bytes) else { return large_row_digest(row, value) };
    let mut free = &mut *joined;
    free.put_u8(row.table as u8);
    free.put_u64_le(row.name.len() as u64);
    free.put_slice(&row.name);
    free.put_slice(value);
    xxh3_128(joined)
}

/// Computes the same digest without a copy, which for a large row would cost more than it saves.
fn large_row_digest(row: &Row, value: &[u8]) -> u128 {
    let mut hash = Xxh3::new();
    hash.update(&[row.table as u8]);
    hash.update(&(row.name.len() as u64).to_le_bytes());
    hash.update(&row.name);
    hash.update(value);
    hash.digest128()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Digests are on disk, so both ways to compute one must agree.
        #[test]
        fn small_and_large_rows_have_the_same_digest(
            name: Vec<u8>, fill: u8, length in 0..1024_usize,
        ) {
            let (row, value) = (Row { table: Table::Key, name: name.into() }, vec![fill; length]);
            prop_assert_eq!(row_digest(&row, &value), large_row_digest(&row, &value));
        }
    }
}
