//! The inputs that a run has used besides rows. Retries, the response cache and live queries must know them.

pub(super) mod headers;

use std::sync::Arc;

use kvdb_rows::kv::Script;

use self::headers::HeaderReads;
use crate::operations::idempotency::{CallerUse, HeaderUse};

/// The reads of its request that a call must record. Recording makes them slower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Observe {
    /// No reads are recorded.
    #[default]
    Nothing,
    /// The response is recorded under an idempotency key, so headers and signatures matter.
    ForRetry,
    /// The response may be cached, so cookies and TTLs matter too.
    ForCache,
}

/// The inputs that a call has used besides rows, as far as live queries and the response cache need to know.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// True if it called `kvdb.live`.
    pub is_live: bool,
    /// True if it read a header, a cookie, the client's address or a random value. Only exact for a rerun of a live query.
    pub is_personal: bool,
    /// True if it read the clock.
    pub reads_clock: bool,
    /// True if it read the clock to the millisecond, so that no later run is the same.
    pub reads_exact_time: bool,
    /// The first time at which another of its reads of the clock would give a different result.
    pub changes_at: Option<u64>,
    /// True if it used a random value.
    pub is_random: bool,
}

/// The record of one run.
#[derive(Default)]
pub struct Observed {
    /// The clock, random values and the caller's identity.
    pub inputs: Inputs,
    /// The called script and its modules, if the call records its reads of headers.
    pub scripts: Vec<Arc<Script>>,
    pub(super) headers: HeaderReads,
    observe: Observe,
}

impl Observed {
    pub(super) fn begin(observe: Observe) -> Self {
        Observed { observe, ..Observed::default() }
    }

    pub(super) fn finish(&mut self, is_random: bool, scripts: impl Iterator<Item = Arc<Script>>) {
        self.inputs.is_random = is_random;
        self.inputs.is_personal |= is_random;
        if self.records_headers() {
            self.scripts.extend(scripts);
        }
    }

    pub(super) fn records_headers(&self) -> bool {
        self.observe != Observe::Nothing
    }

    pub(crate) fn is_cached(&self) -> bool {
        self.observe == Observe::ForCache
    }

    /// The request headers on which the response may depend.
    pub fn header_use(&self) -> HeaderUse {
        self.headers.to_use(&self.scripts)
    }

    /// The headers and the signature that identify the caller.
    pub fn caller_use(&self) -> CallerUse {
        let signer = self.headers.signature.map(|(signer, _)| signer);
        CallerUse { headers: self.header_use(), signer }
    }

    /// Returns true if the script has checked a signature that is valid.
    pub fn has_passed_signature(&self) -> bool {
        self.headers.signature.is_some_and(|(_, is_valid)| is_valid)
    }
}
