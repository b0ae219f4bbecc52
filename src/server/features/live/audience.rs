//! The streams of one query, and the delivery of its responses to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvdb_engine::eval::CallResult;
use kvdb_replica::raft::feed::Signal;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::update::{BodyDigest, Update};

/// Streams that are woken at a time. Thousands at once would put all other requests behind them.
const WAKE_BATCH: usize = 64;

/// The reason why a stream ends.
#[derive(Clone, Debug)]
pub(crate) enum Ending {
    /// The call has failed, or returned a status of 300 or above.
    Response(Arc<CallResult>),
    /// The request no longer leads to a live call.
    Changed,
    /// This node cannot continue.
    Unavailable,
}

/// The reason why a query ends.
#[derive(Clone, Debug)]
pub(super) enum Close {
    /// Its streams end too.
    End(Ending),
    /// Its streams cannot share it.
    Split,
}

/// Holds the newest response that a stream has not taken yet.
pub(super) struct Mailbox {
    mail: Mutex<Mail>,
    notify: Notify,
}

struct Mail {
    /// The body that the client will have once it has received everything.
    digest: BodyDigest,
    update: Option<Arc<Update>>,
    close: Option<Close>,
}

impl Mailbox {
    /// Waits for an update, or for the end of the query. Cancel-safe.
    pub(super) async fn take(&self) -> Result<Arc<Update>, Close> {
        loop {
            let taken = {
                let mut mail = self.mail.lock();
                mail.close.clone().map(Err).or_else(|| mail.update.take().map(Ok))
            };
            match taken {
                Some(taken) => return taken,
                None => self.notify.notified().await,
            }
        }
    }
}

/// The streams of a query.
#[derive(Default)]
pub(super) struct Audience {
    pub(super) signal: Arc<Signal>,
    members: Mutex<Members>,
}

#[derive(Default)]
struct Members {
    /// Numbered in the order of joining.
    mailboxes: BTreeMap<u64, Arc<Mailbox>>,
    next: u64,
    /// The body of the last run.
    digest: Option<BodyDigest>,
    is_closed: bool,
}

impl Audience {
    /// Adds a stream whose client has a body. Returns `None` if the query has ended.
    pub(super) fn join(&self, digest: BodyDigest) -> Option<(u64, Arc<Mailbox>)> {
        let members = &mut *self.members.lock();
        if members.is_closed {
            return None;
        }
        // The last run may be older or newer than the stream's body, so only a new run can settle a difference.
        if members.digest != Some(digest) {
            self.signal.raise();
        }
        let mail = Mutex::new(Mail { digest, update: None, close: None });
        let (number, mailbox) = (members.next, Arc::new(Mailbox { mail, notify: Notify::new() }));
        members.next += 1;
        members.mailboxes.insert(number, Arc::clone(&mailbox));
        Some((number, mailbox))
    }

    pub(super) fn leave(&self, number: u64) {
        self.members.lock().mailboxes.remove(&number);
    }

    /// The number that the next stream will get. A view that is taken afterwards is new enough for all below it.
    pub(super) fn next_number(&self) -> u64 {
        self.members.lock().next
    }

    /// Hands a response to the streams that lack it. Those from `first_late` on joined after its view was taken.
    pub(super) async fn deliver(&self, update: &Arc<Update>, first_late: u64) {
        self.members.lock().digest = Some(update.digest);
        let mut from = 0;
        while let Some(next) = self.deliver_batch(update, first_late, from) {
            from = next;
            tokio::task::yield_now().await;
        }
    }

    /// Returns the number at which to continue.
    fn deliver_batch(&self, update: &Arc<Update>, first_late: u64, from: u64) -> Option<u64> {
        let (members, mut woken) = (self.members.lock(), 0);
        for (&number, mailbox) in members.mailboxes.range(from..) {
            let mut mail = mailbox.mail.lock();
            if mail.digest == update.digest {
                continue;
            } else if number >= first_late {
                self.signal.raise();
                return None;
            } else if woken == WAKE_BATCH {
                return Some(number);
            }
            (mail.digest, mail.update) = (update.digest, Some(Arc::clone(update)));
            mailbox.notify.notify_one();
            woken += 1;
        }
        None
    }

    /// Tells all streams that the query has ended. A response is too old for those from `first_late` on, which run their own.
    pub(super) fn close(&self, close: &Close, first_late: u64) {
        let members = &mut *self.members.lock();
        members.is_closed = true;
        for (number, mailbox) in std::mem::take(&mut members.mailboxes) {
            let mut mail = mailbox.mail.lock();
            mail.update = None;
            mail.close = Some(match close {
                Close::End(Ending::Response(_)) if number >= first_late => Close::Split,
                close => close.clone(),
            });
            mailbox.notify.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use kvdb_engine::values::response::Response;
    use kvdb_replica::raft::feed::Feed;
    use kvdb_rows::kv::BucketId;

    use super::*;

    fn update(body: &'static str) -> Arc<Update> {
        Update::new(&Response::text(body), BucketId(1), &Default::default()).unwrap().unwrap()
    }

    fn taken(mailbox: &Mailbox) -> Option<String> {
        mailbox.take().now_or_never().map(|taken| taken.unwrap().body.clone())
    }

    #[tokio::test]
    async fn a_slow_stream_gets_only_the_newest_response() {
        let audience = Audience::default();
        let streams: Vec<_> =
            (0..200).map(|_| audience.join(update("a").digest).unwrap().1).collect();
        audience.deliver(&update("a"), 200).await;
        assert!(streams.iter().all(|stream| taken(stream).is_none()));
        audience.deliver(&update("b"), 200).await;
        audience.deliver(&update("c"), 200).await;
        assert!(
            streams.iter().all(|stream| taken(stream).unwrap() == "c" && taken(stream).is_none())
        );
    }

    #[tokio::test]
    async fn a_stream_that_joins_during_a_run_waits_for_the_next() {
        let audience = Audience::default();
        let mut query = Feed::default().add_dependent(BucketId(1), audience.signal.clone());
        audience.deliver(&update("a"), 0).await;
        query.begin_run();
        let first_late = audience.next_number();
        // The data has changed to `b` and back, and the run has seen `b`.
        let (_, late) = audience.join(update("a").digest).unwrap();
        assert!(audience.signal.raised().now_or_never().is_none());
        audience.deliver(&update("b"), first_late).await;
        assert_eq!(taken(&late), None);
        assert!(audience.signal.raised().now_or_never().is_some());
    }
}
