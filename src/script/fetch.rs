//! The requests of `kvdb.fetch`. The executor sends one between two runs of a call.

use crate::kv::jobs::{Endpoint, Response, Send};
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
    /// The time that the run saw.
    pub(super) now: u64,
}

impl std::fmt::Debug for Fetch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Fetch({}, …)", self.send.endpoint)
    }
}

/// A request with its response.
pub type Fetched = std::sync::Arc<(Fetch, Response)>;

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
