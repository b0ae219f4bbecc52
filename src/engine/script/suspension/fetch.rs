//! The requests of `kvdb.fetch`. The executor sends one between two runs of a call.
//!
//! A run on changed data may not repeat an earlier request, for example because a loop skips an item. The random values that were sent
//! with that request would then go to the next item. Instead they are *withdrawn*, and the script runs again without them.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::outbound::endpoint::OutboundEndpoint;
use crate::outbound::exchange::{Response, Send};
use crate::outbound::request::Request;
use crate::script::random::{History, Origin, Suffixes, find_suffixes};
use crate::secrets::mask::Secrets;
use crate::values::limits::JSON_DEPTH_MAX;
use crate::values::trace_context::TraceContext;

/// A request that a run has asked for.
#[derive(Clone, PartialEq)]
pub struct Fetch {
    /// The request, with the values of its secrets.
    pub send: Send,
    /// Its endpoint, likewise.
    pub endpoint: OutboundEndpoint,
    /// The secrets that an error must not quote.
    pub masked: Secrets,
    /// The request whose script sends it.
    pub cause: Option<TraceContext>,
    /// True if the script has chosen the idempotency key.
    pub(crate) has_own_key: bool,
    /// The time and the revision that the run saw.
    pub(crate) now: u64,
    pub(crate) revision: u64,
    /// The place in the script that makes it.
    pub(crate) site: u64,
    /// The call's random values that it contains.
    pub(crate) values: Suffixes,
    pub(crate) origins: Vec<Origin>,
    /// The state of the random values, which the next run continues.
    pub(crate) history: History,
}

impl std::fmt::Debug for Fetch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Fetch({}, …)", self.send.endpoint)
    }
}

/// A request with its response.
pub type Fetched = std::sync::Arc<(Fetch, Response)>;

/// Maximum requests of a call, over all its runs.
pub(crate) const FETCHES_MAX: usize = 8;

/// Finds those of the random values that occur in a request or its idempotency key.
pub(crate) fn values_in(send: &Send, drawn: &Suffixes) -> Suffixes {
    let Request { method: _, path, headers, body } = &send.request;
    let texts = headers.values().chain([path, &send.key]).map(String::as_bytes);
    find_suffixes(texts.chain([&body[..]]), drawn)
}

/// Compares requests. A garbage collection can change the order in which a script encodes the fields of a table.
fn is_same_request(a: &Request, Request { method, path, headers, body }: &Request) -> bool {
    (&a.method, &a.path, &a.headers) == (method, path, headers) && is_same_json(&a.body, body, 0)
}

/// Returns true if two texts differ at most in the order of their JSON fields. Numbers are compared by their digits.
fn is_same_json(a: &[u8], b: &[u8], depth: usize) -> bool {
    if a == b || a.len() != b.len() || depth > JSON_DEPTH_MAX {
        return a == b;
    }
    let is_same = |(a, b): (&&RawValue, &&RawValue)| {
        is_same_json(a.get().as_bytes(), b.get().as_bytes(), depth + 1)
    };
    if let [Ok(a), Ok(b)] = [a, b].map(serde_json::from_slice::<BTreeMap<String, &RawValue>>) {
        return a.keys().eq(b.keys()) && a.values().zip(b.values()).all(is_same);
    }
    let [Ok(a), Ok(b)] = [a, b].map(serde_json::from_slice::<Vec<&RawValue>>) else { return false };
    a.len() == b.len() && a.iter().zip(&b).all(is_same)
}

impl Fetch {
    /// The random values that name this request's resource or idempotency key, if `next` is for the same one. With new random values, the
    /// receiver would apply both requests.
    fn shared_names(&self, next: &Fetch) -> Suffixes {
        let (this, other) = (&self.send, &next.send);
        if (&this.endpoint, &this.request.path) != (&other.endpoint, &other.request.path) {
            return Suffixes::new();
        }
        let key = (next.has_own_key && this.key == other.key).then_some(&this.key);
        find_suffixes(
            key.into_iter().chain([&this.request.path]).map(String::as_bytes),
            &self.values,
        )
    }
}

