//! Clients that ask for more than a node has.

use std::process::Stdio;
use std::time::{Duration, Instant};

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::Launch;
use cluster_tests::overload::Overload;
use cluster_tests::scenario::Scenario;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

use super::fixture::{PATIENCE, assert_within, random_value};

const SECOND: Duration = Duration::from_secs(1);

async fn overload(scenario: &Scenario, launch: Launch, attempts: u32) {
    let mut cluster = launch.start(scenario).await;
    let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
    let load = Overload::prepare(&cluster, follower).await;
    // Rejections come in bursts, so these commands measure over the whole load.
    let tops =
        [(&["top"][..], &*load.bucket), (&["top", &load.bucket], "slow")].map(|(args, name)| {
            let mut top = cluster.command(follower);
            (
                top.args(args).args(["--interval", "10"]).stdout(Stdio::piped()).spawn().unwrap(),
                name,
            )
        });
    let offered = tokio::spawn({
        let load = load.clone();
        async move { load.offer(3.0, attempts, sleep(10 * SECOND)).await }
    });
    cluster.until_logged(leader, "run `kvdb top`").await;
    for (top, name) in tops {
        let top = String::from_utf8(top.wait_with_output().unwrap().stdout).unwrap();
        assert!(
            top.lines().any(|line| line.starts_with(name) && !line.contains("rejected=0 ")),
            "{top}"
        );
    }
    let goodput = offered.await.unwrap().unwrap();
    scenario.figure("capacity in 10 s", format!("{:.0}; {goodput:?}", 10.0 * load.capacity));
    // The machine's speed drifts, so the commits stand for the capacity. The benchmark compares with the measured one.
    assert!(10 * goodput.useful > 7 * goodput.committed && goodput.rejected > 0, "{goodput:?}");
    let abandoned = r#"kvdb_http_requests_total{route="script",method="POST",status="499"}"#;
    assert!(cluster.metric(leader, abandoned).await > Some(0));
    let ended = Instant::now();
    load.burst(1).await;
    assert_within(scenario, "the first call afterwards", ended.elapsed(), 1);
    sleep(2 * SECOND).await;
    load.burst(40).await;
}

/// Sends a GET, and reads only the status of its response.
async fn begin_download(cluster: &Cluster, id: u64, path: &str) -> (TcpStream, bool) {
    let (socket, mut status) = (TcpSocket::new_v4().unwrap(), [0; 12]);
    socket.set_recv_buffer_size(4096).unwrap();
    let mut stream = socket
        .connect(cluster.url(id).trim_start_matches("http://").parse().unwrap())
        .await
        .unwrap();
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).await.unwrap();
    stream.read_exact(&mut status).await.unwrap();
    assert!(status.ends_with(b"200") || status.ends_with(b"503"));
    (stream, status.ends_with(b"200"))
}

/// Holds requests of the bucket `b` open until some are rejected, and checks that everything else is served.
async fn exhaust(cluster: &Cluster, id: u64, path: &str, count: usize) -> usize {
    let mut held = Vec::new();
    for _ in 0..count {
        held.extend(
            Some(begin_download(cluster, id, path).await).filter(|(_, is_served)| *is_served),
        );
    }
    for path in ["/livez?raft", "/readyz", "/metrics", "/other/"] {
        assert!(begin_download(cluster, id, path).await.1, "{path}");
    }
    cluster.http.put(cluster.at(id, "/other/k"), random_value(1 << 20)).expect(200).await;
    cluster.until_logged(id, "rejects requests at its limit").await;
    held.len()
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn most_work_stays_useful_at_three_times_the_capacity() {
            overload(&Scenario::begin("overload"), Launch::of(3), 1).await;
        }
    }
}

mod nightly {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn most_work_stays_useful_if_callers_retry_through_a_follower() {
            overload(
                &Scenario::begin("overload-retries"),
                Launch::of(3).flag("--script-routing", "forward"),
                3,
            )
            .await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn one_bucket_takes_neither_all_memory_nor_all_connections() {
            let scenario = Scenario::begin("shares");
            let mut cluster =
                Launch::of(3).flag("--value-bytes-max", 4 << 20).start(&scenario).await;
            let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
            for name in ["b", "other"] {
                cluster.create_bucket(leader, name, "").await;
            }
            // The kernel's send buffer would take a smaller value whole.
            cluster.http.put(cluster.at(leader, "/b/k"), random_value(4 << 20)).expect(200).await;
            assert_eq!(exhaust(&cluster, leader, "/b/k", 1000).await, 56);
            cluster.stop(follower).await;
            cluster.process(follower).wrap(["prlimit", "--nofile=1024"].map(str::to_owned).into());
            cluster.restart(follower);
            cluster.ready().await;
            assert_eq!(exhaust(&cluster, follower, "/b/?watch", 520).await, 480);
            let mut idle = Vec::new();
            for _ in 0..520 {
                idle.push(
                    TcpStream::connect(cluster.url(follower).trim_start_matches("http://"))
                        .await
                        .unwrap(),
                );
            }
            assert!(begin_download(&cluster, follower, "/livez?raft").await.1);
            let began = Instant::now();
            cluster_tests::http::Http::default()
                .put(cluster.at(follower, "/other/k"), "v")
                .must(PATIENCE)
                .await;
            assert_within(&scenario, "a new client beside idle connections", began.elapsed(), 5);
        }
    }
}
