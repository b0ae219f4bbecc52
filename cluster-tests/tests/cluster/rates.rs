//! Limits of requests per second: the refusals, and the headers that tell the limit.

use std::net::IpAddr;
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::http::{Call, Http, Reply};
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait;
use tokio::task::JoinSet;

/// Limits of a node per second, for a bucket and for a client: the latter is far more than the test uses.
const OF_BUCKET: usize = 2;
const OF_CLIENT: usize = 100;
const LIMIT: Duration = Duration::from_secs(20);

async fn check_client(cluster: &Cluster, id: u64) {
    let client = |last| Http::from_address(IpAddr::from([127, 0, 0, last]));
    let (busy, quiet) = (client(2), client(3));
    let url = cluster.at(id, "/-/cluster");
    let ask = |http: &Http| http.get(url.clone()).header("accept", "application/json");
    told(&ask(&busy).expect(200).await, OF_CLIENT, "99");
    told(&burst(429, OF_CLIENT * 2, || ask(&busy)).await, OF_CLIENT, "0");
    told(&ask(&quiet).expect(200).await, OF_CLIENT, "99");
    burst(200, 1, || ask(&busy)).await;
}

/// Repeats this many simultaneous calls until an answer has this status.
async fn burst(status: u16, calls: usize, call: impl Fn() -> Call) -> Reply {
    wait::until(&format!("status {status}"), LIMIT, async || {
        let replies: JoinSet<_> = (0..calls).map(|_| call().send()).collect();
        let mut replies = replies.join_all().await.into_iter().map(Result::unwrap);
        replies.find(|reply| reply.status == status).ok_or_else(String::new)
    })
    .await
}

/// Checks that the answer tells the limit, and the rest of it.
fn told(reply: &Reply, limit: usize, remaining: &str) {
    let header = |name| reply.header(name).unwrap_or_else(|| panic!("no {name}: {reply}"));
    assert_eq!(header("x-ratelimit-limit"), limit.to_string(), "{reply}");
    assert_eq!(header("x-ratelimit-remaining"), remaining, "{reply}");
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn who_asks_too_often_is_refused_by_that_node_for_a_while() {
            let scenario = Scenario::begin("rates");
            scenario.phase("start three nodes");
            let launch = Launch::of(3).flag("--bucket-requests-per-second", OF_BUCKET);
            let launch = launch.flag("--client-requests-per-second", OF_CLIENT);
            let mut cluster = launch.start(&scenario).await;
            let leader = cluster.leader().await;
            let follower = cluster.followers().await.into_iter().next().unwrap();
            for bucket in ["busy", "quiet"] {
                cluster.create_bucket(leader, bucket, "").await;
            }

            scenario.phase("a bucket that is asked for too often");
            let write = |id: u64, bucket: &str| {
                let call = cluster.http.put(cluster.at(id, &format!("/{bucket}/k")), "v");
                call.header("accept", "application/json")
            };
            told(&write(follower, "busy").expect(200).await, OF_BUCKET, "1");
            told(&burst(429, OF_BUCKET * 2, || write(follower, "busy")).await, OF_BUCKET, "0");

            scenario.phase("other nodes and other buckets do not mind");
            // Calls that the follower forwarded were counted there, and not again.
            told(&write(leader, "busy").expect(200).await, OF_BUCKET, "1");
            told(&write(follower, "quiet").expect(200).await, OF_BUCKET, "1");
            burst(200, 1, || write(follower, "busy")).await;

            scenario.phase("a client that asks too often");
            check_client(&cluster, follower).await;
        }
    }
}
