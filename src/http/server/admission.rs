//! Admission: limits on the memory that all requests together take.
//!
//! Each request has limits of its own, but many at once could still exhaust the process. So there is a limit
//! on each of these:
//!
//! - lists that are read or sent at a time, and how many of them one bucket has. Another list waits a little.
//! - open watches, and how many of them one bucket has.
//! - bytes of request bodies, counted as they arrive until the answer is made, and of large answers, counted
//!   until they are sent.
//!
//! A request beyond a limit is refused as overloaded, before it has any effect. An answer is never refused,
//! since it may report a write that was applied.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

use super::counted_body::{count_until_dropped, count_until_sent};
use crate::error::{Error, Result};
use crate::kv::BucketId;
use crate::services::BucketShares;

/// Maximum lists that are read or sent at a time; each holds about its first mebibyte.
const LISTS_MAX: usize = 32;
/// One bucket has at most `1 / BUCKET_SHARE` of these lists.
const BUCKET_SHARE: usize = 4;
/// Maximum time that a list waits until others are done.
const LIST_WAIT: Duration = Duration::from_secs(2);
/// Maximum copies at a time: a base and its log, for one backup and for one that was just given up.
const BACKUPS_MAX: usize = 4;
/// Maximum bytes of request bodies and of large answers at a time.
const BODY_BYTES_MAX: usize = 256 << 20;
/// Answers up to this size are not counted.
const ANSWER_BYTES_FREE: u64 = 64 << 10;

/// The limits, and what is left of them; shared by all requests of a node.
#[derive(Debug)]
pub(crate) struct Admission {
    lists: Arc<Semaphore>,
    bucket_lists: BucketShares,
    list_wait: Duration,
    body_bytes: Arc<Semaphore>,
    watches: Arc<Semaphore>,
    watches_max: usize,
    bucket_watches: BucketShares,
    backups: Arc<Semaphore>,
}

impl Default for Admission {
    fn default() -> Self {
        Admission::new(LISTS_MAX, BODY_BYTES_MAX)
    }
}

impl Admission {
    /// Admits at most this many lists, this many bytes of bodies, and no watch.
    pub(crate) fn new(lists: usize, body_bytes: usize) -> Self {
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        Admission {
            bucket_lists: BucketShares::new((lists / BUCKET_SHARE).max(1)),
            lists: semaphore(lists),
            list_wait: LIST_WAIT,
            body_bytes: semaphore(body_bytes),
            watches: semaphore(0),
            watches_max: 0,
            bucket_watches: BucketShares::new(0),
            backups: semaphore(BACKUPS_MAX),
        }
    }

    /// Admits this many watches, and this many of them for one bucket.
    pub(crate) fn with_watches(self, watches_max: usize, of_bucket: usize) -> Self {
        let watches = Arc::new(Semaphore::new(watches_max));
        Admission { watches, watches_max, bucket_watches: BucketShares::new(of_bucket), ..self }
    }

    /// Waits until one more list of a bucket may be read, for [`LIST_WAIT`] at most. To be called only after
    /// the caller was found to be authorised: otherwise strangers could hold all permits.
    pub(crate) async fn admit_list(&self, bucket: BucketId) -> Result<BucketPermit> {
        let permit = async {
            let of_bucket = self.bucket_lists.of(bucket).acquire_owned().await?;
            let of_node = self.lists.clone().acquire_owned().await?;
            Ok::<_, AcquireError>(BucketPermit { _permits: [of_node, of_bucket] })
        };
        match tokio::time::timeout(self.list_wait, permit).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(Error::Overloaded("too many lists are in flight".to_owned())),
        }
    }

    /// Admits one more watch, at once or not at all. The watch holds the permit until it ends.
    pub(crate) fn admit_watch(&self) -> Result<OwnedSemaphorePermit> {
        self.watches.clone().try_acquire_owned().map_err(|_| {
            Error::Overloaded(format!(
                "{} watches are open on this node: use another node, or raise --watches-max",
                self.watches_max
            ))
        })
    }

    /// Counts an admitted and authorised watch against its bucket's share.
    pub(crate) fn admit_bucket_watch(
        &self,
        bucket: BucketId,
        of_node: OwnedSemaphorePermit,
    ) -> Result<BucketPermit> {
        let of_bucket = self.bucket_watches.of(bucket).try_acquire_owned().map_err(|_| {
            Error::Overloaded(format!(
                "{} watches of this bucket are open on this node: use another node, or raise --bucket-watches-max",
                self.bucket_watches.max
            ))
        })?;
        Ok(BucketPermit { _permits: [of_node, of_bucket] })
    }

    /// Admits one more copy for a backup, at once or not at all.
    pub(crate) fn admit_backup(&self) -> Result<OwnedSemaphorePermit> {
        self.backups.clone().try_acquire_owned().map_err(|_| {
            Error::Overloaded("backups are running on this node: ask another, or later".to_owned())
        })
    }

    /// Counts more bytes of a request body, and adds them to those that it holds already.
    pub(crate) fn add_body_bytes(
        &self,
        held: &mut Option<OwnedSemaphorePermit>,
        bytes: usize,
    ) -> Result<()> {
        let full = || Error::Overloaded("too many bytes of bodies are in flight".to_owned());
        let count = u32::try_from(bytes).map_err(|_| full())?;
        let more = self.body_bytes.clone().try_acquire_many_owned(count).map_err(|_| full())?;
        match held {
            Some(held) => held.merge(more),
            None => *held = Some(more),
        }
        Ok(())
    }

    /// Fails if no byte of a body can be admitted. To be called before a request is forwarded: its answer
    /// cannot be refused once it has arrived.
    pub(crate) fn check_body_bytes(&self) -> Result<()> {
        match self.body_bytes.available_permits() {
            0 => Err(Error::Overloaded("too many bytes of bodies are in flight".to_owned())),
            _ => Ok(()),
        }
    }

    /// Counts bytes that cannot be rejected any more, as far as there is room, until their last slice is dropped.
    pub(crate) fn count_bytes(&self, bytes: Bytes) -> Bytes {
        count_until_dropped(bytes, self.body_bytes.clone())
    }

    /// Counts a large answer until it is sent. If the limit is reached, only the bytes that are left are
    /// counted. Small answers, and streams of unknown length, are not counted.
    pub(crate) fn count_answer(&self, response: Response) -> Response {
        let bytes = http_body::Body::size_hint(response.body()).exact();
        match bytes.filter(|bytes| *bytes > ANSWER_BYTES_FREE).map(usize::try_from) {
            Some(Ok(bytes)) => {
                response.map(|body| count_until_sent(body, self.body_bytes.clone(), bytes))
            }
            _ => response,
        }
    }
}

