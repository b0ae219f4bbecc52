//! Idempotency keys: a call that a client sends again takes effect only once.
//!
//! If a call has an `Idempotency-Key`, its answer is recorded by the command that has its effects. So there
//! is no moment at which one exists without the other. A record is a row of the bucket: a digest of the
//! request and of its credential, and the whole answer. When the call comes again, to whichever leader, its
//! transaction finds the record and the caller gets the recorded answer. A different request under the same
//! key is refused.
//!
//! Only calls that took effect are recorded: one that was refused may be sent again under its key. Records
//! expire as keys do. If a bucket has too many, calls with new keys are refused, and no record is dropped
//! early. Creations and deletions of buckets are recorded in the directory.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::answer::Answer;
use super::command::Write;
use super::id::DIRECTORY;
use super::keyspace::Row;
use super::limits::IDEMPOTENCY_KEY_BYTES_MAX;
use super::policy::Credential;
use super::transaction::Transaction;
use crate::encoding;
use crate::error::{Error, Result};
use crate::mutant::{self, Mutant};

/// The limits of a bucket's records, which the leader enforces.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Retention, unless a call asks for a shorter one.
    pub seconds: u64,
    /// Maximum number of records.
    pub records_max: u64,
    /// Maximum bytes of records.
    pub bytes_max: u64,
}

/// The idempotency key of a call, with a digest that tells other calls from it.
#[derive(Clone, PartialEq, Eq)]
pub struct IdempotencyKey {
    name: Vec<u8>,
    /// A digest of the request and its credential.
    digest: [u8; 32],
    /// A digest of the further inputs of a script, such as cookies.
    context: Option<String>,
    /// The retention that the call asks for. A retry may ask for another, which changes nothing.
    seconds: Option<u64>,
    /// A slow hash of both digests, if the request has a password. A fast one would let a reader of the disk test guesses.
    hardened: Option<Box<[u8; 32]>>,
}

/// The context is stored as a last header of the response. So the record keeps the format and the digest of 0.2, and retries
/// are replayed across versions in both directions.
const CONTEXT: &str = "x-kvdb-context";
/// The context of a record that has the hardened digest.
const HARDENED: &str = "argon2id";

// The digest covers a credential, so it must not appear in logs.
impl std::fmt::Debug for IdempotencyKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("IdempotencyKey(…)")
    }
}

impl IdempotencyKey {
    /// Checks a key. `request` is a digest of everything that the call asks for.
    pub fn new(key: &[u8], request: [u8; 32], credential: &Credential) -> Result<Self> {
        let visible = key.iter().all(|byte| matches!(byte, b'!'..=b'~'));
        if key.is_empty() || key.len() > IDEMPOTENCY_KEY_BYTES_MAX || !visible {
            return Err(Error::invalid(format!(
                "an Idempotency-Key is 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes of visible ASCII"
            )));
        }
        let mut hash = Sha256::new_with_prefix(request);
        // No credential and an empty one are different.
        hash.update([u8::from(credential.secret().is_some())]);
        hash.update(credential.secret().unwrap_or_default());
        Ok(IdempotencyKey {
            name: key.to_vec(),
            digest: hash.finalize().into(),
            context: None,
            seconds: None,
            hardened: None,
        })
    }

    /// Asks for a shorter retention.
    #[must_use]
    pub fn with_retention(self, seconds: Option<u64>) -> Self {
        IdempotencyKey { seconds, ..self }
    }

    fn expires_at(&self, now: u64, limits: &Limits) -> u64 {
        now.saturating_add(self.seconds.unwrap_or(limits.seconds).saturating_mul(1000))
    }

