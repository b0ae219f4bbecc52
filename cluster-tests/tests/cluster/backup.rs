//! Backups: any moment comes back as it was, whichever node led, and the moments of older versions too.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use cluster_tests::cli::Cli;
use cluster_tests::cluster::Cluster;
use cluster_tests::http::Http;
use cluster_tests::launch::Launch;
use cluster_tests::location::Location;
use cluster_tests::object_store::{Gate, ObjectStore};
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::sized;
use cluster_tests::wait;
use tokio::sync::watch;
use tokio::task::JoinSet;

const CLIENTS: usize = 4;
/// The steps of a command's time.
const TICK: Duration = Duration::from_millis(1);
/// The age of the newest writes that may be missing when all nodes are lost: the interval, and the time of an upload.
const LOSS_MAX: Duration = Duration::from_secs(6);
/// Adds a call to the list of its client, and to the sum of all.
const APPEND: &str = r#"
local key = "list-" .. kvdb.var.client
kvdb.set(key, (kvdb.get(key) or "") .. kvdb.var.call .. ",")
kvdb.incr("sum")
"#;

/// Each client makes its calls in the first bucket, and then the same call in the second.
const BUCKETS: [&str; 2] = ["shop", "copy"];

/// A call that was acknowledged in both buckets: its begin and its end.
type Acknowledged = (SystemTime, SystemTime);
type Calls = [(usize, Vec<Acknowledged>)];

async fn create_buckets(cluster: &Cluster) {
    for bucket in BUCKETS {
        cluster.create_bucket(1, bucket, "").await;
        cluster.put_script(1, bucket, "append", APPEND).await;
    }
}

