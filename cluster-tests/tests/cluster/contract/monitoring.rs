//! Log lines and metrics, as operators of the released version watch them.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::{CLUSTER_SECRET, Launch};
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};

use super::read;

/// Maximum wait until a node has written a line.
const PATIENCE: Duration = Duration::from_secs(10);
/// Maximum of open files of the node that is to refuse connections.
const FILES: usize = 100;

/// The log lines that the test below causes.
const CAUSED: [&str; 15] = [
    "a slow script",
    "answered",
    "cannot accept a connection",
    "founded the cluster",
    "handed over leadership",
    "joined as a learner; `kvdb cluster promote` makes it a voter",
    "leading",
    "ready",
    "receiving a snapshot",
    "serving",
    "snapshot installed",
    "snapshot taken",
    "stopped",
    "stopping",
    "{line}",
];

/// Logs a line that looks as it does in the source.
const SCRIPT: &str = "kvdb.log('{line}')";
/// Fails after it has taken a job.
const FAILING: &str = "require('@kvdb/queue').take('bad') kvdb.abort(502)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_lines_and_metrics_keep_their_names() {
    let scenario = Scenario::begin("released-monitoring");

    scenario.phase("start three nodes");
    let launch = Launch::of(3)
        .flag("--log", "off,kvdb=info,requests=info")
        .flag("--script-slow-ms", 0)
        .keep_entries(1);
    let launch = launch.flag("--backup-to", scenario.dir().join("backup").display());
    let mut cluster = launch.start(&scenario).await;
    let leader = cluster.leader().await;
    cause_requests(&mut cluster, leader).await;

    scenario.phase("a fourth joins by a snapshot");
    cluster.admin("POST", leader, "/-/cluster/snapshot", "").await;
    cluster.add_node(4, CLUSTER_SECRET);
    cluster.ready().await;
    let known = read("interface/metrics.txt");
    wait::until("the metrics of periodic tasks", PATIENCE, async || {
        let metrics = metrics(&cluster).await;
        let gone: Vec<_> = known.lines().filter(|line| !metrics.contains(*line)).collect();
        holds(gone.is_empty(), || format!("gone, or of another type: {gone:?}"))
    })
    .await;

    scenario.phase("a leader is killed, another stops");
    cluster.kill(leader);
    let second = cluster.leader().await;
    cluster.restart(leader);
    cluster.ready().await;
    cluster.stop(second).await;

    scenario.phase("the filter has matched each line");
    wait::until("the log lines", PATIENCE, async || {
        let written = cluster.ids().into_iter().map(|id| std::fs::read_to_string(cluster.log(id)));
        let written = written.collect::<Result<String, _>>().map_err(|error| error.to_string())?;
        let missing: Vec<_> =
            CAUSED.iter().filter(|line| !written.contains(&format!(": {line}"))).collect();
        holds(missing.is_empty(), || format!("not written: {missing:?}"))
    })
    .await;
}

/// Makes the nodes redirect, forward, run a slow script, hold a due job and a failing one, and refuse connections.
async fn cause_requests(cluster: &mut Cluster, leader: u64) {
    let follower = cluster.others(leader).into_iter().next().expect("there are three nodes");
    cluster.create_bucket(leader, "b", "").await;
    cluster.put_script(leader, "b", "slow", SCRIPT).await;
    cluster.http.get(cluster.at(follower, "/b/scripts/slow")).follow().expect(200).await;
    cluster.http.put(cluster.at(follower, "/b/k"), "v").expect(200).await;
    cluster.http.post(cluster.at(leader, "/-/buckets/b/queues/q/push"), "job").expect(200).await;
    cluster.put_script(leader, "b", "failing", FAILING).await;
    cluster.http.post(cluster.at(leader, "/-/buckets/b/queues/bad/push"), "job").expect(200).await;
    cluster.http.post(cluster.at(leader, "/b/scripts/failing"), "").expect(502).await;

    let pid = cluster.process(follower).pid().to_string();
    let limit = format!("--nofile={FILES}");
    let limited = Command::new("prlimit").args([&limit, "--pid", &pid]).status();
    assert!(limited.is_ok_and(|status| status.success()), "prlimit failed");
    let address = cluster.url(follower).trim_start_matches("http://").to_owned();
    let connect = || TcpStream::connect(&address).expect("the kernel queues the connection");
    let connections: Vec<_> = std::iter::repeat_with(connect).take(FILES).collect();
    wait::until("a connection that is not accepted", PATIENCE, async || {
        let log = cluster.log_tail(follower);
        holds(log.contains("cannot accept a connection"), || log)
    })
    .await;
    drop(connections);
}

/// The names and types of the metrics of all nodes.
async fn metrics(cluster: &Cluster) -> BTreeSet<String> {
    let mut metrics = BTreeSet::new();
    for id in cluster.ids() {
        let text = cluster.http.get(cluster.at(id, "/metrics")).expect(200).await.text();
        metrics.extend(text.lines().filter(|line| line.starts_with("# TYPE")).map(str::to_owned));
    }
    metrics
}