    /// Makes retries differ if these inputs of a script do.
    #[must_use]
    pub fn with_context<'p>(self, parts: impl Iterator<Item = &'p [u8]>) -> Self {
        let mut hash = Sha256::new_with_prefix(self.digest);
        for part in parts {
            hash.update((part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        let digest = hash.finalize();
        IdempotencyKey { context: Some(hex::encode(digest.split_at(8).0)), ..self }
    }

    /// Has the record store `slow_hash(digests, salt)` instead of the digests.
    pub fn harden(
        &mut self,
        slow_hash: impl FnOnce(&[u8], &[u8]) -> Result<[u8; 32]>,
    ) -> Result<()> {
        if self.hardened.is_none() {
            let digests =
                [&self.digest, self.context.as_deref().unwrap_or_default().as_bytes()].concat();
            self.hardened = Some(Box::new(slow_hash(&digests, &Sha256::digest(&self.name))?));
        }
        Ok(())
    }

    /// Returns true after [`IdempotencyKey::harden`].
    #[must_use]
    pub fn is_hardened(&self) -> bool {
        self.hardened.is_some()
    }

    /// The key under which the directory records the deletion of this bucket, or with an empty name, a
    /// creation.
    #[must_use]
    pub fn in_directory(&self, bucket: &str) -> Self {
        let name = [bucket.as_bytes(), &[0], &self.name].concat();
        IdempotencyKey { name, ..self.clone() }
    }

    fn row(&self) -> Row {
        Row::idempotency(self.name.clone())
    }
}

/// The value of a recorded answer's row.
#[derive(Serialize, Deserialize)]
struct IdempotencyRecord {
    digest: [u8; 32],
    expires_at: u64,
    answer: Answer,
}

/// Finds the answer of an earlier call with this key. Fails if that call was a different one.
pub fn find_answer(
    txn: &mut Transaction,
    idempotency_key: &IdempotencyKey,
) -> Result<Option<Answer>> {
    let row = txn.row(&idempotency_key.row())?;
    decode_answer(txn, idempotency_key, row)
}

/// Finds the answer of an earlier deletion with this key. It is in the directory, because the deleted
/// bucket's rows are gone; the bucket of the transaction is a new one with the same name. The deletion was
/// applied before that one was created, so the view has it.
pub fn find_deletion_answer(
    txn: &mut Transaction,
    idempotency_key: &IdempotencyKey,
) -> Result<Option<Answer>> {
    let row = txn.directory_row(&idempotency_key.row())?;
    decode_answer(txn, idempotency_key, row)
}

fn decode_answer(
    txn: &mut Transaction,
    idempotency_key: &IdempotencyKey,
    row: Option<Bytes>,
) -> Result<Option<Answer>> {
    let Some(bytes) = row else { return Ok(None) };
    let IdempotencyRecord { digest, expires_at, mut answer } =
        encoding::decode("recorded answer", &bytes)?;
    if !txn.is_alive(Some(expires_at)) || mutant::strikes(Mutant::RecordForgotten, 20) {
        return Ok(None);
    }
    let context = answer.headers.pop_if(|(name, _)| name == CONTEXT).map(|(_, context)| context);
    let is_same = match context.as_deref() {
        Some(HARDENED) => digest == **idempotency_key.hardened.as_ref().ok_or(Error::NeedsHash)?,
        _ => {
            digest == idempotency_key.digest
                && (context.is_none() || context == idempotency_key.context)
        }
    };
    if !is_same {
        return Err(Error::IdempotencyMismatch);
    }
    Ok(Some(Answer { idempotency_replayed: true, ..answer }))
}

/// The expiry time in a record's row.
pub(super) fn expires_at(row: &[u8]) -> Result<u64> {
    Ok(encoding::decode::<IdempotencyRecord>("recorded answer", row)?.expires_at)
}

/// Fails if the bucket has as many records as it may.
pub fn check_capacity(txn: &Transaction, limits: &Limits) -> Result<()> {
    let counts = txn.counts();
    let owner = if txn.bucket() == DIRECTORY { "bucket creations" } else { "this bucket" };
    for (used, option, max) in [
        (counts.idempotency_records, "--idempotency-records-max", limits.records_max),
        (counts.idempotency_bytes, "--idempotency-bytes-max", limits.bytes_max),
    ] {
        if used >= max {
            return Err(Error::IdempotencyFull { owner, option, max });
        }
    }
    Ok(())
}

/// The rows of a record, for a command that writes them without a transaction: the deletion of a bucket,
/// which records its answer in the directory.
pub fn record_rows(
    idempotency_key: &IdempotencyKey,
    answer: &Answer,
    now: u64,
    limits: &Limits,
) -> Result<Vec<Write>> {
    let row = idempotency_key.row();
    let expires_at = idempotency_key.expires_at(now, limits);
    let record =
        IdempotencyRecord { digest: idempotency_key.digest, expires_at, answer: answer.clone() };
    let expiry = Write { row: Row::expiry(expires_at, &row), value: Some(Bytes::new()) };
    Ok(vec![expiry, Write { row, value: Some(encoding::encode(&record)?.into()) }])
}

/// Records an answer.
pub fn record_answer(
    txn: &mut Transaction,
    idempotency_key: &IdempotencyKey,
    answer: &Answer,
    limits: &Limits,
) -> Result<()> {
    let row = idempotency_key.row();
    let expires_at = idempotency_key.expires_at(txn.now(), limits);
    // An expired record that is not swept yet has an expiry row too, with its own time.
    let old: Option<IdempotencyRecord> = match txn.row(&row)? {
        Some(bytes) => Some(encoding::decode("recorded answer", &bytes)?),
        None => None,
    };
    txn.move_expiry(&row, old.map(|old| old.expires_at), Some(expires_at))?;
    let mut answer = answer.clone();
    let (digest, context) = match &idempotency_key.hardened {
        Some(hardened) => (**hardened, Some(HARDENED.to_owned())),
        None => (idempotency_key.digest, idempotency_key.context.clone()),
    };
    answer.headers.extend(context.map(|context| (CONTEXT.to_owned(), context)));
    let record = IdempotencyRecord { digest, expires_at, answer };
    txn.put_row(row, Some(encoding::encode(&record)?.into()))
}
