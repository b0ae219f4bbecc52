//! A hot counter: one key, many clients on all nodes, and a script that adds one.

use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::Launch;
use cluster_tests::load::{Load, Request};
use cluster_tests::node_shim::NodeShim;
use cluster_tests::scenario::Scenario;

const SCRIPT: &str = r#"
local err = kvdb.incr(kvdb.var.counter, 1)
if err then
  kvdb.abort(400, err)
end
local value = kvdb.get(kvdb.var.counter)
kvdb.print(value)
"#;

const CLIENTS: usize = 64;
const INCREMENTS: i64 = 20_000;
/// Increments that one commit must hold. Without execution ahead of the log it would be one, on any machine.
const PER_COMMIT: f64 = 20.0;
/// Increments gather while the log is synced. A fixed time keeps their number independent of the machine's disk.
const SYNC_TIME: Duration = Duration::from_millis(20);

fn increment(key: &'static str) -> impl Fn(u64) -> Request + Send + Sync + 'static {
    move |_| Request {
        method: "POST",
        path: format!("/counter/scripts/add?counter={key}"),
        body: String::new(),
    }
}

/// Commits of a node so far: the syncs of its log.
async fn commits(cluster: &Cluster, id: u64) -> u64 {
    let metrics = cluster.http.get(cluster.at(id, "/metrics")).expect(200).await.text();
    let line = metrics.lines().find_map(|line| line.strip_prefix("kvdb_raft_log_syncs_total "));
    line.unwrap().trim().parse().unwrap()
}

mod nightly {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn hot_counter_is_exact_and_its_increments_share_commits() {
            let scenario = Scenario::begin("counter");
            scenario.phase("start three nodes");
            let (shim, dir) = (NodeShim::build(scenario.dir()), scenario.dir().to_owned());
            let places = (1..=3).map(|id| shim.place(id, dir.join(format!("node-{id}")))).collect();
            let mut cluster = Cluster::launch_at(&Launch::of(3), dir, places);
            cluster.ready().await;
            let leader = cluster.leader().await;
            cluster.create_bucket(leader, "counter", "").await;
            cluster.put_script(leader, "counter", "add", SCRIPT).await;
            let term = cluster.status(leader).await.term;
            cluster.ids().into_iter().for_each(|id| shim.delay_syncs(id, SYNC_TIME));

            scenario.phase("64 clients on all nodes, 20,000 increments of one key");
            let before = commits(&cluster, leader).await;
            let load =
                Load::start(cluster.urls(&cluster.ids()), CLIENTS, INCREMENTS, increment("hot"));
            let account = load.finish().await;
            let commits = commits(&cluster, leader).await - before;
            let per_commit = INCREMENTS as f64 / commits as f64;
            scenario.figure("increments per second", format!("{:.0}", account.throughput()));
            scenario.figure("increments per commit", format!("{per_commit:.1}"));
            scenario.figure("refused and sent again", account.refused);

            scenario.phase("exact, and every answer distinct");
            assert!(account.unknown.is_empty(), "unknown outcomes: {:?}", account.reasons);
            let expected: Vec<u64> = (1..=u64::try_from(INCREMENTS).unwrap()).collect();
            assert!(
                account.values() == expected,
                "the answers are not 1 to {INCREMENTS}, each once"
            );
            for id in cluster.ids() {
                let value =
                    cluster.http.get(cluster.at(id, "/counter/hot")).expect(200).await.text();
                assert_eq!(value, INCREMENTS.to_string(), "read on node {id}");
            }
            cluster.agree().await;
            let now = cluster.status(leader).await;
            assert_eq!((now.term, now.leader), (term, Some(leader)), "the load cost an election");

            scenario.phase("many increments in each commit");
            assert!(per_commit >= PER_COMMIT, "{INCREMENTS} increments took {commits} commits");
        }
    }
}
