//! The request headers that a call has read. Its recorded response is replayed only to a caller who sends the same ones.
//!
//! `functions/headers.rs` observes the reads.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvdb_rows::kv::Script;
use memchr::memmem;
use sha2::{Digest, Sha256};

use crate::operations::idempotency::{HeaderUse, Signer};

/// Maximum length of a name in a record. With a longer one, every header counts.
const NAME_BYTES_MAX: usize = 128;
/// The digest of the request has these already, in a form that a retry keeps.
const IN_DIGEST: [&str; 3] = ["content-length", "content-type", "cookie"];
/// Maximum number of names in a record. With more, every header counts.
const NAMES_MAX: usize = 32;
/// Headers that tracers, retrying clients and proxies change from one attempt to the next, by the beginning of their names.
/// A script that has taken all headers at once depends on these only if it names them.
const PER_ATTEMPT: [&str; 27] = [
    "b3",
    "baggage",
    "cf-ray",
    "connection",
    "content-length",
    "content-type",
    "cookie",
    "date",
    "expect",
    "forwarded",
    "host",
    "keep-alive",
    "sentry-trace",
    "trace",
    "transfer-encoding",
    "via",
    "x-amzn-trace-id",
    "x-b3-",
    "x-cloud-trace-context",
    "x-correlation-id",
    "x-datadog-",
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-kvdb-",
    "x-real-ip",
    "x-request-id",
    "x-trace",
];

/// The reads of one run.
#[derive(Default)]
pub(in crate::script) struct HeaderReads {
    /// The names that were looked up, whether the request has them or not.
    pub(in crate::script) names: BTreeSet<String>,
    /// True if the script has enumerated, copied or changed the headers. Later reads cannot be observed.
    pub(in crate::script) has_all: bool,

    /// The keys of its signature checks, and true if one of them has matched the request's signature.
    pub(in crate::script) signature: Option<(Signer, bool)>,
}

impl HeaderReads {
    pub(in crate::script) fn note_signature(&mut self, key: &[u8], is_valid: bool) {
        let (earlier, was_valid) = self.signature.unwrap_or_default();
        let signer = Sha256::new_with_prefix(earlier).chain_update(key).finalize();
        self.signature = Some((signer.into(), was_valid || is_valid));
    }

    pub(in crate::script) fn note(&mut self, name: &[u8]) {
        if name.len() > NAME_BYTES_MAX || self.names.len() >= NAMES_MAX {
            self.has_all = true;
        } else if let Ok(name) = str::from_utf8(name)
            && !IN_DIGEST.contains(&name)
        {
            self.names.insert(name.to_owned());
        }
    }

    /// The headers that a retry must repeat.
    pub(in crate::script) fn to_use(&self, scripts: &[Arc<Script>]) -> HeaderUse {
        if !self.has_all {
            return HeaderUse::Only(self.names.iter().cloned().collect());
        }
        let sources: Vec<_> =
            scripts.iter().map(|script| script.source.to_ascii_lowercase()).collect();
        let is_named = |start: &str| {
            let is_in = |source: &String| {
                let is_name = |before: &str| {
                    before.ends_with(['"', '\'', '`']) || before.ends_with("headers.")
                };
                memmem::find_iter(source.as_bytes(), start)
                    .filter_map(|at| source.get(..at))
                    .any(is_name)
            };
            sources.iter().any(is_in) || self.names.iter().any(|name| name.starts_with(start))
        };
        let ignored =
            PER_ATTEMPT.into_iter().filter(|start| IN_DIGEST.contains(start) || !is_named(start));
        HeaderUse::AllExcept(ignored.map(str::to_owned).collect())
    }
}
