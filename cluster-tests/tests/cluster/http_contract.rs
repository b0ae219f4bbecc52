//! The HTTP contract as sessions: each runs on the leader and on a follower, and both must answer the same.

use cluster_tests::cluster::Cluster;
use cluster_tests::contract::sessions::{self, Findings};
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;

/// Errors that no request causes by itself: they depend on a node's options, on its load, or on a failure.
const ELSEWHERE: [&str; 10] = [
    "bucket_moved",
    "corrupt",
    "disk_full",
    "idempotency_full",
    "internal",
    "no_leader",
    "outcome_unknown",
    "overloaded",
    "rate_limited",
    "revision_gone",
];

/// The codes in the table of errors of the HTTP reference, sorted.
fn documented_codes() -> Vec<String> {
    let path = Scenario::checkout().join("docs/reference/http.md");
    let text = std::fs::read_to_string(path).unwrap();
    let (_, table) = text.split_once("\n## Errors\n").unwrap();
    let rows = table.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").nth(1));
    let mut codes: Vec<_> =
        rows.flat_map(|cell| cell.split('`').skip(1).step_by(2).map(str::to_owned)).collect();
    codes.sort();
    // The table of reasons names some of them again.
    codes.dedup();
    codes
}

async fn check_longest_transaction(cluster: &Cluster, id: u64) {
    let transaction = |operations: usize| {
        let operations = vec![r#"{"incr":"n"}"#; operations].join(",");
        let body = format!(r#"{{"txn":[{operations}]}}"#);
        cluster.http.post(cluster.at(id, &format!("/longest-{id}")), body)
    };
    cluster.create_bucket(id, &format!("longest-{id}"), "").await;
    transaction(1000).expect(200).await;
    let refused = transaction(1001).expect(400).await;
    assert!(refused.text().contains("at most 1000"), "{refused}");
    let count = cluster.http.get(cluster.at(id, &format!("/longest-{id}/n"))).expect(200).await;
    assert_eq!(count.text(), "1000");
}

async fn check_drawn_name(cluster: &Cluster, id: u64) {
    let mut names = Vec::new();
    for _ in 0..3 {
        let reply = cluster.http.post(cluster.at(id, "/"), "").expect(201).await;
        let name = reply.text();
        let legal = name.len() == 22 && name.bytes().all(|b| b.is_ascii_alphanumeric());
        assert!(legal, "node {id} drew the name {name:?}");
        cluster.http.put(cluster.at(id, &format!("/{name}/k")), "v").expect(200).await;
        names.push(name);
    }
    names.dedup();
    assert_eq!(names.len(), 3, "drawn twice: {names:?}");
    let json = cluster.http.post(cluster.at(id, "/"), "").header("accept", "application/json");
    let name = json.expect(201).await.json().get("id").and_then(|id| id.as_str()).map(str::len);
    assert_eq!(name, Some(22));
}

mod alone {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_node_responds_as_the_contract_says() {
        let scenario = Scenario::begin("edge");
        scenario.phase("start three nodes");
        // With the default fuel, an endless script gets 503 on a busy machine before it reaches its limit.
        let mut cluster = Launch::of(3).flag("--script-fuel", 1_000_000).start(&scenario).await;
        let Findings { failures, error_codes } =
            sessions::run_folder(&scenario, &mut cluster, &crate::contract::path("edge")).await;
        scenario.phase("a bucket without a name gets one that cannot be guessed");
        for id in cluster.ids() {
            check_drawn_name(&cluster, id).await;
        }
        for id in cluster.ids() {
            check_longest_transaction(&cluster, id).await;
        }
        assert!(failures.is_empty(), "\n{}", failures.join("\n"));
        let unmet: Vec<_> =
            documented_codes().into_iter().filter(|code| !error_codes.contains(code)).collect();
        assert_eq!(unmet, ELSEWHERE, "errors that no session has as JSON");
        cluster.agree().await;
    }
}
