//! A node whose data has changed on its disk, although every checksum is right: it is found, answers no reads, and gets a new
//! copy.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::faulty_s3::{Fault, FaultyS3, STORE, files};
use cluster_tests::http::Outcome;
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::sse::Parser;
use cluster_tests::tools::sized;
use cluster_tests::wait::{holds, until};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const PATIENCE: Duration = Duration::from_secs(30);
const BUCKET: &str = "shop";
/// Time for which clients go on after the damage was found: longer than a change of the leader.
const AFTERWARDS: Duration = Duration::from_secs(2);

/// A backup that is still running when the damage is found.
struct SlowBackup {
    /// Values of 1 MiB in the bucket.
    values: usize,
    bytes_per_second: &'static str,
    error: &'static str,
}

/// The node has sent all of it by then.
const SMALL: SlowBackup = SlowBackup { values: 6, bytes_per_second: "400000", error: "is damaged" };
/// The node is still sending, although queues and socket buffers hold up to 60 MiB.
const LARGE: SlowBackup =
    SlowBackup { values: 128, bytes_per_second: "4000000", error: "broke off" };

/// Gives a key the value of another one in the data of a stopped node. With `totals`, the bucket's totals say so, too.
fn change_a_row(data: &Path, totals: bool) {
    let tool = Path::new(env!("CARGO_BIN_EXE_terminal")).with_file_name("examples/corrupt-row");
    let mut command = Command::new(tool);
    command.arg(data).args([BUCKET, "apples", "pears"]).args(totals.then_some("--totals"));
    assert!(command.status().expect("`make test` builds the tool").success());
}

/// Clients that are at work while the damage of a node is found.
struct Clients {
    /// The text of a watch at the damaged node, until that ends it.
    watch: JoinHandle<String>,
    /// Writes 1, 2, 3 … to a key at a sound node. Returns the last number, and the writes that were refused.
    writer: JoinHandle<(usize, Vec<String>)>,
    stop: watch::Sender<bool>,
}

