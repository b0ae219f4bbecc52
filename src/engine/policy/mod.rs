//! The policy of a bucket: its keys, the default time to live, and quotas.
//!
//! A bucket has up to four keys. The secret key allows everything. The write key allows writing, and the read key
//! reading. Each of those two rights is open to everybody, needs its key, or is closed to all but the owner and tokens.
//! Listing needs the secret key if there is one. The signing key signs tokens (`access::token`), which carry some of these
//! rights. Keys are stored as hashes and compared in constant time.

pub mod permission;
pub mod role;

use std::fmt;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use self::permission::{Execute, Grant, Permission};
use super::values::limits::{POLICY_EMAIL_BYTES_MAX, POLICY_KEY_BYTES_MAX, TTL_SECONDS_MAX};

/// The layout of a strict bucket's policy, which appends a number.
const STRICT_LAYOUT: u8 = 6;

/// The SHA-256 of a key. It is stored in place of the key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyHash([u8; 32]);

/// These stand in the place of a key that is not set. No key has such a hash, so every binary that can read a policy
/// treats the right as closed. They differ, because keys with equal hashes are rotated together.
const NO_WRITER: KeyHash = KeyHash([0; 32]);
const NO_READER: KeyHash = KeyHash([1; 32]);
/// In the place of the read key: the bucket serves only its owner.
const DISABLED: KeyHash = KeyHash([2; 32]);

impl KeyHash {
    fn is_of_key(&self) -> bool {
        ![NO_WRITER, NO_READER, DISABLED].contains(self)
    }

    /// Hashes a key. Fails if it is empty or too long.
    pub fn of(key: &str) -> Result<Self> {
        if key.is_empty() || key.len() > POLICY_KEY_BYTES_MAX {
            return Err(Error::invalid(format!("a key is 1 to {POLICY_KEY_BYTES_MAX} bytes")));
        }
        Ok(KeyHash(Sha256::digest(key.as_bytes()).into()))
    }

    pub(super) fn matches(&self, key: &str) -> bool {
        let hash: [u8; 32] = Sha256::digest(key.as_bytes()).into();
        self.0.ct_eq(&hash).into()
    }

    /// The hash itself, which signs tokens.
    pub(super) fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyHash(…)")
    }
}

/// A key that callers send. bincode stores its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessKey {
    /// The owner's key.
    Secret,
    /// The key for writing.
    Write,
    /// The key for reading.
    Read,
}

impl AccessKey {
    /// All of them, the strongest first.
    pub const ALL: [AccessKey; 3] = [AccessKey::Secret, AccessKey::Write, AccessKey::Read];

    /// The word for it in requests and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            AccessKey::Secret => "secret",
            AccessKey::Write => "write",
            AccessKey::Read => "read",
        }
    }
}

/// A bucket's policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The owner's key.
    pub secret_key: Option<KeyHash>,
    /// The key for writing; `None` if everybody may write.
    pub write_key: Option<KeyHash>,
    /// The key for reading; `None` if everybody may read.
    pub read_key: Option<KeyHash>,
    /// The key that tokens are signed with.
    pub signing_key: Option<SigningKey>,
    /// The signing key before, if its tokens are still valid.
    pub previous_signing_key: Option<SigningKey>,
    /// Number of signing keys that the bucket has had.
    pub signing_keys: u64,
    /// Time to live of a key that is written without one, in seconds; 0 means for ever.
    pub default_ttl: u64,
    /// Maximum keys in the bucket; 0 means the node's limit.
    pub max_keys: u64,
    /// Maximum bytes of keys and values in the bucket; 0 means the node's limit.
    pub max_bytes: u64,
    /// Email address of the bucket's owner.
    pub email: Option<String>,
    /// True if the bucket is strict. [`Policy::encode`] stores it.
    #[serde(skip)]
    pub strict: bool,
}

/// A key that tokens are signed with. It has a number, so that setting an old key again does not make its old
/// tokens valid again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningKey {
    /// The hash of the key. It signs the tokens, because the key itself is not stored.
    pub hash: KeyHash,
    /// Its number among all signing keys that the bucket has had.
    pub number: u64,
}

