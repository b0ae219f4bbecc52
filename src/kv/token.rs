//! Tokens: credentials that carry some of a bucket's rights for a limited time.
//!
//! The text of a token is `ID.MAC`. The token's row in the bucket has its permissions and expiry time. The
//! MAC is made with the signing key over bucket and id, and proves that this text was issued and not guessed.
//! A token is valid while it has both: deleting the row revokes one token, changing the signing key revokes
//! all. During a key rotation two signing keys are valid. The key itself is not stored, so its hash signs.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::id::BucketId;
use super::keyspace::{Row, Table};
use super::limits::{KEY_BYTES_MAX, TOKEN_PERMISSIONS_MAX, TOKENS_MAX, TTL_SECONDS_MAX};
use super::permission::{Execute, Grant, Permission};
use super::policy::{Credential, Policy, SigningKey};
use super::transaction::Transaction;
use crate::encoding;
use crate::error::{Error, Missing, Result};

/// Letters and digits without the ones that look alike (base58).
const ALPHABET: &[u8; 58] = b"123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz";
/// Length of an id, in characters: 128 bits.
const ID_CHARACTERS: usize = 22;
/// Length of a MAC.
const MAC_BYTES: usize = 32;

/// The value of a token's row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The permissions cover only keys with this prefix.
    pub prefix: Bytes,
    /// The permissions on keys.
    pub permissions: Vec<Permission>,
    /// The scripts that its holder may run.
    pub execute: Execute,
    /// The time at which it expires, in milliseconds since 1970.
    pub expires_at: u64,
    /// The number of the signing key that signed it.
    pub signing_key: u64,
}

impl Token {
    /// The rights of its holder.
    #[must_use]
    pub fn grant(self) -> Grant {
        let Token { prefix, permissions, execute, .. } = self;
        Grant { owner: false, prefix, permissions, execute }
    }
}

/// A request for a token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TokenRequest {
    /// The permissions cover only keys with this prefix.
    pub prefix: Bytes,
    /// The permissions on keys.
    pub permissions: Vec<Permission>,
    /// The scripts that its holder may run.
    pub execute: Execute,
    /// The time for which it is valid, in seconds.
    pub ttl: u64,
}

/// Creates a token and returns its text. The token is valid after the transaction is applied. Each call has
/// another `seed`, and each token of a call another `nonce`.
pub fn mint(
    txn: &mut Transaction,
    request: &TokenRequest,
    seed: u64,
    nonce: u64,
) -> Result<String> {
    check(request)?;
    let policy = txn.policy()?;
    let Some(key) = &policy.signing_key else {
        return Err(Error::invalid("the bucket has no signing_key: set one, tokens need it"));
    };
    if txn.counts().tokens >= TOKENS_MAX {
        return Err(Error::Quota { what: "tokens", max: TOKENS_MAX });
    }
    let expires_at = txn.now().saturating_add(request.ttl.saturating_mul(1000));
    let id = id(txn.bucket(), txn.revision(), seed, nonce);
    let row = Row::token(&id);
    let token = Token {
        prefix: request.prefix.clone(),
        permissions: request.permissions.clone(),
        execute: request.execute.clone(),
        expires_at,
        signing_key: key.number,
    };
    txn.move_expiry(&row, None, Some(expires_at))?;
    txn.put_row(row, Some(encoding::encode(&token)?.into()))?;
    Ok(format!(
        "{id}.{}",
        BASE64_URL_SAFE_NO_PAD.encode(sign(key, txn.bucket(), &id).finalize().into_bytes())
    ))
}

fn check(request: &TokenRequest) -> Result<()> {
    if request.ttl == 0 || request.ttl > TTL_SECONDS_MAX {
        return Err(Error::invalid(format!("a token's ttl is 1 to {TTL_SECONDS_MAX} seconds")));
    }
    if request.prefix.len() > KEY_BYTES_MAX {
        return Err(Error::TooLarge { limit: "a prefix", max: KEY_BYTES_MAX as u64 });
    }
    let named = match &request.execute {
        Execute::Only(names) => names.len(),
        Execute::AllByDefault | Execute::All => 0,
    };
    if named > TOKEN_PERMISSIONS_MAX {
        let text = format!("a token names at most {TOKEN_PERMISSIONS_MAX} scripts");
        return Err(Error::invalid(text));
    }
    if request.permissions.is_empty() && request.execute == Execute::AllByDefault {
        return Err(Error::invalid(
            "name the token's permissions: read, write, enumerate, delete, execute, execute:NAME",
        ));
    }
    Ok(())
}

