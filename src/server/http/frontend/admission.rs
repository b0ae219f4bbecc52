//! Admission: limits on the memory that all requests together take.
//!
//! Each request has limits of its own, but many at once could still exhaust the process. So there is a limit
//! on each of these:
//!
//! - lists that are read or sent at a time, and how many of them one bucket has. Another list waits a little.
//! - open watches, and how many of them one bucket has.
//! - bytes of request bodies, counted as they arrive until the answer is made, and of large answers, counted
//!   until they are sent. Each bucket has a [share](super::shares) of them, and small ones always fit.
//!
//! A request beyond a limit is refused as overloaded, before it has any effect. So is a read whose response has no room.
//! Any other response is sent, since it may report a write that was applied.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use kvdb_node::bucket_shares::BucketShares;
use kvdb_node::metrics::{Resource, count_exhausted};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketId, BucketName};
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

use super::counted_body::{count_until_dropped, count_until_sent};
use super::shares::{Share, Shares};

/// Maximum lists that are read or sent at a time; each holds about its first mebibyte.
const LISTS_MAX: usize = 32;
/// One bucket has at most `1 / BUCKET_SHARE` of these lists.
const BUCKET_SHARE: usize = 4;
/// Maximum time that a list waits until others are done.
const LIST_WAIT: Duration = Duration::from_secs(2);
/// Maximum copies at a time: a base and its log, for one backup and for one that was just given up.
const BACKUPS_MAX: usize = 4;
/// Exports have their own places, so that no tenant can block a backup. A bucket gets half of those that are free.
const EXPORTS_MAX: usize = 8;
/// Maximum requests that wait for the leader's response.
const FORWARDS_MAX: usize = 16_384;
/// Maximum bytes of request bodies and of large answers at a time.
const BODY_BYTES_MAX: usize = 256 << 20;
/// Answers up to this size are not counted.
const ANSWER_BYTES_FREE: usize = 64 << 10;
/// Neither are this many bytes of a request's body. Its head can take as much.
pub(crate) const BODY_BYTES_FREE: usize = 16 << 10;
/// A bucket leaves this fraction of the bytes to others.
const SPARE_DIVISOR: usize = 8;

