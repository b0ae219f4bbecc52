//! The requests of `kvdb.fetch`. The executor sends one between two runs of a call.
//!
//! A run on changed data may not repeat an earlier request, for example because a loop skips an item. The UUIDs that were sent
//! with that request would then go to the next item. Instead they are *withdrawn*, and the script runs again without them.

use super::random::{MARK_MASK, UuidMarks};
use crate::kv::jobs::{Endpoint, Request, Response, Send};
use crate::kv::{Cause, Secrets};

/// A request that a run has asked for.
#[derive(Clone, PartialEq)]
pub struct Fetch {
    /// The request, with the values of its secrets.
    pub send: Send,
    /// Its endpoint, likewise.
    pub endpoint: Endpoint,
    /// The secrets that an error must not quote.
    pub masked: Secrets,
    /// The request whose script sends it.
    pub cause: Option<Cause>,
    /// True if the script has chosen the idempotency key.
    pub(super) has_own_key: bool,
    /// The time and the revision that the run saw.
    pub(super) now: u64,
    pub(super) revision: u64,
    /// The place in the script that makes it.
    pub(super) site: u64,
    /// The call's UUIDs that it contains.
    pub(super) uuids: UuidMarks,
    /// The UUIDs that the run had to skip.
    pub(super) withdrawn: UuidMarks,
}

impl std::fmt::Debug for Fetch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Fetch({}, …)", self.send.endpoint)
    }
}

/// A request with its response.
pub type Fetched = std::sync::Arc<(Fetch, Response)>;

/// Maximum requests of a call, over all its runs.
pub(super) const FETCHES_MAX: usize = 8;

/// Finds those of the UUIDs that occur in a request or its idempotency key.
pub(super) fn uuids_in(send: &Send, drawn: &UuidMarks) -> UuidMarks {
    let Request { method: _, path, headers, body } = &send.request;
    let texts = headers.values().chain([path, &send.key]).map(String::as_bytes);
    marks_in(texts.chain([&body[..]]), drawn)
}

fn marks_in<'t>(texts: impl Iterator<Item = &'t [u8]>, drawn: &UuidMarks) -> UuidMarks {
    let mut found = UuidMarks::new();
    for text in texts.filter(|_| !drawn.is_empty()) {
        let mut mark = 0;
        for digit in text.iter().filter_map(|byte| char::from(*byte).to_digit(16)) {
            mark = (mark << 4 | u64::from(digit)) & MARK_MASK;
            found.extend(drawn.get(&mark));
        }
    }
    found
}

impl Fetch {
    /// The UUIDs that name this request's resource or idempotency key, if `next` is for the same one. With new UUIDs, the
    /// receiver would apply both requests.
    fn shared_names(&self, next: &Fetch) -> UuidMarks {
        let (own, other) = (&self.send, &next.send);
        if (&own.endpoint, &own.request.path) != (&other.endpoint, &other.request.path) {
            return UuidMarks::new();
        }
        let key = (next.has_own_key && own.key == other.key).then_some(&own.key);
        marks_in(key.into_iter().chain([&own.request.path]).map(String::as_bytes), &self.uuids)
    }
}

/// The responses that earlier runs of a call have asked for.
pub(super) struct Replay {
    /// Each with true once this run has taken it.
    results: Vec<(Fetched, bool)>,
}

impl Replay {
    pub(super) fn new(results: &[Fetched]) -> Self {
        Replay { results: results.iter().map(|result| (result.clone(), false)).collect() }
    }

    /// The number of requests that the call has sent.
    pub(super) fn sent(&self) -> usize {
        self.results.len()
    }

    /// The time of the run that made the first request. Later runs keep it, so that a request with the time repeats.
    pub(super) fn time(&self) -> Option<u64> {
        self.results.first().map(|(result, _)| result.0.now)
    }

    /// The revision of that run, likewise for the IDs of tokens.
    pub(super) fn revision(&self) -> Option<u64> {
        self.results.first().map(|(result, _)| result.0.revision)
    }

    /// The requests that this run has repeated, or else the others.
    fn requests(&self, are_repeated: bool) -> impl Iterator<Item = &Fetch> {
        let own = self.results.iter().filter(move |(_, is_taken)| *is_taken == are_repeated);
        own.map(|(result, _)| &result.0)
    }

    /// The UUIDs that a run must withdraw: it has drawn them, but has not repeated the requests that contained them. A run that
    /// ends at a `next` request may still repeat those from other places.
    pub(super) fn misplaced(&self, drawn: &UuidMarks, next: Option<&Fetch>) -> UuidMarks {
        let skipped =
            self.requests(false).filter(|own| next.is_none_or(|next| next.site == own.site));
        let is_misplaced = |mark: &&u64| {
            next.map_or(drawn, |next| &next.uuids).contains(mark)
                && !self.requests(true).any(|own| own.uuids.contains(mark))
        };
        let mut misplaced = UuidMarks::new();
        for own in skipped {
            let names = next.map(|next| own.shared_names(next)).unwrap_or_default();
            misplaced.extend(own.uuids.difference(&names).filter(is_misplaced));
        }
        misplaced
    }

    /// Returns true if a request replaces one that was sent with the same key of the script's. Its receiver would replay the
    /// response to the first. The call then fails, so all requests count as repeated: it must not run again with new UUIDs.
    pub(super) fn reuses_key(&mut self, next: &Fetch) -> bool {
        let is_replaced = |own: &Fetch| {
            own.send.key == next.send.key
                && own.send.endpoint == next.send.endpoint
                && own.site == next.site
        };
        let is_reused = next.has_own_key && self.requests(false).any(is_replaced);
        self.results.iter_mut().for_each(|(_, is_taken)| *is_taken |= is_reused);
        is_reused
    }

    /// Takes the response to an equal request. A script that makes one request twice gets two responses.
    pub(super) fn take(&mut self, send: &Send, own_key: Option<&str>) -> Option<Fetched> {
        let is_equal = |Fetch { send: other, has_own_key, .. }: &Fetch| {
            other.endpoint == send.endpoint
                && other.request == send.request
                && has_own_key.then_some(&*other.key) == own_key
        };
        let (result, is_taken) =
            self.results.iter_mut().find(|(result, is_taken)| !is_taken && is_equal(&result.0))?;
        *is_taken = true;
        Some(result.clone())
    }
}
