//! Keeps what each call of a bucket reads before its own work: the policy, its permissions, its script and the indexes.
//!
//! The cache belongs to an overlay, and is dropped when that gets a new view, or when any transaction writes a row on which the
//! cache may depend. So a revoked token or a replaced script counts from the very next call on.

use std::sync::Arc;

use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::name::ScriptName;
use kvdb_rows::kv::record::Script;
use xxhash_rust::xxh3::xxh3_64;

use crate::features::state::CachedCatalog;
use crate::policy::permission::Grant;
use crate::policy::{Credential, Policy};

/// The cache keeps this many scripts, and as many credentials. Others are read for each call.
const ENTRIES_MAX: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct CallCache {
    pub(super) policy: Option<Arc<Policy>>,
    pub(crate) catalog: CachedCatalog,
    scripts: Vec<(ScriptName, Arc<Script>)>,
    grants: Vec<KnownGrant>,
}

#[derive(Debug)]
struct KnownGrant {
    /// The hash is compared first, so that the time of a search reveals nothing about another caller's secret.
    hash: u64,
    credential: Credential,
    expires_at: u64,
    grant: Grant,
}

fn hash(credential: &Credential) -> u64 {
    xxh3_64(credential.secret().unwrap_or_default().as_bytes())
}

impl CallCache {
    /// Returns true if the cache is still right after a write of this row. A new table does not need to be listed.
    pub(super) fn survives(row: &Row) -> bool {
        match row.table {
            Table::Key | Table::Expiry | Table::Idempotency | Table::Entry => true,
            // The catalog is the row without a name.
            Table::Index => !row.name.is_empty(),
            _ => false,
        }
    }

    pub(super) fn script(&self, name: &ScriptName) -> Option<Arc<Script>> {
        self.scripts
            .iter()
            .find(|(cached_name, _)| cached_name == name)
            .map(|(_, script)| Arc::clone(script))
    }

    pub(super) fn add_script(&mut self, name: &ScriptName, script: &Arc<Script>) {
        if self.scripts.len() < ENTRIES_MAX {
            self.scripts.push((name.clone(), Arc::clone(script)));
        }
    }

    pub(crate) fn grant(&self, credential: &Credential, now: u64) -> Option<Grant> {
        let hash = hash(credential);
        let known = self
            .grants
            .iter()
            .find(|cached| cached.hash == hash && cached.credential == *credential)?;
        (now < known.expires_at).then(|| known.grant.clone())
    }

    pub(crate) fn add_grant(&mut self, credential: &Credential, grant: &Grant, expires_at: u64) {
        if self.grants.len() < ENTRIES_MAX {
            let (hash, credential, grant) = (hash(credential), credential.clone(), grant.clone());
            self.grants.push(KnownGrant { hash, credential, expires_at, grant });
        }
    }
}