/// The limits, and what is left of them; shared by all requests of a node.
#[derive(Debug)]
pub(crate) struct Admission {
    lists: Arc<Semaphore>,
    bucket_lists: BucketShares,
    list_wait: Duration,
    body_bytes: Arc<Shares>,
    watches: Arc<Semaphore>,
    watches_max: usize,
    bucket_watches: BucketShares,
    backups: Arc<Semaphore>,
    exports: Arc<Shares>,
    forwards: Arc<Shares>,
    /// The listener admits connections, so this is set by the first request.
    pub(crate) connections: std::sync::OnceLock<Arc<Shares>>,
    /// These further permits are only for the first list of a bucket.
    list_reserve: Arc<Semaphore>,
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
            body_bytes: Shares::new(body_bytes, SPARE_DIVISOR),
            watches: semaphore(0),
            watches_max: 0,
            bucket_watches: BucketShares::new(0),
            backups: semaphore(BACKUPS_MAX),
            exports: Shares::new(EXPORTS_MAX, 2),
            forwards: Shares::new(FORWARDS_MAX, SPARE_DIVISOR),
            connections: std::sync::OnceLock::new(),
            list_reserve: semaphore(lists / BUCKET_SHARE),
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
            let is_first = of_bucket.semaphore().available_permits() + 1 == self.bucket_lists.max;
            let of_node = tokio::select! {
                biased;
                permit = self.lists.clone().acquire_owned() => permit?,
                permit = self.list_reserve.clone().acquire_owned(), if is_first => permit?,
            };
            Ok::<_, AcquireError>(BucketPermit { _permits: [of_node, of_bucket] })
        };
        match tokio::time::timeout(self.list_wait, permit).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(exhausted(Resource::Lists, "too many lists are in flight".to_owned())),
        }
    }

    /// Admits one more watch, at once or not at all. The watch holds the permit until it ends.
    pub(crate) fn admit_watch(&self) -> Result<OwnedSemaphorePermit> {
        self.watches.clone().try_acquire_owned().map_err(|_| {
            exhausted(
                Resource::Watches,
                format!(
                    "{} watches are open on this node: use another node, or raise --watches-max",
                    self.watches_max
                ),
            )
        })
    }

    /// Counts an admitted and authorised watch against its bucket's share.
    pub(crate) fn admit_bucket_watch(
        &self,
        bucket: BucketId,
        of_node: OwnedSemaphorePermit,
    ) -> Result<BucketPermit> {
        let of_bucket = self.bucket_watches.of(bucket).try_acquire_owned().map_err(|_| {
            exhausted(Resource::Watches, format!("{} watches of this bucket are open on this node: use another node, or raise --bucket-watches-max",
                self.bucket_watches.max
            ))
        })?;
        Ok(BucketPermit { _permits: [of_node, of_bucket] })
    }

    /// The bytes, the connections and the watches that a bucket holds.
    pub(crate) fn held_by(&self, bucket: BucketId, name: &BucketName) -> [u64; 3] {
        let watches = self.bucket_watches.max - self.bucket_watches.of(bucket).available_permits();
        [
            self.body_bytes.held_by(name),
            self.connections.get().map_or(0, |all| all.held_by(name)),
            watches,
        ]
        .map(|length| length as u64)
    }

    /// Admits one more copy for a backup, at once or not at all.
    pub(crate) fn admit_backup(&self) -> Result<OwnedSemaphorePermit> {
        self.backups.clone().try_acquire_owned().map_err(|_| {
            Error::Overloaded("backups are running on this node: ask another, or later".to_owned())
        })
    }

    /// Admits one more export of a bucket, at once or not at all.
    pub(crate) fn admit_export(&self, bucket: &BucketName) -> Result<Share> {
        let message = "too many exports are running on this node: ask another, or later";
        self.exports
            .try_take(Some(bucket), 1)
            .ok_or_else(|| exhausted(Resource::Lists, message.to_owned()))
    }

    /// Admits one more request on its way to the leader.
    pub(crate) fn admit_forward(&self, tenant: Option<&BucketName>) -> Result<Share> {
        let message = "too many requests of this bucket wait for the leader";
        self.forwards
            .try_take(tenant, 1)
            .ok_or_else(|| exhausted(Resource::Connections, message.to_owned()))
    }

    /// Counts more bytes of a request body, and adds them to those that it holds already.
    pub(crate) fn add_body_bytes(&self, held: &mut HeldBytes, bytes: usize) -> Result<()> {
        held.bytes += bytes;
        let counted = bytes.min(held.bytes.saturating_sub(BODY_BYTES_FREE));
        if counted == 0 {
            return Ok(());
        }
        let more =
            self.body_bytes.try_take(held.tenant.as_ref(), counted).ok_or_else(too_many_bytes)?;
        match &mut held.share {
            Some(share) => share.merge(more),
            none => *none = Some(more),
        }
        Ok(())
    }

    /// Fails if a bucket has overdrawn its share. To be called before work whose response may be large and cannot be rejected.
    pub(crate) fn check_body_bytes(&self, tenant: Option<&BucketName>) -> Result<()> {
        if self.body_bytes.is_overdrawn(tenant) { Err(too_many_bytes()) } else { Ok(()) }
    }

    /// Fails if the response to a read does not fit into its bucket's share.
    pub(crate) fn check_response(
        &self,
        tenant: Option<&BucketName>,
        response: &Response,
    ) -> Result<()> {
        counted_size(response).map_or(Ok(()), |bytes| {
            self.body_bytes.try_take(tenant, bytes).map(drop).ok_or_else(too_many_bytes)
        })
    }

    /// Counts bytes that cannot be rejected any more, until their last slice is dropped.
    pub(crate) fn count_bytes(&self, tenant: Option<&BucketName>, bytes: Bytes) -> Bytes {
        let share = self.body_bytes.take(tenant, bytes.len());
        count_until_dropped(bytes, share)
    }

    /// Counts a large response until it is sent. Returns true if that leaves its bucket overdrawn.
    pub(crate) fn count_response(
        &self,
        tenant: Option<&BucketName>,
        response: &mut Response,
    ) -> bool {
        let Some(bytes) = counted_size(response) else { return false };
        let body = response.body_mut();
        *body = count_until_sent(std::mem::take(body), self.body_bytes.take(tenant, bytes));
        self.body_bytes.is_overdrawn(tenant)
    }
}

