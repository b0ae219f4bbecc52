//! The list of features. Each has its tasks, endpoints and metrics in a folder here, and its rules in [`kvdb_engine::features`].
//!
//! [`http`](crate::http) reaches them through the calls below, and through `target`, where a request may leave the usual path.

pub(crate) mod apps;
pub(crate) mod coordination;
mod indexes;
pub mod jobs;
mod live;
pub(crate) mod moves;

pub mod state;

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use kvdb_engine::policy::Credential;
use kvdb_engine::script::ScriptCall;
use kvdb_engine::values::response::Response;
use kvdb_node::config::{Config, Task};
use kvdb_node::database::{Database, RunOn};
use kvdb_node::member::{FeatureStatus, Node};
use kvdb_replica::dns::Names;
use kvdb_rows::kv::BucketId;

use self::state::Features;
use crate::http::endpoints::model::{Endpoint, Waits};
use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::response::Outcome;

/// The rows that the features add to the endpoint table.
pub(crate) const ENDPOINTS: [&[Endpoint]; 5] = [
    apps::endpoints::ENDPOINTS,
    coordination::endpoints::ENDPOINTS,
    indexes::endpoints::ENDPOINTS,
    jobs::endpoints::ENDPOINTS,
    moves::endpoints::ENDPOINTS,
];

/// Starts the features of a node, with their tasks.
pub(crate) fn start(node: &Node, config: &Config) -> Arc<Features> {
    let database = node.database();
    let _tasks = database.host().tasks.enter();
    let features = Arc::new(Features::new(database, config));
    node.set_features(features.clone());
    let backfill = database.runner(database.clone());
    backfill.spawn(Task::Backfill, RunOn::Leader, |database, ()| {
        indexes::backfill::run(database).boxed()
    });
    if features.jobs.runs_jobs() {
        let jobs = database.runner(Arc::clone(&features.jobs));
        jobs.spawn(Task::Jobs, RunOn::Leader, |jobs, ()| jobs.schedule_jobs().boxed());
    }
    // This task releases clients, so it must also run while Raft's thread hangs.
    let _clients = database.host().clients.enter();
    let live = database.runner(Arc::clone(&features.live));
    live.spawn(Task::Live, RunOn::AnyNode, |live, ()| live.supervise_live().boxed());
    features
}

impl FeatureStatus for Features {
    fn failed_jobs(&self) -> u64 {
        self.jobs.failed_jobs()
    }

    fn closed_buckets(&self) -> Vec<String> {
        self.moves.closed_buckets().into_iter().flatten().map(|bucket| bucket.message).collect()
    }

    fn names(&self) -> &Names {
        self.relay.names()
    }
}

/// Passes the descriptions of the features' metrics to the recorder, and starts their series at zero.
pub(crate) fn register_metrics() {
    apps::metrics::describe();
    indexes::metrics::describe();
    indexes::metrics::count_index_build_steps(0);
    jobs::metrics::describe();
    live::metrics::describe();
    live::metrics::start_at_zero();
}

impl Features {
    /// Records the metrics that are read on request. Returns those about single buckets as text.
    pub(crate) fn observe_metrics(&self, database: &Database) -> String {
        jobs::metrics::observe_jobs(self.jobs.job_figures(), self.jobs.runs_jobs());
        self.cache.observe_cache();
        let closed = self.moves.closed_buckets().unwrap_or_default();
        moves::metrics::render(closed.into_iter().map(|bucket| bucket.label))
            + &self.queue_metrics.render(database)
    }
}

impl ServerState {
    /// Runs a request that may wait for a lock or a job.
    pub(crate) fn run_waiting<'r>(
        self: &'r Arc<Self>,
        head: &'r RequestHead,
        body: &'r mut RequestBody,
        endpoint: &'static Endpoint,
        waits: Waits,
    ) -> BoxFuture<'r, Outcome> {
        coordination::waiting::run(self, head, body, endpoint, waits).boxed()
    }

    /// Responds to a script's call that has used `kvdb.live`, and whose run has given `first`.
    pub(crate) fn respond_live(
        &self,
        head: &RequestHead,
        (bucket, call, credential): (BucketId, ScriptCall, Credential),
        first: Response,
        is_personal: bool,
    ) -> Outcome {
        let name = head.bucket()?.clone();
        let query = live::LiveCall { name, bucket, call, credential, route_check: None };
        live::respond::respond(self, head, query, first, is_personal)
    }
}
