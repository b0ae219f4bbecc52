//! The workload `live`: viewers follow random queries at random nodes, while their keys are written in short bursts.
//!
//! The keys are split into [lanes](lane). Each has one writer, which learns the revision of every write, so a
//! [model] gives the response that a query must have at any revision. Every event is compared with it, and a
//! [viewer's](viewer) revisions must never decrease.
//!
//! A later write would hide a missed one. So after each burst, a lane waits until its streams are current or have ended. On
//! the healed cluster, every viewer must arrive at the response of a fresh GET.

mod lane;
mod model;
mod viewer;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde_json::json;
use tokio::task::JoinSet;

use super::Plan;
use super::audited::succeed;
use crate::cluster::Cluster;
use crate::history::{Finding, Verdict};
use crate::http::Http;
use lane::{Lane, Wait};
use model::{Query, Response};

/// The name of the workload and of its bucket.
pub const LIVE: &str = "live";
const HOST: &str = "live.test";
const SECRET_KEY: &str = "owner";
const QUERY: &str = include_str!("query.luau");
const LANES: u64 = 3;
/// Maximum time for the last rounds on a healed cluster: longer than two lanes' waits for a late heartbeat.
const DRAIN: Duration = Duration::from_secs(120);

/// The workload while it runs.
pub(super) struct LiveQueries {
    shared: Arc<Shared>,
    lanes: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    http: Http,
    has_faults: bool,
    urls: Mutex<Vec<String>>,
    is_over: AtomicBool,
    /// The highest revision of a write that is known to have committed.
    acknowledged: AtomicU64,
    responses: Mutex<Vec<(Query, Response)>>,
    violation: Mutex<Option<String>>,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}

impl Shared {
    fn any_url(&self) -> String {
        fastrand::choice(lock(&self.urls).iter()).cloned().unwrap_or_default()
    }

    /// Keeps the first violation, and ends the workload.
    fn report(&self, what: String) {
        lock(&self.violation).get_or_insert(what);
        self.is_over.store(true, Ordering::Relaxed);
    }
}

impl LiveQueries {
    pub(super) async fn start(cluster: &Cluster, node: u64, plan: &Plan) -> Result<Self, String> {
        set_up(cluster, node).await?;
        let (http, has_faults) = (cluster.http.clone(), !plan.kinds.is_empty());
        let shared = Arc::new(Shared { http, has_faults, ..Shared::default() });
        let mut live = LiveQueries { shared, lanes: JoinSet::new() };
        live.set_nodes(cluster);
        let mut rng = fastrand::Rng::with_seed(plan.seed);
        for number in 0..LANES {
            let wait = if has_faults && number == 0 { Wait::Never } else { Wait::OpenStreams };
            live.lanes.spawn(Lane::start(number, &live.shared, rng.fork())?.run(wait));
        }
        Ok(live)
    }

    pub(super) fn set_nodes(&self, cluster: &Cluster) {
        *lock(&self.shared.urls) = cluster.urls(&cluster.ids());
    }

    /// Stops the writers on a healed cluster, and waits for the lanes' judgements.
    pub(super) async fn finish(self, cluster: &Cluster) -> Verdict {
        self.set_nodes(cluster);
        self.shared.is_over.store(true, Ordering::Relaxed);
        let drained = tokio::time::timeout(DRAIN, self.lanes.join_all()).await;
        let finding = match (lock(&self.shared.violation).take(), drained) {
            (Some(what), _) => Finding::Violated { what, operations: Vec::new() },
            (None, Ok(_)) => Finding::Holds,
            (None, Err(_)) => Finding::Unknown {
                why: format!("a write, GET or stream still fails after {DRAIN:?}"),
            },
        };
        let checked = lock(&self.shared.responses).len();
        Verdict { checker: LIVE.to_owned(), workload: LIVE.to_owned(), checked, finding }
    }
}

async fn set_up(cluster: &Cluster, node: u64) -> Result<(), String> {
    cluster.create_bucket(node, LIVE, &format!("secret_key={SECRET_KEY}&open_writes=true")).await;
    let put = |path: &str, body: serde_json::Value| {
        let url = cluster.at(node, &format!("/-/buckets/{LIVE}/{path}"));
        succeed(cluster.http.put(url, body.to_string()).bearer(SECRET_KEY))
    };
    let main = format!("kvdb.serve({{['GET /query'] = function()\n{QUERY}end}})");
    let scripts = json!({"api": {"source": main}});
    put("app", json!({"config": {"main": "api"}, "scripts": scripts, "files": {}})).await?;
    put("indexes/by_score", json!({"prefix": "r:", "fields": ["lane", "score"], "counted": true}))
        .await?;
    cluster.put_script_as(node, LIVE, "query?readonly&run_as=owner", QUERY, Some(SECRET_KEY)).await;
    let binding = json!({"bucket": LIVE}).to_string();
    cluster.admin("PUT", node, &format!("/-/hosts/{HOST}"), &binding).await;
    // Queries fail until the index is built. The read is linearizable, so each node then also has the script.
    for id in cluster.ids() {
        let count = cluster.at(id, &format!("/-/buckets/{LIVE}/indexes/by_score/count"));
        succeed(cluster.http.get(count).bearer(SECRET_KEY)).await?;
    }
    Ok(())
}
