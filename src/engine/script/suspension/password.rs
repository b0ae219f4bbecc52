//! Password hashes with Argon2id. One takes tens of milliseconds, so the executor computes it between two runs of a call.

use argon2::{Algorithm, Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier, Version};
use bytes::Bytes;
use kvdb_rows::error::{Error, Result};

/// Maximum memory that a stored hash may name, in KiB. New hashes take 19 MiB and two passes.
const MEMORY_KIB_MAX: u32 = 128 << 10;
/// Maximum product of that memory and the passes.
const WORK_MAX: u64 = 256 << 10;

/// The cost of new hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HashCost {
    /// 19 MiB and two passes.
    #[default]
    Standard,
    /// Protects nothing. Only for `kvdb test`.
    Lowest,
}

impl HashCost {
    fn argon2(self) -> Result<Argon2<'static>> {
        match self {
            HashCost::Standard => Ok(Argon2::default()),
            HashCost::Lowest => {
                Ok(Params::new(Params::MIN_M_COST, 1, 1, None).map_err(failed)?.into())
            }
        }
    }

    /// Hashes bytes at the cost of a password.
    pub fn slow_hash(self, bytes: &[u8], salt: &[u8]) -> Result<[u8; 32]> {
        let mut hash = [0; 32];
        self.argon2()?.hash_password_into(bytes, salt, &mut hash).map_err(failed)?;
        Ok(hash)
    }
}

/// The arguments of `kvdb.password.hash` or `kvdb.password.verify`.
#[derive(Clone, PartialEq)]
pub enum PasswordInput {
    /// A password and a salt.
    Hash(Bytes, [u8; 16]),
    /// A password and a hash. A missing hash takes as long, so timing reveals no user names.
    Verify(Bytes, Option<String>),
}

/// An input with its result.
#[derive(Clone, Debug)]
pub struct PasswordResult {
    input: PasswordInput,
    /// The new hash, or the one that matched.
    hash: Option<String>,
}

impl std::fmt::Debug for PasswordInput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PasswordInput(…)")
    }
}

impl PasswordInput {
    /// Does the slow work.
    pub fn compute(self, cost: HashCost) -> Result<PasswordResult> {
        let argon2 = cost.argon2()?;
        let hash = match &self {
            PasswordInput::Hash(password, salt) => {
                Some(argon2.hash_password_with_salt(password, salt).map_err(failed)?.to_string())
            }
            PasswordInput::Verify(password, Some(hash)) => {
                let parsed = PasswordHash::new(hash).map_err(failed)?;
                // The reference library wrote no version before 1.3. The crate would assume the newest.
                let version = parsed.version.or(Some(Version::V0x10.into()));
                let verified =
                    argon2.verify_password(password, &PasswordHash { version, ..parsed });
                verified.is_ok().then(|| hash.clone())
            }
            PasswordInput::Verify(password, None) => {
                cost.slow_hash(password, &[0; 16]).map(|_| None)?
            }
        };
        Ok(PasswordResult { input: self, hash })
    }

    /// Finds the result of an earlier run: the hash, or `None` for a wrong password.
    pub(crate) fn find<'r>(&self, results: &'r [PasswordResult]) -> Option<Option<&'r str>> {
        results.iter().find(|result| result.input == *self).map(|result| result.hash.as_deref())
    }
}

/// Checks that a text is an Argon2 hash of a bounded cost.
pub(crate) fn check_hash(text: &[u8]) -> std::result::Result<String, String> {
    let parse = || {
        let text = std::str::from_utf8(text).ok()?;
        let hash = PasswordHash::new(text).ok().filter(|hash| hash.hash.is_some())?;
        Algorithm::new(hash.algorithm.as_str()).ok()?;
        Some((text.to_owned(), Params::try_from(&hash).ok()?))
    };
    let (text, params) =
        parse().ok_or("the hash is no result of `kvdb.password.hash`, nor another Argon2 hash with up to 48 bytes of salt and 64 of output")?;
    if params.m_cost() > MEMORY_KIB_MAX
        || u64::from(params.m_cost()) * u64::from(params.t_cost()) > WORK_MAX
    {
        return Err(format!(
            "the hash costs too much: m is at most {MEMORY_KIB_MAX}, and m × t at most {WORK_MAX}"
        ));
    }
    Ok(text)
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::Internal(format!("argon2: {error}"))
}
