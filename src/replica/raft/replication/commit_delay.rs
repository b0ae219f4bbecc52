//! Sends the news of a commit together with the next entries, if they come soon.
//!
//! A leader under load has new entries for a follower at about the time when the last ones are committed.
//! openraft would announce the commit at once in a message of its own. That would double the messages, and
//! each wakes both ends and is answered. So after entries were sent, openraft is not asked for the next
//! request until the log has more entries or a short delay is over.
//!
//! No write and no linearizable read waits for this news: the leader answers its clients itself, and a
//! follower that asks for a read index learns from the answer how far the log is committed. Only watches and
//! stale reads on followers are late by this delay. `apply_delay.rs` adds more on a follower that nobody reads from.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep};
use tokio_stream::wrappers::WatchStream;

use crate::raft::types::TypeConfig;

/// The delay grows with the last request, because the next is likely to be as large, and takes that much longer to execute.
const DELAY_PER_ENTRY: Duration = Duration::from_micros(30);

/// The requests of openraft to a follower.
pub(super) struct CommitDelay<S> {
    requests: S,
    /// The index of the last entry in the log.
    last: watch::Receiver<u64>,
    /// Changes of `last`.
    appended: WatchStream<u64>,
    /// The last entry that was sent, while the next request is delayed.
    sent: Option<u64>,
    delay_max: Duration,
    delay: Pin<Box<Sleep>>,
}

impl<S> CommitDelay<S> {
    pub(super) fn new(requests: S, last: watch::Receiver<u64>, delay_max: Duration) -> Self {
        let appended = WatchStream::from_changes(last.clone());
        let delay = Box::pin(tokio::time::sleep(delay_max));
        CommitDelay { requests, last, appended, sent: None, delay_max, delay }
    }

    /// Ready when the log has entries after the last one that was sent, or when the delay is over.
    fn poll_delay(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(sent) = self.sent else { return Poll::Ready(()) };
        while *self.last.borrow() <= sent {
            match self.appended.poll_next_unpin(context) {
                Poll::Ready(Some(_)) => {}
                Poll::Ready(None) => break,
                Poll::Pending => return self.delay.as_mut().poll(context),
            }
        }
        Poll::Ready(())
    }
}

impl<S> Stream for CommitDelay<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    type Item = AppendEntriesRequest<TypeConfig>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        ready!(this.poll_delay(context));
        this.sent = None;
        let request = ready!(this.requests.poll_next_unpin(context));
        if let Some(request) = &request
            && let Some(last) = request.entries.last()
        {
            let for_size = DELAY_PER_ENTRY * u32::try_from(request.entries.len()).unwrap_or(0);
            this.sent = Some(last.log_id.index);
            this.delay.as_mut().reset(Instant::now() + this.delay_max.max(for_size));
        }
        Poll::Ready(request)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};

    use super::*;
    use crate::raft::testing::append;

    /// A leader's log, and both ends of its requests.
    struct Leader {
        log: watch::Sender<u64>,
        openraft: UnboundedSender<AppendEntriesRequest<TypeConfig>>,
        requests: CommitDelay<UnboundedReceiver<AppendEntriesRequest<TypeConfig>>>,
    }

    impl Leader {
        fn new(last: u64, delay_max: Duration) -> Self {
            let (log, (openraft, requests)) = (watch::Sender::new(last), unbounded());
            let requests = CommitDelay::new(requests, log.subscribe(), delay_max);
            Leader { log, openraft, requests }
        }

        /// openraft has a request with the entries after `prev` up to `last`; none if the two are equal.
        fn make(&self, prev: u64, last: u64) {
            self.openraft.unbounded_send(append(prev, last)).unwrap();
        }

        /// Returns the number of entries in the request that is sent now, if one is.
        fn sends(&mut self) -> Option<usize> {
            self.requests.next().now_or_never().flatten().map(|request| request.entries.len())
        }
    }

    const FOREVER: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn news_of_a_commit_waits_for_entries() {
        let mut leader = Leader::new(2, FOREVER);
        leader.make(0, 2);
        assert_eq!(leader.sends(), Some(2));
        leader.make(2, 2);
        assert_eq!(leader.sends(), None, "only news of a commit");
        leader.log.send_replace(3);
        assert_eq!(leader.sends(), Some(0), "openraft is asked as soon as there is more");
        leader.make(2, 3);
        assert_eq!(leader.sends(), Some(1));
        assert_eq!(leader.sends(), None);
    }

    #[tokio::test]
    async fn news_of_a_commit_is_sent_after_the_delay() {
        let Leader { log: _log, openraft, mut requests } = Leader::new(1, Duration::from_millis(1));
        openraft.unbounded_send(append(0, 1)).unwrap();
        openraft.unbounded_send(append(1, 1)).unwrap();
        assert_eq!(requests.next().await.unwrap().entries.len(), 1);
        assert_eq!(requests.next().await.unwrap().entries.len(), 0);
    }

    /// A follower that is far behind gets the log in parts, without pauses.
    #[tokio::test]
    async fn entries_are_not_delayed() {
        let mut leader = Leader::new(9, FOREVER);
        (0..9).for_each(|prev| leader.make(prev, prev + 1));
        (0..9).for_each(|_| assert_eq!(leader.sends(), Some(1)));
        leader.make(9, 9);
        assert_eq!(leader.sends(), None);
    }

    #[tokio::test]
    async fn waiting_stream_is_woken() {
        let Leader { log, openraft, mut requests } = Leader::new(1, FOREVER);
        openraft.unbounded_send(append(0, 1)).unwrap();
        openraft.unbounded_send(append(1, 2)).unwrap();
        assert!(requests.next().await.is_some());
        let next = tokio::spawn(async move { requests.next().await.is_some() });
        tokio::task::yield_now().await;
        log.send_replace(2);
        assert!(next.await.unwrap());
    }
}
