//! Rolling upgrades from each release, downgrades, and snapshots between versions.

use std::path::Path;
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::counter::Counter;
use cluster_tests::http::Outcome;
use cluster_tests::lab::{Isolation, Lab};
use cluster_tests::launch::{ADMIN_KEY, CLUSTER_SECRET, Launch};
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::release;
use cluster_tests::wait::{self, holds};
use cluster_tests::watcher::Watcher;

use super::{PATIENCE, Trial, calls};
use crate::released::{Release, earlier, latest};

/// The cluster version that adds strict buckets.
const STRICT: u64 = 6;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_from_the_latest_release_sized_timed() {
    rolling_upgrade(latest()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrades_from_earlier_sized_timed_releases() {
    for old in earlier() {
        rolling_upgrade(old).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_pass_to_and_from_the_latest_release_ci() {
    snapshots_pass(latest()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_pass_to_and_from_earlier_releases() {
    for old in earlier() {
        snapshots_pass(old).await;
    }
}

/// The newest cluster version of today's binary, which is that of a cluster that it founds.
async fn newest_version() -> u64 {
    let scenario = Scenario::begin("newest-version");
    let cluster = Launch::of(1).start(&scenario).await;
    cluster.admin("GET", 1, "/-/cluster/version", "").await.json()["version"].as_u64().unwrap()
}

/// Upgrades a cluster under load, downgrades it, and upgrades it again.
///
/// If today's binary has a newer cluster version, the release rejects the data after the raise. Otherwise the raise changes
/// nothing, and the release must still work.
async fn rolling_upgrade(from: &Release) {
    let Some(released) = release(&from.name) else { return };
    let (version, newest) = (from.cluster_version, newest_version().await);
    assert!(version <= newest, "release {} knows version {version}", from.name);
    let present = process::binary();
    let mut trial = Trial::begin("upgrade", Launch::of(3).binary(&released)).await;
    trial.scenario.say(&format!("the nodes run release {}", from.name));
    trial.cluster.create_bucket(1, "watched", "").await;
    trial.cluster.create_bucket(1, "owned", "secret_key=owner").await;
    let script = "kvdb.set('k' .. kvdb.var.n, kvdb.var.n) kvdb.print(kvdb.get('k' .. kvdb.var.n))";
    trial.cluster.put_script_as(1, "owned", "put", script, Some("owner")).await;

    let mut writes = 0;
    let first = trial.leader_first().await;
    step(&mut trial, "upgrade, the leader first", &first, &present, &mut writes).await;
    let back = trial.leader_first().await;
    step(&mut trial, "go back, the leader first", &back, &released, &mut writes).await;
    let mut last = trial.leader_first().await;
    last.rotate_left(1);
    let (old, others) = last.split_last().unwrap();
    step(&mut trial, "upgrade again, the leader last", others, &present, &mut writes).await;
    let before = trial.cluster.cli(others[0], &["cluster", "version"]);
    assert!(before.stdout.contains(&format!("works by version {version}")), "{before:?}");
    if version < newest {
        reject_raising(&mut trial.cluster, *old, version).await;
    }
    step(&mut trial, "the last one", &[*old], &present, &mut writes).await;

    trial.scenario.phase("raise the cluster's version");
    let raised = trial.cluster.cli(others[0], &["cluster", "version", "--raise"]);
    assert!(
        raised.success && raised.stdout.contains(&format!("works by version {newest}")),
        "{}",
        raised.stderr
    );
    trial.load.more_acked(calls(), PATIENCE).await;
    let (scenario, mut cluster) = trial.end().await;

    scenario.phase("start the released binary after the raise");
    cluster.stop(*old).await;
    cluster.process(*old).run_binary(&released);
    cluster.restart(*old);
    if version < newest {
        let exit = cluster.process(*old).exited(PATIENCE).await;
        let log = cluster.log_tail(*old);
        let reason = if version == 1 { "IDENTITY: format 4" } else { "install a newer one" };
        assert!(!exit.success() && log.contains(reason), "{log}");
        cluster.process(*old).run_binary(&present);
        cluster.restart(*old);
    }
    cluster.ready().await;
    cluster.agree().await;
}

/// Replaces the binary of some nodes, one after the other. Before each, every node answers calls of every kind, and a watch
/// that began before misses nothing.
async fn step(trial: &mut Trial, phase: &str, ids: &[u64], binary: &Path, writes: &mut u64) {
    trial.scenario.phase(phase);
    let urls = trial.cluster.urls(&trial.cluster.ids());
    *writes += 1;
    let since = call_every_way(&trial.cluster, *ids.first().unwrap(), *writes).await;
    let watcher = Watcher::start(urls, "watched", since);
    let mut last = since;
    for id in ids {
        trial.restart(*id, |cluster| cluster.process(*id).run_binary(binary)).await;
        for node in trial.cluster.ids() {
            *writes += 1;
            last = call_every_way(&trial.cluster, node, *writes).await;
        }
    }
    let watched = watcher.finish(last, PATIENCE).await;
    watched.check_whole(since, last).unwrap();
}

/// Calls a script by a redirect with a ticket, writes by way of the node, and reads both back from it. Returns the revision
/// of the bucket that is watched.
async fn call_every_way(cluster: &Cluster, node: u64, serial: u64) -> u64 {
    let limit = Duration::from_secs(5);
    let script = cluster.at(node, &format!("/owned/scripts/put?n={serial}"));
    let called = cluster.http.post(script, "").bearer("owner").follow().must(limit).await;
    assert_eq!(called.text().trim(), serial.to_string());
    let forwarded = cluster.at(node, "/watched/k");
    let put = cluster.http.put(&forwarded, serial.to_string()).must(limit).await;
    let owned = cluster.http.get(cluster.at(node, &format!("/owned/k{serial}"))).bearer("owner");
    for read in [owned, cluster.http.get(forwarded)] {
        assert_eq!(read.must(limit).await.text(), serial.to_string());
    }
    put.header("x-kvdb-revision").unwrap().parse().unwrap()
}

/// While one node has the released binary, the version is not raised; the refusal names the node.
async fn reject_raising(cluster: &mut Cluster, old: u64, version: u64) {
    for id in cluster.ids() {
        let raised = cluster.cli(id, &["cluster", "version", "--raise"]);
        let is_0_1_itself = id == old && raised.stderr.contains("this node runs version 0.1");
        let named = is_0_1_itself || raised.stderr.contains(&format!("node {old} "));
        assert!(!raised.success && named, "{}{}", raised.stdout, raised.stderr);
        if id != old && version < STRICT {
            let form = ("content-type", "application/x-www-form-urlencoded");
            cluster
                .http
                .call("POST", cluster.at(id, "/"))
                .header(form.0, form.1)
                .body("strict=true")
                .expect(409)
                .await;
        }
    }
}

async fn snapshots_pass(other: &Release) {
    let Some(released) = release(&other.name) else { return };
    let scenario = Scenario::begin("mixed-snapshots");
    scenario.phase(&format!("three nodes of {} that keep hardly any log", other.name));
    let launch = Launch::of(3).snapshot_entries(500).keep_entries(10).binary(&released);
    let mut cluster = launch.start(&scenario).await;
    let old = cluster.leader().await;
    let new = cluster.others(old)[0];
    let counter = Counter::create(&cluster, old, "counted").await;
    for (from, to, binary) in [(old, new, process::binary()), (new, old, released)] {
        scenario.phase(&format!("node {from} sends a snapshot to node {to}"));
        if cluster.leader().await != from {
            cluster.admin("POST", to, "/-/cluster/leader", &format!("{{\"to\":{from}}}")).await;
        }
        let last = cluster.try_status(to).await.unwrap().last_log_index;
        cluster.stop(to).await;
        let running = cluster.running();
        let load = counter.load(cluster.urls(&running), 64);
        load.more_acked(3_000, PATIENCE).await;
        load.stop().await;
        // The leader keeps entries for as long as it tries to send them.
        wait::until("the leader to purge what the node needs", PATIENCE, async || {
            let purged = cluster.try_status(from).await?.purged_index;
            holds(purged > last, || format!("purged {purged:?}, the node has {last:?}"))
        })
        .await;
        cluster.process(to).run_binary(&binary);
        cluster.restart(to);
        cluster.ready().await;
        let log = std::fs::read_to_string(cluster.log(to)).unwrap();
        let since_start = log.rsplit_once("--- kvdb").unwrap().1;
        assert!(since_start.contains("snapshot installed"), "{since_start}");
        cluster.agree().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_version_waits_for_every_member_to_leave_0_1_releases() {
    let Some(released) = release("0.1") else { return };
    let present = process::binary();
    let scenario = Scenario::begin("raise");
    scenario.phase("three nodes, founded by the released version");
    let mut cluster = Launch::of(3).binary(&released).start(&scenario).await;
    for id in cluster.ids() {
        cluster.stop(id).await;
        cluster.process(id).run_binary(&present);
        cluster.restart(id);
        cluster.ready().await;
    }
    let refuse = |cluster: &Cluster, why: &str| {
        let raised = cluster.cli(1, &["cluster", "version", "--raise"]);
        assert!(!raised.success && raised.stderr.contains(why), "{}", raised.stderr);
    };

    scenario.phase("a member is silent");
    cluster.stop(3).await;
    refuse(&cluster, "node 3 does not answer");
    cluster.restart(3);

    scenario.phase("a learner has the released binary");
    cluster.add_node_with(4, &released);
    cluster.ready().await;
    refuse(&cluster, "the binary of node 4 knows versions up to 1");
    cluster.stop(4).await;
    cluster.process(4).run_binary(&present);
    cluster.restart(4);
    cluster.ready().await;

    scenario.phase("a node joins and buckets are created meanwhile");
    cluster.add_node(5, CLUSTER_SECRET);
    let creations = async {
        for number in 0..50 {
            cluster.create_bucket(2, &format!("bucket-{number}"), "").await;
        }
    };
    let raise = wait::until("the version to be raised", PATIENCE, async || {
        let url = cluster.at(3, "/-/cluster/version");
        match cluster.http.post(url, "").bearer(ADMIN_KEY).outcome().await {
            Outcome::Done(versions) => Ok(versions),
            Outcome::Refused(why) | Outcome::Unknown(why) => Err(why),
        }
    });
    let (versions, ()) = tokio::join!(raise, creations);
    assert_eq!(versions.json()["version"], newest_version().await);
    cluster.ready().await;
    cluster.agree().await;

    scenario.phase("a node with the released binary is not let in any more");
    cluster.add_node_with(6, &released);
    let exit = cluster.process(6).exited(PATIENCE).await;
    let log = cluster.log_tail(6);
    assert!(!exit.success() && log.contains("install a newer"), "{log}");
    cluster.destroy(6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apps_wait_for_the_raise_from_0_2_releases() {
    let Some(released) = release("0.2") else { return };
    let scenario = Scenario::begin("apps-gate");
    let mut cluster = Launch::of(3).binary(&released).start(&scenario).await;
    cluster.create_bucket(1, "shop", "secret_key=s").await;
    let leader = cluster.leader().await;
    let order = [cluster.others(leader), vec![leader]].concat();
    let writes = |cluster: &Cluster| {
        [
            (
                "/-/buckets/shop/app",
                "s",
                r#"{"scripts":{},"files":{"index.html":{"base64":"eA=="}}}"#,
            ),
            ("/-/buckets/shop/secrets/S", "s", "v"),
            ("/-/buckets/shop/scheduler", "s", r#"{"paused":true}"#),
            ("/-/hosts/shop.test", ADMIN_KEY, r#"{"bucket":"shop"}"#),
        ]
        .map(|(path, key, body)| cluster.http.put(cluster.at(order[0], path), body).bearer(key))
    };
    for id in &order {
        cluster.stop(*id).await;
        cluster.process(*id).run_binary(&process::binary());
        cluster.restart(*id);
        cluster.ready().await;
        if *id != order[1] {
            let [push, secret, jobs, host] = writes(&cluster).map(|call| call.expect(409));
            let replies: [_; 4] = tokio::join!(push, secret, jobs, host).into();
            assert!(replies.iter().all(|reply| reply.text().contains("--raise")), "{replies:?}");
            cluster.http.post(cluster.at(order[0], "/~shop/"), "").expect(404).await;
        }
    }
    assert!(cluster.cli(leader, &["cluster", "version", "--raise"]).success);
    for write in writes(&cluster) {
        write.expect(200).await;
    }
    cluster.agree().await;
    assert_eq!(
        cluster
            .http
            .get(cluster.at(leader, "/"))
            .header("host", "shop.test")
            .expect(200)
            .await
            .text(),
        "x"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_0_3_cannot_read_waits_for_the_raise_releases() {
    let Some(released) = release("0.3") else { return };
    let scenario = Scenario::begin("secrets-gate");
    let mut cluster = Launch::of(1).binary(&released).start(&scenario).await;
    cluster.create_bucket(1, "shop", "secret_key=s").await;
    let app = r#"{"config":{"main":"api"},"files":{},"scripts":{"tick":{"source":"return"},
        "api":{"source":"kvdb.cookie('sid', kvdb.uuid()) kvdb.incr('n')"}}}"#;
    cluster.http.put(cluster.at(1, "/-/buckets/shop/app"), app).bearer("s").expect(200).await;
    cluster.admin("PUT", 1, "/-/hosts/shop.test", r#"{"bucket":"shop"}"#).await;
    let job = r#"{"script":"tick","delay":600,"secrets":"0123456789abcdef"}"#;
    let job = cluster.http.put(cluster.at(1, "/-/buckets/shop/jobs/j"), job).bearer("s");
    let login = cluster.http.post(cluster.at(1, "/"), "").header("host", "shop.test");
    let cookie = async |key| {
        let reply = login.clone().header("idempotency-key", key).expect(200).await;
        reply.header("set-cookie").unwrap().to_owned()
    };
    let of_release = cookie("old").await;
    restart_with(&mut cluster, &process::binary()).await;
    let before_raise = cookie("new").await;
    assert!(job.clone().expect(409).await.text().contains("--raise"));
    restart_with(&mut cluster, &released).await;
    assert_eq!(cookie("new").await, before_raise);

    restart_with(&mut cluster, &process::binary()).await;
    assert!(cluster.cli(1, &["cluster", "version", "--raise"]).success);
    job.must(PATIENCE).await;
    let after_raise = cookie("raised").await;
    assert_eq!([cookie("old").await, cookie("raised").await], [of_release, after_raise.clone()]);
    let is_on_disk = |cookie: &str| {
        let mut grep = std::process::Command::new("grep");
        grep.arg("-rqF")
            .arg(cookie.split(';').next().unwrap())
            .arg(cluster.data(1))
            .status()
            .unwrap()
            .success()
    };
    assert_eq!((is_on_disk(&before_raise), is_on_disk(&after_raise)), (true, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn named_tokens_rotations_and_causes_of_jobs_wait_for_the_raise_from_0_3_releases() {
    let Some(released) = release("0.3") else { return };
    let scenario = Scenario::begin("teams-gate");
    let mut cluster = Launch::of(1).binary(&released).start(&scenario).await;
    cluster.create_bucket(1, "shop", "secret_key=s&signing_key=g").await;
    let cli = |cluster: &Cluster, line: &str| {
        cluster.cli(1, &[line.split(' ').collect(), vec!["--key", "s"]].concat())
    };
    let gated = [
        "token create shop logs --name kim",
        "cluster token create monitor --name kim",
        "bucket rotate shop secret --to s2",
    ];
    let put_job = r#"job put shop j {"script":"tick","delay":600}"#;
    let signed = cli(&cluster, "token create shop read").stdout;
    assert!(gated.iter().all(|line| cli(&cluster, line).stderr.contains("before 0.4")));

    restart_with(&mut cluster, &process::binary()).await;
    assert!(gated.iter().all(|line| cli(&cluster, line).stderr.contains("--raise")));
    let app = r#"{"config":{},"files":{},"scripts":{"tick":{"source":"return"}}}"#;
    cluster.http.put(cluster.at(1, "/-/buckets/shop/app"), app).bearer("s").expect(200).await;
    assert!(cli(&cluster, put_job).success);
    assert_eq!(cli(&cluster, "pushes shop").stdout, "");
    restart_with(&mut cluster, &released).await;
    assert!(cli(&cluster, "job show shop j").success);

    restart_with(&mut cluster, &process::binary()).await;
    assert!(cli(&cluster, "cluster version --raise").success);
    assert!(gated.iter().chain([&put_job]).all(|line| cli(&cluster, line).success));
    assert!(cli(&cluster, "job show shop j").stdout.contains("request_id"));
    cluster.http.get(cluster.at(1, "/shop/k")).bearer(signed.trim()).expect(404).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_verdict_covers_the_disk_and_the_clock_of_a_node_of_0_3_releases() {
    let Some(released) = release("0.3") else { return };
    let scenario = Scenario::begin("mixed-verdict");
    let mut lab = Lab::new(Isolation::Plain("only clocks".to_owned()), scenario.dir()).unwrap();
    let places = (1..=3).map(|id| lab.place(id).unwrap()).collect();
    let launch = Launch::of(3).binary(&released);
    let mut cluster = Cluster::launch_at(&launch, scenario.dir().join("logs"), places);
    cluster.ready().await;
    for id in [1, 2] {
        cluster.stop(id).await;
        cluster.process(id).run_binary(&process::binary());
        cluster.restart(id);
        cluster.ready().await;
    }
    let until_status = async |cluster: &Cluster, text: &str| {
        wait::until(text, PATIENCE, async || {
            let status = cluster.cli(1, &["status"]).stdout;
            holds(status.contains(text), || status)
        })
        .await;
    };

    cluster.stop(3).await;
    lab.clock().unwrap().shift(3, Duration::from_secs(3600), true).unwrap();
    cluster.restart(3);
    until_status(&cluster, "node 3 has a wrong clock").await;

    cluster.stop(3).await;
    cluster.process(3).set_flag("--disk-reserve-bytes", "1000000000000000");
    cluster.restart(3);
    until_status(&cluster, "node 3 has a full disk").await;
    let output = cluster.cli(1, &["cluster", "can-stop", "2"]);
    assert!(!output.success && output.stderr.contains("node 3 has a full disk"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_wait_for_the_raise_and_then_cover_the_records_of_0_3_releases() {
    let Some(released) = release("0.3") else { return };
    let scenario = Scenario::begin("index-gate");
    let mut cluster = Launch::of(1).binary(&released).start(&scenario).await;
    cluster.create_bucket(1, "shop", "").await;
    cluster.put_script(1, "shop", "nothing", "return").await;
    cluster.http.put(cluster.at(1, "/shop/user:1"), r#"{"name":"kim"}"#).expect(200).await;
    let lines =
        ["index create shop names name --prefix user:", "migrate shop nothing --prefix user:"];
    let run = |cluster: &Cluster, line: &str| cluster.cli(1, &line.split(' ').collect::<Vec<_>>());
    assert!(
        lines.iter().all(|line| run(&cluster, line).stderr.contains("upgrade all nodes to 0.4"))
    );
    cluster.stop(1).await;
    cluster.process(1).run_binary(&process::binary());
    cluster.restart(1);
    cluster.ready().await;
    assert!(
        lines.iter().all(|line| run(&cluster, line).stderr.contains("needs cluster version 4"))
    );
    assert!(run(&cluster, "cluster version --raise").success);
    assert!(lines.iter().all(|line| run(&cluster, line).success));
    assert_eq!(run(&cluster, "index query shop names kim").stdout, "user:1\n");
}

async fn restart_with(cluster: &mut Cluster, binary: &Path) {
    cluster.stop(1).await;
    cluster.process(1).run_binary(binary);
    cluster.restart(1);
    cluster.ready().await;
}
