//! A node keeps serving while nothing reads its log.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::Command;

use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;

/// Their access log is several times the capacity of a pipe.
const WRITES: usize = 1000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_succeed_while_stderr_is_full_and_their_lines_follow() {
    let scenario = Scenario::begin("stalled-log");
    let mut cluster = Launch::of(1).flag("--log", "info,requests=info").start(&scenario).await;
    cluster.create_bucket(1, "b", "").await;
    cluster.kill(1);
    let path = scenario.dir().join("pipe");
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    let wrapper = ["sh", "-c", r#"exec "$@" 2>"$0""#, path.to_str().unwrap()];
    cluster.process(1).wrap(wrapper.map(str::to_owned).into());
    cluster.restart(1);
    let pipe = BufReader::new(File::open(&path).unwrap());
    cluster.ready().await;

    for _ in 0..WRITES {
        cluster.http.put(cluster.at(1, "/b/k"), "v").expect(200).await;
    }

    let reader = std::thread::spawn(|| {
        pipe.lines().map(Result::unwrap).filter(|line| line.contains("/{bucket}/{key}")).count()
    });
    assert_eq!(cluster.metric(1, "kvdb_log_dropped_lines_total").await, Some(0));
    assert!(cluster.stop(1).await.success());
    assert_eq!(reader.join().unwrap(), WRITES);
}
