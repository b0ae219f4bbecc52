//! Counts the connections of clients, and those by which their requests are forwarded to another cluster.
//!
//! A connection counts for the bucket of its last request. So one share covers downloads, watches, waiters and idle connections.

use std::sync::Arc;

use kvdb_node::metrics::{Resource, count_exhausted};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::BucketName;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::shares::{Share, Shares};

/// A bucket leaves this fraction of the connections to others.
const SPARE_DIVISOR: usize = 16;

/// The connections that a node may have open.
#[derive(Debug)]
pub(super) struct Slots {
    pub(super) permits: Arc<Semaphore>,
    shares: Arc<Shares>,
    /// Notified when a connection finds no room, so that idle ones close.
    pub(super) scarcity: Notify,
}

/// One open connection.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(super) slots: Arc<Slots>,
    share: Mutex<Option<Share>>,
    _permit: OwnedSemaphorePermit,
}

impl Slots {
    pub(super) fn new(count: usize) -> Arc<Self> {
        let (permits, shares) =
            (Arc::new(Semaphore::new(count)), Shares::new(count, SPARE_DIVISOR));
        Arc::new(Slots { permits, shares, scarcity: Notify::new() })
    }

    pub(super) fn open(self: &Arc<Self>) -> Result<Arc<Slot>> {
        let _permit = Arc::clone(&self.permits).try_acquire_owned().map_err(|_| self.full(""))?;
        Ok(Arc::new(Slot { slots: Arc::clone(self), share: Mutex::default(), _permit }))
    }

    fn full(&self, whose: &str) -> Error {
        self.scarcity.notify_waiters();
        count_exhausted(Resource::Connections);
        Error::Overloaded(format!(
            "too many connections{whose} are open on this node: close idle ones, or try another"
        ))
    }
}

impl Slot {
    /// The connections of all buckets.
    pub(crate) fn shares(&self) -> Arc<Shares> {
        Arc::clone(&self.slots.shares)
    }

    /// Counts the connection for a bucket from now on.
    pub(crate) fn assign(&self, bucket: &BucketName) -> Result<()> {
        let mut share = self.share.lock();
        if share.as_ref().is_none_or(|share| share.tenant.as_ref() != Some(bucket)) {
            *share = None;
            *share = Some(
                self.slots
                    .shares
                    .try_take(Some(bucket), 1)
                    .ok_or_else(|| self.slots.full(" for this bucket"))?,
            );
        }
        Ok(())
    }

    /// Counts a further connection that a request on this one needs.
    pub(crate) fn open_another(&self, bucket: &BucketName) -> Result<Arc<Slot>> {
        self.slots.open().and_then(|slot| slot.assign(bucket).map(|()| slot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_connections_count_for_their_bucket_and_leave_room_for_another() {
        let (slots, [a, b]) =
            (Slots::new(32), ["a", "b"].map(|name| BucketName::parse(name).unwrap()));
        let (first, second) = (slots.open().unwrap(), slots.open().unwrap());
        first.assign(&a).unwrap();
        let forwarded: Vec<_> = std::iter::from_fn(|| first.open_another(&a).ok()).collect();
        assert_eq!(forwarded.len(), 29);
        assert!(
            first.assign(&a).is_ok() && second.assign(&a).is_err() && second.assign(&b).is_ok()
        );
        drop(forwarded);
        second.assign(&a).unwrap();
    }
}
