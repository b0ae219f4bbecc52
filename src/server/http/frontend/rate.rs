//! Rate limits: the requests per second that a node accepts from one client address, and for one bucket.
//!
//! Each node counts the requests that clients send to it; a forwarded request was counted by the node that
//! forwarded it. After an idle second, a client may send a second's worth of requests at once. Health checks,
//! `/metrics` and `OPTIONS` are never limited, so that monitoring works also from an address that is over its
//! limit.
//!
//! Memory is bounded: at most [`TRACKED_MAX`] clients and buckets have a count of their own, and all others
//! share one. Idle ones are forgotten. `governor` does the counting (by GCRA, which needs one number for
//! each).

use std::hash::Hash;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicUsize, Ordering};

use governor::clock::{Clock, MonotonicClock};
use governor::middleware::StateInformationMiddleware;
use governor::nanos::Nanos;
use governor::state::StateStore;
use governor::state::keyed::{HashMapStateStore, ShrinkableKeyedStateStore};
use governor::{Quota, RateLimiter};
use http::{HeaderMap, HeaderName, HeaderValue};
use kvdb_engine::api::paths::{RATE_LIMIT, RATE_REMAINING, RATE_RESET};
use kvdb_node::config::Config;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::BucketName;

use crate::http::request::head::RequestHead;

/// Maximum clients, and maximum buckets, with a count of their own.
const TRACKED_MAX: usize = 65_536;

/// The rate limits of a node, as far as any are configured.
pub(crate) struct Rates {
    client: Option<Limiter<String>>,
    bucket: Option<Limiter<BucketName>>,
}

impl Rates {
    pub(crate) fn new(config: &Config) -> Self {
        Rates {
            client: Limiter::new("of this client", config.client_requests_per_second),
            bucket: Limiter::new("for this bucket", config.bucket_requests_per_second),
        }
    }

    /// Counts a request, or a line of a batch. Returns what is left of the tighter limit; `None` if there is no limit.
    pub(crate) fn count(&self, head: &RequestHead) -> Option<RateStatus> {
        if head.origin.hops > 0 {
            return None;
        }
        let client =
            self.client.as_ref().map(|limiter| limiter.count(&head.origin.remote_addr.to_string()));
        if client.as_ref().is_some_and(|status| status.remaining.is_none()) {
            return client;
        }
        let bucket = self
            .bucket
            .as_ref()
            .zip(head.args.bucket.as_ref())
            .map(|(limiter, name)| limiter.count(name));
        [client, bucket].into_iter().flatten().min_by_key(|status| status.remaining)
    }
}

/// A limit, and what a request has left of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RateStatus {
    whose: &'static str,
    per_second: u32,
    /// Number of further requests that would be accepted at once; `None` if this one is refused.
    remaining: Option<u32>,
}

impl RateStatus {
    /// Fails if the request is over the limit.
    pub(crate) fn check(&self) -> Result<()> {
        match self.remaining {
            Some(_) => Ok(()),
            None => Err(Error::RateLimited { whose: self.whose, per_second: self.per_second }),
        }
    }

    /// Adds the `X-RateLimit-…` headers.
    pub(crate) fn add_headers(&self, headers: &mut HeaderMap) {
        let remaining = self.remaining.unwrap_or(0);
        // At most a second's worth of requests is used up, so all of it is available again after a second.
        let reset = u32::from(remaining < self.per_second);
        for (name, value) in
            [(RATE_LIMIT, self.per_second), (RATE_REMAINING, remaining), (RATE_RESET, reset)]
        {
            headers.insert(HeaderName::from_static(name), HeaderValue::from(value));
        }
    }
}

type Keyed<K, C> = RateLimiter<Option<K>, Bounded<K>, C, StateInformationMiddleware>;

/// One limit, with a count for each client or bucket.
struct Limiter<K: Hash + Eq + Clone, C: Clock = MonotonicClock> {
    whose: &'static str,
    per_second: u32,
    keyed: Keyed<K, C>,
    max: usize,
    /// Number of requests so far: decides when idle keys are removed.
    counted: AtomicUsize,
}

impl<K: Hash + Eq + Clone> Limiter<K> {
    fn new(whose: &'static str, per_second: u32) -> Option<Self> {
        Self::with(whose, per_second, TRACKED_MAX, MonotonicClock)
    }
}

impl<K: Hash + Eq + Clone, C: Clock> Limiter<K, C> {
    fn with(whose: &'static str, per_second: u32, max: usize, clock: C) -> Option<Self> {
        let quota = Quota::per_second(NonZeroU32::new(per_second)?);
        let store = Bounded { counts: HashMapStateStore::default(), max };
        let keyed = Keyed::new(quota, store, clock);
        Some(Limiter { whose, per_second, keyed, max, counted: AtomicUsize::new(0) })
    }

    fn count(&self, key: &K) -> RateStatus {
        // Removing idle keys looks at all of them. Once in as many requests, that costs each request little.
        if self.counted.fetch_add(1, Ordering::Relaxed) % self.max == self.max - 1 {
            self.keyed.retain_recent();
        }
        let counted = self.keyed.check_key(&Some(key.clone()));
        let remaining = counted.ok().map(|state| state.remaining_burst_capacity());
        RateStatus { whose: self.whose, per_second: self.per_second, remaining }
    }
}

/// Stores the counts of at most `max` keys. All further keys are counted as `None`.
struct Bounded<K> {
    counts: HashMapStateStore<Option<K>>,
    max: usize,
}

impl<K: Hash + Eq + Clone> StateStore for Bounded<K> {
    type Key = Option<K>;

