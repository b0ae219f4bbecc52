//! A transaction's lookups of scripts and of the policy. Most calls need them, so they are cached.

use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace;
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::name::ScriptName;
use kvdb_rows::kv::record::Script;

use super::call_cache::CallCache;
use super::{Transaction, decode_cache};
use crate::policy::Policy;
use crate::values::limits::TRANSACTION_READS_MAX;

impl Transaction {
    /// Reads a script.
    pub fn script(&mut self, name: &ScriptName) -> Result<Option<Arc<Script>>> {
        if let Some(script) = self.call_cache().and_then(|cache| cache.script(name)) {
            return self.count_read().map(|()| Some(script));
        }
        let Some(row) = self.row(&Row::script(name))? else { return Ok(None) };
        let script = decode_cache::decode("script", row)?;
        self.call_cache().into_iter().for_each(|cache| cache.add_script(name, &script));
        Ok(Some(script))
    }

    /// The cache that this transaction shares with its neighbours, if there is one.
    pub(crate) fn call_cache(&mut self) -> Option<&mut CallCache> {
        self.overlay.caches.calls.as_deref_mut()
    }

    /// Reads all scripts of the bucket.
    pub fn scripts(&mut self) -> Result<Vec<(Bytes, Script)>> {
        let decode =
            |(name, value): (Bytes, Bytes)| Ok((name, encoding::decode("script", &value)?));
        self.rows(Table::Script, b"")?.into_iter().map(decode).collect()
    }

    /// Reads all rows of a table with a prefix. Only for tables with few rows.
    pub(crate) fn rows(&mut self, table: Table, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>> {
        let end = keyspace::prefix_end(prefix);
        let rows = self.merged(table, prefix, end.as_deref(), false);
        let present = rows.take(TRANSACTION_READS_MAX).filter_map(|pair| match pair {
            Ok((name, Some(value))) => Some(Ok((name, value))),
            Ok((_, None)) => None,
            Err(error) => Some(Err(error)),
        });
        present.collect()
    }

    /// Reads the bucket's policy.
    pub fn policy(&mut self) -> Result<Arc<Policy>> {
        if let Some(policy) = &self.policy {
            return Ok(Arc::clone(policy));
        }
        if let Some(policy) = self.call_cache().and_then(|cache| cache.policy.clone()) {
            return Ok(policy);
        }
        let policy = match self.uncounted(|txn| txn.row(&Row::policy()))? {
            Some(bytes) => decode_cache::decode_with(bytes, Policy::decode)?,
            None => Arc::default(),
        };
        self.call_cache().into_iter().for_each(|cache| cache.policy = Some(Arc::clone(&policy)));
        Ok(Arc::clone(self.policy.insert(policy)))
    }

    /// Replaces the bucket's policy.
    pub fn set_policy(&mut self, policy: &Policy) -> Result<()> {
        self.policy = None;
        self.put_row(Row::policy(), Some(policy.encode()?.into()))
    }

    /// Returns true if the bucket is strict.
    pub fn is_strict(&mut self) -> Result<bool> {
        Ok(self.policy()?.strict)
    }
}
