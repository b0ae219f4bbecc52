//! The limits of a node and its machine. Hostile scripts: each is stopped with the right error, its writes are undone,
//! and other buckets stay fast. Also more connections than files, the age of a state, and a wrong configuration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster_tests::cluster::Cluster;
use cluster_tests::http::{Http, Reply};
use cluster_tests::launch::Launch;
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};
use tokio::net::TcpStream;

struct Hostile {
    name: &'static str,
    source: &'static str,
    /// The limits of which the answer must name one.
    limits: &'static [&'static str],
}

const TIME: &[&str] = &["fuel", "time"];

const HOSTILE: &[Hostile] = &[
    Hostile { name: "loop", source: "kvdb.set('mark', 1) while true do end", limits: TIME },
    Hostile {
        name: "memory",
        source: "kvdb.set('mark', 1) local t = {} \
                 while true do t[#t + 1] = string.rep('x', 10000) .. #t end",
        limits: &["memory"],
    },
    Hostile {
        name: "catches-for-ever",
        source: "kvdb.set('mark', 1) kvdb.commit() \
                 while true do pcall(function() while true do end end) end",
        limits: TIME,
    },
];

/// Simultaneous calls of each hostile script: more than there are cores.
const CALLS: usize = 4;
/// A bucket's calls run one after the other. In two buckets, all end before their deadline on a busy machine too.
const BUCKETS: [&str; 2] = ["hostile", "hostile-too"];
/// Longer than [`OTHERS_MAX`], so that a write that waits for a single script fails the test.
const SCRIPT_TIME_MS: u64 = 600;
/// Maximum time of a write to another bucket meanwhile.
const OTHERS_MAX: Duration = Duration::from_millis(500);

async fn call_hostile(cluster: &Cluster, nodes: &[u64], hostile: &Hostile) {
    let targets = BUCKETS.iter().flat_map(|bucket| nodes.iter().map(move |id| (bucket, id)));
    let calls: Vec<_> = (targets.cycle().take(CALLS))
        .map(|(bucket, id)| {
            let path = format!("/{bucket}/scripts/{}", hostile.name);
            let call = cluster.http.post(cluster.at(*id, &path), "").follow();
            let call = call.header("accept", "application/json").timeout(Duration::from_secs(30));
            tokio::spawn(call.send())
        })
        .collect();
    for call in calls {
        check_stopped(&call.await.unwrap().unwrap(), hostile);
    }
}

fn check_stopped(reply: &Reply, hostile: &Hostile) {
    assert_eq!(reply.status, 500, "`{}`: {reply}", hostile.name);
    assert_eq!(reply.header("x-kvdb-applied"), Some("no"), "`{}`: {reply}", hostile.name);
    let error = &reply.json()["error"];
    assert_eq!(error["code"], "script_limit", "`{}`: {reply}", hostile.name);
    assert_eq!(error["applied"], "no", "`{}`: {reply}", hostile.name);
    let message = error["message"].as_str().unwrap().to_lowercase();
    let named = hostile.limits.iter().any(|limit| message.contains(limit));
    assert!(named, "`{}`: none of {:?} is named: {message}", hostile.name, hostile.limits);
}

/// Writes to another bucket, one after the other, until it is stopped; returns the time of each.
async fn write_quietly(url: String, stop: Arc<AtomicBool>) -> Vec<Duration> {
    let http = Http::default();
    let mut latencies = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let started = Instant::now();
        let key = latencies.len();
        http.put(format!("{url}/quiet/{key}"), "v").expect(200).await;
        latencies.push(started.elapsed());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    latencies
}

/// Maximum of open files of the node below, and the connections that are opened to it.
const FILES: usize = 512;
const CONNECTIONS: usize = 600;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_leave_files_for_the_node() {
    let scenario = Scenario::begin("limits-files");
    scenario.phase(&format!("a node that may open {FILES} files"));
    let mut cluster = Launch::of(1).start(&scenario).await;
    cluster.stop(1).await;
    cluster.process(1).wrap(vec!["prlimit".to_owned(), format!("--nofile={FILES}")]);
    cluster.restart(1);
    cluster.ready().await;
    cluster.create_bucket(1, "b", "").await;
    let address = cluster.url(1).trim_start_matches("http://").to_owned();

    scenario.phase(&format!("{CONNECTIONS} idle connections"));
    let kept = Http::default();
    kept.get(cluster.at(1, "/livez")).expect(200).await;
    let mut idle = Vec::new();
    for _ in 0..CONNECTIONS {
        idle.push(TcpStream::connect(&address).await.unwrap());
    }
    wait::until("a refusal that says why", Duration::from_secs(10), async || {
        // A connection of such a burst may get lost: the next one is answered.
        let call = Http::default().get(cluster.at(1, "/b/k")).timeout(Duration::from_secs(1));
        let reply = call.send().await;
        let reply = reply.map_err(|failure| failure.reason)?;
        let told = reply.status == 503 && reply.text().contains("too many connections");
        holds(told, || reply.to_string())
    })
    .await;

    scenario.phase("the log opens its next files");
    for key in 0..40 {
        // Again after a refusal: the client tries another connection if its own is not idle yet.
        wait::until("a write by the open connection", Duration::from_secs(10), async || {
            let put = kept.put(cluster.at(1, &format!("/b/{key}")), vec![b'v'; 1 << 20]);
            let reply = put.send().await.map_err(|failure| failure.reason)?;
            holds(reply.status == 200, || reply.to_string())
        })
        .await;
    }
    drop(idle);
}

