//! `kvdb bucket history`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};

use cluster_tests::launch::Launch;
use cluster_tests::process;
use cluster_tests::scenario::Scenario;

#[test]
fn a_history_that_ends_early_is_an_error() {
    const KVDB: &str = "x-kvdb-revision: 9\r\naccess-control-expose-headers: *";
    let position = "event: at\nid: 9\ndata: {\"revision\":9}\n\n";
    for rest in ["", "event: end\ndata: {\"reason\":\"shutdown\",\"revision\":3}\n\n"] {
        let node = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = node.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for (stream, events) in node.incoming().map(Result::unwrap).zip([position, rest]) {
                BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
                let head =
                    "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\nconnection: close";
                write!(&stream, "{head}\r\n{KVDB}\r\n\r\n{events}").unwrap();
            }
        });
        let mut command = process::command();
        let output = command.args(["bucket", "history", "b", "--url", &url]).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("history is incomplete"), "{error}");
    }
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn the_history_of_a_prefix_does_not_wait_for_the_idle_marker() {
            const IDLE_MARKER: Duration = Duration::from_secs(10);
            let scenario = Scenario::begin("history-of-a-prefix");
            let mut cluster = Launch::of(1).start(&scenario).await;
            let node = cluster.leader().await;
            cluster.create_bucket(node, "history", "").await;
            for key in ["apples", "pears"] {
                cluster
                    .http
                    .put(cluster.at(node, &format!("/history/{key}")), "3")
                    .expect(200)
                    .await;
            }
            let started = Instant::now();
            let output = cluster.cli(node, &["bucket", "history", "history", "apples"]);
            assert!(output.success && output.stdout.ends_with("  set apples=3\n"), "{output:?}");
            assert!(started.elapsed() < IDLE_MARKER);
            assert_eq!(output.stderr, "");

            let output =
                cluster.cli(node, &["bucket", "history", "history", "apples", "--last", "1"]);
            assert!(output.success && output.stdout.is_empty(), "{output:?}");
            assert!(
                output.stderr.contains("none of the last 1 writes changed a key"),
                "{output:?}"
            );
        }
    }
}
