//! Writes at followers, as a load balancer sends them.

use cluster_tests::launch::Launch;
use cluster_tests::load::{Load, Request};
use cluster_tests::scenario::Scenario;

const INCREMENTS: u64 = 5000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_forwards_in_batches_and_each_write_once() {
    let scenario = Scenario::begin("forwarding");
    let mut cluster = Launch::of(3).start(&scenario).await;
    let leader = cluster.leader().await;
    let follower = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    cluster.create_bucket(leader, "b", "").await;

    let increment = |_| Request { method: "PATCH", path: "/b/n".to_owned(), body: "+1".to_owned() };
    let load = Load::start(cluster.urls(&[follower]), 32, INCREMENTS.cast_signed(), increment);
    let account = load.finish().await;
    assert!(account.values().into_iter().eq(1..=INCREMENTS), "{:?}", account.reasons);

    let metrics = cluster.http.get(cluster.at(follower, "/metrics")).expect(200).await.text();
    let count = |name: &str| -> u64 {
        metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
    };
    let unbatched = count("kvdb_http_unbatched_forwards_total");
    assert!(count("kvdb_http_forwards_total") >= INCREMENTS);
    assert!(unbatched < INCREMENTS / 2, "{unbatched} requests were sent individually");
}
