//! Requests at followers, as a load balancer sends them.

use std::time::Duration;

use cluster_tests::launch::Launch;
use cluster_tests::load::{Load, Request};
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{holds, until};

const INCREMENTS: u64 = 2000;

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_head_has_the_length_of_the_leaders_get() {
    const PATH: &str = "/-/buckets/b/scheduler";
    let scenario = Scenario::begin("forwarding-head");
    let mut cluster = Launch::of(3).start(&scenario).await;
    let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
    cluster.create_bucket(leader, "b", "secret_key=s").await;
    let body = cluster.http.get(cluster.at(leader, PATH)).bearer("s").expect(200).await.body;

    // A follower sends its first request individually, and later ones on a stream.
    until("a request on a stream", Duration::from_secs(30), async || {
        let head = cluster.http.call("HEAD", cluster.at(follower, PATH)).bearer("s");
        let reply = head.expect(200).await;
        assert_eq!(reply.header("content-length"), Some(&*body.len().to_string()));
        let all = cluster.metric(follower, "kvdb_http_forwards_total").await;
        let unbatched = cluster.metric(follower, "kvdb_http_unbatched_forwards_total").await;
        holds(unbatched > Some(0) && all > unbatched, || format!("{unbatched:?} of {all:?}"))
    })
    .await;
}