/// A change of a policy. A field that is `None` stays as it is; an empty key removes the key.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PolicyPatch {
    /// The owner's key. It cannot be removed, and only the admin can add one to an existing bucket.
    pub secret_key: Option<String>,
    /// The key for writing.
    pub write_key: Option<String>,
    /// The key for reading.
    pub read_key: Option<String>,
    /// The key that tokens are signed with. A new one ends all tokens, unless `keep_signing_key` is set.
    pub signing_key: Option<String>,
    /// The tokens of the present signing key stay valid when a new one replaces it.
    pub keep_signing_key: bool,
    /// The tokens of the signing key before the present one end.
    pub drop_previous_signing_key: bool,
    /// Default time to live of keys, in seconds.
    pub default_ttl: Option<u64>,
    /// Maximum keys in the bucket.
    pub max_keys: Option<u64>,
    /// Maximum bytes of keys and values in the bucket.
    pub max_bytes: Option<u64>,
    /// Email address of the bucket's owner.
    pub email: Option<String>,
    /// True to make the bucket strict.
    pub strict: Option<bool>,
    /// Opens or closes writing for callers without a credential.
    pub open_writes: Option<bool>,
    /// The same for reading.
    pub open_reads: Option<bool>,
    /// True to serve only the owner. That removes the read key.
    pub disabled: Option<bool>,
    /// True if the caller has the admin key.
    pub is_by_admin: bool,
}

// It holds keys, so it must not appear in logs.
impl fmt::Debug for PolicyPatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PolicyPatch(…)")
    }
}

impl PolicyPatch {
    /// Makes the policy of a new bucket.
    pub fn create(&self) -> Result<Policy> {
        let mut policy = Policy::default();
        match self.secret_key.as_deref() {
            Some("") => {
                return Err(Error::invalid(
                    "`secret_key` is empty or null, so anyone would own the bucket: give it a value, or leave it out",
                ));
            }
            Some(key) => policy.set_first_secret_key(KeyHash::of(key)?),
            None if self.restricts() => policy.close(),
            None => {}
        }
        self.apply_to(&mut policy, true)?;
        // Nobody could ever use, open or delete such a bucket.
        for (key, stored) in
            [(AccessKey::Write, &policy.write_key), (AccessKey::Read, &policy.read_key)]
        {
            if policy.secret_key.is_none() && stored.is_some() && policy.key(key).is_none() {
                let right = key.as_str();
                return Err(Error::invalid(format!(
                    "the bucket has neither a secret key nor a {right} key: set `secret_key`, or let anyone {right} with \
                     `open_{right}s=true` (`--open-{right}s`)"
                )));
            }
        }
        Ok(policy)
    }

    /// Returns true if it names a key for reading or writing, even an empty one, closes one of those rights, or opens only reads.
    pub fn restricts(&self) -> bool {
        self.write_key.is_some()
            || self.read_key.is_some()
            || [self.open_writes, self.open_reads].contains(&Some(false))
            || (self.open_reads.is_some() && self.open_writes.is_none())
    }

    /// Changes the policy of an existing bucket.
    pub fn change(&self, policy: &Policy) -> Result<Policy> {
        let mut policy = policy.clone();
        match (self.secret_key.as_deref(), &policy.secret_key) {
            (Some(""), _) => {
                return Err(Error::invalid("the secret key cannot be taken away, only changed"));
            }
            (Some(key), Some(_)) => policy.secret_key = Some(KeyHash::of(key)?),
            (Some(key), None) if self.is_by_admin => policy.set_first_secret_key(KeyHash::of(key)?),
            // Otherwise anyone could take over a public bucket by setting its keys.
            (_, None) => {
                return Err(Error::Forbidden(
                    "the bucket was made without a secret key: its policy cannot be changed until the admin key gives it one"
                        .to_owned(),
                ));
            }
            (None, Some(_)) => {}
        }
        self.apply_to(&mut policy, false)?;
        Ok(policy)
    }

