//! The released version, and messages and files that it does not know. Upgrades rest on how it takes them: each rule of
//! `src/rows/version.rs` is there because of one of these tests.

mod commands;
mod differential;

use std::fs;
use std::path::Path;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::{CLUSTER_SECRET, Launch};
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::release;

use super::PATIENCE;
use super::wire::{
    FORMAT, Peer, Protocol, append, bytes, command, frame, number, numbers, sign, value, write,
};

/// The table of keys.
const KEYS: u64 = 0;
/// More commands than a new node has executed.
const COMMANDS_MAX: u64 = 100;

/// Returns a peer that a node of the release accepts.
async fn meet(cluster: &Cluster) -> Peer {
    Peer::meet(cluster).await.saying_more(&Protocol::of_release().cluster_version.to_string())
}

/// Starts a node of the released version that knows the cluster secret.
async fn start(scenario: &Scenario, released: &Path) -> Cluster {
    scenario.say(&format!("the node runs {}", released.display()));
    let launch = Launch::of(1).binary(released).flag("--cluster-secret", CLUSTER_SECRET);
    launch.start(scenario).await
}

/// The term and the index of the last entry of a new cluster.
async fn last_entry(cluster: &Cluster) -> (u64, u64) {
    let status = cluster.status(1).await;
    (status.term, status.last_log_index.unwrap())
}

/// Starts the node, which must exit and say why.
async fn rejects(cluster: &mut Cluster, why: &str) {
    cluster.restart(1);
    let exit = cluster.process(1).exited(PATIENCE).await;
    let log = cluster.log_tail(1);
    let reason = log.rsplit_once("--- kvdb").unwrap().1.lines().skip(1).collect::<String>();
    assert!(!exit.success() && reason.contains(why), "{log}");
}

mod ci {
    use super::*;

    mod default_timing {
        use super::*;

        /// Unknown headers are ignored, so they can be added without a new cluster version.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn unknown_messages_are_rejected_by_the_latest_release() {
            let Some(released) = release() else { return };
            let scenario = Scenario::begin("unknown-messages");
            scenario.phase("a node of the released version");
            let cluster = start(&scenario, &released).await;
            let peer = meet(&cluster).await;
            let (hello, nothing) = ("/peer/hello", || value(FORMAT, &[]));

            scenario.phase("more words, headers and signatures than it knows");
            let newer = peer.saying_more("2 more");
            newer.post(&cluster, hello, nothing()).header("x-kvdb-new", "1").expect(200).await;
            newer.post(&cluster, "/peer/clock", nothing()).expect(200).await;
            let (right, wrong) =
                (sign(CLUSTER_SECRET, &peer.statement), sign("another secret", &peer.statement));
            // A node sends a second signature while the secret is rotated.
            for (first, second, status) in
                [(&right, &wrong, 200), (&wrong, &right, 200), (&wrong, &wrong, 401)]
            {
                let signed = peer.post_unsigned(&cluster, hello, nothing());
                let signed = signed.header("x-kvdb-peer-signature", first);
                signed.header("x-kvdb-peer-signature", second).expect(status).await;
            }

            scenario.phase("unknown paths, behind the check of the secret");
            peer.post(&cluster, "/peer/new", nothing()).expect(404).await;
            peer.post_unsigned(&cluster, "/peer/new", nothing()).expect(401).await;

            scenario.phase("one more field, another format, an unknown variant");
            peer.post(&cluster, hello, value(FORMAT, &[0])).expect(400).await;
            peer.post(&cluster, hello, value(FORMAT + 1, &[])).expect(400).await;
            let unknown = append((0, 0), &[number(3)], 0);
            peer.post(&cluster, "/raft/append", unknown.clone()).expect(400).await;
            let ended = peer.post(&cluster, "/raft/stream", frame(&unknown)).expect(200).await;
            assert!(ended.body.is_empty(), "the stream ends: {ended}");
            assert_eq!(cluster.status(1).await.leader, Some(1), "nothing has happened");
        }

