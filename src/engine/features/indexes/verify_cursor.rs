//! The cursor of a verification.
//!
//! It names an index entry, which contains a record's values, and the role `indexes` must not read those. So it is encrypted.
//! It is authenticated too, or edited cursors would find a value by bisection.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use chacha20poly1305::aead::Aead;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit};
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::Index;
use crate::transaction::Transaction;

/// Records are divided into this many groups by the hash of their key.
const GROUPS: usize = 64;
const NONCE_BYTES: usize = 12;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Pass {
    Records,
    Entries,
    Suspects,
}

/// For each group of records, a checksum of the entries that were expected or found, but not both.
#[derive(Serialize, Deserialize)]
pub(super) struct Balance(Vec<u32>);

impl Balance {
    pub(super) fn toggle(&mut self, key: &[u8], entry: &[u8]) {
        self.0.get_mut(group(key)).into_iter().for_each(|sum| *sum ^= xxh3_64(entry) as u32);
    }

    pub(super) fn suspects(&self, key: &[u8]) -> bool {
        self.0.get(group(key)) != Some(&0)
    }

    pub(super) fn is_even(&self) -> bool {
        self.0.iter().all(|sum| *sum == 0)
    }
}

fn group(key: &[u8]) -> usize {
    xxh3_64(key) as usize % GROUPS
}

#[derive(Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) pass: Pass,
    /// The next key or entry.
    pub(super) next: Bytes,
    pub(super) balance: Balance,
}

/// The key of the cursors of one version of an index. Roles exist only in a bucket with a secret key.
pub(super) struct CursorKey([u8; 32]);

impl CursorKey {
    pub(super) fn of(txn: &mut Transaction, index: &Index) -> Result<Self> {
        let parts = ("verify", &txn.policy()?.secret_key, txn.bucket(), index.number);
        Ok(CursorKey(Sha256::digest(encoding::encode(&parts)?).into()))
    }

    pub(super) fn seal(&self, cursor: &Cursor) -> Result<String> {
        let plain = encoding::encode(cursor)?;
        // A transaction has no randomness, so the nonce derives from the content.
        let digest = Sha256::new_with_prefix(self.0).chain_update(&plain).finalize();
        let nonce: [u8; NONCE_BYTES] = digest.first_chunk().copied().unwrap_or_default();
        let sealed = ChaCha20Poly1305::new(&self.0.into()).encrypt(&nonce.into(), &*plain);
        let sealed = sealed.map_err(|error| Error::Internal(format!("a cursor: {error}")))?;
        Ok(BASE64_URL_SAFE_NO_PAD.encode([&nonce[..], &sealed].concat()))
    }

    /// An empty text is the start.
    pub(super) fn open(&self, index: &Index, text: &[u8]) -> Result<Cursor> {
        if text.is_empty() {
            let next = index.definition.prefix.clone().into();
            return Ok(Cursor { pass: Pass::Records, next, balance: Balance(vec![0; GROUPS]) });
        }
        let open = || {
            let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
            let (nonce, sealed) = bytes.split_first_chunk::<NONCE_BYTES>()?;
            let plain =
                ChaCha20Poly1305::new(&self.0.into()).decrypt(&(*nonce).into(), sealed).ok()?;
            let cursor: Cursor = encoding::decode("cursor", &plain).ok()?;
            // Anyone can make a cursor for a bucket without a secret key.
            match cursor.pass {
                Pass::Records => index.covers(&cursor.next),
                Pass::Entries | Pass::Suspects => cursor.next.starts_with(&index.prefix()),
            }
            .then_some(cursor)
        };
        open().ok_or_else(|| {
            Error::invalid("`cursor` is not from this version of the index: start again")
        })
    }
}
