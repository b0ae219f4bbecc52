//! From plain connections to TLS, to new certificates, and to a new CA.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use cluster_tests::cluster::Cluster;
use cluster_tests::http::Http;
use cluster_tests::launch::Launch;
use cluster_tests::location::Location;
use cluster_tests::scenario::Scenario;
use cluster_tests::tls::Certificates;
use cluster_tests::wait::{self, holds};
use tokio::net::TcpStream;

use super::{PATIENCE, Trial, calls};

/// Waits until every node has read its files once more.
async fn next_files(trial: &mut Trial, read: &mut usize) {
    *read += 1;
    wait::until("all to read their new files", PATIENCE, async || {
        for id in trial.cluster.ids() {
            let log =
                fs::read_to_string(trial.cluster.log(id)).map_err(|error| error.to_string())?;
            let count = log.matches("uses the new certificates").count();
            holds(count >= *read, || format!("node {id} has read them {count} times"))?;
        }
        Ok(())
    })
    .await;
    trial.load.more_acked(calls(), PATIENCE).await;
}

fn port(address: &str) -> u16 {
    address.rsplit_once(':').unwrap().1.parse().unwrap()
}

/// The local ports of a process's open connections to some ports.
fn connections(pid: u32, to: &[u16]) -> BTreeSet<u16> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let files = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    let own: BTreeSet<_> = files.map(|file| file.display().to_string()).collect();
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let port =
        |address: &str| u16::from_str_radix(address.rsplit_once(':').unwrap().1, 16).unwrap();
    let established = |line: &str| {
        let columns: Vec<_> = line.split_whitespace().collect();
        let [_, from, other, "01", _, _, _, _, _, inode, ..] = columns[..] else { return None };
        let is_own = own.contains(&format!("socket:[{inode}]"));
        (is_own && to.contains(&port(other))).then(|| port(from))
    };
    table.lines().skip(1).filter_map(established).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_go_from_plain_to_tls() {
    let scenario = Scenario::begin("client-tls");
    scenario.phase("three nodes without TLS");
    let mut cluster = Launch::of(3).start(&scenario).await;
    cluster.create_bucket(1, "shop", "secret_key=owner").await;
    cluster.put_script_as(1, "shop", "hello", "kvdb.print('hello')", Some("owner")).await;
    let certificates = Certificates::create(scenario.dir().join("certs"));
    let ca = certificates.path("ca.pem");

    scenario.phase("nodes take both, the leader first");
    restart_all(&mut cluster, &certificates, "allow").await;
    let plain = cluster.url(1).to_owned();
    let http = Http::trusting(&ca);
    let encrypted = plain.replace("http://", "https://");
    http.get(format!("{encrypted}/readyz")).expect(200).await;
    http.get(format!("{plain}/readyz")).expect(200).await;

    scenario.phase("nodes take only TLS");
    cluster.use_tls(&ca);
    restart_all(&mut cluster, &certificates, "require").await;
    let refused = http.get(format!("{plain}/readyz")).expect(400).await;
    assert!(refused.text().contains("write https://"), "{refused}");
    for id in cluster.ids() {
        let script = cluster.http.post(cluster.at(id, "/shop/scripts/hello"), "").bearer("owner");
        assert_eq!(script.follow().must(PATIENCE).await.text(), "hello");
    }

    scenario.phase("the command line");
    let ca = ca.display().to_string();
    let run = cluster.cli(1, &["--ca", &ca, "--key", "owner", "script", "run", "shop", "hello"]);
    assert_eq!(run.stdout.trim(), "hello", "{}", run.stderr);
    let stranger = cluster.cli(1, &["status"]);
    assert!(
        stranger.stderr.contains("not trusted") || stranger.stderr.contains("no CA"),
        "{}",
        stranger.stderr
    );
    let bench = ["--ca", &ca, "bench", "--duration", "1", "--clients", "4"];
    let bench = cluster.cli(2, &bench);
    assert!(bench.success, "{}{}", bench.stdout, bench.stderr);

    scenario.phase("clients need a certificate");
    certificates.run(&["client", "kim"]);
    for id in cluster.ids() {
        cluster.stop(id).await;
        cluster.process(id).set_flag("--tls-client-ca", &ca);
        cluster.restart(id);
    }
    let (cert, key) = (certificates.text("kim.pem"), certificates.text("kim.key"));
    let with_certificate = ["--ca", &ca, "--cert", &cert, "--cert-key", &key, "status"];
    wait::until("a client with a certificate", PATIENCE, async || {
        let status = cluster.cli(1, &with_certificate);
        holds(status.success, || status.stderr)
    })
    .await;
    let without = cluster.cli(1, &["--ca", &ca, "status"]);
    assert!(without.stderr.contains("wants a certificate"), "{}", without.stderr);
}

