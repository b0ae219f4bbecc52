//! Large batches and deletions by prefix: under limits, with slow clients, and interrupted.

use std::fmt::Write as _;
use std::process::Stdio;
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::sized;
use cluster_tests::wait::{self, holds};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(60);
const MIB: u64 = 1 << 20;

/// A figure of a node's memory, in bytes.
fn memory(cluster: &mut Cluster, id: u64, field: &str) -> u64 {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", cluster.process(id).pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.split_whitespace().next().unwrap().parse::<u64>().unwrap() << 10
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_failures_increase_a_series_that_exists() {
    let scenario = Scenario::begin("bulk-metrics");
    let cluster = Launch::of(1).start(&scenario).await;
    let series = [
        r#"kvdb_http_requests_total{route="script",method="POST",status="500"}"#,
        r#"kvdb_http_batch_lines_total{route="script",status="500"}"#,
    ];
    let counts = async || [cluster.metric(1, series[0]).await, cluster.metric(1, series[1]).await];
    assert_eq!(counts().await, [Some(0); 2]);
    cluster.create_bucket(1, "b", "").await;
    cluster.put_script(1, "b", "s", "error('no')").await;
    cluster.http.post(cluster.at(1, "/b/scripts/s"), "").expect(500).await;
    cluster
        .http
        .post(cluster.at(1, "/b/scripts/"), "{\"run\":\"s\"}\n{\"get\":\"k\"}\n".repeat(3))
        .expect(200)
        .await;
    assert_eq!(counts().await, [Some(1), Some(3)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_retries_of_a_creation_get_equal_responses() {
    let scenario = Scenario::begin("bulk-creations");
    let cluster = Launch::of(1).start(&scenario).await;
    for round in 0..10 {
        let create = || {
            cluster
                .http
                .post(cluster.at(1, "/"), "")
                .header("idempotency-key", &format!("{round:016}"))
        };
        let requests: Vec<_> = (0..16).map(|_| tokio::spawn(create().expect(201))).collect();
        let mut responses = Vec::new();
        for request in requests {
            let reply = request.await.unwrap();
            responses.push((reply.text(), reply.header("x-kvdb-revision").map(str::to_owned)));
        }
        responses.dedup();
        assert!(matches!(responses[..], [(_, Some(_))]), "{responses:?}");
    }
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_deletion_by_prefix_survives_a_killed_command_and_a_killed_leader() {
        const KEYS: u64 = 60_000;
        let scenario = Scenario::begin("bulk-prefix");
        let mut cluster = Launch::of(3).start(&scenario).await;
        let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
        cluster.create_bucket(leader, "b", "").await;
        for first in (0..KEYS).step_by(1000) {
            let mut operations = String::new();
            (first..first + 1000)
                .for_each(|key| write!(operations, r#",{{"incr":"tmp:{key:05}"}}"#).unwrap());
            cluster
                .http
                .post(cluster.at(leader, "/b"), format!(r#"{{"txn":[{}]}}"#, &operations[1..]))
                .expect(200)
                .await;
        }
        for kept in ["tmp", "tmp;"] {
            cluster.http.put(cluster.at(leader, &format!("/b/{kept}")), "").expect(200).await;
        }
        let left = async |cluster: &Cluster| {
            let policy = cluster.http.get(cluster.at(follower, "/b?policy")).expect(200).await;
            policy.json()["keys"].as_u64().unwrap() - 2
        };
        let begin = async |cluster: &Cluster| {
            let before = left(cluster).await;
            let mut command = cluster.command(follower);
            let child = command
                .args(["delete", "b", "--prefix", "tmp:", "--yes"])
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            wait::until("a deletion", TIMEOUT, async || {
                holds(left(cluster).await < before, String::new)
            })
            .await;
            child
        };
        let mut killed = begin(&cluster).await;
        killed.kill().unwrap();
        killed.wait().unwrap();
        assert_eq!(left(&cluster).await % 1000, 0, "each transaction is atomic");

        let running = begin(&cluster).await;
        cluster.kill(leader);
        assert!(running.wait_with_output().unwrap().status.success());
        assert_eq!(cluster.cli(follower, &["list", "b"]).stdout, "tmp\ntmp;\n");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_idle_node_returns_the_memory_of_large_scripts() {
        let scenario = Scenario::begin("bulk-idle");
        let mut cluster = Launch::of(1).flag("--script-time-ms", 20_000).start(&scenario).await;
        cluster.create_bucket(1, "b", "").await;
        let source = "local all = {} for i = 1, 280 do all[i] = string.rep('x', 100000 + i) end";
        cluster.put_script(1, "b", "s?readonly", source).await;
        cluster.put_script(1, "b", "w", source).await;
        let before = memory(&mut cluster, 1, "RssAnon:");
        let call = |number: usize| {
            cluster.http.post(cluster.at(1, ["/b/scripts/s", "/b/scripts/w"][number % 2]), "")
        };
        for call in (0..8).map(|number| tokio::spawn(call(number).expect(200))).collect::<Vec<_>>()
        {
            call.await.unwrap();
        }
        assert!(memory(&mut cluster, 1, "RssAnon:") > before + 24 * MIB);
        wait::until("less memory", TIMEOUT, async || {
            let more = memory(&mut cluster, 1, "RssAnon:").saturating_sub(before);
            holds(more < 16 * MIB, || format!("{} MiB more", more / MIB))
        })
        .await;
    }

    mod sized {
        use super::*;

        /// Increments between the reads show that no call runs twice or out of order when it had to wait for room.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_slow_client_of_many_large_reads_costs_little_memory() {
            let scenario = Scenario::begin("bulk-memory");
            // By default, jemalloc keeps freed pages for ten seconds, so the figure would depend on the test's speed.
            let launch = Launch::of(3).env(vec![("MALLOC_CONF".into(), "dirty_decay_ms:0".into())]);
            let mut cluster = launch.flag("--script-routing", "forward").start(&scenario).await;
            let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
            cluster.create_bucket(leader, "b", "").await;
            cluster.http.put(cluster.at(leader, "/b/large"), vec![b'v'; 1 << 20]).expect(200).await;
            for (node, reads) in [(leader, sized(100, 1000)), (follower, sized(100, 200))] {
                let before = [leader, node].map(|id| memory(&mut cluster, id, "VmRSS:"));
                let body =
                    format!("{{\"get\":\"large\"}}\n{{\"incr\":\"n{node}\"}}\n").repeat(reads);
                let mut stream =
                    TcpStream::connect(cluster.url(node).trim_start_matches("http://"))
                        .await
                        .unwrap();
                let request = format!(
                    "POST /b/scripts/ HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                );
                stream.write_all(request.as_bytes()).await.unwrap();
                let mut lines = BufReader::with_capacity(1 << 20, stream).lines();
                while !lines.next_line().await.unwrap().unwrap().is_empty() {}
                let mut grown = 0;
                for number in 1..=reads {
                    if number <= 20 {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                    let read = lines.next_line().await.unwrap().unwrap();
                    assert!(
                        read.starts_with(r#"{"status":200,"#) && read.len() > 1 << 20,
                        "{read:.200}"
                    );
                    let count: Value =
                        serde_json::from_str(&lines.next_line().await.unwrap().unwrap()).unwrap();
                    assert_eq!(count["results"][0]["value"], number, "{count}");
                    for (id, before) in [leader, node].into_iter().zip(before) {
                        grown =
                            grown.max(memory(&mut cluster, id, "VmRSS:").saturating_sub(before));
                    }
                }
                assert_eq!(lines.next_line().await.unwrap(), None);
                scenario.figure("MiB more", grown / MIB);
                assert!(grown < 48 * MIB, "{} MiB more through node {node}", grown / MIB);
            }
        }
    }

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn calls_wait_at_a_rate_limit_and_keep_their_order() {
            let scenario = Scenario::begin("bulk-rate");
            let launch = Launch::of(3)
                .flag("--script-routing", "forward")
                .flag("--bucket-requests-per-second", 100);
            let mut cluster = launch.start(&scenario).await;
            let file = scenario.dir().join("lines");
            std::fs::write(&file, "{\"incr\":\"n\"}\n".repeat(300)).unwrap();
            for (bucket, node) in
                [("a", cluster.leader().await), ("b", cluster.followers().await[0])]
            {
                cluster.create_bucket(node, bucket, "").await;
                let output = cluster.cli(node, &["calls", bucket, file.to_str().unwrap()]);
                assert!(output.success, "{}", output.stderr);
                let value = |line| {
                    serde_json::from_str::<Value>(line).unwrap()["results"][0]["value"].as_u64()
                };
                assert!(
                    output.stdout.lines().map(value).eq((1..=300).map(Some)),
                    "{}",
                    output.stdout
                );
                let limited = cluster
                    .metric(node, r#"kvdb_http_batch_lines_total{route="key",status="429"}"#)
                    .await;
                assert!(limited > Some(0), "the limit applies on node {node}");
            }
        }
    }
}