/// Permits one list or watch, until it is dropped.
#[derive(Debug)]
pub(crate) struct BucketPermit {
    _permits: [OwnedSemaphorePermit; 2],
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[tokio::test]
    async fn lists_wait_for_each_other_and_give_up_timed() {
        let list_wait = Duration::from_millis(200);
        let admission = Arc::new(Admission { list_wait, ..Admission::new(1, 0) });
        let first = admission.admit_list(BucketId(1)).await.unwrap();
        assert!(matches!(admission.admit_list(BucketId(2)).await, Err(Error::Overloaded(_))));
        let waiting = tokio::spawn({
            let admission = admission.clone();
            async move { admission.admit_list(BucketId(1)).await.is_ok() }
        });
        tokio::time::sleep(admission.list_wait / 4).await;
        drop(first);
        assert!(waiting.await.unwrap());
    }

    #[tokio::test]
    async fn a_bucket_has_at_most_a_quarter_of_the_lists() {
        let admission = Admission { list_wait: Duration::from_millis(50), ..Admission::new(8, 0) };
        let (one, other) = (BucketId(1), BucketId(2));
        let admit = |bucket| admission.admit_list(bucket);
        let mut permits = vec![admit(one).await.unwrap(), admit(one).await.unwrap()];
        assert!(matches!(admit(one).await, Err(Error::Overloaded(_))));
        permits.push(admit(other).await.unwrap());
        permits.remove(0);
        permits.push(admit(one).await.unwrap());
        assert!(matches!(admit(one).await, Err(Error::Overloaded(_))));
        drop(permits);
        assert_eq!(admission.bucket_lists.of(one).available_permits(), 2);
        assert_eq!(admission.lists.available_permits(), 8);
    }

    #[test]
    fn open_watches_are_limited() {
        let admission = Admission::default().with_watches(4, 3);
        let mut open: Vec<_> = (0..4).map(|_| admission.admit_watch().unwrap()).collect();
        assert!(matches!(admission.admit_watch(), Err(Error::Overloaded(_))));
        open.pop();
        assert!(admission.admit_watch().is_ok());
    }

    #[test]
    fn body_bytes_are_counted_until_they_are_dropped() {
        let admission = Admission::new(0, 10);
        let (mut one, mut two) = (None, None);
        admission.add_body_bytes(&mut one, 4).unwrap();
        admission.add_body_bytes(&mut one, 4).unwrap();
        assert!(matches!(admission.add_body_bytes(&mut two, 3), Err(Error::Overloaded(_))));
        admission.add_body_bytes(&mut two, 2).unwrap();
        drop(one);
        admission.add_body_bytes(&mut two, 8).unwrap();
    }

    #[tokio::test]
    async fn an_answer_is_counted_until_it_is_sent_and_never_refused() {
        let admission = Admission::new(0, 10);
        let mut held = None;
        admission.add_body_bytes(&mut held, 4).unwrap();
        let text = Bytes::from_static(b"more than fits");
        let body = Body::from(text.clone());
        let body = count_until_sent(body, admission.body_bytes.clone(), text.len());
        assert_eq!(http_body::Body::size_hint(&body).exact(), Some(14));
        assert!(matches!(admission.check_body_bytes(), Err(Error::Overloaded(_))));
        assert!(matches!(admission.add_body_bytes(&mut None, 1), Err(Error::Overloaded(_))));
        // The body was read to its end, but its bytes are still to be sent.
        let mut sent = axum::body::to_bytes(body, 100).await.unwrap();
        assert_eq!(sent, text);
        drop(sent.split_to(10));
        assert!(matches!(admission.check_body_bytes(), Err(Error::Overloaded(_))));
        drop(sent);
        assert!(admission.check_body_bytes().is_ok());
        drop(held);
        admission.add_body_bytes(&mut None, 10).unwrap();
    }

    #[test]
    fn small_answers_are_not_counted() {
        let admission = Admission::new(0, 1 << 20);
        let free = usize::try_from(ANSWER_BYTES_FREE).unwrap();
        let held = [free, free + 1].map(|bytes| {
            let held = admission.count_answer(Response::new(Body::from(vec![b'x'; bytes])));
            ((1 << 20) - admission.body_bytes.available_permits(), held).0
        });
        assert_eq!(held, [0, free + 1]);
        assert_eq!(admission.body_bytes.available_permits(), 1 << 20);
    }
}
