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

use std::sync::Arc;

use bytes::Bytes;
use chacha20poly1305::aead::Aead;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::command::Write;
use kvdb_rows::kv::id::DIRECTORY;
use kvdb_rows::kv::keyspace::Row;
use kvdb_rows::mutant::Mutant;
use kvdb_rows::{encoding, mutant};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use smol_str::SmolStr;

use crate::policy::Credential;
use crate::transaction::Transaction;
use crate::values::limits::IDEMPOTENCY_KEY_BYTES_MAX;
use crate::values::response::Response;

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

/// The idempotency key of a call, with a digest that tells other calls from it. It is boxed, because every request has room
/// for one and is moved many times.
#[derive(Clone, PartialEq, Eq)]
pub struct IdempotencyKey(Box<Parts>);

#[derive(Clone, PartialEq, Eq)]
struct Parts {
    name: Vec<u8>,
    /// A digest of the request and its credential.
    digest: [u8; 32],
    /// A digest of the further inputs of a script, such as cookies.
    context: Option<String>,
    /// The retention that the call asks for. A retry may ask for another, which changes nothing.
    seconds: Option<u64>,
    /// A slow hash of both digests, if the request has a password. A fast one would let a reader of the disk test guesses.
    hardened: Option<Box<[u8; 32]>>,
    /// The seed of the key that encrypts the cookies of the response. It derives from the request, and is never stored.
    cookie_key: [u8; 32],
    /// The headers that a script sees.
    headers: Option<Arc<[(SmolStr, SmolStr)]>>,
}

/// The request headers on which the response of a script may depend. A caller with other values may be another user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeaderUse {
    /// These.
    Only(Vec<String>),
    /// All whose names begin with none of these.
    AllExcept(Vec<String>),
}

impl HeaderUse {
    const NONE: HeaderUse = HeaderUse::Only(Vec::new());

    fn has(&self, name: &str) -> bool {
        match self {
            HeaderUse::Only(names) => names.iter().any(|listed| listed == name),
            HeaderUse::AllExcept(starts) => !starts.iter().any(|start| name.starts_with(start)),
        }
    }
}

/// A digest of the keys with which a script has checked signatures of the request's body.
pub type Signer = [u8; 32];

/// The parts of a request that a script has used to tell its callers apart.
#[derive(Clone, Debug)]
pub struct CallerUse {
    /// The headers that it has read.
    pub headers: HeaderUse,
    /// Set if it has checked a signature.
    pub signer: Option<Signer>,
}