impl Clients {
    async fn start(cluster: &Cluster, damaged: u64, sound: u64) -> Self {
        let watched =
            cluster.http.get(cluster.at(damaged, &format!("/{BUCKET}/?watch&prefix=count")));
        let watched = watched.timeout(PATIENCE).send();
        let watch = tokio::spawn(async { watched.await.unwrap().text() });
        until("the watch to begin", PATIENCE, async || {
            let metrics =
                cluster.http.get(cluster.at(damaged, "/metrics")).expect(200).await.text();
            holds(metrics.contains("\nkvdb_http_watches 1\n"), || "no watcher".to_owned())
        })
        .await;
        let (stop, stopped) = watch::channel(false);
        let (http, count) = (cluster.http.clone(), cluster.at(sound, &format!("/{BUCKET}/count")));
        let script = cluster.at(sound, &format!("/{BUCKET}/scripts/count"));
        let writer = tokio::spawn(async move {
            let (mut number, mut refused) = (1, Vec::new());
            loop {
                // One is passed on to the leader, the other redirected.
                let write = match number % 2 {
                    0 => http.put(&count, number.to_string()),
                    _ => http.post(format!("{script}?number={number}"), "").follow(),
                };
                match write.outcome().await {
                    Outcome::Done(_) if *stopped.borrow() => return (number, refused),
                    Outcome::Done(_) => number += 1,
                    Outcome::Refused(why) => refused.push(why),
                    // It is written once more.
                    Outcome::Unknown(_) => {}
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        Clients { watch, writer, stop }
    }

    /// Checks that no write was refused, and that the watch has ended and goes on at a sound node without a gap.
    async fn finish(self, cluster: &Cluster, sound: u64) {
        tokio::time::sleep(AFTERWARDS).await;
        self.stop.send_replace(true);
        let (last, refused) = self.writer.await.unwrap();
        assert!(refused.is_empty(), "{refused:?}");
        let mut events: Vec<_> = Parser(self.watch.await.unwrap().into()).collect();
        let end = events.pop().unwrap();
        assert!(
            end.field("event") == Some("end") && end.data().contains(r#""reason":"shutdown""#),
            "{end:?}"
        );
        let since = events.iter().rev().find_map(|event| event.field("id")).unwrap();
        let data = events.iter().map(|event| event.data().parse::<serde_json::Value>().unwrap());
        let mut seen: Vec<_> =
            data.filter_map(|data| Some(data["value"].as_u64()? as usize)).collect();
        assert!(!seen.is_empty() && seen.len() < last, "{} of {last}", seen.len());
        let left = (last - seen.last().unwrap()).to_string();
        let rest =
            cluster.cli(sound, &["watch", BUCKET, "count", "--since", since, "--limit", &left]);
        let values = rest.stdout.lines().filter_map(|line| line.split_once("count="));
        seen.extend(values.map(|(_, value)| value.parse::<usize>().unwrap()));
        seen.dedup();
        assert_eq!(seen, (1..=last).collect::<Vec<_>>());
    }
}

async fn add_ballast(cluster: &Cluster, node: u64, values: usize) {
    for number in 0..values {
        let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(1 << 20).collect();
        let ballast = cluster.at(node, &format!("/{BUCKET}/ballast-{number}"));
        cluster.http.put(ballast, value).expect(200).await;
    }
}

/// The command that backs up a node, with the other nodes as fallbacks.
fn backup_command(cluster: &Cluster, node: u64) -> Command {
    let urls = cluster.urls(&[vec![node], cluster.others(node)].concat());
    let mut command = process::command();
    command.args(["backup", "create"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.env("KVDB_URL", urls.join(",")).env("KVDB_ADMIN_KEY", ADMIN_KEY);
    command
}

/// Begins a backup, and waits for its first part.
async fn begin_backup(cluster: &Cluster, node: u64, store: &Path, bytes_per_second: &str) -> Child {
    let mut command = backup_command(cluster, node);
    let backup = command.args(["--bytes-per-second", bytes_per_second]).arg(store).spawn().unwrap();
    until("the first part", PATIENCE, async || {
        holds(!files(store).is_empty(), || "none".to_owned())
    })
    .await;
    backup
}

/// Checks that nobody takes the copy of a damaged node for a backup.
fn check_no_base(cluster: &Cluster, backup: Child, store: &Path, error: &str) {
    let output = backup.wait_with_output().unwrap();
    let why = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && why.contains(error), "{why}");
    let parts = std::fs::read_dir(store).unwrap().count();
    assert_eq!(parts, 0, "the unfinished base is deleted");
    let listed = cluster.cli(1, &["backup", "list", store.to_str().unwrap()]);
    assert_eq!((listed.success, listed.stdout.as_str()), (true, ""), "{listed:?}");
}

/// Changes a row on a node, has it found, and gives the node a new copy.
/// With `leads`, it leads until then, and the totals of its bucket match the row.
async fn corrupt_and_resync(scenario: &Scenario, cluster: &mut Cluster, node: u64, leads: bool) {
    let is_large = leads && sized(false, true);
    let slow = if is_large { LARGE } else { SMALL };
    add_ballast(cluster, node, slow.values).await;
    scenario.phase("a row changes on a disk, and nothing shows it");
    cluster.agree().await;
    cluster.stop(node).await;
    change_a_row(cluster.data(node), leads);
    cluster.restart(node);
    cluster.ready().await;
    let apples = cluster.at(node, &format!("/{BUCKET}/apples"));
    assert_eq!(cluster.http.get(&apples).expect(200).await.text(), "7", "wrong, and looks right");

    scenario.phase("a check finds it, and the node answers no reads");
    let other = cluster.others(node).pop().unwrap();
    if leads {
        let moved = cluster.cli(other, &["cluster", "transfer", &node.to_string()]);
        assert!(moved.success, "{moved:?}");
    }
    let store = scenario.dir().join(format!("backup-{node}"));
    let backup = begin_backup(cluster, node, &store, slow.bytes_per_second).await;
    let clients = Clients::start(cluster, node, other).await;
    let checked = cluster.cli(other, &["cluster", "check"]);
    assert!(!checked.success, "{checked:?}");
    assert!(checked.stdout.contains(&format!("\n{node}     damaged\n")), "{checked:?}");
    assert_eq!(checked.stdout.matches("sound").count(), 2, "{checked:?}");
    assert!(checked.stderr.contains("kvdb cluster renew --url"), "{checked:?}");
    clients.finish(cluster, other).await;
    check_no_base(cluster, backup, &store, slow.error);
    if is_large {
        cluster
            .until_logged(node, "a copy for a backup broke off: the data of this node is damaged")
            .await;
    }
    let leader = cluster.leader().await;
    assert_ne!(leader, node);
    let refused = cluster.http.get(&apples).expect(503).await.text();
    assert!(refused.starts_with("the data of this node is damaged"), "{refused}");
    assert!(refused.contains(&format!("ask {} or", cluster.url(leader))), "{refused}");
    let why = cluster.http.get(cluster.at(node, "/readyz")).expect(503).await.text();
    assert!(why.contains("is damaged"), "{why}");
    let metrics = cluster.http.get(cluster.at(node, "/metrics")).expect(200).await.text();
    assert!(metrics.contains("\nkvdb_data_damaged 1\n"), "{metrics}");
    // After a rollback of another voter, the node that differs may have the only copy of acknowledged writes.
    let rescue = |id| cluster.cli(id, &["bucket", "export", BUCKET, "--quarantined"]);
    assert!(rescue(node).stdout.contains("pears") && !rescue(other).success, "{:?}", rescue(node));
    restart_and_resync(scenario, cluster, node, other).await;
}

async fn restart_and_resync(scenario: &Scenario, cluster: &mut Cluster, node: u64, other: u64) {
    let apples = cluster.at(node, &format!("/{BUCKET}/apples"));
    scenario.phase("a restart does not forget it, and the node passes writes on");
    cluster.kill(node);
    cluster.restart(node);
    until("the node to answer", PATIENCE, async || {
        cluster.http.get(cluster.at(node, "/livez")).send().await.map_err(|e| e.reason)
    })
    .await;
    cluster.http.get(&apples).expect(503).await;
    let pears = cluster.at(node, &format!("/{BUCKET}/pears"));
    cluster.http.put(&pears, "8").must(PATIENCE).await;

    scenario.phase("the node gets a new copy");
    until("the node to get its copy", PATIENCE, async || {
        // It refuses until it has heard from the others.
        let renewed = cluster.cli(node, &["cluster", "renew"]);
        if renewed.success { Ok(()) } else { Err(format!("{renewed:?}")) }
    })
    .await;
    cluster.ready().await;
    assert_eq!(cluster.http.get(&apples).expect(200).await.text(), "5");
    cluster.http.put(&pears, "7").must(PATIENCE).await;
    let checked = cluster.cli(other, &["cluster", "check"]);
    assert_eq!(
        (checked.success, checked.stdout.matches("sound").count()),
        (true, 3),
        "{checked:?}"
    );
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_node_sends_the_log_after_a_confirmed_base() {
    let scenario = Scenario::begin("log-after-base");
    let mut cluster = Launch::of(3).start(&scenario).await;
    let (leader, node) = (cluster.leader().await, cluster.followers().await[0]);
    cluster.create_bucket(leader, BUCKET, "").await;

    // The store rejects the manifest, which follows the confirmation, until the node is dead.
    let store = scenario.dir().join("backup");
    std::fs::create_dir(&store).unwrap();
    let s3 = FaultyS3::start(store.clone()).await;
    let (confirmed, mut is_confirmed) = watch::channel(false);
    s3.set(move |method, name| {
        if method != "PUT" || !name.ends_with("/manifest") {
            return Fault::None;
        }
        confirmed.send_replace(true);
        Fault::Status(503)
    });
    let backup = backup_command(&cluster, node).arg(STORE).envs(s3.env()).spawn().unwrap();
    tokio::time::timeout(PATIENCE, is_confirmed.changed()).await.unwrap().unwrap();
    cluster.kill(node);
    s3.set(|_, _| Fault::None);
    let output = backup.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let verified = cluster.cli(leader, &["backup", "verify", store.to_str().unwrap()]);
    assert!(verified.success, "{verified:?}");
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_confirmation_of_a_base_waits_for_a_leader() {
        const REJECTED: &str =
            r#"kvdb_http_requests_total{route="backup",method="GET",status="503"}"#;
        let scenario = Scenario::begin("base-without-leader");
        let mut cluster = Launch::of(3).start(&scenario).await;
        let (leader, node) = (cluster.leader().await, cluster.followers().await[0]);
        cluster.create_bucket(leader, BUCKET, "").await;
        let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(50_000).collect();
        cluster.http.put(cluster.at(leader, &format!("/{BUCKET}/key")), value).expect(200).await;

        // The rate limit makes the command pause for five seconds after its only part.
        let store = scenario.dir().join("backup");
        let backup = begin_backup(&cluster, node, &store, "10000").await;
        let others = cluster.others(node);
        cluster.kill_all(&others);
        until("a periodic copy of the log, the confirmation and its retry", PATIENCE, async || {
            let rejected = cluster.metric(node, REJECTED).await;
            holds(rejected >= Some(3), || format!("{rejected:?} were rejected"))
        })
        .await;
        for other in others {
            cluster.restart(other);
        }
        let output = backup.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let verified = cluster.cli(node, &["backup", "verify", store.to_str().unwrap()]);
        assert!(verified.success, "{verified:?}");
    }

    mod sized {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn a_changed_row_is_found_and_mended() {
            let scenario = Scenario::begin("changed-row");
            let mut cluster = Launch::of(3).start(&scenario).await;
            let leader = cluster.leader().await;
            cluster.create_bucket(leader, BUCKET, "").await;
            for (key, value) in [("apples", "5"), ("pears", "7")] {
                cluster
                    .http
                    .put(cluster.at(leader, &format!("/{BUCKET}/{key}")), value)
                    .expect(200)
                    .await;
            }
            cluster.put_script(leader, BUCKET, "count", "kvdb.set('count', kvdb.var.number)").await;

            let follower = cluster.others(leader).pop().unwrap();
            corrupt_and_resync(&scenario, &mut cluster, follower, false).await;
            // Its totals match its rows: only the comparison with others shows it.
            let leader = cluster.leader().await;
            corrupt_and_resync(&scenario, &mut cluster, leader, true).await;
        }
    }

    mod default_timing {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn replicas_that_differ_show_in_health_whether_idle_or_busy() {
            for is_busy in [false, true] {
                let scenario = Scenario::begin("replicas-differ");
                let mut cluster = Launch::of(3).start(&scenario).await;
                cluster.create_bucket(1, BUCKET, "").await;
                let put = |cluster: &Cluster, key: &str| {
                    cluster.http.put(cluster.at(1, &format!("/{BUCKET}/{key}")), key).must(PATIENCE)
                };
                put(&cluster, "apples").await;
                put(&cluster, "pears").await;
                cluster.agree().await;
                cluster.stop(3).await;
                change_a_row(cluster.data(3), true);
                cluster.restart(3);
                until("the verdict", 2 * PATIENCE, async || {
                    if is_busy {
                        put(&cluster, "plums").await;
                    }
                    let status =
                        cluster.http.get(cluster.at(1, "/-/cluster")).expect(200).await.text();
                    holds(status.contains("replicas_differ") && status.contains("degraded"), || {
                        status
                    })
                })
                .await;
            }
        }
    }
}