/// Restarts each node with a certificate for clients.
async fn restart_all(cluster: &mut Cluster, certificates: &Certificates, mode: &str) {
    for id in cluster.ids() {
        cluster.stop(id).await;
        let process = cluster.process(id);
        process.set_flag("--tls-cert", &certificates.text(&format!("node-{id}.pem")));
        process.set_flag("--tls-key", &certificates.text(&format!("node-{id}.key")));
        process.set_flag("--tls", mode);
        cluster.restart(id);
    }
    cluster.ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_needs_no_cas_of_the_system() {
    let scenario = Scenario::begin("no-cas");
    let mut place = Location::on_loopback(1, scenario.dir().join("node-1"));
    for name in ["SSL_CERT_FILE", "SSL_CERT_DIR"] {
        place.env.push((name.to_owned(), "/nonexistent".to_owned()));
    }
    let mut cluster = Cluster::launch_at(&Launch::of(1), scenario.dir().to_owned(), vec![place]);
    cluster.ready().await;
    cluster.create_bucket(1, "b", "").await;
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        mod sized {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn nodes_go_from_plain_to_tls_and_to_a_new_ca() {
                let mut trial = Trial::begin_draining("peer-tls", Launch::of(3)).await;
                let certificates = Certificates::create(trial.scenario.dir().join("certs"));
                for mode in ["allow", "require"] {
                    trial.scenario.phase(&format!(
                        "restart each node with --peer-tls {mode}, the leader first"
                    ));
                    for id in trial.leader_first().await {
                        let pair = ["pem", "key"]
                            .map(|kind| certificates.text(&format!("node-{id}.{kind}")));
                        trial
                            .restart(id, |cluster| {
                                let process = cluster.process(id);
                                process.set_flag("--peer-tls-cert", &pair[0]);
                                process.set_flag("--peer-tls-key", &pair[1]);
                                process
                                    .set_flag("--peer-tls-ca", &certificates.text("trusted.pem"));
                                process.set_flag("--peer-tls", mode);
                            })
                            .await;
                    }
                }
                let plain = trial
                    .cluster
                    .http
                    .post(format!("http://{}/peer/hello", trial.cluster.peer(1)), "");
                assert!(plain.expect(426).await.text().contains("only TLS"));

                let mut read = 0;
                trial.scenario.phase("new certificates");
                for id in 1..=3 {
                    certificates.run(&["node", &id.to_string(), "--renew"]);
                }
                next_files(&mut trial, &mut read).await;
                trial.scenario.phase("a new CA: trust both");
                let new = Certificates::create(trial.scenario.dir().join("new-certs"));
                certificates.trust(&[&certificates.path("ca.pem"), &new.path("ca.pem")]);
                next_files(&mut trial, &mut read).await;
                trial.scenario.phase("certificates of the new CA");
                for name in
                    (1..=3).flat_map(|id| [format!("node-{id}.key"), format!("node-{id}.pem")])
                {
                    fs::copy(new.path(&name), certificates.path(&name)).unwrap();
                }
                next_files(&mut trial, &mut read).await;
                trial.scenario.phase("trust the new CA only");
                certificates.trust(&[&new.path("ca.pem")]);
                next_files(&mut trial, &mut read).await;
                trial.scenario.phase("each node restarts, and is let in by its new certificate");
                for id in trial.leader_first().await {
                    trial.restart(id, |_| ()).await;
                }
                trial.end().await;
            }

            /// The others still trust the old CA, and close nothing by themselves.
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn a_node_that_forgets_a_ca_closes_the_connections_that_it_opened() {
                let certificates = tempfile::tempdir().unwrap();
                let certificates = Certificates::create(certificates.path().to_owned());
                let launch = Launch::of(3)
                    .flag("--peer-tls-cert", certificates.text("node-{node}.pem"))
                    .flag("--peer-tls-key", certificates.text("node-{node}.key"))
                    .flag("--peer-tls-ca", certificates.text("trusted-{node}.pem"));
                let new = tempfile::tempdir().unwrap();
                let new = Certificates::create(new.path().to_owned());
                let both = [certificates.path("ca.pem"), new.path("ca.pem")]
                    .map(|ca| fs::read(ca).unwrap());
                for id in 1..=3 {
                    fs::write(certificates.path(&format!("trusted-{id}.pem")), both.concat())
                        .unwrap();
                }
                let mut trial = Trial::begin("forgotten-ca", launch).await;
                let leader = trial.cluster.leader().await;
                trial.scenario.phase("certificates of the new CA");
                for name in
                    (1..=3).flat_map(|id| [format!("node-{id}.key"), format!("node-{id}.pem")])
                {
                    fs::copy(new.path(&name), certificates.path(&name)).unwrap();
                }
                next_files(&mut trial, &mut 0).await;
                let others = trial.cluster.others(leader);
                let ports: Vec<u16> =
                    others.iter().map(|id| port(trial.cluster.peer(*id))).collect();
                let pid = trial.cluster.process(leader).pid();
                let before = connections(pid, &ports);
                assert!(before.len() >= 4, "streams of entries and of heartbeats: {before:?}");

                trial.scenario.phase("the leader forgets the old CA");
                let trusted = certificates.path(&format!("trusted-{leader}.pem"));
                fs::copy(new.path("ca.pem"), trusted).unwrap();
                wait::until("its old connections to end", PATIENCE, async || {
                    let left: Vec<_> =
                        connections(pid, &ports).intersection(&before).copied().collect();
                    holds(left.is_empty(), || format!("connections from the ports {left:?}"))
                })
                .await;
                assert_eq!(trial.cluster.leader().await, leader, "there was an election");
                trial.end().await;
            }

            /// A peer port shakes hands with each connection by itself: those that say nothing keep no other waiting.
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn silent_connections_to_peer_ports_cause_no_election() {
                let certificates = tempfile::tempdir().unwrap();
                let certificates = Certificates::create(certificates.path().to_owned());
                let launch = Launch::of(3)
                    .flag("--peer-tls-cert", certificates.text("node-{node}.pem"))
                    .flag("--peer-tls-key", certificates.text("node-{node}.key"))
                    .flag("--peer-tls-ca", certificates.text("trusted.pem"));
                let mut trial = Trial::begin("silent", launch).await;
                let leader = trial.cluster.leader().await;
                let term = trial.cluster.try_status(leader).await.unwrap().term;
                trial.scenario.phase("100 connections to each peer port that say nothing");
                let mut silent = Vec::new();
                for id in trial.cluster.ids() {
                    for _ in 0..100 {
                        silent.push(TcpStream::connect(trial.cluster.peer(id)).await.unwrap());
                    }
                }
                let held = Instant::now();
                while held.elapsed() < Duration::from_secs(3) {
                    trial.load.more_acked(calls(), PATIENCE).await;
                }
                assert_eq!(
                    trial.cluster.try_status(leader).await.unwrap().term,
                    term,
                    "there was an election"
                );
                drop(silent);
                trial.end().await;
            }
        }
    }
}