/// Makes the id of a token. It is as random as the seed, and the same if the call is executed again.
fn id(bucket: BucketId, revision: u64, seed: u64, nonce: u64) -> String {
    let mut hash = Sha256::new_with_prefix(b"token");
    for number in [bucket.0, revision, seed, nonce] {
        hash.update(number.to_le_bytes());
    }
    let digest = hash.finalize();
    let (head, _) = digest.split_at(16);
    let mut number = head.iter().fold(0u128, |number, byte| number << 8 | u128::from(*byte));
    let mut id = String::with_capacity(ID_CHARACTERS);
    for _ in 0..ID_CHARACTERS {
        let digit = usize::try_from(number % 58).unwrap_or_default();
        id.extend(ALPHABET.get(digit).map(|byte| char::from(*byte)));
        number /= 58;
    }
    id
}

fn sign(key: &SigningKey, bucket: BucketId, id: &str) -> Hmac<Sha256> {
    let mut mac = <Hmac<Sha256> as KeyInit>::new_from_slice(key.hash.bytes())
        .expect("a key of any length will do");
    mac.update(b"kvdb token");
    mac.update(&key.number.to_be_bytes());
    mac.update(&bucket.0.to_be_bytes());
    mac.update(id.as_bytes());
    mac
}

impl Credential {
    /// The id of a token, which is no secret; `None` for anything else.
    #[must_use]
    pub fn token_id(&self) -> Option<&str> {
        let (id, mac) = self.secret()?.split_once('.')?;
        let is_id = id.len() == ID_CHARACTERS && id.bytes().all(|byte| ALPHABET.contains(&byte));
        let has_mac = BASE64_URL_SAFE_NO_PAD.decode(mac).is_ok_and(|mac| mac.len() == MAC_BYTES);
        (is_id && has_mac).then_some(id)
    }
}

/// The rights of a token's holder; `None` if the credential is not a valid token of this bucket.
pub(super) fn grant(
    txn: &mut Transaction,
    policy: &Policy,
    credential: &Credential,
) -> Result<Option<Grant>> {
    let Some((id, mac)) = credential.secret().and_then(|text| text.split_once('.')) else {
        return Ok(None);
    };
    let Ok(mac) = BASE64_URL_SAFE_NO_PAD.decode(mac) else { return Ok(None) };
    let keys = [&policy.signing_key, &policy.previous_signing_key];
    let bucket = txn.bucket();
    let signs = |key: &SigningKey| sign(key, bucket, id).verify_slice(&mac).is_ok();
    if id.len() != ID_CHARACTERS || !keys.into_iter().flatten().any(signs) {
        return Ok(None);
    }
    Ok(find(txn, id)?.map(Token::grant))
}

fn find(txn: &mut Transaction, id: &str) -> Result<Option<Token>> {
    let Some(bytes) = txn.row(&Row::token(id))? else { return Ok(None) };
    let token: Token = encoding::decode("token", &bytes)?;
    Ok(txn.is_alive(Some(token.expires_at)).then_some(token))
}

/// Returns the expiry time of a token, if it is valid.
pub fn valid_until(txn: &mut Transaction, id: &str) -> Result<Option<u64>> {
    Ok(find(txn, id)?.map(|token| token.expires_at))
}

/// The expiry time in a token's row.
pub(super) fn expires_at(row: &[u8]) -> Result<u64> {
    Ok(encoding::decode::<Token>("token", row)?.expires_at)
}

/// Revokes a token.
pub(super) fn revoke(txn: &mut Transaction, id: &str) -> Result<()> {
    let token = find(txn, id)?.ok_or_else(|| Error::not_found(Missing::Token, id))?;
    let row = Row::token(id);
    txn.move_expiry(&row, Some(token.expires_at), None)?;
    txn.put_row(row, None)
}

/// Deletes the tokens that neither signing key of the policy has signed.
pub(super) fn drop_unsigned(txn: &mut Transaction, policy: &Policy) -> Result<()> {
    let keys = [&policy.signing_key, &policy.previous_signing_key];
    let live: Vec<u64> = keys.into_iter().flatten().map(|key| key.number).collect();
    for (id, bytes) in txn.rows(Table::Token, b"")? {
        let token: Token = encoding::decode("token", &bytes)?;
        if !live.contains(&token.signing_key) {
            let row = Row { table: Table::Token, name: id };
            txn.move_expiry(&row, Some(token.expires_at), None)?;
            txn.put_row(row, None)?;
        }
    }
    Ok(())
}

/// Lists the valid tokens, sorted by id.
pub fn list(txn: &mut Transaction) -> Result<Vec<(String, Token)>> {
    let mut tokens = Vec::new();
    for (id, bytes) in txn.rows(Table::Token, b"")? {
        let token: Token = encoding::decode("token", &bytes)?;
        if txn.is_alive(Some(token.expires_at)) {
            tokens.push((String::from_utf8_lossy(&id).into_owned(), token));
        }
    }
    Ok(tokens)
}
