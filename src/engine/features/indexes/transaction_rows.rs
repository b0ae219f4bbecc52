//! Gives the maintenance of indexes access to a transaction.

use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table};

use super::catalog::Catalog;
use super::rows::Rows;
use crate::transaction::Transaction;
use crate::transaction::merge::Layer;

impl Rows for Transaction {
    fn current(&self, row: &Row) -> Result<Option<Bytes>> {
        self.current(row)
    }

    fn put_row(&mut self, row: Row, value: Option<Bytes>) -> Result<()> {
        self.put_row(row, value)
    }

    fn write_row(&mut self, row: Row, old: Option<&Bytes>, value: Option<Bytes>) -> Result<()> {
        self.write_row(row, old, value)
    }

    fn is_proposed(&self, row: &Row) -> bool {
        self.is_proposed(row)
    }

    fn is_alive(&mut self, expires_at: Option<u64>) -> bool {
        self.is_alive(expires_at)
    }

    fn catalog(&mut self) -> Result<Option<Arc<Catalog>>> {
        self.catalog()
    }

    fn cache_catalog(&mut self, written: Arc<Catalog>) {
        self.cache_catalog(written);
    }

    fn entries(&self, start: &[u8], end: &[u8]) -> Layer<'_> {
        Box::new(self.merged(Table::Entry, start, Some(end), false))
    }
}
