//! One client's view of a live query.

use std::sync::{Arc, Weak};

use kvdb_engine::values::response::Response;
use kvdb_rows::error::{Error, Result};

use super::audience::{Close, Ending, Mailbox};
use super::query::Query;
use super::update::{BodyDigest, Update};
use super::{LiveCall, LiveQueries};
use crate::features::live::metrics;

/// The responses of a live query, for one client.
pub(crate) struct LiveStream {
    queries: Arc<LiveQueries>,
    live: LiveCall,
    seat: Seat,
    first: Option<Arc<Update>>,
    /// The body of the last update that was taken.
    digest: BodyDigest,
    _open: kvdb_replica::metrics::Open,
}

/// A stream's membership in the audience of a query.
struct Seat {
    query: Arc<Query>,
    number: u64,
    mailbox: Arc<Mailbox>,
}

impl Seat {
    fn take(query: &Arc<Query>, digest: BodyDigest) -> Option<Self> {
        let (number, mailbox) = query.audience.join(digest)?;
        Some(Seat { query: Arc::clone(query), number, mailbox })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.query.audience.leave(self.number);
    }
}

impl LiveQueries {
    /// Follows a call whose linearizable run on this node has just given `first`. `is_personal` spares the attempt to share.
    /// Returns another response instead if `first` cannot be streamed.
    pub(crate) fn follow_live(
        self: &Arc<Self>,
        live: LiveCall,
        first: &Response,
        is_personal: bool,
    ) -> Result<std::result::Result<LiveStream, Response>> {
        let first = match Update::new(first, live.bucket, &self.unsent)? {
            Ok(first) => first,
            Err(instead) => return Ok(Err(instead)),
        };
        let (live, digest) = (live.detached(), first.digest);
        let seat = if is_personal { None } else { self.join_shared(&live, digest)? };
        let seat = seat.or_else(|| Seat::take(&Query::start(self, live.own(), None), digest));
        let seat = seat.ok_or_else(|| Error::Overloaded("the node is shutting down".to_owned()))?;
        let _open = metrics::open_live_stream();
        Ok(Ok(LiveStream { queries: self.clone(), live, seat, first: Some(first), digest, _open }))
    }

    fn join_shared(self: &Arc<Self>, live: &LiveCall, digest: BodyDigest) -> Result<Option<Seat>> {
        let (key, call) = live.shared()?;
        // Declared before the guard, so dropped after it: dropping a query takes the same lock.
        let (existing, started);
        let mut shared = self.shared.lock();
        existing = shared.get(&key).and_then(Weak::upgrade);
        if let Some(seat) = existing.as_ref().and_then(|query| Seat::take(query, digest)) {
            return Ok(Some(seat));
        }
        started = Query::start(self, call, Some(key));
        shared.insert(key, Arc::downgrade(&started));
        Ok(Seat::take(&started, digest))
    }
}

impl LiveStream {
    /// Waits for the next response that differs from the last. Cancel-safe.
    pub(crate) async fn next(&mut self) -> std::result::Result<Arc<Update>, Ending> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        loop {
            match self.seat.mailbox.take().await {
                // The response has changed and changed back while the client was busy.
                Ok(update) if update.digest == self.digest => {}
                Ok(update) => {
                    self.digest = update.digest;
                    return Ok(update);
                }
                Err(Close::End(ending)) => return Err(ending),
                Err(Close::Split) => {
                    let own_query = Query::start(&self.queries, self.live.own(), None);
                    self.seat = Seat::take(&own_query, self.digest).ok_or(Ending::Unavailable)?;
                }
            }
        }
    }
}