/// The size of a large response. Streams of unknown length have limits of their own.
fn counted_size(response: &Response) -> Option<usize> {
    let bytes = http_body::Body::size_hint(response.body()).exact()?;
    usize::try_from(bytes).ok().filter(|bytes| *bytes > ANSWER_BYTES_FREE)
}

fn exhausted(resource: Resource, message: String) -> Error {
    count_exhausted(resource);
    Error::Overloaded(message)
}

fn too_many_bytes() -> Error {
    exhausted(
        Resource::Bodies,
        "too many bytes of bodies are in flight for this bucket: retry later, or use another node"
            .to_owned(),
    )
}

/// The bytes of a request's body that have arrived.
#[derive(Default)]
pub(crate) struct HeldBytes {
    tenant: Option<BucketName>,
    bytes: usize,
    share: Option<Share>,
}

impl HeldBytes {
    pub(crate) fn of(tenant: Option<&BucketName>) -> Self {
        HeldBytes { tenant: tenant.cloned(), ..Self::default() }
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
    fn body_bytes_are_counted_until_they_are_dropped_and_a_small_body_always_fits() {
        let admission = Admission::new(0, 16);
        let add = |bytes| {
            let mut held = HeldBytes::default();
            [BODY_BYTES_FREE, bytes, bytes]
                .into_iter()
                .try_for_each(|bytes| admission.add_body_bytes(&mut held, bytes))
                .map(|()| held)
        };
        let first = add(7).unwrap();
        assert!(matches!(add(1), Err(Error::Overloaded(_))) && add(0).is_ok());
        drop(first);
        assert!(add(7).is_ok());
    }

    #[tokio::test]
    async fn a_large_response_is_counted_until_it_is_sent() {
        let admission = Admission::new(0, 10);
        let [mut small, mut large] =
            [0, 1].map(|more| Response::new(Body::from(vec![b'x'; ANSWER_BYTES_FREE + more])));
        assert!(
            admission.check_response(None, &small).is_ok()
                && admission.check_response(None, &large).is_err()
        );
        assert!(
            !admission.count_response(None, &mut small)
                && admission.count_response(None, &mut large)
        );
        assert_eq!(counted_size(&large), Some(ANSWER_BYTES_FREE + 1));
        // The body was read to its end, but its bytes are still to be sent.
        let mut sent = axum::body::to_bytes(large.into_body(), 1 << 20).await.unwrap();
        drop(sent.split_to(10));
        assert!(matches!(admission.check_body_bytes(None), Err(Error::Overloaded(_))));
        drop(sent);
        assert!(admission.check_body_bytes(None).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn busy_buckets_leave_room_for_another_and_for_backups() {
        let admission = Admission::default();
        let [busy, quiet] = ["busy", "quiet"].map(|name| BucketName::parse(name).unwrap());
        let exports = Vec::from_iter(std::iter::from_fn(|| admission.admit_export(&busy).ok()));
        let forwards =
            Vec::from_iter(std::iter::from_fn(|| admission.admit_forward(Some(&busy)).ok()));
        assert_eq!((exports.len(), forwards.len()), (4, FORWARDS_MAX / 8 * 7));
        assert!(admission.admit_export(&quiet).is_ok() && admission.admit_backup().is_ok());
        assert!(
            admission.admit_forward(Some(&quiet)).is_ok() && admission.admit_forward(None).is_ok()
        );
        let mut lists = Vec::new();
        for bucket in (0..LISTS_MAX as u64).map(|number| number % 4).chain([9]) {
            lists.push(admission.admit_list(BucketId(bucket)).await.unwrap());
        }
        assert!(admission.admit_list(BucketId(9)).await.is_err());
    }

    mod ci {
        use super::*;

        mod alone {
            use super::*;

            #[tokio::test]
            async fn lists_wait_for_each_other_and_give_up() {
                let list_wait = Duration::from_millis(200);
                let admission = Arc::new(Admission { list_wait, ..Admission::new(1, 0) });
                let first = admission.admit_list(BucketId(1)).await.unwrap();
                assert!(matches!(
                    admission.admit_list(BucketId(2)).await,
                    Err(Error::Overloaded(_))
                ));
                let waiting = tokio::spawn({
                    let admission = admission.clone();
                    async move { admission.admit_list(BucketId(1)).await.is_ok() }
                });
                tokio::time::sleep(admission.list_wait / 4).await;
                drop(first);
                assert!(waiting.await.unwrap());
            }
        }
    }
}
