//! The permissions of a running script.
//!
//! A call starts with a grant: the permissions of its caller. The script can narrow them by assigning to
//! `kvdb.scope`. What it may do is always the intersection of the grant and its last assignment. A later
//! assignment can widen the scope again, but never beyond the grant. So a script that builds a prefix from
//! `kvdb.var` gives nobody the keys of others.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};

use crate::policy::permission::{Execute, Grant, Permission};

/// A grant, and the part of it that the script wants to use.
pub(crate) struct Scope {
    grant: Grant,
    /// Set once the script has assigned to its scope, which few do.
    narrowed: Option<Box<Narrowed>>,
}

struct Narrowed {
    wanted: Grant,
    /// The intersection of the grant and `wanted`.
    effective: Grant,
    /// The key that the script has given as its prefix, if a `:` was appended to that. It belongs to the scope too.
    whole_key: Option<Bytes>,
}

impl Scope {
    pub(super) fn new(grant: Grant) -> Self {
        Scope { grant, narrowed: None }
    }

    /// The permissions that the script has now.
    pub(crate) fn effective(&self) -> &Grant {
        self.narrowed.as_ref().map_or(&self.grant, |narrowed| &narrowed.effective)
    }

    pub(crate) fn check(&self, permission: Permission, key: &[u8]) -> Result<()> {
        match self.whole_key().is_some_and(|whole_key| whole_key == key)
            && self.is_granted(permission, key)
        {
            true => self.effective().check(permission, &self.effective().prefix),
            false => self.effective().check(permission, key),
        }
    }

    /// Returns true if only the script's own narrowing can be against this, and not the `:` that was appended to its prefix.
    pub(super) fn excludes_on_purpose(&self, permission: Permission, key: &[u8]) -> bool {
        self.is_granted(permission, key)
            && !self.whole_key().is_some_and(|whole_key| key.starts_with(whole_key))
    }

    /// Returns true if the script could do this without its own narrowing.
    fn is_granted(&self, permission: Permission, key: &[u8]) -> bool {
        self.grant.check(permission, key).is_ok()
    }

    fn whole_key(&self) -> Option<&Bytes> {
        self.narrowed.as_ref()?.whole_key.as_ref()
    }

    /// The prefix as the script sees it.
    pub(super) fn prefix(&self) -> &Bytes {
        self.whole_key()
            .filter(|key| key.starts_with(&self.grant.prefix))
            .unwrap_or(&self.effective().prefix)
    }

    /// Narrows a prefix that the script wants to list to the keys that it may list.
    pub(super) fn list_prefix(&self, prefix: Bytes) -> Result<Bytes> {
        let inside = if self.effective().prefix.starts_with(&prefix) {
            self.effective().prefix.clone()
        } else {
            prefix
        };
        self.check(Permission::Enumerate, &inside)?;
        Ok(inside)
    }

    pub(super) fn set_prefix(&mut self, prefix: Bytes) {
        self.narrow(|wanted| wanted.prefix = prefix);
        self.narrowed.iter_mut().for_each(|narrowed| narrowed.whole_key = None);
    }

    /// Narrows the scope to a key and those that add further parts to it.
    pub(super) fn set_whole_key(&mut self, key: Bytes) {
        self.set_prefix([&key, &b":"[..]].concat().into());
        self.narrowed.iter_mut().for_each(|narrowed| narrowed.whole_key = Some(key.clone()));
    }

    pub(super) fn set_permissions(&mut self, permissions: Vec<Permission>, execute: Execute) {
        self.narrow(|wanted| (wanted.permissions, wanted.execute) = (permissions.into(), execute));
    }

    /// The scripts that a new token may run. Fails if the script wants to permit more than it may run itself.
    /// If it names no scripts, the token permits the same ones as the scope.
    pub(super) fn execute_within(&self, asked: Execute) -> Result<Execute> {
        match (&self.effective().execute, asked) {
            (only @ Execute::Only(_), Execute::AllByDefault) => Ok(only.clone()),
            (Execute::Only(_), Execute::All) => {
                Err(Error::Forbidden("the permission `execute` is missing".to_owned()))
            }
            (_, Execute::Only(names)) => {
                names.iter().try_for_each(|name| self.effective().check_execute(name))?;
                Ok(Execute::Only(names))
            }
            (Execute::AllByDefault | Execute::All, asked) => Ok(asked),
        }
    }

