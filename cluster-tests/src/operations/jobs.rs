//! Jobs that are pending during every step, and must neither be lost nor run by a restore.

use std::time::Duration;

use serde_json::{Value, json};

use super::record::{Checked, Invariant};
use crate::cluster::Cluster;
use crate::http::Reply;
use crate::wait::{self, holds};

const PATH: &str = "/-/buckets/pending";
const SECRET_KEY: &str = "s";
const TIMEOUT: Duration = Duration::from_secs(40);

async fn call(cluster: &Cluster, method: &str, path: &str, body: &Value) -> Reply {
    let node = cluster.ids().into_iter().next().expect("there is a node");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    cluster
        .http
        .call(method, cluster.at(node, path))
        .bearer(SECRET_KEY)
        .body(body)
        .must(TIMEOUT)
        .await
}

/// Creates a bucket with a queue of jobs that are due in a day. Returns their list.
pub(super) async fn create(cluster: &Cluster) -> String {
    cluster.create_bucket(1, "pending", &format!("secret_key={SECRET_KEY}&open_writes=true")).await;
    let app = json!({"scripts": {"count": {"source": "kvdb.incr(kvdb.job.id)"}}, "files": {}});
    call(cluster, "PUT", &format!("{PATH}/app"), &app).await;
    for id in ["c", "a", "b"] {
        call(
            cluster,
            "PUT",
            &format!("{PATH}/jobs/{id}"),
            &json!({"script": "count", "delay": 86_400, "queue": "q"}),
        )
        .await;
    }
    list(cluster).await
}

async fn list(cluster: &Cluster) -> String {
    call(cluster, "GET", &format!("{PATH}/jobs/"), &Value::Null).await.text()
}

/// Checks that a new cluster has these jobs, and runs a due one only once it is resumed.
pub(super) async fn resume(cluster: &Cluster, expected: &str, id: &str) -> Checked {
    let found = list(cluster).await;
    Invariant::ExactRestore
        .check(found == expected, || format!("the jobs are\n{found}and not\n{expected}"))?;
    call(cluster, "PUT", &format!("{PATH}/jobs/{id}"), &json!({"script": "count"})).await;
    let scheduler = call(cluster, "GET", &format!("{PATH}/scheduler"), &Value::Null).await.json();
    let is_paused =
        scheduler.get("paused") == Some(&json!("copy")) && list(cluster).await.contains(id);
    Invariant::ExactRestore.check(is_paused, || format!("the copy runs jobs: {scheduler}"))?;
    call(cluster, "PUT", &format!("{PATH}/scheduler"), &json!({"paused": false, "overdue": "run"}))
        .await;
    let ran = wait::try_until(TIMEOUT, async || {
        holds(list(cluster).await == expected, || format!("{id} has not run"))
    });
    ran.await.map_err(|why| Invariant::Recovers.broken(why))?;
    let runs = call(cluster, "GET", &format!("/pending/{id}"), &Value::Null).await.text();
    Invariant::ExactRestore.check(runs == "1", || format!("{id} ran {runs} times"))
}