/// Calls the scripts again and again until told to stop. A call with an unknown outcome is sent again, and happens once.
async fn write_until(
    stop: watch::Receiver<bool>,
    urls: Vec<String>,
    http: Http,
    client: usize,
) -> Vec<Acknowledged> {
    let mut calls = Vec::new();
    while !*stop.borrow() {
        let (call, begun) = (calls.len(), SystemTime::now());
        for bucket in BUCKETS {
            for url in urls.iter().cycle().skip(client) {
                let path = format!("{url}/{bucket}/scripts/append?client={client}&call={call}");
                let sent =
                    http.post(path, "").header("idempotency-key", &format!("{client}-{call}"));
                let sent = sent.follow().timeout(Duration::from_secs(5)).send().await;
                if sent.is_ok_and(|reply| reply.status == 200) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        calls.push((begun, SystemTime::now()));
        tokio::time::sleep(Duration::from_millis(sized(20, 0))).await;
    }
    calls
}

/// The calls in each list, in a bucket at one moment. They are the first ones, without a gap, and the sum is theirs.
async fn counted(cluster: &Cluster, bucket: &str, bucket_key: Option<&str>) -> Vec<usize> {
    let read = async |key: &str| {
        let call = cluster.http.get(cluster.at(1, &format!("/{bucket}/{key}")));
        let call = match bucket_key {
            Some(bucket_key) => call.bearer(bucket_key),
            None => call,
        };
        call.expect(200).await.text()
    };
    let mut counts = Vec::new();
    for client in 0..CLIENTS {
        let list = read(&format!("list-{client}")).await;
        let count = list.split_terminator(',').count();
        assert_eq!(list, (0..count).map(|call| format!("{call},")).collect::<String>());
        counts.push(count);
    }
    assert_eq!(read("sum").await, counts.iter().sum::<usize>().to_string());
    counts
}

/// Waits until the backup has everything that was written before.
async fn wait_for_backup(cluster: &Cluster) {
    let begun = SystemTime::now();
    wait::until("a backup without a gap", Duration::from_secs(60), async || {
        for id in cluster.ids() {
            let age = cluster.try_status(id).await?.backup.map(|backup| backup.age_seconds);
            // The age is rounded down.
            if age.is_some_and(|age| Duration::from_secs(age + 1) < begun.elapsed().unwrap()) {
                return Ok(());
            }
        }
        Err("no leader says so".to_owned())
    })
    .await;
}

/// Fails unless a state has each client's calls that were acknowledged before a moment, and none that began after it.
fn check_counts(counts: &[usize], moment: SystemTime, calls: &Calls) {
    for ((_, calls), count) in calls.iter().zip(counts) {
        let before = calls.iter().filter(|(_, end)| *end < moment).count();
        let begun = calls.iter().filter(|(begin, _)| *begin < moment + TICK).count();
        assert!((before..=begun).contains(count), "{before} <= {count} <= {begun}");
    }
}

/// Restores everything as it was at random moments, each as a cluster of its own, and counts the calls.
async fn check_whole_moments(scenario: &Scenario, cluster: &Cluster, store: &str, calls: &Calls) {
    let seed = std::env::var("SEED").map_or_else(|_| fastrand::u64(..), |own| own.parse().unwrap());
    scenario.figure("seed", seed);
    let mut random = fastrand::Rng::with_seed(seed);
    // Each client has been acknowledged once by then.
    let begin = calls.iter().map(|(_, calls)| calls.first().unwrap().1).max().unwrap();
    let end = calls.iter().map(|(_, calls)| calls.last().unwrap().1).max().unwrap();
    for number in 0..sized(2, 12) {
        let moment = begin + end.duration_since(begin).unwrap().mul_f64(random.f64());
        scenario.figure("moment", humantime::format_rfc3339_nanos(moment));
        let data = scenario.dir().join(format!("moment-{number}"));
        let at = humantime::format_rfc3339_nanos(moment).to_string();
        cluster.ok(&format!("restore --from {store} --data {} --at {at}", data.display()));
        let alone = start_alone(&data, Launch::of(1)).await;
        let mut counts = Vec::new();
        for bucket in BUCKETS {
            counts.push(counted(&alone, bucket, None).await);
            check_counts(counts.last().unwrap(), moment, calls);
        }
        // One place of the log for all buckets: a client's second write is never there without its first.
        let [firsts, seconds] = &counts[..] else { panic!("{counts:?}") };
        for (first, second) in firsts.iter().zip(seconds) {
            assert!((*second..=second + 1).contains(first), "{counts:?}");
        }
    }
}

/// Brings the bucket back as it was at each moment, and counts its calls.
async fn check_moments(cluster: &Cluster, store: &str, moments: &[SystemTime], calls: &Calls) {
    for (number, moment) in (0..).zip(moments) {
        let (name, at) = (format!("shop-{number}"), humantime::format_rfc3339_nanos(*moment));
        let output = cluster
            .ok(&format!("restore --from {store} --bucket shop --as {name} --at {at}"))
            .stdout;
        let key = output.split_once("secret key").unwrap().1.trim();
        check_counts(&counted(cluster, &name, Some(key)).await, *moment, calls);
    }
}

/// Clients that write until they are stopped.
struct Clients {
    stop: watch::Sender<bool>,
    tasks: JoinSet<(usize, Vec<Acknowledged>)>,
}

impl Clients {
    fn start(cluster: &Cluster) -> Self {
        let (stop, mut tasks) = (watch::Sender::new(false), JoinSet::new());
        for client in 0..CLIENTS {
            let (urls, http) = (cluster.urls(&cluster.ids()), cluster.http.clone());
            let calls = write_until(stop.subscribe(), urls, http, client);
            tasks.spawn(async move { (client, calls.await) });
        }
        Clients { stop, tasks }
    }

    /// Stops them after some more calls.
    async fn stop(self, cluster: &Cluster) -> Vec<(usize, Vec<Acknowledged>)> {
        more_calls(cluster, sized(200, 1000)).await;
        self.stop.send_replace(true);
        let mut calls = self.tasks.join_all().await;
        calls.sort();
        calls
    }
}

/// Waits until the clients have made more calls.
async fn more_calls(cluster: &Cluster, calls: usize) {
    let mut first = None;
    wait::until("more calls", Duration::from_secs(60), async || {
        let sum = cluster.http.get(cluster.at(1, "/copy/sum")).send().await;
        let sum = sum.map_err(|failure| failure.reason)?.text();
        let sum: usize = sum.parse().map_err(|_| sum)?;
        wait::holds(sum >= *first.get_or_insert(sum) + calls, || sum.to_string())
    })
    .await;
}

/// Starts a cluster of one node on restored data.
async fn start_alone(data: &Path, launch: Launch) -> Cluster {
    let place = Location::on_loopback(1, data.to_owned());
    let mut alone = Cluster::launch_at(&launch, data.with_extension("logs"), vec![place]);
    alone.ready().await;
    alone
}

/// Sets a number in a bucket, and returns the revision that the answer names.
async fn set(cluster: &Cluster, bucket: &str, number: usize) -> u64 {
    let key = cluster.at(1, &format!("/{bucket}/number"));
    let reply = cluster.http.put(key, number.to_string()).expect(200).await;
    reply.header("x-kvdb-revision").unwrap().parse().unwrap()
}

/// Writes the numbers 0 to 6 to both buckets, between backups. Returns their revisions in `shop`.
async fn back_up_revisions<T>(cluster: &Cluster, backup: impl Fn(&str) -> T) -> Vec<u64> {
    create_buckets(cluster).await;
    let begin = set(cluster, "shop", 0).await;
    set(cluster, "copy", 0).await;
    backup("");
    let mut revisions = vec![begin];
    for number in 1..7 {
        revisions.push(set(cluster, "shop", number).await);
        set(cluster, "copy", number).await;
        if number % 2 == 0 {
            // A newer base has the same revision of the one bucket, and a later one of the other.
            backup(" --full");
        }
    }
    revisions
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revision_comes_back_exactly() {
    let scenario = Scenario::begin("backup-revision");
    let store = scenario.dir().join("backups");
    let store = store.to_str().unwrap();
    let cluster = Launch::of(1).start(&scenario).await;
    let backup = |more: &str| cluster.ok(&format!("backup create {store}{more}"));
    let revisions = back_up_revisions(&cluster, backup).await;
    let restore = |more: &[&str]| cluster.cli(1, &[&["restore", "--from", store], more].concat());

    scenario.phase("one bucket, as after each of its revisions");
    for (number, revision) in revisions.iter().enumerate() {
        check_revision(&cluster, store, number, *revision).await;
    }

    scenario.phase("the whole cluster, as right after a revision of one bucket");
    for number in [1, 4] {
        let data = scenario.dir().join(format!("revision-{number}"));
        let revision = format!("shop@{}", revisions[number]);
        let back = restore(&["--data", data.to_str().unwrap(), "--revision", &revision]);
        assert!(back.success, "{}", back.stderr);
        let alone = start_alone(&data, Launch::of(1)).await;
        for (bucket, expected) in BUCKETS.into_iter().zip([number, number - 1]) {
            let found = alone.http.get(alone.at(1, &format!("/{bucket}/number"))).expect(200).await;
            assert_eq!(found.text(), expected.to_string(), "{bucket}");
        }
    }

    scenario.phase("revisions that the backup does not have");
    let refused = |revision: u64, why: &str| {
        let revision = revision.to_string();
        let back = restore(&["--bucket", "shop", "--as", "none", "--revision", &revision]);
        assert!(!back.success && back.stderr.contains(why), "{why}: {}", back.stderr);
    };
    let last = revisions[6];
    refused(last + 1, &format!("up to revision {last}, not {}", last + 1));
    refused(revisions[0] - 2, "the backup begins with revision");
    let unnamed = restore(&["--data", "none", "--revision", "7"]);
    assert!(unnamed.stderr.contains("--revision BUCKET@7"), "{}", unnamed.stderr);

    scenario.phase("a bucket that was deleted and created again");
    cluster.http.call("DELETE", cluster.at(1, "/shop/?confirm=shop")).expect(200).await;
    cluster.create_bucket(1, "shop", "").await;
    let anew = set(&cluster, "shop", 7).await;
    backup("");
    refused(last + 2, &format!("never had revision {}", last + 2));
    refused(anew + 1, &format!("up to revision {anew}"));

    scenario.phase("the oldest base has a revision that no log leads to");
    tokio::time::sleep(Duration::from_secs(1)).await;
    backup(" --full");
    cluster.ok(&format!("backup prune {store} --keep 0s"));
    refused(last, &format!("begins with revision {anew}"));
    let revision = anew.to_string();
    let back = restore(&["--bucket", "shop", "--as", "anew", "--revision", &revision]);
    assert!(back.success, "{}", back.stderr);
    let whole = restore(&["--data", "none", "--revision", &format!("shop@{revision}")]);
    assert!(whole.stderr.contains("take that by `--index"), "{}", whole.stderr);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revisions_come_back_around_a_base_between_two_raised_buckets_of_a_name() {
    let scenario = Scenario::begin("backup-raised");
    let store = scenario.dir().join("backups");
    let store = store.to_str().unwrap();
    let cluster = Launch::of(1).start(&scenario).await;
    let backup = |more: &str| cluster.ok(&format!("backup create {store}{more}"));
    cluster.create_bucket(1, "shop", "").await;
    backup("");
    let raise = cluster.at(1, "/-/buckets/shop/revision?above=1000000");
    cluster.http.call("POST", raise).expect(200).await;
    let raised = set(&cluster, "shop", 8).await;
    cluster.http.call("DELETE", cluster.at(1, "/shop/?confirm=shop")).expect(200).await;
    backup("");
    backup(" --full");
    cluster.create_bucket(1, "other", "").await;
    cluster.create_bucket(1, "shop", "").await;
    let (other, again) = (set(&cluster, "other", 0).await, set(&cluster, "shop", 9).await);
    assert!(other < 1_000_000 && 1_000_000 < raised && raised < again, "{other} {raised} {again}");
    backup("");
    check_revision(&cluster, store, 8, raised).await;
    check_revision(&cluster, store, 9, again).await;
}

/// Restores a copy of `shop` as of a revision, and checks its key `number`.
async fn check_revision(cluster: &Cluster, store: &str, number: usize, revision: u64) {
    let (name, revision) = (format!("shop-{number}"), revision.to_string());
    let options = ["--bucket", "shop", "--as", &name, "--revision", &revision];
    let back = cluster.cli(1, &[&["restore", "--from", store], &options[..]].concat());
    let key = back.stdout.split_once("secret key").expect(&back.stderr).1.trim();
    let found = cluster.http.get(cluster.at(1, &format!("/{name}/number"))).bearer(key);
    assert_eq!(found.expect(200).await.text(), number.to_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_first_format_is_restored() {
    let scenario = Scenario::begin("backup-format-1");
    let store = crate::released::path("0.2", "backup-with-two-bases");
    let restore = |store: &Path, index: &str| {
        let data = scenario.dir().join(index);
        let command = process::command()
            .args(["restore", "--from", store.to_str().unwrap(), "--index", index, "--data"])
            .arg(&data)
            .output();
        let output = command.unwrap();
        match output.status.success() {
            true => Ok((data, String::from_utf8(output.stdout).unwrap())),
            false => Err(String::from_utf8(output.stderr).unwrap()),
        }
    };
    for (index, keys) in [
        ("9", vec!["bin", "k1=v1", "k2=v2", "k3=v3"]),
        ("11", vec!["bin", "k1=WRONG", "k3=v3"]),
        ("13", vec!["bin", "k1=WRONG", "k3=v3", "k4=v4", "k5=v5"]),
    ] {
        scenario.phase(&format!("as after entry {index}"));
        let (data, said) = restore(&store, index).unwrap();
        // The time to live of the key `short` has ended long ago.
        assert!(said.contains("1 of the keys"), "{said}");
        let alone = start_alone(&data, Launch::of(1)).await;
        let at = |path: &str| alone.http.get(alone.at(1, path)).bearer("S");
        let list = at("/shop/?values").expect(200).await.text();
        let found: Vec<_> =
            list.lines().map(|line| line.split('\u{fffd}').next().unwrap()).collect();
        assert_eq!(found.len(), keys.len());
        for (found, key) in found.iter().zip(keys) {
            assert!(found.starts_with(key), "{found}, not {key}");
        }
        at("/shop/scripts/hello?source").expect(200).await;
    }

    scenario.phase("without the first range of the log");
    let cut = scenario.dir().join("cut");
    let copied = Command::new("cp").arg("-r").arg(&store).arg(&cut).status();
    assert!(copied.unwrap().success());
    let cluster = std::fs::read_dir(&cut).unwrap().next().unwrap().unwrap().path();
    let ranges = std::fs::read_dir(cluster.join("log")).unwrap().map(|range| range.unwrap().path());
    std::fs::remove_file(ranges.min().unwrap()).unwrap();
    assert!(restore(&cut, "10").unwrap_err().contains("a gap"));
    restore(&cut, "12").unwrap();
    assert!(restore(&cut, "14").unwrap_err().contains("the backup ends at"));
    std::fs::remove_dir_all(cluster.join("base/00000000000000000012-1")).unwrap();
    let verify = process::command().args(["backup", "verify"]).arg(&cut).output().unwrap();
    assert!(
        !verify.status.success() && String::from_utf8(verify.stderr).unwrap().contains("a gap")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_comes_back_from_a_service_that_speaks_s3() {
    let scenario = Scenario::begin("s3");
    let service = ObjectStore::start(scenario.dir()).await;
    let cluster = Launch::of(1).env(service.env()).start(&scenario).await;
    const STORE: &str = "s3://backups/some/place";
    cluster.create_bucket(1, "shop", "").await;
    cluster.ok("set shop apples 3");
    cluster.ok(&format!("backup create {STORE}"));
    cluster.ok("set shop apples 4");
    cluster.ok(&format!("backup create {STORE}"));
    let index = cluster.status(1).await.applied_index.unwrap();
    for (index, value) in [(index - 1, "3"), (index, "4")] {
        let (bucket, index) = (format!("shop-{value}"), index.to_string());
        let restored = cluster
            .ok(&format!("restore --from {STORE} --bucket shop --as {bucket} --index {index}"))
            .stdout;
        let key = restored.split_once("secret key").unwrap().1.split_whitespace().next().unwrap();
        assert_eq!(cluster.ok(&format!("get {bucket} apples --key {key}")).stdout, value);
    }
    cluster.ok(&format!("backup verify {STORE}"));
}

mod ci {
    use super::*;

    mod sized {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn any_moment_comes_back_although_leaders_were_killed() {
            let scenario = Scenario::begin("backup");
            let store = scenario.dir().join("backups");
            let store = store.to_str().unwrap();
            scenario.phase("three nodes keep a backup");
            let launch = Launch::of(3)
                .flag("--backup-to", store)
                .snapshot_entries(3000)
                .keep_entries(100_000);
            let mut cluster = launch.start(&scenario).await;
            create_buckets(&cluster).await;
            wait_for_backup(&cluster).await;

            scenario.phase("writes, and the leader is killed twice");
            let clients = Clients::start(&cluster);
            let mut moments = Vec::new();
            for _ in 0..2 {
                more_calls(&cluster, sized(200, 1000)).await;
                moments.push(SystemTime::now());
                // A second writer, and a second base.
                cluster.ok(&format!("backup create {store} --full"));
                let leader = cluster.leader().await;
                cluster.kill(leader);
                cluster.restart(leader);
            }
            let calls = clients.stop(&cluster).await;
            let digest = cluster.agree().await;
            wait_for_backup(&cluster).await;
            scenario.figure("calls", calls.iter().map(|(_, calls)| calls.len()).sum::<usize>());

            scenario.phase(
                "each moment has what was acknowledged before it, and nothing that began after it",
            );
            check_moments(&cluster, store, &moments, &calls).await;

            scenario.phase("so have new clusters of random moments");
            check_whole_moments(&scenario, &cluster, store, &calls).await;

            scenario.phase("the newest is the cluster itself");
            let data = scenario.dir().join("restored");
            let entry = digest.applied_index.to_string();
            let restored = cluster
                .ok(&format!("restore --from {store} --data {} --index {entry}", data.display()))
                .stdout;
            scenario.say(&restored);
            let verified = cluster.ok(&format!("backup verify {store} --all")).stdout;
            scenario.say(&verified);
            let alone = start_alone(&data, Launch::of(1)).await;
            assert_eq!(alone.agree().await.bucket("shop").digest, digest.bucket("shop").digest);
            assert_eq!(
                counted(&alone, "shop", None).await,
                calls.iter().map(|(_, calls)| calls.len()).collect::<Vec<_>>()
            );
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_node_that_was_away_copies_what_it_missed_too() {
            let scenario = Scenario::begin("backup-away");
            let store = scenario.dir().join("backups");
            let store = store.to_str().unwrap();
            let mut cluster = Launch::of(3).start(&scenario).await;
            create_buckets(&cluster).await;
            let leader = cluster.leader().await;
            let away = cluster.others(leader)[0];
            let write = async |cluster: &Cluster, number: usize| {
                let key = cluster.at(leader, "/shop/number");
                cluster.http.put(key, number.to_string()).expect(200).await;
            };
            write(&cluster, 0).await;
            assert!(cluster.cli(away, &["backup", "create", store]).success);
            for number in 1..=sized(1, 3) {
                cluster.kill(away);
                write(&cluster, number).await;
                let moment = humantime::format_rfc3339_nanos(SystemTime::now()).to_string();
                tokio::time::sleep(Duration::from_secs(2)).await;
                cluster.restart(away);
                wait::until("a backup", Duration::from_secs(20), async || {
                    let output = cluster.cli(away, &["backup", "create", store]);
                    if output.success { Ok(()) } else { Err(output.stderr) }
                })
                .await;
                let data = scenario.dir().join(format!("restored-{number}"));
                cluster
                    .ok(&format!("restore --from {store} --data {} --at {moment}", data.display()));
                let alone = start_alone(&data, Launch::of(1)).await;
                let found = alone.http.get(alone.at(1, "/shop/number")).expect(200).await;
                assert_eq!(found.text(), number.to_string());
            }
        }
    }

    mod alone {
        use super::*;

        mod sized {
            use super::*;

            /// The store refuses, is slow, and cuts uploads half-way, while leaders are killed. Then all nodes are lost at once.
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn a_backup_outlives_a_bad_store_and_the_loss_of_all_nodes() {
                const STORE: &str = "s3://backups/bad";
                let scenario = Scenario::begin("bad-store");
                let service = ObjectStore::start(scenario.dir()).await;
                let launch = Launch::of(3).flag("--backup-to", STORE).env(service.env());
                let mut cluster = launch.start(&scenario).await;
                create_buckets(&cluster).await;

                wait_for_backup(&cluster).await;

                let clients = Clients::start(&cluster);
                let mut moments = Vec::new();
                for gate in [Gate::Slow, Gate::Cut, Gate::Closed, Gate::Cut] {
                    scenario.phase(&format!("writes, and the store is {gate:?}"));
                    service.set(gate);
                    service.until_used().await;
                    more_calls(&cluster, 200).await;
                    moments.push(SystemTime::now());
                    if gate == Gate::Cut {
                        let leader = cluster.leader().await;
                        cluster.kill(leader);
                        cluster.restart(leader);
                    }
                }
                scenario.phase("the store is back");
                service.set(Gate::Open);
                wait_for_backup(&cluster).await;
                let calls = clients.stop(&cluster).await;

                scenario.phase("all nodes are lost at once");
                let lost = SystemTime::now();
                cluster.kill_all(&cluster.ids());
                let data = scenario.dir().join("restored");
                let restored =
                    cluster.ok(&format!("restore --from {STORE} --data {}", data.display())).stdout;
                scenario.say(&restored);
                let alone = start_alone(&data, Launch::of(1).env(service.env())).await;
                let counts = counted(&alone, "shop", None).await;
                for ((_, calls), count) in calls.iter().zip(&counts) {
                    let safe = calls.iter().filter(|(_, end)| *end + LOSS_MAX < lost).count();
                    assert!(
                        (safe..=calls.len()).contains(count),
                        "{safe} <= {count} <= {}",
                        calls.len()
                    );
                }

                scenario.phase("each moment comes back");
                check_moments(&alone, STORE, &moments, &calls).await;
            }
        }
    }
}
