//! The dashboard and the alerts in `deploy/monitoring`, held against what nodes export: a real Prometheus reads a
//! cluster under load and evaluates each query.
//!
//! `make setup ARGS=clients` installs Prometheus. Without it, the tests that need it are skipped.

mod prometheus;
mod queries;

use std::fs;
use std::process::Command;
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::tls::Certificates;
use cluster_tests::tools::has;
use cluster_tests::wait::{self, holds};
use prometheus::{Prometheus, files};
use queries::Query;

/// Maximum time until all series are there.
const PATIENCE: Duration = Duration::from_secs(60);
/// Pause between two checks of all queries, or two rounds of the load.
const PAUSE: Duration = Duration::from_millis(500);
/// The groups of alerts that do not depend on the speed and the disk of the machine that tests.
const OF_THE_CLUSTER: [&str; 2] = ["kvdb-availability", "kvdb-replication"];

fn read(name: &str) -> String {
    fs::read_to_string(files().join(name)).unwrap()
}

#[test]
fn each_alert_is_tested_and_leads_to_a_section_of_the_docs() {
    let (rules, tests) = (read("rules.yml"), read("rules.test.yml"));
    let values = |key: &str| {
        let lines = rules.lines().filter_map(|line| line.trim().strip_prefix(key));
        lines.map(str::trim).map(str::to_owned).collect::<Vec<_>>()
    };
    let (alerts, links) = (values("- alert:"), values("docs:"));
    assert!(alerts.len() > 10 && alerts.len() == links.len(), "{alerts:?}\n{links:?}");
    for (alert, link) in alerts.iter().zip(links) {
        assert!(tests.contains(&format!(r#"alertname="{alert}""#)), "no test fires {alert}");
        let (page, section) = link.split_once('#').unwrap();
        let text = fs::read_to_string(Scenario::checkout().join("docs").join(page));
        let text = text.unwrap_or_else(|error| panic!("{alert}: {link}: {error}"));
        let mut headings = text.lines().filter(|line| line.starts_with('#'));
        assert!(headings.any(|line| anchor(line) == section), "{alert}: nothing is at {link}");
    }
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

/// Only a bucket with a dead letter, a due job and a failing one has the series about them.
async fn make_dead_letter(cluster: &Cluster, leader: u64) {
    let source = "local queue = require('@kvdb/queue') \
                  queue.push('q', '', {attempts = 1}) queue.nack('q', queue.take('q').receipt) queue.push('q', '')";
    cluster.put_script(leader, "b", "dies", source).await;
    cluster.http.get(cluster.at(leader, "/b/scripts/dies")).expect(200).await;
    cluster.put_script(leader, "b", "takes", "require('@kvdb/queue').take('q') error('bad')").await;
    cluster.http.get(cluster.at(leader, "/b/scripts/takes")).expect(500).await;
}

/// The alerts about the cluster whose conditions hold, for however short a time.
async fn alerting(prometheus: &Prometheus) -> Vec<String> {
    let rules = prometheus.alerts().await.unwrap().into_iter();
    let ours = rules.filter(|rule| OF_THE_CLUSTER.iter().any(|group| rule["group"] == *group));
    let alerting = ours.filter(|rule| rule["state"] != "inactive");
    alerting.map(|rule| rule["name"].as_str().unwrap().to_owned()).collect()
}

/// Makes the nodes answer, redirect, forward, refuse and fail requests of each kind that the queries name.
async fn request_everything(cluster: &Cluster, leader: u64) {
    const ROUNDS: usize = 20;
    let follower = cluster.others(leader).into_iter().next().unwrap();
    // A watch has no end, so the call fails.
    let _ = cluster.http.get(cluster.at(follower, "/b/?watch")).timeout(PAUSE).send().await;
    for round in 0..ROUNDS {
        let key = format!("/b/k{round}");
        cluster.http.put(cluster.at(follower, &key), "v").expect(200).await;
        cluster.http.get(cluster.at(leader, &key)).expect(200).await;
        cluster.http.get(cluster.at(follower, "/b/scripts/works")).expect(307).await;
        cluster.http.get(cluster.at(leader, "/b/scripts/works")).expect(200).await;
    }
    cluster.http.get(cluster.at(leader, "/b/scripts/fails")).expect(500).await;
    // No node ever has this revision: 503 `behind`.
    let future = cluster.at(follower, "/b/k0?min_revision=1000000000");
    cluster.http.get(future).expect(503).await;
}

mod ci {
    use super::*;

    mod default_timing {
        use super::*;

        #[test]
        fn prometheus_alerts_fire_in_trouble_only() {
            if !has("promtool") {
                return;
            }
            for args in [["check", "config", "prometheus.yml"], ["test", "rules", "rules.test.yml"]]
            {
                let output =
                    Command::new("promtool").args(args).current_dir(files()).output().unwrap();
                let text = [output.stdout, output.stderr].concat();
                assert!(output.status.success(), "{args:?}\n{}", String::from_utf8_lossy(&text));
            }
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn prometheus_queries_find_what_nodes_export() {
            let scenario = Scenario::begin("dashboards");
            if !has("prometheus") {
                return;
            }
            scenario.phase("start three nodes with TLS, and Prometheus");
            let certificates = Certificates::create(scenario.dir().join("certificates"));
            let backup = scenario.dir().join("backup");
            let launch = Launch::of(3).tls(&certificates).flag("--backup-to", backup.display());
            let mut cluster = launch.start(&scenario).await;
            let leader = cluster.leader().await;
            cluster.create_bucket(leader, "b", "").await;
            cluster.put_script(leader, "b", "works", "kvdb.print(1)").await;
            cluster.put_script(leader, "b", "fails", "error('as it should')").await;
            make_dead_letter(&cluster, leader).await;
            let prometheus = Prometheus::start(&scenario, &cluster, &certificates).await;

            scenario.phase("evaluate the queries under load");
            let alerts = prometheus.alerts().await.unwrap();
            let dashboard = serde_json::from_str(&read("dashboard.json")).unwrap();
            let mut queries = Query::of_dashboard(&dashboard);
            queries.extend(alerts.iter().map(Query::of_alert));
            scenario.figure("queries", queries.len());
            wait::until("the series of all queries", PATIENCE, async || {
                request_everything(&cluster, leader).await;
                let mut failures = Vec::new();
                for query in &queries {
                    failures.extend(query.check(&prometheus).await.err());
                }
                holds(failures.is_empty(), || format!("\n{}\n", failures.join("\n")))
            })
            .await;
            assert_eq!(alerting(&prometheus).await, [""; 0], "a healthy cluster");

            scenario.phase("two nodes are killed");
            cluster.kill_all(&cluster.others(leader));
            wait::until("alerts", PATIENCE, async || {
                tokio::time::sleep(PAUSE).await;
                let alerting = alerting(&prometheus).await;
                let has = |name: &str| alerting.iter().any(|alert| alert == name);
                holds(has("KvdbNoQuorum") && has("KvdbNodeDown"), || format!("{alerting:?}"))
            })
            .await;
        }
    }
}
