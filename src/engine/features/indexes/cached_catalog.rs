//! A transaction's lookup of the catalog of indexes and triggers. Every write of a key needs it, so it is cached.

use std::sync::Arc;

use kvdb_rows::error::Result;

use crate::features::indexes::Catalog;
use crate::transaction::{Transaction, decode_cache};

impl Transaction {
    /// Reads the catalog.
    pub fn catalog(&mut self) -> Result<Option<Arc<Catalog>>> {
        if let Some(catalog) = self.call_cache().and_then(|cache| cache.catalog.clone()) {
            return Ok(catalog);
        }
        if self.features.catalog.is_none() {
            let row = self.current(&Catalog::row())?;
            let catalog =
                row.map(|row| decode_cache::decode_with(row, Catalog::decode)).transpose()?;
            if let Some(cache) = self.call_cache() {
                cache.catalog = Some(catalog.clone());
            }
            self.features.catalog = Some(catalog);
        }
        Ok(self.features.catalog.clone().flatten())
    }

    pub(crate) fn cache_catalog(&mut self, written: Arc<Catalog>) {
        self.features.catalog = Some(Some(written));
    }
}
