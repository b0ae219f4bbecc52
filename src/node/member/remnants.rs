//! Finds the rows and log entries that still hold something of deleted data, for a [compaction](super::compaction).

use std::collections::BTreeSet;

use bytes::Bytes;
use kvdb_engine::eval::BucketRequest;
use kvdb_engine::features::indexes::erasure;
use kvdb_engine::operations::expiry;
use kvdb_engine::transaction;
use kvdb_engine::transaction::Transaction;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketId, BucketMeta, Effect, SharedView, Table, store};

use super::Node;
use super::peer_messages::RENEW_BOUNDS;
use crate::database::Database;

/// The bounds that one command renews. The bucket's other requests wait meanwhile.
const BOUNDS_PER_STEP: usize = 32;
/// The most bytes at the end of the log that a compaction copies instead of purging them.
const COPIED_BYTES_MAX: usize = 16 << 20;
/// The approximate size of an entry without its values.
const ENTRY_BYTES: usize = 100;

/// The buckets that take commands, each in a transaction at this time. The others cannot remove any row.
fn serving(view: &SharedView, now: u64) -> Result<impl Iterator<Item = Transaction>> {
    let buckets = store::buckets(&**view)?.into_iter();
    Ok(buckets.filter(|(_, meta)| meta.placement().is_serving()).map(move |(id, meta)| {
        transaction::in_any_state(view.clone(), id, &BucketMeta { now, ..meta }, now)
    }))
}

/// The name of a row that had expired by `now`, and is not swept yet. A later time would never be swept completely in a busy bucket.
pub(super) fn next_expired_row(view: &SharedView, now: u64) -> Result<Option<Vec<u8>>> {
    for txn in serving(view, now)? {
        if txn.counts().expiring > 0 && expiry::has_backlog(&txn)? {
            let first = store::rows(&**view, txn.bucket(), Table::Expiry, b"", None, false).next();
            return Ok(first.transpose()?.map(|(name, _)| name.into()));
        }
    }
    Ok(None)
}

/// The stale bounds of all counted indexes, in groups that one command renews.
pub(super) fn stale_bounds(view: &SharedView) -> Result<Vec<(BucketId, Vec<Bytes>)>> {
    let mut steps = Vec::new();
    for mut txn in serving(view, 0)? {
        let bounds = erasure::stale_bounds(&mut txn)?;
        steps.extend(bounds.chunks(BOUNDS_PER_STEP).map(|step| (txn.bucket(), step.to_vec())));
    }
    Ok(steps)
}

/// The indexes that were dropped before a compaction, by bucket and number.
pub(super) struct DroppedIndexes(BTreeSet<(BucketId, u32)>);

impl DroppedIndexes {
    pub(super) fn of(view: &SharedView) -> Result<Self> {
        let mut all = BTreeSet::new();
        for mut txn in serving(view, 0)? {
            let dropped = erasure::dropped_indexes(&mut txn)?;
            all.extend(dropped.into_iter().map(|(number, _)| (txn.bucket(), number)));
        }
        Ok(DroppedIndexes(all))
    }

    /// Returns `None` once all their rows are gone. Until then, it returns the names of the rows that their bucket deletes next.
    pub(super) fn next_rows(&mut self, view: &SharedView) -> Result<Option<Vec<u8>>> {
        while let Some(&(bucket, number)) = self.0.first() {
            if let Some(meta) = store::meta(&**view, bucket)? {
                let mut txn = transaction::in_any_state(view.clone(), bucket, &meta, 0);
                let dropped = erasure::dropped_indexes(&mut txn)?;
                if dropped.iter().any(|(dropped_number, _)| *dropped_number == number) {
                    return Ok(Some(dropped.into_iter().flat_map(|(_, next)| next).collect()));
                }
            }
            self.0.pop_first();
        }
        Ok(None)
    }
}

/// The last applied entry that may hold deleted data. Only a compaction's own commands and empty ones follow it. These stay in the
/// log, so that a backup from just before the compaction can continue.
pub(super) fn last_entry_with_data(database: &Database) -> Result<u64> {
    let mut index = *database.raft().applied_index().borrow();
    let mut bytes = 0;
    while index > 0 && bytes < COPIED_BYTES_MAX {
        let range = database.log().read_range(index, index + 1)?;
        let writes = match range.commands.first().map(|logged| &logged.command.effect) {
            _ if range.from == range.to => break,
            None => &[][..],
            Some(Effect::Write(writes)) if erasure::only_renews_bounds(writes) => writes,
            Some(_) => break,
        };
        bytes += ENTRY_BYTES
            + writes.iter().flat_map(|write| &write.value).map(Bytes::len).sum::<usize>();
        index -= 1;
    }
    Ok(index)
}

impl Node {
    /// Has the leader, which may be this node, renew bounds of a bucket's counted indexes.
    pub(super) async fn renew_bounds(&self, bucket: BucketId, bounds: Vec<Bytes>) -> Result<()> {
        match self.database().leads() {
            true => self.renew_own_bounds(bucket, bounds).await,
            false => self.database().request_leader(RENEW_BOUNDS, &(bucket, bounds)).await,
        }
    }

    /// The same, on the leader.
    pub(super) async fn renew_own_bounds(
        &self,
        bucket: BucketId,
        bounds: Vec<Bytes>,
    ) -> Result<()> {
        self.database().ready().await?;
        match self.database().executor().step(bucket, BucketRequest::RenewBounds(bounds)).await {
            // The bucket was deleted, and its indexes with it.
            Ok(_) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
