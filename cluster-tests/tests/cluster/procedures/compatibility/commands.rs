//! The daily commands of the latest release work after an upgrade is finalized, because jobs and laptops are upgraded last.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_tests::cli::Cli;
use cluster_tests::cluster::{CliOutput, Cluster};
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::process::binary;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::release;

/// Commands, each with a part of its output.
const DAILY: &[(&str, &str)] = &[
    ("status", "node 1 at"),
    ("cluster list", "voter"),
    ("bucket list", "shop"),
    ("bucket show shop", "shop"),
    ("incr shop apples 2", "5"),
    ("set shop gone 1 --ttl 1h", ""),
    ("list shop --values", "gone=1"),
    ("delete shop gone", ""),
    ("token create shop read --name kim", ""),
    ("token list shop", "kim"),
    ("script put shop hello hello.lua", ""),
    ("script run shop hello name=kim", "hello kim"),
    ("script try shop hello.lua name=kim", "hello kim"),
    ("script list shop", "hello"),
    // The generated app has an index.
    ("init app", ""),
    ("push shop app --yes", ""),
    ("push shop app", ""),
    ("pull shop pulled", ""),
    ("job list shop", ""),
    (r#"set shop u:1 {"name":"kim"}"#, ""),
    ("index create shop names name --prefix u:", ""),
    ("index list shop", "names"),
    ("index query shop names kim", "u:1"),
];

/// An old command line, and the cluster that it calls.
struct Shell {
    cluster: Cluster,
    released: PathBuf,
    scenario: Scenario,
}

impl Shell {
    /// Founds a cluster with the release.
    async fn start(released: &Path) -> Self {
        let scenario = Scenario::begin("old-commands");
        let cluster = Launch::of(1).binary(released).start(&scenario).await;
        let shell = Shell { cluster, released: released.to_owned(), scenario };
        shell.ok("bucket create --id shop --secret-key s --write-key w --signing-key g");
        shell.ok("set shop apples 3");
        shell
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let (mut command, dir) = (Command::new(&self.released), self.scenario.dir());
        command
            .args(line.split(' '))
            .current_dir(dir)
            .env("XDG_STATE_HOME", dir)
            .env("TMPDIR", dir);
        command.env("KVDB_URL", self.cluster.url(1)).env("KVDB_KEY", "s");
        let output = CliOutput::of(command.env("KVDB_ADMIN_KEY", ADMIN_KEY));
        assert!(output.success, "{line}: {output:?}");
        output.stdout
    }

    async fn upgrade(&mut self) {
        self.cluster.stop(1).await;
        self.cluster.process(1).run_binary(&binary());
        self.cluster.restart(1);
        self.cluster.ready().await;
        let raised = self.cluster.cli(1, &["cluster", "version", "--raise"]);
        assert!(raised.success, "{raised:?}");
    }

    /// Runs the daily commands, and leaves the copies `imported` and `restored`.
    fn work(&self) {
        let dir = self.scenario.dir();
        fs::write(dir.join("hello.lua"), "kvdb.print('hello ', kvdb.var.name)").unwrap();
        for (line, part) in DAILY {
            let output = self.ok(line);
            assert!(output.contains(part), "{line}: {output}");
        }
        fs::write(dir.join("export"), self.ok("bucket export shop")).unwrap();
        self.ok("bucket import imported export --secret-key s");
        self.ok("backup create store");
        // The second run copies the log, which a restore must replay.
        self.ok("set shop pears 7");
        self.ok("backup create store");
        self.ok("backup verify store");
        let restored = self.ok("restore --from store --bucket shop --as restored");
        let key = restored.split_whitespace().next_back().unwrap();
        self.ok(&format!("bucket change restored --secret-key s --key={key}"));
        assert_eq!(self.ok("get restored pears"), "7");
        for copy in ["imported", "restored"] {
            assert_eq!(self.ok(&format!("get {copy} apples")), "5");
            assert_eq!(self.ok(&format!("index query {copy} names kim")), "u:1\n");
        }
    }
}

async fn queue(cluster: &Cluster, bucket: &str, action: &str, body: &str) -> serde_json::Value {
    let url = cluster.at(1, &format!("/-/buckets/{bucket}/queues/q/{action}"));
    cluster.http.post(url, body).bearer("s").expect(200).await.json()
}

/// Checks that a copy counts and delivers the jobs from before and after the upgrade.
async fn check_jobs(cluster: &Cluster, bucket: &str) {
    let url = cluster.at(1, &format!("/-/buckets/{bucket}/queues/q"));
    let counts = cluster.http.get(url).bearer("s").expect(200).await.json();
    let found = ["due", "delayed", "dead"].map(|state| counts[state].as_u64().unwrap());
    assert_eq!(found, [2, 1, 1], "{bucket}: {counts}");
    for payload in ["before", "after"] {
        assert_eq!(queue(cluster, bucket, "take", "").await["payload"], payload, "{bucket}");
    }
}

mod ci {
    use super::*;

    mod default_timing {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn all_work_in_the_latest_release() {
            let Some(released) = release() else { return };
            let mut shell = Shell::start(&released).await;
            queue(&shell.cluster, "shop", "push?attempts=1", "dead").await;
            queue(&shell.cluster, "shop", "push", "before").await;
            shell.upgrade().await;
            let Shell { cluster, scenario, .. } = &shell;
            let taken = queue(cluster, "shop", "take", "").await;
            let nack = format!("nack?receipt={}", taken["receipt"].as_str().unwrap());
            for (action, body) in [(&*nack, ""), ("push", "after"), ("push?delay=999", "delayed")] {
                queue(cluster, "shop", action, body).await;
            }
            // The directory keeps this bucket's last revision, and the backup has that row.
            cluster.create_bucket(1, "gone", "").await;
            cluster
                .http
                .post(cluster.at(1, "/-/buckets/gone/revision?above=9999"), "")
                .expect(200)
                .await;
            cluster.http.call("DELETE", cluster.at(1, "/gone/?confirm=gone")).expect(200).await;
            shell.work();
            assert_eq!(shell.ok("lock shop deploy -- echo locked"), "locked\n");
            check_jobs(cluster, "imported").await;
            check_jobs(cluster, "restored").await;

            // This takes the jobs, which the restore must bring back.
            check_jobs(cluster, "shop").await;
            shell.ok("restore --from store --bucket shop --in-place --yes");
            shell.ok("backup create store");
            shell.ok("backup verify store");
            let launch = Launch::of(1).flag("--trusted-proxies", "127.0.0.0/8");
            let mut target = Cluster::launch(&launch, scenario.dir().join("target"));
            target.ready().await;
            for action in ["--forward", "--finish"] {
                let to = format!("--to {} --to-admin-key {ADMIN_KEY}", target.url(1));
                shell.ok(&format!("bucket move shop --yes {to} {action}"));
            }
            assert_eq!(shell.ok("get shop apples"), "5");
            check_jobs(&target, "shop").await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn closing_a_bucket_succeeds_only_if_the_nodes_close_it() {
            let Some(released) = release() else { return };
            let mut shell = Shell::start(&released).await;
            for release in ["old", "new"] {
                for (flag, method) in [("reads", "GET"), ("writes", "PUT")] {
                    let (cluster, open) = (&shell.cluster, format!("{release}-changed-{flag}"));
                    cluster.ok(&format!("bucket create --id {open} --secret-key s --open-writes"));
                    for (bucket, line) in [
                        (open, "change --key s"),
                        (format!("{release}-created-{flag}"), "create --secret-key s --id"),
                    ] {
                        let line = format!("bucket {line} {bucket} --open-{flag}=false");
                        let output = cluster.cli(1, &line.split(' ').collect::<Vec<_>>());
                        let url = cluster.at(1, &format!("/{bucket}/k"));
                        let status = cluster.http.call(method, url).send().await.unwrap().status;
                        assert_eq!(output.success, status == 403, "{line}: {status}, {output:?}");
                        assert!(output.success || release == "old", "{line}: {output:?}");
                    }
                }
                shell.upgrade().await;
            }
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_copy_starts_above_a_bucket_that_follows_a_raised_one() {
            let Some(released) = release() else { return };
            let mut shell = Shell::start(&released).await;
            shell.upgrade().await;
            let Shell { cluster, scenario, .. } = &shell;
            let names = ["created", "imported", "moved"];
            for name in names {
                cluster.create_bucket(1, name, "").await;
                let raise = cluster.at(1, &format!("/-/buckets/{name}/revision?above=1000000"));
                cluster.http.post(raise, "").expect(200).await;
                cluster
                    .http
                    .call("DELETE", cluster.at(1, &format!("/{name}/?confirm={name}")))
                    .expect(200)
                    .await;
            }
            // The buckets are created after the base, so the old command must compute their revisions from the log.
            shell.ok("backup create store");
            shell.ok("bucket create --id created --secret-key s");
            fs::write(scenario.dir().join("export"), shell.ok("bucket export shop")).unwrap();
            shell.ok("bucket import imported export --secret-key s");
            let mut source = Cluster::launch(&Launch::of(1), scenario.dir().join("source"));
            source.ready().await;
            source.ok("bucket create --id moved --secret-key s");
            source.ok(&format!(
                "bucket move moved --yes --to {} --to-admin-key {ADMIN_KEY}",
                cluster.url(1)
            ));

            let write = async |bucket: &str, key: &str| {
                let url = cluster.at(1, &format!("/{bucket}/pears"));
                let reply = cluster.http.post(url, "7").bearer(key).expect(200).await;
                reply.header("x-kvdb-revision").unwrap().parse::<u64>().unwrap()
            };
            let mut too_low = Vec::new();
            for name in names {
                let last = write(name, "s").await;
                assert!(last > 1_000_000, "{name}: {last}");
                shell.ok("backup create store");
                let copy = format!("{name}-copy");
                let restored =
                    shell.ok(&format!("restore --from store --bucket {name} --as {copy}"));
                let first = write(&copy, restored.split_whitespace().next_back().unwrap()).await;
                too_low.extend((first <= last).then_some((name, first, last)));
            }
            assert_eq!(too_low, []);
        }
    }
}
