//! Counts each request for its bucket, also if its client leaves before the response.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::response::Response;
use http::Method;
use kvdb_engine::eval::diagnostics::usage::{BucketUsage, Figure};
use kvdb_rows::kv::{BucketName, ScriptName, store};

use super::state::ServerState;
use crate::http::metrics;
use crate::http::request::head::RequestHead;

/// The status under which an abandoned request is counted, as in nginx.
const ABANDONED: u16 = 499;
/// A thread keeps the counters of a name for this long. The name may then belong to a new bucket.
const KEEP_TIME: Duration = Duration::from_secs(1);

/// The counters that a thread has looked up, so that a request takes no lock.
#[derive(Default)]
struct Kept {
    /// The address of the server, of which tests have several, and the time at which the counters are dropped.
    valid: Option<(usize, Instant)>,
    buckets: BTreeMap<BucketName, Arc<BucketUsage>>,
}

thread_local!(static KEPT: RefCell<Kept> = RefCell::default());

/// A request, which is counted when this is dropped.
pub(crate) struct Tally<'s> {
    server: &'s ServerState,
    pub(crate) head: RequestHead,
    pub(crate) began: Instant,
    /// Its labels `route` and `method` in metrics.
    pub(crate) labels: (&'static str, &'static str),
    bytes_in: u64,
    /// The status and the size of the response.
    response: Option<(u16, u64)>,
}

impl<'s> Tally<'s> {
    pub(crate) fn begin(server: &'s ServerState, head: RequestHead, bytes_in: u64) -> Self {
        Tally {
            server,
            head,
            began: Instant::now(),
            labels: ("none", "other"),
            bytes_in,
            response: None,
        }
    }

    pub(crate) fn respond(&mut self, response: Response) -> Response {
        let bytes = http_body::Body::size_hint(response.body()).lower();
        self.response = Some((
            response.status().as_u16(),
            if self.head.method == Method::HEAD { 0 } else { bytes },
        ));
        response
    }

    fn count(&self, kept: &mut Kept) -> Option<()> {
        let (name, database) = (self.head.tenant()?, self.server.node.database());
        let server = std::ptr::from_ref(self.server).addr();
        if kept.valid.is_none_or(|(valid_for, until)| valid_for != server || until < self.began) {
            *kept = Kept { valid: Some((server, Instant::now() + KEEP_TIME)), ..Kept::default() };
        }
        let usage = match kept.buckets.get(name) {
            Some(usage) => usage,
            None => {
                let id = store::bucket_id(&database.state().latest(), name).ok()??;
                kept.buckets.entry(name.clone()).or_insert(database.usage().of(id))
            }
        };
        let (outcome, bytes_out) = match self.response {
            None => ((Figure::Abandoned, 1), 0),
            Some((429 | 503, bytes)) => ((Figure::Rejected, 1), bytes),
            Some((status, bytes)) => ((Figure::Errors, u64::from(status >= 400)), bytes),
        };
        // A body that was too large has not been read.
        let bytes_in = if matches!(self.response, Some((413, _))) { 0 } else { self.bytes_in };
        let amounts = [
            (Figure::Requests, 1),
            outcome,
            (Figure::BytesIn, bytes_in),
            (Figure::BytesOut, bytes_out),
        ];
        usage.add(
            self.head.args.script.as_ref().map(ScriptName::as_str),
            self.head.app_route(),
            &amounts,
        );
        Some(())
    }
}

impl Drop for Tally<'_> {
    fn drop(&mut self) {
        let (route, method) = self.labels;
        if self.response.is_none() {
            metrics::observe_request(route, method, ABANDONED, self.began.elapsed());
        }
        // The node that serves a request counts it, and looking at the load is no load.
        if self.head.passed_on.get().is_none() && route != "usage" {
            KEPT.with_borrow_mut(|kept| self.count(kept));
        }
    }
}
