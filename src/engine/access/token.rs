//! Tokens: credentials that carry some of a bucket's rights for a limited time.
//!
//! The text of a token is `ID.MAC`. The token's row in the bucket has its permissions and expiry time. The
//! MAC is made with the signing key over bucket and id, and proves that this text was issued and not guessed.
//! A token is valid while it has both: deleting the row revokes one token, changing the signing key revokes
//! all. During a key rotation two signing keys are valid. The key itself is not stored, so its hash signs.
//!
//! A token with a [`Holder`] is not signed. Its row has the hash of its secret instead.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::id::BucketId;
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::limits::KEY_BYTES_MAX;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::last_use;
use crate::policy::permission::{Execute, Grant, Permission};
use crate::policy::role::Role;
use crate::policy::{AccessKey, Credential, KeyHash, Policy, PolicyPatch, SigningKey};
use crate::transaction::Transaction;
use crate::values::limits::{TOKEN_PERMISSIONS_MAX, TOKENS_MAX, TOKENS_RESERVED, TTL_SECONDS_MAX};
use crate::values::response::{Response, WARNING};

/// Letters and digits without the ones that look alike (base58).
const ALPHABET: &[u8; 58] = b"123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz";
/// Length of an id, in characters: 128 bits.
const ID_CHARACTERS: usize = 22;
/// Length of a MAC, and of the secret of a named token.
pub const MAC_BYTES: usize = 32;
/// The layout of a row that has a [`Holder`] after its token.
const WITH_HOLDER: u8 = 4;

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
    /// Set unless it is signed.
    #[serde(skip)]
    pub holder: Option<Holder>,
}

/// The holder of a token that is not signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holder {
    /// A person or a program.
    Named {
        /// The name in logs.
        name: String,
        /// The roles, sorted.
        roles: Vec<Role>,
        /// The hash of the text after the dot.
        secret: KeyHash,
    },
    /// The callers that still send a key after its rotation.
    PreviousKey {
        /// The keys that had this value.
        keys: Vec<AccessKey>,
        /// The hash of the value.
        secret: KeyHash,
    },
}

impl Token {
    /// A token that is not signed.
    pub(crate) fn held_by(holder: Holder, request: TokenRequest, now: u64) -> Result<Self> {
        check_limits(&request)?;
        Ok(Token { holder: Some(holder), ..Token::new(request, now, 0) })
    }

    fn new(request: TokenRequest, now: u64, signing_key: u64) -> Self {
        let TokenRequest { prefix, permissions, execute, ttl } = request;
        let expires_at = now.saturating_add(ttl.saturating_mul(1000));
        Token { prefix, permissions, execute, expires_at, signing_key, holder: None }
    }

    /// The rights of its holder.
    pub fn grant(self, policy: &Policy) -> Grant {
        let Token { prefix, permissions, execute, holder, .. } = self;
        let roles = match holder {
            Some(Holder::PreviousKey { keys, .. }) => return policy.grant_of(&keys),
            Some(Holder::Named { roles, .. }) => roles,
            None => Vec::new(),
        };
        Grant { owner: false, prefix, permissions: permissions.into(), execute, roles }
    }

    /// Its name, if it is not signed. Only the name of a previous key has spaces.
    pub fn name(&self) -> Option<String> {
        Some(match self.holder.as_ref()? {
            Holder::Named { name, .. } => name.clone(),
            Holder::PreviousKey { keys, .. } => format!("previous {} key", keys.first()?.as_str()),
        })
    }

    /// Names it for logs. The ID tells tokens of the same name apart.
    pub(crate) fn describe(&self, id: &str) -> String {
        match (&self.holder, self.name()) {
            (Some(Holder::Named { .. }), Some(name)) => format!("token {name} ({id})"),
            (_, Some(name)) => format!("the {name}"),
            (_, None) => format!("token {id}"),
        }
    }

    /// Its name for a trigger; `None` for the previous key of a rotation.
    pub(crate) fn caller_name(&self, id: &str) -> Option<String> {
        match (&self.holder, self.name()) {
            (Some(Holder::Named { .. }), Some(name)) => Some(format!("token:{name}")),
            (_, Some(_)) => None,
            (_, None) => Some(format!("token:{id}")),
        }
    }

    fn encode(&self) -> Result<Vec<u8>> {
        encoding::encode_extended(WITH_HOLDER, self, self.holder.as_ref())
    }