    /// Decides who may write and read.
    fn apply_rights(&self, policy: &mut Policy, is_new: bool) -> Result<()> {
        // A form sends the fields that were left blank. In a new bucket, they remove nothing.
        let [write_key, read_key] = [&self.write_key, &self.read_key]
            .map(|key| key.as_deref().filter(|key| !is_new || !key.is_empty()));
        let were_writes_closed = policy.write_key.is_some();
        change_right(&mut policy.write_key, AccessKey::Write, write_key, self.open_writes)?;
        let opens_both = were_writes_closed
            && policy.write_key.is_none()
            && read_key.is_none()
            && policy.read_key == Some(NO_READER);
        let open_reads = self.open_reads.or(opens_both.then_some(true));
        if self.disabled.unwrap_or(policy.is_disabled()) {
            if read_key.is_some() || self.open_reads == Some(true) || self.open_writes == Some(true)
            {
                return Err(Error::invalid(
                    "a disabled bucket serves only its owner: enable it with `disabled=false` (`--enable`)",
                ));
            }
            policy.read_key = Some(DISABLED);
            return Ok(());
        }
        change_right(&mut policy.read_key, AccessKey::Read, read_key, open_reads)
    }

    /// Changes everything but the secret key.
    fn apply_to(&self, policy: &mut Policy, is_new: bool) -> Result<()> {
        if self.disabled == Some(false) && policy.is_disabled() {
            policy.read_key = Some(NO_READER);
        }
        self.apply_rights(policy, is_new)?;
        policy.strict = self.strict.unwrap_or(policy.strict);
        if let Some(new) = self.signing_key.as_deref() {
            let old = policy.signing_key.take();
            let number = policy.signing_keys + 1;
            policy.signing_keys = number;
            let hash = (!new.is_empty()).then(|| KeyHash::of(new)).transpose()?;
            policy.signing_key = hash.map(|hash| SigningKey { hash, number });
            policy.previous_signing_key = old.filter(|_| self.keep_signing_key);
        }
        if self.drop_previous_signing_key {
            policy.previous_signing_key = None;
        }
        if let Some(ttl) = self.default_ttl {
            if ttl > TTL_SECONDS_MAX {
                let text = format!("default_ttl is at most {TTL_SECONDS_MAX} seconds");
                return Err(Error::invalid(text));
            }
            policy.default_ttl = ttl;
        }
        policy.max_keys = self.max_keys.unwrap_or(policy.max_keys);
        policy.max_bytes = self.max_bytes.unwrap_or(policy.max_bytes);
        if let Some(email) = &self.email {
            if email.len() > POLICY_EMAIL_BYTES_MAX {
                let max = POLICY_EMAIL_BYTES_MAX as u64;
                return Err(Error::TooLarge { limit: "an email", max });
            }
            policy.email = Some(email.clone()).filter(|email| !email.is_empty());
        }
        Ok(())
    }
}

/// Changes the write key or the read key. Only `open` can give the right to everybody.
fn change_right(
    stored: &mut Option<KeyHash>,
    of: AccessKey,
    key: Option<&str>,
    open: Option<bool>,
) -> Result<()> {
    let (right, has_key) = (of.as_str(), stored.as_ref().is_some_and(KeyHash::is_of_key));
    let conflict = || {
        Error::invalid(format!(
            "a {right} key contradicts `open_{right}s=true`: leave one out, or remove a stored key with an empty `{right}_key`"
        ))
    };
    *stored = match (key, open) {
        (None, Some(true)) if has_key => return Err(conflict()),
        (None | Some(""), Some(true)) => None,
        (Some(_), Some(true)) => return Err(conflict()),
        (None, Some(false)) if has_key => return Ok(()),
        (None | Some(""), Some(false)) => {
            Some(if of == AccessKey::Write { NO_WRITER } else { NO_READER })
        }
        (Some(""), None) if stored.is_some() => {
            return Err(Error::invalid(format!(
                "`{right}_key` is empty or null: add `open_{right}s=true` (`--open-{right}s`) to let anyone {right}, or \
                 `open_{right}s=false` to leave that to the owner and to tokens"
            )));
        }
        (None | Some(""), None) => return Ok(()),
        (Some(key), _) => Some(KeyHash::of(key)?),
    };
    Ok(())
}

