//! A counter that many clients increment by a script. Each answer is the new value, so together they show whether an
//! increment was lost, applied twice, or applied although it was refused.

use std::collections::BTreeSet;

use crate::cluster::Cluster;
use crate::load::{Load, LoadResult, Request};

const SCRIPT: &str = r#"
local err = kvdb.incr("count", 1)
if err then
  kvdb.abort(400, err)
end
local value = kvdb.get("count")
kvdb.print(value)
"#;

/// A bucket with the counter and its script.
pub struct Counter {
    bucket: &'static str,
}

impl Counter {
    /// Creates the bucket, by way of one node.
    pub async fn create(cluster: &Cluster, id: u64, bucket: &'static str) -> Self {
        cluster.create_bucket(id, bucket, "").await;
        cluster.put_script(id, bucket, "add", SCRIPT).await;
        Counter { bucket }
    }

    /// Starts clients that increment it until they are stopped.
    pub fn load(&self, urls: Vec<String>, clients: usize) -> Load {
        let path = format!("/{}/scripts/add", self.bucket);
        let request = move |_| Request { method: "POST", path: path.clone(), body: String::new() };
        Load::start(urls, clients, i64::MAX, request)
    }

    /// Checks on every node that no acknowledged increment is lost, and that none answered as "not applied" was
    /// applied.
    ///
    /// # Panics
    /// If one is.
    pub async fn check(&self, cluster: &Cluster, result: &LoadResult) {
        let values = result.values();
        let distinct: BTreeSet<u64> = values.iter().copied().collect();
        assert_eq!(distinct.len(), values.len(), "two increments answered the same value");
        let (acked, unknown) = (values.len() as u64, result.unknown.len() as u64);
        for id in cluster.ids() {
            let count = cluster.http.get(cluster.at(id, &format!("/{}/count", self.bucket)));
            let text = count.expect(200).await.text();
            let last: u64 = text.parse().unwrap_or_else(|_| panic!("node {id}: {text:?}"));
            assert!(
                acked <= last,
                "node {id}: {acked} were acknowledged, but the counter is {last}"
            );
            assert!(
                last <= acked + unknown,
                "node {id}: the counter is {last}, but at most {acked} + {unknown} can have been applied; \
                 some reasons: {:?}",
                result.unknown_reasons
            );
            assert!(
                values.last().is_none_or(|max| *max <= last),
                "node {id}: an answer beyond {last}"
            );
        }
    }
}
