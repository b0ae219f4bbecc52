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
    /// The number of fetches that the run had made before.
    pub(super) position: usize,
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

    /// The number of responses that this run has taken.
    pub(super) fn position(&self) -> usize {
        self.results.iter().filter(|(_, is_taken)| *is_taken).count()
    }

    /// The time that an earlier run saw at this position. A request that contains the time must come out the same again.
    pub(super) fn time(&self) -> Option<u64> {
        let mut fetches = self.results.iter().map(|(result, _)| &result.0);
        fetches.find(|fetch| fetch.position == self.position()).map(|fetch| fetch.now)
    }

    /// Takes the response to an equal request. A script that makes one request twice gets two responses.
    pub(super) fn take(&mut self, send: &Send) -> Option<Fetched> {
        let is_equal =
            |other: &Send| other.endpoint == send.endpoint && other.request == send.request;
        let (result, is_taken) = self
            .results
            .iter_mut()
            .find(|(result, is_taken)| !is_taken && is_equal(&result.0.send))?;
        *is_taken = true;
        Some(result.clone())
    }
}