/// The key or token that a request carries, if any.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential(Option<String>);

impl Credential {
    /// The credential of a request without key or token.
    pub const NONE: Credential = Credential(None);

    /// A key or token.
    pub fn new(secret: impl Into<String>) -> Self {
        Credential(Some(secret.into()))
    }

    /// Returns true if the request has neither key nor token.
    pub fn is_none(&self) -> bool {
        self.0.is_none()
    }

    /// The text of the key or token.
    pub(super) fn secret(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// Compares it with a secret in constant time.
    pub fn is(&self, secret: &str) -> bool {
        self.0.as_ref().is_some_and(|stored| stored.as_bytes().ct_eq(secret.as_bytes()).into())
    }
}

// It must not appear in logs.
impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_none() { "Credential(none)" } else { "Credential(…)" })
    }
}

impl Policy {
    /// Encodes the policy's row.
    pub fn encode(&self) -> Result<Vec<u8>> {
        encoding::encode_extended(STRICT_LAYOUT, self, self.strict.then_some(1_u32))
    }

    /// Decodes the policy's row.
    pub fn decode(row: &[u8]) -> Result<Self> {
        let (policy, added) = encoding::decode_extended::<_, u32>("policy", STRICT_LAYOUT, row)?;
        Ok(Policy { strict: added.is_some(), ..policy })
    }

    fn set_first_secret_key(&mut self, key: KeyHash) {
        self.secret_key = Some(key);
        self.close();
    }

    /// Closes the rights that have no key.
    fn close(&mut self) {
        self.write_key.get_or_insert(NO_WRITER);
        self.read_key.get_or_insert(NO_READER);
    }

    /// Returns true if the bucket serves only its owner, as a restored copy does at first.
    pub fn is_disabled(&self) -> bool {
        self.read_key == Some(DISABLED)
    }

    /// Fails if the bucket serves only its owner.
    pub fn check_enabled(&self) -> Result<()> {
        match self.is_disabled() {
            true => Err(Error::Forbidden(
                "the bucket is disabled: its owner can enable it with `kvdb bucket change BUCKET --enable`".to_owned(),
            )),
            false => Ok(()),
        }
    }