    fn narrow(&mut self, change: impl FnOnce(&mut Grant)) {
        let grant = &self.grant;
        let whole = || {
            Box::new(Narrowed { wanted: grant.clone(), effective: grant.clone(), whole_key: None })
        };
        let Narrowed { wanted, effective, .. } = &mut **self.narrowed.get_or_insert_with(whole);
        change(wanted);
        let is_wider = grant.prefix.starts_with(&wanted.prefix);
        // If neither prefix begins with the other, they have no key in common.
        let disjoint = !is_wider && !wanted.prefix.starts_with(&grant.prefix);
        effective.prefix = if is_wider { &grant.prefix } else { &wanted.prefix }.clone();
        let granted = grant.permissions.iter().copied();
        effective.permissions = granted
            .filter(|permission| !disjoint && wanted.permissions.contains(permission))
            .collect();
        effective.execute = intersection(&grant.execute, &wanted.execute);
    }
}

/// The scripts that both permit.
fn intersection(granted: &Execute, wanted: &Execute) -> Execute {
    match (granted, wanted) {
        (Execute::Only(granted), Execute::Only(wanted)) => {
            Execute::Only(granted.iter().filter(|name| wanted.contains(name)).cloned().collect())
        }
        (only @ Execute::Only(_), _) | (_, only @ Execute::Only(_)) => only.clone(),
        (granted, Execute::AllByDefault) => granted.clone(),
        (_, Execute::All) => Execute::All,
    }
}

#[cfg(test)]
mod tests {
    use kvdb_rows::kv::ScriptName;

    use super::*;

    fn scope(prefix: &'static str) -> Scope {
        Scope::new(Grant { prefix: Bytes::from_static(prefix.as_bytes()), ..Grant::owner() })
    }

    #[test]
    fn a_scope_never_permits_more_than_its_grant() {
        let mut scope = scope("users:");
        scope.set_prefix(Bytes::from_static(b"users:1:"));
        assert!(scope.check(Permission::Read, b"users:1:a").is_ok());
        assert!(scope.check(Permission::Read, b"users:2:a").is_err());
        scope.set_prefix(Bytes::new());
        assert_eq!(scope.effective().prefix.as_ref(), b"users:");
        assert!(scope.check(Permission::Read, b"other").is_err());
        scope.set_prefix(Bytes::from_static(b"other:"));
        assert!(scope.effective().permissions.is_empty());
        assert!(scope.check(Permission::Read, b"other:a").is_err());
        scope.set_prefix(Bytes::from_static(b"users:2:"));
        scope.set_permissions(vec![Permission::Read], Execute::AllByDefault);
        assert_eq!(scope.effective().permissions[..], [Permission::Read]);
        assert!(scope.check(Permission::Write, b"users:2:a").is_err());
    }

    #[test]
    fn a_scope_never_permits_more_scripts_than_its_grant() {
        let name = |name: &str| ScriptName::parse(name).unwrap();
        let only = |names: &[&str]| Execute::Only(names.iter().copied().map(name).collect());
        let mut scope = Scope::new(Grant { execute: only(&["a", "b"]), ..Grant::owner() });
        for (asked, effective) in [
            (Execute::All, only(&["a", "b"])),
            (Execute::AllByDefault, only(&["a", "b"])),
            (only(&["b", "c"]), only(&["b"])),
            (only(&["c"]), only(&[])),
        ] {
            scope.set_permissions(Vec::new(), asked);
            assert_eq!(scope.effective().execute, effective);
        }
        scope.set_permissions(Vec::new(), Execute::All);
        assert_eq!(scope.execute_within(Execute::AllByDefault), Ok(only(&["a", "b"])));
        assert_eq!(scope.execute_within(only(&["a"])), Ok(only(&["a"])));
        assert!(scope.execute_within(only(&["a", "c"])).is_err());
        assert!(scope.execute_within(Execute::All).is_err());

        let mut free = Scope::new(Grant::owner());
        assert_eq!(free.execute_within(Execute::AllByDefault), Ok(Execute::AllByDefault));
        assert_eq!(free.execute_within(Execute::All), Ok(Execute::All));
        free.set_permissions(Vec::new(), only(&["a"]));
        assert!(free.execute_within(only(&["b"])).is_err());
    }

    #[test]
    fn a_list_is_narrowed_to_the_prefix_of_the_scope() {
        let scope = scope("a:");
        assert_eq!(scope.list_prefix(Bytes::new()).unwrap().as_ref(), b"a:");
        assert_eq!(scope.list_prefix(Bytes::from_static(b"a:b")).unwrap().as_ref(), b"a:b");
        assert!(scope.list_prefix(Bytes::from_static(b"b")).is_err());
    }
}