/// The responses that earlier runs of a call have asked for.
pub(crate) struct Replay {
    /// Each with true once this run has taken it.
    results: Vec<(Fetched, bool)>,
    /// The number of requests that this run has repeated.
    pub(in crate::script) repeated: usize,
}

impl Replay {
    pub(in crate::script) fn new(results: &[Fetched]) -> Self {
        Replay {
            results: results.iter().map(|result| (result.clone(), false)).collect(),
            repeated: 0,
        }
    }

    /// The number of requests that the call has sent.
    pub(crate) fn sent(&self) -> usize {
        self.results.len()
    }

    /// The time of the run that made the first request. Later runs keep it, so that a request with the time repeats.
    pub(in crate::script) fn time(&self) -> Option<u64> {
        self.results.first().map(|(result, _)| result.0.now)
    }

    /// The revision of that run, likewise for the IDs of tokens.
    pub(crate) fn revision(&self) -> Option<u64> {
        self.results.first().map(|(result, _)| result.0.revision)
    }

    /// The requests that this run has repeated, or else the others.
    fn requests(&self, are_repeated: bool) -> impl Iterator<Item = &Fetch> {
        let selected = self.results.iter().filter(move |(_, is_taken)| *is_taken == are_repeated);
        selected.map(|(result, _)| &result.0)
    }

    /// The random values that a run must withdraw: it has drawn them, but has not repeated the requests that contained them. A run that
    /// ends at a `next` request may still repeat those from other places.
    pub(crate) fn misplaced(&self, drawn: &Suffixes, next: Option<&Fetch>) -> Suffixes {
        let skipped = self
            .requests(false)
            .filter(|earlier| next.is_none_or(|next| next.site == earlier.site));
        let is_misplaced = |suffix: &&u128| {
            next.map_or(drawn, |next| &next.values).contains(suffix)
                && !self.requests(true).any(|earlier| earlier.values.contains(suffix))
        };
        let mut misplaced = Suffixes::new();
        for earlier in skipped {
            let names = next.map(|next| earlier.shared_names(next)).unwrap_or_default();
            misplaced.extend(earlier.values.difference(&names).filter(is_misplaced));
        }
        misplaced
    }

    /// For each earlier request that `next` may be with shifted values: the swaps that would shift them back.
    pub(in crate::script) fn swaps_for(&self, next: &Fetch) -> Vec<Vec<(Origin, Origin)>> {
        let swaps = |earlier: &Fetch| {
            let pairs = earlier.origins.iter().copied().zip(next.origins.iter().copied());
            let swaps: Vec<_> =
                pairs.filter(|(sent, drawn)| sent.0 == drawn.0 && sent != drawn).collect();
            (earlier.site == next.site && !swaps.is_empty()).then_some(swaps)
        };
        self.requests(false).filter_map(swaps).collect()
    }

    /// Returns true if a request replaces one that was sent with the same key of the script's. Its receiver would replay the
    /// response to the first. The call then fails, so all requests count as repeated: it must not run again with new random values.
    pub(crate) fn reuses_key(&mut self, next: &Fetch) -> bool {
        let is_replaced = |earlier: &Fetch| {
            earlier.send.key == next.send.key
                && earlier.send.endpoint == next.send.endpoint
                && earlier.site == next.site
        };
        let is_reused = next.has_own_key && self.requests(false).any(is_replaced);
        self.results.iter_mut().for_each(|(_, is_taken)| *is_taken |= is_reused);
        is_reused
    }

    /// Takes the response to an equal request. A script that makes one request twice gets two responses.
    pub(crate) fn take(&mut self, send: &Send, own_key: Option<&str>) -> Option<Fetched> {
        let is_equal = |Fetch { send: other, has_own_key, .. }: &Fetch| {
            other.endpoint == send.endpoint
                && is_same_request(&other.request, &send.request)
                && has_own_key.then_some(&*other.key) == own_key
        };
        let (result, is_taken) =
            self.results.iter_mut().find(|(result, is_taken)| !is_taken && is_equal(&result.0))?;
        *is_taken = true;
        self.repeated += 1;
        Some(result.clone())
    }
}
