//! Expiry under a clock that steps.

use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::lab::{Isolation, Lab};
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;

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
    let status_at = async |seconds| {
        lab.clock().unwrap().shift(1, Duration::from_secs(seconds), true).unwrap();
        cluster.http.get(cluster.at(1, "/b/k")).send().await.unwrap().status
    };
    assert_eq!([status_at(0).await, status_at(101).await], [200, 404]);
    assert_eq!(status_at(0).await, 404, "the key has come back");
}
