//! The rows of a bucket, as the maintenance of indexes needs them. A transaction calls that maintenance, so the
//! maintenance depends on this trait instead of on the transaction.

use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table};

use super::catalog::{Catalog, Index};
use crate::transaction::merge::Layer;

/// The methods of a transaction with the same names.
pub(crate) trait Rows {
    fn current(&self, row: &Row) -> Result<Option<Bytes>>;
    fn put_row(&mut self, row: Row, value: Option<Bytes>) -> Result<()>;
    fn write_row(&mut self, row: Row, old: Option<&Bytes>, value: Option<Bytes>) -> Result<()>;
    fn is_proposed(&self, row: &Row) -> bool;
    fn is_alive(&mut self, expires_at: Option<u64>) -> bool;
    fn catalog(&mut self) -> Result<Option<Arc<Catalog>>>;
    fn cache_catalog(&mut self, written: Arc<Catalog>);
    /// The entries in a range, in ascending order. A deleted one has no value.
    fn entries(&self, start: &[u8], end: &[u8]) -> Layer<'_>;
}

impl Catalog {
    /// Reads the catalog, changes it, and writes it if it differs.
    pub(crate) fn update<R: Rows, T>(
        txn: &mut R,
        change: impl FnOnce(&mut Catalog, &mut R) -> Result<T>,
    ) -> Result<T> {
        let old = txn.catalog()?.unwrap_or_default();
        let mut new = Catalog::clone(&old);
        let result = change(&mut new, txn)?;
        if new != *old {
            txn.put_row(Catalog::row(), Some(new.encode()?.into()))?;
            txn.cache_catalog(Arc::new(new));
        }
        Ok(result)
    }
}

impl Index {
    /// The row with the number of skipped records.
    pub(super) fn skipped_row(&self) -> Row {
        Row { table: Table::Index, name: self.prefix().into() }
    }

    pub(super) fn skipped(&self, txn: &impl Rows) -> Result<u64> {
        txn.current(&self.skipped_row())?
            .map_or(Ok(0), |row| encoding::decode("index statistics", &row))
    }
}