    fn measure_and_replace<T, F, E>(&self, key: &Self::Key, count: F) -> std::result::Result<T, E>
    where
        F: Fn(Option<Nanos>) -> std::result::Result<(T, Nanos), E>,
    {
        let is_own = {
            let counts = self.counts.lock();
            counts.len() < self.max || counts.contains_key(key)
        };
        self.counts.measure_and_replace(if is_own { key } else { &None }, count)
    }
}

impl<K: Hash + Eq + Clone> ShrinkableKeyedStateStore<Option<K>> for Bounded<K> {
    fn retain_recent(&self, drop_below: Nanos) {
        self.counts.retain_recent(drop_below);
    }

    fn len(&self) -> usize {
        self.counts.len()
    }

    fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use governor::clock::FakeRelativeClock;

    use super::*;
    use crate::http::request::head::Origin;

    fn limiter(
        per_second: u32,
        max: usize,
    ) -> (Limiter<String, FakeRelativeClock>, FakeRelativeClock) {
        let clock = FakeRelativeClock::default();
        let limiter = Limiter::with("of this client", per_second, max, clock.clone());
        (limiter.unwrap(), clock)
    }

    fn remaining(limiter: &Limiter<String, FakeRelativeClock>, key: &str) -> Option<u32> {
        limiter.count(&key.to_owned()).remaining
    }

    #[test]
    fn a_second_of_requests_is_accepted_at_once_then_one_at_a_time() {
        let (limiter, clock) = limiter(4, 10);
        let taken: Vec<_> = (0..5).map(|_| remaining(&limiter, "a")).collect();
        assert_eq!(taken, [Some(3), Some(2), Some(1), Some(0), None]);
        assert_eq!(remaining(&limiter, "b"), Some(3), "another client has its own count");
        clock.advance(Duration::from_millis(250));
        assert_eq!(remaining(&limiter, "a"), Some(0));
        assert_eq!(remaining(&limiter, "a"), None);
        clock.advance(Duration::from_secs(1));
        assert_eq!(remaining(&limiter, "a"), Some(3));
        assert!(Limiter::<String>::new("of nobody", 0).is_none(), "0 is no limit");
    }

    #[test]
    fn keys_beyond_the_maximum_share_a_count_and_idle_ones_are_removed() {
        let (limiter, clock) = limiter(2, 3);
        for key in ["a", "b", "c"] {
            assert_eq!(remaining(&limiter, key), Some(1));
        }
        assert_eq!(remaining(&limiter, "d"), Some(1));
        assert_eq!(remaining(&limiter, "e"), Some(0), "one count for all newcomers");
        assert_eq!(remaining(&limiter, "f"), None);
        assert_eq!(remaining(&limiter, "a"), Some(0), "a tracked key keeps its own count");
        assert_eq!(limiter.keyed.len(), 4);
        clock.advance(Duration::from_secs(2));
        for _ in 0..3 {
            remaining(&limiter, "g");
        }
        assert_eq!(limiter.keyed.len(), 2, "the last one, and the count that it shared before");
    }

    fn head(line: &str, hops: u8) -> RequestHead {
        let (method, uri) = line.split_once(' ').unwrap();
        let request = http::Request::builder().method(method).uri(uri).body(()).unwrap();
        let origin = Origin { remote_addr: "192.0.2.7".into(), hops, connection: None };
        RequestHead::new(request.into_parts().0, origin)
    }

    #[test]
    fn requests_count_for_their_client_and_their_bucket() {
        let rates = |client, bucket| Rates {
            client: Limiter::new("of this client", client),
            bucket: Limiter::new("for this bucket", bucket),
        };
        let count = |rates: &Rates, line: &str, hops| {
            let mut head = head(line, hops);
            let _ = crate::http::request::path::parse(&head.path, [].into_iter(), &mut head.args);
            rates.count(&head)
        };
        let both = rates(3, 2);
        assert_eq!(count(&both, "PUT /b/k", 1), None, "counted by the node that forwarded it");
        let first = count(&both, "PUT /b/k", 0).unwrap();
        assert_eq!((first.per_second, first.remaining), (2, Some(1)), "the tighter one");
        let other = count(&both, "GET /c/", 0).unwrap();
        assert_eq!((other.per_second, other.remaining), (3, Some(1)), "now the client's is");
        let root = count(&both, "POST /", 0).unwrap();
        assert_eq!((root.per_second, root.remaining), (3, Some(0)));
        let refused = count(&both, "GET /b/", 0).unwrap();
        assert_eq!(
            refused.check(),
            Err(Error::RateLimited { whose: "of this client", per_second: 3 })
        );
        assert_eq!(count(&rates(0, 0), "GET /b/k", 0), None);
        assert_eq!(count(&rates(0, 1), "POST /", 0), None, "no bucket, no limit");
        assert!(count(&rates(1, 0), "GET /no%zz", 0).is_some(), "bad paths count, too");
    }

    #[test]
    fn headers_have_limit_remaining_and_reset() {
        let shown = |remaining| {
            let mut headers = HeaderMap::new();
            RateStatus { whose: "x", per_second: 5, remaining }.add_headers(&mut headers);
            [RATE_LIMIT, RATE_REMAINING, RATE_RESET]
                .map(|name| headers[name].to_str().unwrap().to_owned())
        };
        assert_eq!(shown(Some(4)), ["5", "4", "1"]);
        assert_eq!(shown(Some(5)), ["5", "5", "0"]);
        assert_eq!(shown(None), ["5", "0", "1"]);
    }
}