        /// The node never starts again, so nothing unknown may be proposed before every member has a binary that knows it.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn an_unknown_entry_stops_a_node_of_the_latest_release() {
            let Some(released) = release() else { return };
            let old = Protocol::of_release();
            let scenario = Scenario::begin("unknown-entries");
            for (name, effect) in [
                ("effect", number(old.unknown_effect)),
                ("table", write(old.unknown_table, b"name", b"row")),
            ] {
                scenario.phase(&format!("an entry with an unknown {name}"));
                let mut cluster = start(&scenario, &released).await;
                let peer = meet(&cluster).await;
                let last = last_entry(&cluster).await;
                let entry = command(0, (0, 0), &effect);
                let appended = append(last, std::slice::from_ref(&entry), 0);
                let acknowledged = peer.post(&cluster, "/raft/append", appended).expect(200).await;
                assert_eq!(acknowledged.body, value(FORMAT, &[0]), "success");
                assert!(cluster.process(1).is_running());
                // The answer may be lost with the node.
                let _ = peer.post(&cluster, "/raft/append", append(last, &[entry], 1)).send().await;
                assert!(!cluster.process(1).exited(PATIENCE).await.success());
                cluster.restart(1);
                assert!(
                    !cluster.process(1).exited(PATIENCE).await.success(),
                    "{}",
                    cluster.log_tail(1)
                );
                fs::remove_dir_all(cluster.data(1)).unwrap();
            }
        }

        /// So a row keeps its layout until the cluster's version is raised.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_new_layout_is_stored_but_not_read_by_the_latest_release() {
            let Some(released) = release() else { return };
            let scenario = Scenario::begin("unknown-layout");
            scenario.phase("a key whose row has another format");
            let cluster = start(&scenario, &released).await;
            cluster.create_bucket(1, "b", "").await;
            let peer = meet(&cluster).await;
            let last = last_entry(&cluster).await;
            let effect = write(KEYS, b"k", &value(FORMAT + 1, &[]));
            // One of them follows the command that created the bucket. The others change nothing.
            let guesses: Vec<_> =
                (0..COMMANDS_MAX).map(|seq| command(last.1, (last.0, seq), &effect)).collect();
            let appended = append(last, &guesses, COMMANDS_MAX);
            let acknowledged = peer.post(&cluster, "/raft/append", appended).expect(200).await;
            assert_eq!(acknowledged.body, value(FORMAT, &[0]), "success");
            let read = cluster.http.get(cluster.at(1, "/b/k?consistency=stale"));
            let unread = read.expect(500).await;
            assert!(unread.text().contains("corrupt record"), "{unread}");
        }

        /// So a directory of a newer cluster is safe from an older binary.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn newer_files_are_rejected_by_the_latest_release() {
            let Some(released) = release() else { return };
            let old = Protocol::of_release();
            let scenario = Scenario::begin("unknown-files");
            scenario.phase("a node of the released version, stopped");
            let mut cluster = start(&scenario, &released).await;
            cluster.stop(1).await;
            let file = |name: &str| cluster.data(1).join(name);
            let (identity, segment) =
                (file("IDENTITY"), file("log/segments/00000000000000000000.log"));

            let format = format!("format {}", old.unknown_identity);
            let raised =
                value(old.unknown_identity, &[numbers(&[2, 1]), bytes(b"instance")].concat());
            let mut log = fs::read(&segment).unwrap();
            assert!(log.starts_with(b"KVDBLOG\x01"));
            log[7] = 2;
            for (name, file, newer, why) in [
                ("an IDENTITY of a newer format", &identity, raised, format.as_str()),
                ("a log of another version", &segment, log, "does not begin as a segment"),
            ] {
                scenario.phase(name);
                let original = fs::read(file).unwrap();
                fs::write(file, newer).unwrap();
                rejects(&mut cluster, why).await;
                fs::write(file, original).unwrap();
            }

            scenario.phase("a configuration file with an unknown entry");
            let config = scenario.dir().join("kvdb.toml");
            fs::write(&config, "future-option = \"new\"\n").unwrap();
            cluster.process(1).set_flag("--config", &config.display().to_string());
            rejects(&mut cluster, "future-option").await;
            fs::write(&config, "").unwrap();
            cluster.restart(1);
            cluster.ready().await;
        }
    }
}
