//! Expiry under a clock that steps.

use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::lab::{Isolation, Lab};
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_was_seen_expired_stays_so_when_the_clock_goes_back() {
    let scenario = Scenario::begin("expiry-clock");
    let mut lab = Lab::new(Isolation::Plain("one node".to_owned()), scenario.dir()).unwrap();
    // A sweep would remove the key, whatever the read has done.
    let launch = Launch::of(1).flag("--task-intervals", "expiry=1h");
    let mut cluster =
        Cluster::launch_at(&launch, scenario.dir().join("logs"), vec![lab.place(1).unwrap()]);
    cluster.ready().await;
    cluster.create_bucket(1, "b", "").await;
    cluster.http.put(cluster.at(1, "/b/k?ttl=100"), "v").expect(200).await;
    let status = async || cluster.http.get(cluster.at(1, "/b/k")).send().await.unwrap().status;
    // A node follows a step of its clock at its next comparison with the voters.
    let step_to = async |seconds, steps| {
        lab.clock().unwrap().shift(1, Duration::from_secs(seconds), true).unwrap();
        wait::until("the node to follow its clock", Duration::from_secs(10), async || {
            let log = cluster.log_tail(1);
            holds(log.matches("has stepped, and is followed").count() == steps, || log)
        })
        .await;
    };
    assert_eq!(status().await, 200);
    step_to(101, 1).await;
    assert_eq!(status().await, 404);
    step_to(0, 2).await;
    assert_eq!(status().await, 404, "the key has come back");
}