/// The context is stored as a last header of the response, so a record without one has the same layout.
const CONTEXT: &str = "x-kvdb-context";
/// Further headers of a stored response, which a replay leaves out: the [`HeaderUse`] with a digest of
/// those headers, and the encrypted values of `Set-Cookie`.
const HEADERS: &str = "x-kvdb-context-headers";
const COOKIES: &str = "x-kvdb-context-cookies";
/// Likewise, a digest of the used headers without those of a signature, and one of the [`Signer`]. It is absent unless the
/// script has checked such a header.
const UNSIGNED: &str = "x-kvdb-context-unsigned";
/// Parts of the names of headers that a sender computes anew for each attempt.
const SIGNATURE_WORDS: [&str; 5] = ["hmac", "nonce", "signature", "timestamp", "transmission"];
const SET_COOKIE: &str = "set-cookie";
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
        Ok(IdempotencyKey(Box::new(Parts {
            name: key.to_vec(),
            digest: hash.finalize().into(),
            context: None,
            seconds: None,
            hardened: None,
            cookie_key: Sha256::new_with_prefix(COOKIES).chain_update(request).finalize().into(),
            headers: None,
        })))
    }

    /// Makes retries differ if these headers do, as far as the script reads them.
    #[must_use]
    pub fn with_headers(mut self, headers: &Arc<[(SmolStr, SmolStr)]>) -> Self {
        self.0.headers = Some(Arc::clone(headers));
        self
    }

    /// A hash of the request's key, its `cookie_key` and some of its headers, in any order.
    fn hash_headers(&self, is_used: impl Fn(&str) -> bool) -> Sha256 {
        let all = self.0.headers.as_deref().unwrap_or_default().iter();
        // Clients add this `Accept` if they have none.
        let counts = |(name, value): &&(SmolStr, SmolStr)| {
            is_used(name) && (name != "accept" || value != "*/*")
        };
        let mut headers: Vec<_> = all.filter(counts).collect();
        headers.sort_by_key(|(name, _)| name);
        let mut hash = Sha256::new_with_prefix(self.0.cookie_key)
            .chain_update(&self.0.name)
            .chain_update("\n");
        headers.iter().for_each(|(name, value)| hash.update(format!("{name}:{value}\n")));
        hash
    }

    fn digest_headers(&self, is_used: impl Fn(&str) -> bool) -> String {
        hex::encode(self.hash_headers(is_used).finalize().split_at(16).0)
    }

    fn digest_unsigned(&self, used: &HeaderUse) -> String {
        self.digest_headers(|name| {
            used.has(name) && !SIGNATURE_WORDS.iter().any(|word| name.contains(word))
        })
    }

    fn digest_signer(&self, signer: &Signer) -> String {
        hex::encode(self.hash_headers(|_| false).chain_update(signer).finalize().split_at(8).0)
    }

    /// Encrypts or decrypts cookies. A key has one record at a time, so its expiry is a nonce.
    fn cipher(
        &self,
        used: &HeaderUse,
        expires_at: u64,
    ) -> (ChaCha20Poly1305, chacha20poly1305::Nonce) {
        let key: [u8; 32] =
            self.hash_headers(|name| used.has(name)).chain_update(COOKIES).finalize().into();
        let mut nonce = chacha20poly1305::Nonce::default();
        nonce.iter_mut().zip(expires_at.to_le_bytes()).for_each(|(slot, byte)| *slot = byte);
        (ChaCha20Poly1305::new(&key.into()), nonce)
    }

    fn matches(&self, digest: &[u8; 32], context: Option<&str>) -> bool {
        *digest == self.0.digest && (context.is_none() || context == self.0.context.as_deref())
    }

    /// Asks for a shorter retention.
    #[must_use]
    pub fn with_retention(mut self, seconds: Option<u64>) -> Self {
        self.0.seconds = seconds;
        self
    }

    fn expires_at(&self, now: u64, limits: &Limits) -> u64 {
        now.saturating_add(self.0.seconds.unwrap_or(limits.seconds).saturating_mul(1000))
    }

    /// Makes retries differ if these inputs of a script do.
    #[must_use]
    pub fn with_context<'p>(mut self, parts: impl Iterator<Item = &'p [u8]>) -> Self {
        let mut hash = Sha256::new_with_prefix(self.0.digest);
        for part in parts {
            hash.update((part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        let digest = hash.finalize();
        self.0.context = Some(hex::encode(digest.split_at(8).0));
        self
    }

    /// Has the record store `slow_hash(digests, salt)` instead of the digests.
    pub fn harden(&mut self, slow_hash: impl Fn(&[u8], &[u8]) -> Result<[u8; 32]>) -> Result<()> {
        if self.0.hardened.is_none() {
            let digests =
                [&self.0.digest, self.0.context.as_deref().unwrap_or_default().as_bytes()].concat();
            self.0.hardened = Some(Box::new(slow_hash(&digests, &Sha256::digest(&self.0.name))?));
            self.0.cookie_key = slow_hash(&self.0.cookie_key, &Sha256::digest(&self.0.name))?;
        }
        Ok(())
    }

    /// Returns true after [`IdempotencyKey::harden`].
    pub fn is_hardened(&self) -> bool {
        self.0.hardened.is_some()
    }

    /// The key under which the directory records the deletion of this bucket, or with an empty name, a
    /// creation.
    pub fn in_directory(&self, bucket: &str) -> Self {
        let name = [bucket.as_bytes(), &[0], &self.0.name].concat();
        IdempotencyKey(Box::new(Parts { name, ..Parts::clone(&self.0) }))
    }

    /// The row of its record.
    pub fn row(&self) -> Row {
        Row::idempotency(self.0.name.clone())
    }
}

/// The value of a recorded answer's row.
#[derive(Serialize, Deserialize)]
struct IdempotencyRecord {
    digest: [u8; 32],
    expires_at: u64,
    response: Response,
}

/// The result of looking for the record of an earlier call.
#[derive(Debug, PartialEq)]
pub enum Lookup {
    /// The key has no record.
    New,
    /// The same call was made before, and got this response.
    Replay(Response),
    /// The record can only be compared after [`IdempotencyKey::harden`].
    NeedsSlowDigest,
    /// The same request was made before with another signature. Only the script can tell if the new one is valid.
    SignedRetry(Box<SignedRetry>),
}

impl Lookup {
    /// The response to replay, for a request that is no script call.
    pub fn replay(self) -> Result<Option<Response>> {
        match self {
            Lookup::New => Ok(None),
            Lookup::Replay(response) => Ok(Some(response)),
            Lookup::NeedsSlowDigest | Lookup::SignedRetry(_) => Err(Error::IdempotencyMismatch),
        }
    }
}

/// The first attempt of a request that has come again with another signature.
#[derive(Debug, PartialEq)]
pub struct SignedRetry {
    recorded: Response,
    signer: String,
}

impl SignedRetry {
    /// Returns true if the first attempt's signature was checked with the same keys.
    pub fn is_from(&self, key: &IdempotencyKey, signer: &Signer) -> bool {
        self.signer == key.digest_signer(signer)
    }

    /// Confirms the first attempt with its status alone. The recorded body is only for a caller who repeats every header.
    pub fn status(&self) -> Response {
        self.replay(Response { status: self.recorded.status, ..Response::default() })
    }

    /// The response to a retry whose run has succeeded. It must not describe writes that are discarded.
    pub fn confirm(&self, new: Response, has_written: bool) -> Response {
        let is_same = new.body == self.recorded.body && new.headers == self.recorded.headers;
        if is_same || !has_written { self.replay(new) } else { self.status() }
    }

    fn replay(&self, response: Response) -> Response {
        Response { revision: self.recorded.revision, idempotency_replayed: true, ..response }
    }
}

/// Finds the record of an earlier call with this key. Fails if that call was a different one.
pub fn find_response(txn: &mut Transaction, idempotency_key: &IdempotencyKey) -> Result<Lookup> {
    let row = txn.row(&idempotency_key.row())?;
    decode_response(txn, idempotency_key, row)
}

/// Finds the answer of an earlier deletion with this key. It is in the directory, because the deleted
/// bucket's rows are gone; the bucket of the transaction is a new one with the same name. The deletion was
/// applied before that one was created, so the view has it.
pub fn find_deletion_response(
    txn: &mut Transaction,
    idempotency_key: &IdempotencyKey,
) -> Result<Lookup> {
    let row = txn.directory_row(&idempotency_key.row())?;
    decode_response(txn, idempotency_key, row)
}

fn decode_response(
    txn: &mut Transaction,
    idempotency_key: &IdempotencyKey,
    row: Option<Bytes>,
) -> Result<Lookup> {
    let Some(bytes) = row else { return Ok(Lookup::New) };
    let IdempotencyRecord { digest, expires_at, mut response } =
        encoding::decode("recorded answer", &bytes)?;
    if !txn.is_alive(Some(expires_at)) || mutant::strikes(Mutant::RecordForgotten, 20) {
        return Ok(Lookup::New);
    }
    let pop = |wanted| response.headers.pop_if(|(name, _)| name == wanted).map(|(_, value)| value);
    let [context, headers, cookies, unsigned] = [CONTEXT, HEADERS, COOKIES, UNSIGNED].map(pop);
    let is_same = match context.as_deref() {
        Some(HARDENED) => match &idempotency_key.0.hardened {
            Some(expected) => digest == **expected,
            None => return Ok(Lookup::NeedsSlowDigest),
        },
        context => idempotency_key.matches(&digest, context),
    };
    let corrupt = |error: &dyn std::fmt::Display| Error::corrupt("recorded answer", error);
    let headers = headers.map(|text| serde_json::from_str::<(HeaderUse, String)>(&text));
    let headers = headers.transpose().map_err(|error| corrupt(&error))?;
    if !is_same {
        return Err(Error::IdempotencyMismatch);
    }
    if let Some((used, digest)) = &headers
        && *digest != idempotency_key.digest_headers(|name| used.has(name))
    {
        let unsigned_digest = idempotency_key.digest_unsigned(used);
        let signer =
            unsigned.and_then(|text| text.strip_prefix(&unsigned_digest).map(str::to_owned));
        let signer = signer.ok_or(Error::IdempotencyHeaders)?;
        return Ok(Lookup::SignedRetry(Box::new(SignedRetry { recorded: response, signer })));
    }
    if let Some(cookies) = cookies {
        let used = headers.map_or(HeaderUse::NONE, |(used, _)| used);
        let (cipher, nonce) = idempotency_key.cipher(&used, expires_at);
        let sealed = hex::decode(cookies).map_err(|error| corrupt(&error))?;
        let lines = cipher.decrypt(&nonce, &*sealed).map_err(|_| Error::IdempotencyMismatch)?;
        let header = |line: &str| (SET_COOKIE.to_owned(), line.to_owned());
        response.headers.extend(String::from_utf8_lossy(&lines).lines().map(header));
    }
    Ok(Lookup::Replay(Response { idempotency_replayed: true, ..response }))
}

/// The expiry time in a record's row.
pub(crate) fn expires_at(row: &[u8]) -> Result<u64> {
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
    response: &Response,
    now: u64,
    limits: &Limits,
) -> Result<Vec<Write>> {
    let row = idempotency_key.row();
    let expires_at = idempotency_key.expires_at(now, limits);
    let record = IdempotencyRecord {
        digest: idempotency_key.0.digest,
        expires_at,
        response: response.clone(),
    };
    let expiry = Write { row: Row::expiry(expires_at, &row), value: Some(Bytes::new()) };
    Ok(vec![expiry, Write { row, value: Some(encoding::encode(&record)?.into()) }])
}

/// Encrypts the cookies of a response that is about to be recorded, and notes the request headers on which it depends.
fn bind_to_caller(
    response: &mut Response,
    key: &IdempotencyKey,
    CallerUse { headers: used, signer }: &CallerUse,
    expires_at: u64,
) -> Result<()> {
    let failed = |error: &dyn std::fmt::Display| Error::Internal(format!("a record: {error}"));
    let digest = (*used != HeaderUse::NONE).then(|| key.digest_headers(|name| used.has(name)));
    let unsigned = digest.as_ref().zip(signer.as_ref()).and_then(|(all, signer)| {
        let rest = key.digest_unsigned(used);
        (rest != *all).then(|| rest + &key.digest_signer(signer))
    });
    response.headers.extend(unsigned.map(|digest| (UNSIGNED.to_owned(), digest)));
    let has_cookies = response.headers.iter().any(|(name, _)| name == SET_COOKIE);
    if has_cookies {
        let cookies = response.headers.extract_if(.., |(name, _)| name == SET_COOKIE);
        let cookies: String = cookies.map(|(_, value)| value + "\n").collect();
        let (cipher, nonce) = key.cipher(used, expires_at);
        let sealed = cipher.encrypt(&nonce, cookies.as_bytes()).map_err(|error| failed(&error))?;
        response.headers.push((COOKIES.to_owned(), hex::encode(sealed)));
    }
    if let Some(digest) = digest {
        let text = serde_json::to_string(&(used, digest));
        response.headers.push((HEADERS.to_owned(), text.map_err(|error| failed(&error))?));
    }
    Ok(())
}

/// Records an answer. `used` is set for that of a script.
pub fn record_response(
    txn: &mut Transaction,
    idempotency_key: &IdempotencyKey,
    response: &Response,
    used: Option<CallerUse>,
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
    let mut response = response.clone();
    bind_to_caller(
        &mut response,
        idempotency_key,
        &used.unwrap_or(CallerUse { headers: HeaderUse::NONE, signer: None }),
        expires_at,
    )?;
    let (digest, context) = match &idempotency_key.0.hardened {
        Some(hardened) => (**hardened, Some(HARDENED.to_owned())),
        None => (idempotency_key.0.digest, idempotency_key.0.context.clone()),
    };
    response.headers.extend(context.map(|context| (CONTEXT.to_owned(), context)));
    let record = IdempotencyRecord { digest, expires_at, response };
    txn.put_row(row, Some(encoding::encode(&record)?.into()))
}