/// Time for which a node is away; the time after which its state must not count as new.
const AWAY: Duration = Duration::from_secs(4);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_read_is_never_older_than_it_says() {
    let scenario = Scenario::begin("limits-age");
    let mut cluster = Launch::of(3).start(&scenario).await;
    let leader = cluster.leader().await;
    let away = cluster.followers().await.into_iter().next().unwrap();
    cluster.create_bucket(leader, "b", "").await;
    cluster.http.put(cluster.at(leader, "/b/k"), "old").expect(200).await;
    wait::until("a young state on each node", Duration::from_secs(10), async || {
        for id in cluster.ids() {
            let (value, age) = read_stale(&cluster, id, "/b/k").await?;
            holds(value == "old" && age < 1000, || format!("node {id}: {value}, {age} ms"))?;
        }
        Ok(())
    })
    .await;

    scenario.phase("a follower is away, misses a write, and comes back alone");
    cluster.kill(away);
    cluster.http.put(cluster.at(leader, "/b/k"), "new").expect(200).await;
    cluster.create_bucket(leader, "later", "").await;
    let written = Instant::now();
    tokio::time::sleep(AWAY).await;
    cluster.kill_all(&cluster.others(away));
    cluster.restart(away);
    for path in ["/b/k", "/later/k"] {
        let read = async || {
            let least = written.elapsed().as_millis();
            read_stale(&cluster, away, path).await.map(|read| (least, read))
        };
        let read = wait::until("a stale answer", Duration::from_secs(10), read).await;
        let (least, (value, age)) = read;
        assert_ne!(value, "new", "it cannot have it");
        assert!(u128::from(age) >= least, "{path}: {value}, {age} ms old, and not {least}");
    }

    scenario.phase("together again, it is young again");
    for id in cluster.others(away) {
        cluster.restart(id);
    }
    wait::until("a young state", Duration::from_secs(20), async || {
        let (value, age) = read_stale(&cluster, away, "/b/k").await?;
        holds(value == "new" && age < 1000, || format!("{value}, {age} ms"))
    })
    .await;
}

/// The answer to a stale read, and its age in milliseconds.
async fn read_stale(cluster: &Cluster, id: u64, path: &str) -> Result<(String, u64), String> {
    let read = cluster.http.get(cluster.at(id, &format!("{path}?consistency=stale")));
    let reply = read.send().await.map_err(|failure| failure.reason)?;
    let age = reply.header("x-kvdb-age-ms").and_then(|age| age.parse().ok());
    Ok((reply.text(), age.ok_or_else(|| format!("no age: {reply}"))?))
}

#[test]
fn systemd_does_not_restart_a_node_with_a_wrong_configuration() {
    let exit = process::command().args(["start", "--heartbeat-ms", "0"]).output().unwrap();
    let code = exit.status.code().unwrap();
    let unit = std::fs::read_to_string(Scenario::checkout().join("deploy/kvdb.service")).unwrap();
    let line = format!("RestartPreventExitStatus={code}");
    assert!(code != 0 && unit.lines().any(|known| known == line), "the unit lacks {line}");
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn hostile_scripts_are_stopped_and_disturb_nobody() {
            let scenario = Scenario::begin("limits");
            scenario.phase("start three nodes");
            let mut cluster =
                Launch::of(3).flag("--script-time-ms", SCRIPT_TIME_MS).start(&scenario).await;
            let leader = cluster.leader().await;
            let follower = cluster.followers().await.into_iter().next().unwrap();
            cluster.create_bucket(leader, "quiet", "").await;
            for bucket in BUCKETS {
                cluster.create_bucket(leader, bucket, "").await;
                for hostile in HOSTILE {
                    cluster.put_script(leader, bucket, hostile.name, hostile.source).await;
                }
            }
            let before = cluster.status(leader).await;
            let digest = cluster.try_digest(leader).await.unwrap();

            scenario.phase("a quiet bucket is written to all the while");
            let stop = Arc::new(AtomicBool::new(false));
            let quiet =
                tokio::spawn(write_quietly(cluster.url(leader).to_owned(), Arc::clone(&stop)));
            for hostile in HOSTILE {
                scenario.phase(&format!("{CALLS} calls of `{}`", hostile.name));
                call_hostile(&cluster, &[leader, follower], hostile).await;
            }
            stop.store(true, Ordering::Relaxed);
            let latencies = quiet.await.unwrap();

            scenario.phase("nothing was written, nobody was disturbed");
            let now = cluster.try_digest(leader).await.unwrap();
            for bucket in BUCKETS {
                cluster.http.get(cluster.at(leader, &format!("/{bucket}/mark"))).expect(404).await;
                assert_eq!(
                    now.bucket(bucket),
                    digest.bucket(bucket),
                    "a stopped script left something"
                );
            }
            let slowest = latencies.iter().max().unwrap();
            scenario.figure("writes to the quiet bucket", latencies.len());
            scenario.figure("the slowest of them", format!("{slowest:.1?}"));
            assert!(*slowest < OTHERS_MAX, "a write to another bucket took {slowest:?}");
            let after = cluster.status(leader).await;
            assert_eq!((after.term, after.leader), (before.term, before.leader), "an election");
            cluster.agree().await;
        }
    }
}
