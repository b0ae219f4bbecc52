//! Live queries: read-only calls that run again when a row that they have read is written.
//!
//! A request first runs like any other. If it calls `kvdb.live`, its response opens a [`LiveStream`], which joins the
//! [`audience`] of a [`query`]. Each query is a task that waits for the feed's signal, runs on this node's state with a
//! recorded read set, and hands the response to its audience.
//!
//! A stream joins the shared query of its URL and credential. That runs without headers and without an address, so it
//! cannot reveal one client's data to another. If it tries to read them, each of its streams starts a query of its own.
//!
//! Invariants:
//! - After its first response, a stream gets only those whose view was taken later. So its revisions never decrease.
//! - While a stream's last response may be outdated, its query's signal is raised or the query is running.
//! - A stream holds at most one response that its client has not begun to receive.

mod audience;
mod costs;
pub(crate) mod metrics;
mod query;
pub(crate) mod respond;
mod socket;
mod stream;
mod update;
mod wire;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

pub(super) use audience::Ending;
use bytes::Bytes;
use costs::{Budget, Costs};
use kvdb_engine::policy::Credential;
use kvdb_engine::script::{AppRequest, CallKind, HttpRequest, REMOTE_ADDR, Rerun, ScriptCall};
use kvdb_engine::transaction::Transaction;
use kvdb_node::bucket_shares::PerBucket;
use kvdb_node::database::{Database, Next, STATE_AGE_MAX};
use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::{BucketId, BucketName};
use parking_lot::Mutex;
use query::Query;
use sha2::{Digest, Sha256};
pub(super) use stream::LiveStream;
use tokio::sync::watch;
pub(super) use update::Encoding;
use update::Unsent;

/// Returns true while a request would still lead to the same call. Its reads join the read set.
pub(super) type RouteCheck = Arc<dyn Fn(&mut Transaction) -> Result<bool> + Send + Sync>;

/// A call that a client follows.
#[derive(Clone)]
pub(crate) struct LiveCall {
    /// The name of its bucket.
    pub name: BucketName,
    /// The bucket's number. A later bucket of the same name is another one.
    pub bucket: BucketId,
    pub call: ScriptCall,
    /// The caller's key or token; none for an app.
    pub credential: Credential,
    /// Set for an app.
    pub route_check: Option<RouteCheck>,
}

/// Identifies the calls that differ only in their headers and their client's address.
type SharingKey = [u8; 32];

impl LiveCall {
    fn own(&self) -> Self {
        LiveCall {
            call: self.call.clone().of_kind(CallKind::LiveRerun(Rerun::Own)),
            ..self.clone()
        }
    }

    /// The call without the inputs that differ between clients.
    fn shared(&self) -> Result<(SharingKey, Self)> {
        let mut vars = (*self.call.vars).clone();
        vars.remove(REMOTE_ADDR);
        let request = HttpRequest { headers: Arc::default(), ..(*self.call.request).clone() };
        // No `..` here: whoever adds a field must decide whether it separates viewers.
        let HttpRequest { flags: _, method, path, body, fields, app, headers: _, cause: _ } =
            &request;
        let app = app.as_ref().map(
            |AppRequest { base, raw_path, query, bound_to, form_error, route: _ }| {
                (base, raw_path, query, bound_to, form_error)
            },
        );
        let parts = (self.bucket, &self.credential, method, path, body, fields, &vars, app);
        let key = Sha256::digest(encoding::encode(&parts)?).into();
        let call = ScriptCall::new(self.call.name.clone(), vars, request);
        let call = call.of_kind(CallKind::LiveRerun(Rerun::Shared));
        Ok((key, LiveCall { call, ..self.clone() }))
    }

    /// Copies the parameters, because slices would keep the connection's buffer alive.
    fn detached(mut self) -> Self {
        Arc::make_mut(&mut self.call.vars)
            .values_mut()
            .for_each(|value| *value = Bytes::copy_from_slice(value));
        self
    }
}

/// The live queries of this node.
pub(crate) struct LiveQueries {
    database: Database,
    shared: Mutex<HashMap<SharingKey, Weak<Query>>>,
    /// Locked while one of the bucket's queries runs. The lock is fair, so they take turns.
    budgets: PerBucket<tokio::sync::Mutex<Budget>>,
    unsent: Unsent,
    costs: Costs,
    /// Notifies the queries, again and again, while the state is too old.
    outdated: watch::Sender<()>,
}

impl LiveQueries {
    pub(super) fn new(database: Database) -> Self {
        let (shared, budgets, unsent, costs, outdated) = Default::default();
        LiveQueries { database, shared, budgets, unsent, costs, outdated }
    }

    /// Logs the cost of recent reruns, and ends all streams and watches if this node cannot vouch for its state.
    pub(super) async fn supervise_live(&self) -> Next {
        self.costs.log_if_due(self.database.stats(), self.database.now_ms());
        if self.database.check_outdated() || !self.database.serves_streams() {
            self.outdated.send_replace(());
        }
        Next::Interval
    }

    /// Waits until a query that starts now must end because of its node.
    pub(super) async fn until_live_unavailable(&self) {
        let (mut outdated, mut stopping) =
            (self.outdated.subscribe(), self.database.host().shutting_down.subscribe());
        // The request of the query's first stream has just proved that the state is current.
        let started = Instant::now();
        let is_outdated = async {
            while outdated.changed().await.is_ok()
                && self.database.serves_streams()
                && started.elapsed() < STATE_AGE_MAX
            {}
        };
        tokio::select! {
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = is_outdated => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use kvdb_engine::script::Field;
    use kvdb_rows::kv::ScriptName;

    use super::*;

    /// The key of `?doc=FIRST&doc=pub` for a client.
    fn key(first: &'static str, client: &'static str) -> SharingKey {
        let field = |value| Field { name: "doc".into(), value: Bytes::from(value), file: None };
        let request = HttpRequest {
            fields: vec![field(first), field("pub")],
            headers: [("user-agent".into(), client.into())].into(),
            ..HttpRequest::default()
        };
        let vars = [("doc".into(), "pub".into()), (REMOTE_ADDR.into(), client.into())];
        let live = LiveCall {
            name: BucketName::parse("b").unwrap(),
            bucket: BucketId(1),
            call: ScriptCall::new(ScriptName::parse("multi").unwrap(), vars.into(), request),
            credential: Credential::NONE,
            route_check: None,
        };
        live.shared().unwrap().0
    }

    #[test]
    fn viewers_share_a_query_only_if_all_values_of_a_parameter_are_equal() {
        assert_eq!(key("ann", "one"), key("ann", "two"));
        assert_ne!(key("ann", "one"), key("bob", "one"));
    }
}
