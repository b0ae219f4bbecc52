//! Permissions, and the grant that sums up what a caller may do in a bucket.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::name::ScriptName;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::role::Role;

/// A kind of access to keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Permission {
    /// Read a key by its name.
    Read,
    /// Set or increment a key.
    Write,
    /// List keys.
    Enumerate,
    /// Delete a key.
    Delete,
}

impl Permission {
    /// All permissions, in the order in which they are listed.
    pub const ALL: [Permission; 4] =
        [Permission::Read, Permission::Write, Permission::Enumerate, Permission::Delete];

    /// The word for it in requests, answers and scripts.
    pub fn as_str(self) -> &'static str {
        match self {
            Permission::Read => "read",
            Permission::Write => "write",
            Permission::Enumerate => "enumerate",
            Permission::Delete => "delete",
        }
    }

    /// The inverse of [`Permission::as_str`].
    pub fn parse(word: &str) -> Result<Self> {
        Permission::ALL.into_iter().find(|p| p.as_str() == word).ok_or_else(|| {
            Error::invalid(format!(
                "no permission `{word}`: there are read, write, enumerate, delete, execute and \
                 execute:NAME"
            ))
        })
    }
}

/// The rights of a caller in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The caller owns the bucket, and may also change policy, scripts and tokens.
    pub owner: bool,
    /// The permissions cover only keys with this prefix.
    pub prefix: Bytes,
    /// Permissions in the order of [`Permission::ALL`], without duplicates.
    pub permissions: SmallVec<Permission, 4>,
    /// The scripts that the caller may run.
    pub execute: Execute,
    /// The parts of the owner's work that a named token may do.
    pub roles: Vec<Role>,
}

/// The scripts that a caller may run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Execute {
    /// All scripts, because the grant says nothing about them. It has no word in the list of permissions.
    #[default]
    AllByDefault,
    /// All scripts, because the grant says `execute`.
    All,
    /// These scripts, sorted and without duplicates.
    Only(Vec<ScriptName>),
}

/// The word for the permission to run all scripts; followed by `:NAME`, to run one.
const EXECUTE: &str = "execute";

impl Execute {
    /// Returns true if the caller may run this script.
    pub fn allows(&self, name: &ScriptName) -> bool {
        match self {
            Execute::AllByDefault | Execute::All => true,
            Execute::Only(names) => names.contains(name),
        }
    }

    /// Adds the permission that a word stands for. Returns false if the word is not about scripts.
    fn add(&mut self, word: &str) -> Result<bool> {
        if word == EXECUTE {
            *self = Execute::All;
            return Ok(true);
        }
        let name = word.strip_prefix(EXECUTE).and_then(|rest| rest.strip_prefix(':'));
        let Some(name) = name else { return Ok(false) };
        let name = ScriptName::parse(name)?;
        match self {
            Execute::AllByDefault => *self = Execute::Only(vec![name]),
            Execute::All => {}
            Execute::Only(names) => {
                names.push(name);
                names.sort();
                names.dedup();
            }
        }
        Ok(true)
    }

    /// The words for these scripts in a list of permissions.
    pub fn words(&self) -> impl Iterator<Item = String> {
        let names = match self {
            Execute::Only(names) => names.as_slice(),
            Execute::AllByDefault | Execute::All => &[],
        };
        let all = (*self == Execute::All).then(|| EXECUTE.to_owned());
        all.into_iter().chain(names.iter().map(|name| format!("{EXECUTE}:{name}")))
    }
}

/// Parses a list of permissions.
pub fn parse_permissions<'w>(
    words: impl IntoIterator<Item = &'w str>,
) -> Result<(Vec<Permission>, Execute)> {
    let (mut named, mut execute) = (Vec::new(), Execute::default());
    for word in words.into_iter().map(str::trim).filter(|word| !word.is_empty()) {
        if !execute.add(word)? {
            named.push(Permission::parse(word)?);
        }
    }
    let all = Permission::ALL.into_iter();
    Ok((all.filter(|permission| named.contains(permission)).collect(), execute))
}

impl Grant {
    /// The grant of the bucket's owner.
    pub fn owner() -> Self {
        let (permissions, execute) = (Permission::ALL.into(), Execute::AllByDefault);
        Grant { owner: true, prefix: Bytes::new(), permissions, execute, roles: Vec::new() }
    }

    /// Lists the permissions as words.
    pub fn words(&self) -> impl Iterator<Item = String> {
        let permissions = self.permissions.iter().map(|permission| permission.as_str().to_owned());
        self.roles.iter().map(Role::to_string).chain(permissions).chain(self.execute.words())
    }

    /// Fails unless the caller may run a script.
    pub fn check_execute(&self, name: &ScriptName) -> Result<()> {
        if self.execute.allows(name) {
            return Ok(());
        }
        Err(Error::Forbidden(format!("the permission `{EXECUTE}:{name}` is missing")))
    }

    /// Fails unless the caller has this permission on a key or prefix. The error names what is missing.
    pub fn check(&self, permission: Permission, key: &[u8]) -> Result<()> {
        if !self.permissions.contains(&permission) {
            return Err(Error::Forbidden(format!(
                "the permission `{}` is missing",
                permission.as_str()
            )));
        }
        // Comparing no bytes at a dangling address is slow on processors with AVX-512.
        if !self.prefix.is_empty() && !key.starts_with(&self.prefix) {
            return Err(Error::Forbidden(format!(
                "the permission covers only keys that begin with `{}`",
                self.prefix.escape_ascii()
            )));
        }
        Ok(())
    }

    /// Fails unless the caller owns the bucket, or has one of these roles.
    pub fn check_owner_or(&self, roles: &[Role]) -> Result<()> {
        if self.owner || self.roles.iter().any(|role| roles.contains(role)) {
            return Ok(());
        }
        Err(match Role::alternatives(roles, Role::OF_BUCKET) {
            _ if self.roles.is_empty() => {
                Error::Forbidden("the secret key is missing or wrong".to_owned())
            }
            Some(roles) => {
                Error::RoleMissing(format!("this needs the secret key, or a token with {roles}"))
            }
            None => Error::Forbidden("this needs the secret key: no token may do it".to_owned()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_missing_permission() {
        let grant = Grant {
            owner: false,
            roles: Vec::new(),
            prefix: Bytes::from_static(b"a:"),
            permissions: vec![Permission::Read].into(),
            execute: Execute::AllByDefault,
        };
        assert!(grant.check(Permission::Read, b"a:1").is_ok());
        let outside = grant.check(Permission::Read, b"b:1").unwrap_err();
        assert_eq!(outside.to_string(), "the permission covers only keys that begin with `a:`");
        let missing = grant.check(Permission::Write, b"a:1").unwrap_err();
        assert_eq!(missing.to_string(), "the permission `write` is missing");
        assert!(grant.check_owner_or(&[]).is_err());
    }
}
