//! Finds and removes what indexes still know of deleted records, for `kvdb cluster compact`.
//!
//! There are two such places: the stale bounds in the [tree](super::tree) of a counted index, and the rows of a dropped index,
//! which the leader deletes in steps.

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::command::Write;
use kvdb_rows::kv::keyspace::{Table, prefix_end};

use super::catalog::{Catalog, Index, State};
use super::tree::Tree;
use crate::transaction::Transaction;

fn counted(catalog: &Catalog) -> impl Iterator<Item = &Index> {
    let has_tree =
        |index: &&Index| index.definition.counted && !matches!(index.state, State::Failed(_));
    catalog.indexes.iter().filter(has_tree)
}

/// Lists the stale bounds of a bucket. This reads one entry per leaf, so it belongs on a view and not in a bucket's queue.
pub fn stale_bounds(txn: &mut Transaction) -> Result<Vec<Bytes>> {
    let catalog = txn.catalog()?.unwrap_or_default();
    let mut stale = Vec::new();
    for index in counted(&catalog) {
        let prefix = index.prefix();
        for pair in txn.merged(Table::Index, &prefix, prefix_end(&prefix).as_deref(), false) {
            if let (name, Some(row)) = pair? {
                stale.extend(Tree(index).stale_bounds(txn, &name, &row)?);
            }
        }
    }
    Ok(stale)
}

/// Renews those of these bounds that are still stale. No query has another result afterwards.
pub fn renew_bounds(txn: &mut Transaction, bounds: &[Bytes]) -> Result<()> {
    let catalog = txn.catalog()?.unwrap_or_default();
    for bound in bounds {
        if let Some(index) = counted(&catalog).find(|index| bound.starts_with(&index.prefix())) {
            Tree(index).renew_bound(txn, bound)?;
        }
    }
    Ok(())
}

/// Returns true if a command with these writes does no more than [`renew_bounds`].
pub fn only_renews_bounds(writes: &[Write]) -> bool {
    writes.iter().all(|write| write.row.table == Table::Index && write.row != Catalog::row())
}

/// The number of each dropped index that still has rows, and the name of its next row.
pub fn dropped_indexes(txn: &mut Transaction) -> Result<Vec<(u32, Bytes)>> {
    let catalog = txn.catalog()?.unwrap_or_default();
    Ok(catalog.garbage.iter().map(|(number, next)| (*number, next.name.clone())).collect())
}