    fn decode(row: &[u8]) -> Result<Self> {
        let (token, holder) = encoding::decode_extended("token", WITH_HOLDER, row)?;
        Ok(Token { holder, ..token })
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
    let id = id(txn.bucket(), txn.revision(), seed, nonce);
    mint_as(txn, request, &id)
}

/// Does the same with a given [`id`].
pub fn mint_as(txn: &mut Transaction, request: &TokenRequest, id: &str) -> Result<String> {
    check_limits(request)?;
    if request.permissions.is_empty() && request.execute == Execute::AllByDefault {
        return Err(Error::invalid(
            "name the token's permissions: read, write, enumerate, delete, execute, execute:NAME",
        ));
    }
    let policy = txn.policy()?;
    let Some(key) = &policy.signing_key else {
        return Err(Error::invalid("the bucket has no signing_key: set one, tokens need it"));
    };
    insert(txn, id, &Token::new(request.clone(), txn.now(), key.number))?;
    Ok(format!(
        "{id}.{}",
        BASE64_URL_SAFE_NO_PAD.encode(sign(key, txn.first_number(), id).finalize().into_bytes())
    ))
}

/// Writes a token's row. Only a key that is rotated a second time can have one already.
pub(crate) fn insert(txn: &mut Transaction, id: &str, token: &Token) -> Result<()> {
    let max = TOKENS_MAX + if token.holder.is_some() { TOKENS_RESERVED } else { 0 };
    if txn.counts().tokens >= max {
        return Err(Error::Quota { what: "tokens", max });
    }
    let row = Row::token(id);
    let old = txn.current(&row)?;
    txn.move_expiry(&row, old.as_deref().map(expires_at).transpose()?, Some(token.expires_at))?;
    txn.replace_row(row, old.as_ref(), Some(token.encode()?.into()))
}

fn check_limits(request: &TokenRequest) -> Result<()> {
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
    Ok(())
}

/// Makes the id of a token. It is as random as the seed, and the same if the call is executed again.
pub fn id(bucket: BucketId, revision: u64, seed: u64, nonce: u64) -> String {
    let mut hash = Sha256::new_with_prefix(b"token");
    for number in [bucket.0, revision, seed, nonce] {
        hash.update(number.to_le_bytes());
    }
    id_of_digest(&hash.finalize())
}

/// The ID of the token that a key becomes when it is rotated. It differs between buckets, because logs show it.
pub(crate) fn id_of_key(bucket: BucketId, key: &KeyHash) -> String {
    let hash = Sha256::new_with_prefix(b"previous key").chain_update(bucket.0.to_be_bytes());
    id_of_digest(&hash.chain_update(key.bytes()).finalize())
}

fn id_of_digest(digest: &[u8]) -> String {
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

/// Returns true if a text has the form of a token's ID.
pub fn is_id(text: &str) -> bool {
    text.len() == ID_CHARACTERS && text.bytes().all(|byte| ALPHABET.contains(&byte))
}

/// The ID of the row that can end a credential: that of a token, or the one that a key has after its rotation. Its form does
/// not tell which, because a key may look like a token.
pub fn row_id(txn: &mut Transaction, credential: &Credential) -> Result<Option<String>> {
    let Some(text) = credential.secret() else { return Ok(None) };
    Ok(by_id(txn, text)?.map(|(id, _)| id).or_else(|| credential.id_as_key(txn.first_number())))
}

impl Credential {
    /// The id of a token, which is no secret; `None` for anything else.
    pub fn token_id(&self) -> Option<&str> {
        let (id, mac) = self.secret()?.split_once('.')?;
        let has_mac = BASE64_URL_SAFE_NO_PAD.decode(mac).is_ok_and(|mac| mac.len() == MAC_BYTES);
        (is_id(id) && has_mac).then_some(id)
    }

    fn id_as_key(&self, bucket: BucketId) -> Option<String> {
        KeyHash::of(self.secret()?).ok().map(|hash| id_of_key(bucket, &hash))
    }
}

/// Finds the valid token that a credential is, with its ID.
pub fn of(txn: &mut Transaction, credential: &Credential) -> Result<Option<(String, Token)>> {
    let Some(text) = credential.secret() else { return Ok(None) };
    let found = match by_id(txn, text)? {
        Some(found) => Some(found),
        None => by_key(txn, credential, text)?,
    };
    // Only now, so that a wrong credential cannot make a transaction wait for an expiry.
    let found = found.filter(|(_, token)| txn.is_alive(Some(token.expires_at)));
    if let Some((id, Token { holder: Some(_), .. })) = &found {
        last_use::record(txn.bucket(), id, txn.now());
    }
    Ok(found)
}

fn by_id(txn: &mut Transaction, text: &str) -> Result<Option<(String, Token)>> {
    let parts = text.split_once('.').filter(|(id, _)| id.len() == ID_CHARACTERS);
    let Some((id, proof)) = parts else { return Ok(None) };
    let Some(token) = read(txn, id)? else { return Ok(None) };
    let is_proven = match &token.holder {
        Some(Holder::Named { secret, .. }) => secret.matches(proof),
        Some(Holder::PreviousKey { .. }) => false,
        None => {
            let (policy, mac) = (txn.policy()?, BASE64_URL_SAFE_NO_PAD.decode(proof));
            let mut keys = policy.signing_key.iter().chain(&policy.previous_signing_key);
            mac.is_ok_and(|mac| {
                keys.any(|key| sign(key, txn.first_number(), id).verify_slice(&mac).is_ok())
            })
        }
    };
    Ok(is_proven.then(|| (id.to_owned(), token)))
}

fn by_key(
    txn: &mut Transaction,
    credential: &Credential,
    text: &str,
) -> Result<Option<(String, Token)>> {
    let Some(id) = credential.id_as_key(txn.first_number()) else { return Ok(None) };
    let is_key = |token: &Token| matches!(&token.holder, Some(Holder::PreviousKey { secret, .. }) if secret.matches(text));
    Ok(read(txn, &id)?.filter(is_key).map(|token| (id, token)))
}

fn read(txn: &mut Transaction, id: &str) -> Result<Option<Token>> {
    txn.row(&Row::token(id))?.as_deref().map(Token::decode).transpose()
}

pub(crate) fn find(txn: &mut Transaction, id: &str) -> Result<Option<Token>> {
    Ok(read(txn, id)?.filter(|token| txn.is_alive(Some(token.expires_at))))
}

/// Returns the expiry time of a token, if it is valid.
pub fn valid_until(txn: &mut Transaction, id: &str) -> Result<Option<u64>> {
    Ok(find(txn, id)?.map(|token| token.expires_at))
}

/// The expiry time in a token's row.
pub(crate) fn expires_at(row: &[u8]) -> Result<u64> {
    Ok(Token::decode(row)?.expires_at)
}

/// Revokes a token.
pub fn revoke(txn: &mut Transaction, id: &str) -> Result<()> {
    let token = find(txn, id)?.ok_or_else(|| Error::not_found(Missing::Token, id))?;
    let row = Row::token(id);
    txn.move_expiry(&row, Some(token.expires_at), None)?;
    txn.put_row(row, None)
}

/// Changes the policy. Deletes the tokens that neither of its signing keys has signed, and the previous values of each key
/// that it replaces: a key is replaced without an overlap when it has leaked. The response warns of each old value that
/// still works.
pub fn change_policy(txn: &mut Transaction, patch: &PolicyPatch) -> Result<Response> {
    let old = txn.policy()?;
    let new = patch.change(&old)?;
    let mut warnings = BTreeSet::new();
    for key in AccessKey::ALL.into_iter().filter(|key| old.key(*key) != new.key(*key)) {
        for other in old.key(key).map(|value| new.keys_with(value)).unwrap_or_default() {
            warnings.insert(format!(
                "the old {} key still works as the {} key: change that too",
                key.as_str(),
                other.as_str()
            ));
        }
    }
    let named =
        AccessKey::ALL.into_iter().zip([&patch.secret_key, &patch.write_key, &patch.read_key]);
    let signing_keys = [&new.signing_key, &new.previous_signing_key];
    let live: Vec<u64> = signing_keys.into_iter().flatten().map(|key| key.number).collect();
    for (id, bytes) in txn.rows(Table::Token, b"")? {
        let token = Token::decode(&bytes)?;
        let ends = match &token.holder {
            None => !live.contains(&token.signing_key),
            Some(Holder::Named { .. }) => false,
            // A value that is a key again must not regain its former rights when that key is replaced.
            Some(Holder::PreviousKey { keys, secret }) => {
                keys.iter().any(|key| old.key(*key) != new.key(*key))
                    || !new.keys_with(secret).is_empty()
            }
        };
        if ends {
            let row = Row { table: Table::Token, name: id };
            txn.move_expiry(&row, Some(token.expires_at), None)?;
            txn.put_row(row, None)?;
        } else if let Some(Holder::PreviousKey { keys, .. }) = &token.holder
            && let Some((key, _)) =
                named.clone().find(|(key, value)| value.is_some() && keys.contains(key))
            && txn.is_alive(Some(token.expires_at))
        {
            warnings.insert(format!("the {} key is unchanged, so its previous values still work: end them with `kvdb token revoke`", key.as_str()));
        }
    }
    txn.set_policy(&new)?;
    if patch.strict == Some(true) {
        txn.note_strict_choice()?;
    }
    Ok(Response {
        headers: warnings.into_iter().map(|text| (WARNING.to_owned(), text)).collect(),
        ..Response::text("")
    })
}

/// Lists the valid tokens, sorted by id.
pub fn list(txn: &mut Transaction) -> Result<Vec<(String, Token)>> {
    let mut tokens = Vec::new();
    for (id, bytes) in txn.rows(Table::Token, b"")? {
        let token = Token::decode(&bytes)?;
        if txn.is_alive(Some(token.expires_at)) {
            tokens.push((String::from_utf8_lossy(&id).into_owned(), token));
        }
    }
    Ok(tokens)
}