    /// The rights that need no credential: `read`, `write`, or both.
    pub fn open_rights(&self) -> Vec<&'static str> {
        let rights = [("read", &self.read_key), ("write", &self.write_key)];
        rights
            .into_iter()
            .filter(|(_, key)| key.is_none() && !self.is_disabled())
            .map(|(right, _)| right)
            .collect()
    }

    /// The rights of a caller with one of the bucket's keys, or with none. Fails if the credential is no key
    /// of it.
    pub fn grant(&self, credential: &Credential) -> Result<Grant> {
        if self.holds(AccessKey::Secret, credential) {
            return Ok(Grant::owner());
        }
        let (writer, reader) =
            (self.holds(AccessKey::Write, credential), self.holds(AccessKey::Read, credential));
        if !credential.is_none() && !writer && !reader {
            return Err(Error::Unauthorized(
                "the credential fits no key and no token of this bucket".to_owned(),
            ));
        }
        Ok(self.grant_below_owner(writer, reader))
    }

    /// The rights of a caller who has these keys.
    pub(super) fn grant_of(&self, keys: &[AccessKey]) -> Grant {
        if keys.contains(&AccessKey::Secret) {
            return Grant::owner();
        }
        self.grant_below_owner(keys.contains(&AccessKey::Write), keys.contains(&AccessKey::Read))
    }

    pub(super) fn key(&self, key: AccessKey) -> Option<&KeyHash> {
        let stored = match key {
            AccessKey::Secret => &self.secret_key,
            AccessKey::Write => &self.write_key,
            AccessKey::Read => &self.read_key,
        };
        stored.as_ref().filter(|hash| hash.is_of_key())
    }

    pub(super) fn set_key(&mut self, key: AccessKey, hash: KeyHash) {
        match key {
            AccessKey::Secret => self.secret_key = Some(hash),
            AccessKey::Write => self.write_key = Some(hash),
            AccessKey::Read => self.read_key = Some(hash),
        }
    }

    /// The keys that have this value.
    pub(super) fn keys_with(&self, hash: &KeyHash) -> Vec<AccessKey> {
        AccessKey::ALL.into_iter().filter(|key| self.key(*key) == Some(hash)).collect()
    }

    /// Returns true if a credential is this key.
    pub(super) fn holds(&self, key: AccessKey, credential: &Credential) -> bool {
        self.key(key).zip(credential.secret()).is_some_and(|(hash, secret)| hash.matches(secret))
    }

    fn grant_below_owner(&self, writer: bool, reader: bool) -> Grant {
        // A bucket without any key belongs to everybody. Without a secret key, the owner is the caller who
        // may both write and read, and has the write key: the read key is for callers who must not change
        // anything.
        let open = self.write_key.is_none() && self.read_key.is_none();
        let write = writer || self.write_key.is_none();
        let read = reader || self.read_key.is_none();
        let may = |permission: &Permission| match permission {
            Permission::Read => read,
            Permission::Write | Permission::Delete => write,
            Permission::Enumerate => read && self.secret_key.is_none(),
        };
        Grant {
            owner: self.secret_key.is_none() && (open || (writer && read)),
            prefix: Bytes::new(),
            permissions: Permission::ALL.into_iter().filter(may).collect(),
            execute: Execute::AllByDefault,
            roles: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(secret: bool, write: bool, read: bool) -> Policy {
        let key = |set: bool, key| set.then(|| KeyHash::of(key).unwrap());
        Policy {
            secret_key: key(secret, "s"),
            write_key: key(write, "w"),
            read_key: key(read, "r"),
            ..Policy::default()
        }
    }

    fn granted(policy: &Policy, credential: &str) -> String {
        let credential = match credential {
            "" => Credential::NONE,
            secret => Credential::new(secret),
        };
        match policy.grant(&credential) {
            Ok(grant) => {
                let mut words: Vec<_> = grant.permissions.iter().map(|p| p.as_str()).collect();
                if grant.owner {
                    words.push("owner");
                }
                words.join(" ")
            }
            Err(error) => format!("{error:?}").chars().take(12).collect(),
        }
    }

    #[test]
    fn keys_grant_their_rights() {
        let all = "read write enumerate delete owner";
        let open = policy(false, false, false);
        assert_eq!(granted(&open, ""), all);
        assert_eq!(granted(&open, "x"), "Unauthorized");

        let secret = policy(true, false, false);
        assert_eq!(granted(&secret, "s"), all);
        assert_eq!(granted(&secret, ""), "read write delete");
        assert_eq!(granted(&secret, "x"), "Unauthorized");

        let closed = policy(true, true, true);
        assert_eq!(granted(&closed, "s"), all);
        assert_eq!(granted(&closed, "w"), "write delete");
        assert_eq!(granted(&closed, "r"), "read");
        assert_eq!(granted(&closed, ""), "");

        let unowned = policy(false, true, false);
        assert_eq!(granted(&unowned, ""), "read enumerate");
        assert_eq!(granted(&unowned, "w"), all);
    }

    #[test]
    fn the_policy_of_a_bucket_without_a_secret_key_cannot_change() {
        let patch = PolicyPatch { read_key: Some("x".to_owned()), ..PolicyPatch::default() };
        assert!(patch.change(&policy(true, false, false)).is_ok());
        for write in [false, true] {
            let refused = patch.change(&policy(false, write, true));
            assert!(matches!(refused, Err(Error::Forbidden(_))), "{refused:?}");
        }
    }

    #[test]
    fn debug_output_hides_secrets() {
        assert!(!format!("{:?}", Credential::new("hunter2")).contains("hunter2"));
        assert!(!format!("{:?}", KeyHash::of("hunter2").unwrap()).contains("hunter2"));
    }
}
