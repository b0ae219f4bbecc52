//! The workload `cache`: readers get cached pages at random nodes, while one writer logs two users in and out, changes a
//! list, renews a key with a TTL and pushes the app. The [model] judges every response.

mod model;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::audited::succeed;
use super::live::lock;
use crate::cluster::Cluster;
use crate::history::{Finding, Verdict};
use crate::http::{Call, Http};
use crate::wait::{self, holds};
use model::{LEASE, Model, PAGES, Page, RELEASE};

/// The name of the workload and of its bucket.
pub const CACHE: &str = "cache";
/// Each push replaces the app at this path.
const APP_PATH: &str = "/-/buckets/cache/app";
const HOST: &str = "cache.test";
const SECRET_KEY: &str = "owner";
const KEYS: [&str; 6] = ["session:ann", "session:bob", "item:0", "item:1", "item:2", "unread"];
const READERS: usize = 4;
const READ_PAUSE: Duration = Duration::from_millis(20);
const STEP_PAUSE: Duration = Duration::from_millis(100);
/// Steps from one push to the next. A push ends all entries, so a lease must have time to expire in between.
const ROUND: usize = 30;
const ATTEMPT: Duration = Duration::from_secs(2);
/// Maximum time on a healed cluster for the hits and the push that a verdict still lacks.
const DRAIN: Duration = Duration::from_secs(20);

/// The workload while it runs.
pub(super) struct CachedReads {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    http: Http,
    urls: Mutex<Vec<String>>,
    model: Mutex<Model>,
}

impl CachedReads {
    pub(super) async fn start(cluster: &Cluster, node: u64, seed: u64) -> Result<Self, String> {
        cluster
            .create_bucket(node, CACHE, &format!("secret_key={SECRET_KEY}&open_writes=true"))
            .await;
        succeed(cluster.http.put(cluster.at(node, APP_PATH), app(0)).bearer(SECRET_KEY)).await?;
        let binding = json!({"bucket": CACHE}).to_string();
        cluster.admin("PUT", node, &format!("/-/hosts/{HOST}"), &binding).await;
        let (urls, model) = (Mutex::new(cluster.urls(&cluster.ids())), Mutex::new(Model::new()));
        let shared = Arc::new(Shared { http: cluster.http.clone(), urls, model });
        let mut rng = Rng::with_seed(seed);
        let mut tasks: JoinSet<()> =
            (0..READERS).map(|_| Arc::clone(&shared).run_reader(rng.fork())).collect();
        tasks.spawn(Arc::clone(&shared).run_writer(rng));
        Ok(CachedReads { shared, tasks })
    }

    pub(super) fn set_nodes(&self, cluster: &Cluster) {
        *lock(&self.shared.urls) = cluster.urls(&cluster.ids());
    }

    /// Stops the clients on a healed cluster. Only hits count as checked.
    pub(super) async fn finish(mut self, cluster: &Cluster) -> Verdict {
        self.set_nodes(cluster);
        let is_open = || matches!(lock(&self.shared.model).finding(), Finding::Unknown { .. });
        // After a timeout, the finding says what is missing.
        let _ = wait::try_until(DRAIN, async || holds(!is_open(), String::new)).await;
        self.tasks.shutdown().await;
        let model = lock(&self.shared.model);
        let (checked, finding) = (model.hits, model.finding());
        Verdict { checker: CACHE.to_owned(), workload: CACHE.to_owned(), checked, finding }
    }
}

impl Shared {
    /// Begins a call at a random node.
    fn call(&self, method: &str, path: &str) -> Call {
        let url = fastrand::choice(lock(&self.urls).iter()).cloned().unwrap_or_default();
        self.http.call(method, url + path).timeout(ATTEMPT)
    }

    async fn run_reader(self: Arc<Self>, mut rng: Rng) {
        while let Some(page) = rng.choice(PAGES) {
            sleep(READ_PAUSE).await;
            let get = |path| self.call("GET", path).header("host", HOST);
            let call = match page {
                Page::Header(user) => get("/page/user").header("authorization", user),
                Page::Cookie(user) => {
                    get("/page/user").header("cookie", &format!("__Host-sid={user}"))
                }
                Page::List => get("/page/list"),
                Page::Clock => get("/page/clock"),
                Page::Lease => get("/page/lease"),
            };
            let floor = lock(&self.model).floor;
            let Ok(reply) = call.send().await else { continue };
            let is_hit = reply.headers.get_all("server-timing").iter().any(|timing| {
                timing.to_str().is_ok_and(|timing| timing.contains(r#"cache;desc="hit""#))
            });
            match (reply.status, serde_json::from_slice(&reply.body)) {
                (200, Ok(shown)) => lock(&self.model).judge(page, floor, &shown, is_hit),
                (500.., _) if !reply.text().contains("script_error") => {}
                // A new node serves the data API at the app's host until it has replicated the binding.
                (400.., _) if reply.header("x-kvdb-revision").is_none() => {}
                _ => _ = lock(&self.model).violation.get_or_insert(format!("{page:?}: {reply}")),
            }
        }
    }

    async fn run_writer(self: Arc<Self>, mut rng: Rng) {
        for step in 1..usize::MAX {
            let (key, is_set) = match step % ROUND {
                0 => (RELEASE, true),
                1 => (LEASE, true),
                _ => (rng.choice(KEYS).unwrap_or_default(), rng.u8(..3) > 0),
            };
            lock(&self.model).begin(key, is_set);
            while self.try_step(step, key, is_set).await.is_none() {
                sleep(STEP_PAUSE).await;
            }
            sleep(STEP_PAUSE).await;
        }
    }

    /// Returns `None` unless the step is known to have committed. Only one attempt can take effect, even if it arrives late.
    async fn try_step(&self, step: usize, key: &str, is_set: bool) -> Option<()> {
        let mut time = 0;
        if key == RELEASE {
            let current = json_of(self.call("GET", APP_PATH).bearer(SECRET_KEY)).await?;
            if current.get("message")?.as_str()? != step.to_string() {
                let version = format!("\"{}\"", current.get("version")?);
                let push = self.call("PUT", APP_PATH).bearer(SECRET_KEY).body(app(step));
                json_of(push.header("if-match", &version)).await?;
            }
        } else {
            let path = format!("/~{CACHE}/step?step={step}&key={key}&set={is_set}");
            time = json_of(self.call("POST", &path)).await?.as_u64()?;
        }
        lock(&self.model).reach(step, time);
        Some(())
    }
}

async fn json_of(call: Call) -> Option<Value> {
    let reply = call.follow().send().await.ok().filter(|reply| reply.status == 200)?;
    serde_json::from_slice(&reply.body).ok()
}

/// The body of a push. Only a module changes, not `main`.
fn app(step: usize) -> String {
    let cache = json!({"/page": {"headers": ["authorization"], "cookies": ["sid"]}});
    let scripts = json!({
        "api": {"source": include_str!("app.luau")},
        "release": {"source": format!("return {step}")},
    });
    let config = json!({"main": "api", "cache": cache});
    json!({"config": config, "scripts": scripts, "files": {}, "message": step.to_string()})
        .to_string()
}
