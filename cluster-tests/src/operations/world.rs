//! The cluster under test, its store, its client, and the operator's commands.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

use super::plan::{Plan, Setup};
use super::record::{Checked, Invariant, LAST, RELEASE, Record, State, Write, now};
use crate::cluster::{CliOutput, Cluster};
use crate::faulty_s3::{self, FaultyS3, STORE};
use crate::launch::{CLUSTER_SECRET, Launch};
use crate::process;
use crate::wait::{self, holds};

/// The bucket of the recorded writes.
pub(super) const BUCKET: &str = "recorded";
pub(super) const SECRET_KEY: &str = "owner";
/// One of this many small writes is a push.
const PUSH_EVERY: u64 = 3;
/// Maximum time for anything to recover.
pub(super) const TIMEOUT: Duration = Duration::from_secs(40);

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) cluster_id: String,
    pub(super) launch: Launch,
    /// A node of its own, into which the oracle restores.
    pub(super) inspector: Cluster,
    pub(super) s3: Arc<FaultyS3>,
    pub(super) dir: PathBuf,
    /// The store's directory. The oracle always reads this.
    pub(super) files: String,
    /// The store as nodes and the operator name it.
    pub(super) store: String,
    pub(super) is_continuous: bool,
    pub(super) record: Record,
    pub(super) random: fastrand::Rng,
    pub(super) restores: u64,
    serial: u64,
    /// The list of the jobs that every restore must have.
    pub(super) pending_jobs: String,
    journal: File,
}

impl World {
    pub(super) async fn start(plan: &Plan, dir: &Path) -> Self {
        let text = |name: &str| dir.join(name).display().to_string();
        let files = text("mnt/kvdb");
        fs::create_dir_all(&files).expect("the store can be created");
        let s3 = FaultyS3::start(files.clone().into()).await;
        let store = if plan.setup.contains(&Setup::S3) { STORE.to_owned() } else { files.clone() };
        // In the environment, where a release ignores what it does not know.
        let mut env = s3.env();
        let mut set = |name: &str, value: &str| env.push((name.to_owned(), value.to_owned()));
        set("KVDB_TASK_INTERVALS", "backup=100ms,members=250ms");
        set("KVDB_CLUSTER_SECRET", CLUSTER_SECRET);
        set("TMPDIR", &text(""));
        if let Ok(mutant) = std::env::var("KVDB_MUTANT") {
            set("KVDB_MUTANT", &mutant);
        }
        if plan.setup.contains(&Setup::Encrypted) {
            assert!(
                CliOutput::of(process::command().args(["backup", "keygen", &text("key")])).success
            );
            set("KVDB_BACKUP_KEY_FILE", &text("key"));
        }
        let mut inspector = Cluster::launch(&Launch::of(1).env(env.clone()), dir.join("inspector"));
        let is_continuous = plan.setup.contains(&Setup::Continuous);
        let mut launch = Launch::of(3).env(env);
        if is_continuous {
            launch = launch.flag("--backup-to", &store);
        }
        let mut cluster = Cluster::launch(&launch, dir.join("cluster"));
        cluster.ready().await;
        inspector.ready().await;
        cluster
            .create_bucket(1, BUCKET, &format!("secret_key={SECRET_KEY}&open_writes=true"))
            .await;
        cluster.create_bucket(1, "probe", "").await;
        let pending_jobs = super::jobs::create(&cluster).await;
        wait::until("the first backup", TIMEOUT, async || {
            let has_base =
                faulty_s3::files(files.as_ref()).iter().any(|path| path.ends_with("checked"));
            holds(has_base || !is_continuous, || "none".to_owned())
        })
        .await;
        World {
            cluster_id: cluster.status(1).await.cluster_id,
            journal: File::create(dir.join("journal")).expect("the journal can be created"),
            random: fastrand::Rng::with_seed(plan.seed),
            dir: dir.to_owned(),
            record: Record::default(),
            restores: 0,
            serial: 10,
            pending_jobs,
            cluster,
            launch,
            inspector,
            s3,
            files,
            store,
            is_continuous,
        }
    }

    /// Adds a line to the journal, which stays if the run fails.
    pub(super) fn note(&self, line: &str) {
        let _ = writeln!(&self.journal, "{} {line}", now());
    }

    /// Returns a new number, for a node, a bucket or a directory.
    pub(super) fn serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Returns a path that does not exist yet.
    pub(super) fn new_path(&mut self) -> String {
        let serial = self.serial();
        format!("{}/data-{serial}", self.dir.display())
    }

    pub(super) fn any_node(&mut self) -> u64 {
        self.random.choice(self.cluster.running()).expect("a node runs")
    }

    /// Makes and records some small writes.
    pub(super) async fn write(&mut self, count: usize) -> Checked {
        for _ in 0..count {
            let key = format!("k{}", self.random.u8(..30));
            let value = (self.random.u8(..5) > 0).then(|| format!("v{}", self.record.next()));
            match self.record.next() {
                number if number.is_multiple_of(PUSH_EVERY) => {
                    self.write_one(RELEASE.to_owned(), Some(number.to_string())).await?;
                }
                _ => self.write_one(key, value).await?,
            }
        }
        Ok(())
    }

    /// Makes a write exactly once, and records it.
    pub(super) async fn write_one(&mut self, key: String, value: Option<String>) -> Checked {
        let (number, begun) = (self.record.next().to_string(), now());
        let change = value
            .as_ref()
            .map_or(json!({"delete": key}), |value| json!({"set": key, "value": value}));
        let body = json!({"txn": [change, {"set": LAST, "value": number}]}).to_string();
        let node = self.any_node();
        let call = match key.as_str() {
            RELEASE => self
                .cluster
                .http
                .put(self.cluster.at(node, &format!("/-/buckets/{BUCKET}/app")), app(&number)),
            _ => self.cluster.http.post(self.cluster.at(node, &format!("/{BUCKET}")), body),
        };
        let call = call.bearer(SECRET_KEY).header("idempotency-key", &number);
        let revision = wait::try_until(TIMEOUT, async || {
            let reply = call.clone().send().await.map_err(|failure| failure.reason)?;
            holds(reply.status == 200, || reply.to_string())?;
            reply
                .header("x-kvdb-revision")
                .and_then(|text| text.parse().ok())
                .ok_or(reply.to_string())
        });
        let revision =
            revision.await.map_err(|why| Invariant::Recovers.broken(format!("a write: {why}")))?;
        self.note(&format!("write {number} after {}: revision {revision}", self.record.tip));
        self.record.add(
            Write { parent: self.record.tip, key, value, begun, acknowledged: now() },
            revision,
        )
    }

    /// Runs a command, and notes it in the journal.
    pub(super) fn run(&self, command: &mut Command) -> CliOutput {
        let output = tokio::task::block_in_place(|| CliOutput::of(command));
        self.note(&format!("{:?}: {output:?}", command.get_args().collect::<Vec<_>>()));
        output
    }

    /// Prepares `kvdb backup VERB STORE …`.
    pub(super) fn backup(&mut self, verb: &str, options: &[&str]) -> Command {
        let node = self.any_node();
        let mut command = self.cluster.command(node);
        command.args(["backup", verb, &self.store]).args(options);
        if verb != "create" {
            command.args(["--cluster", &self.cluster_id]);
        }
        command
    }

    /// Runs `kvdb backup VERB STORE …`.
    pub(super) fn run_backup(&mut self, verb: &str, options: &[&str]) -> CliOutput {
        let mut command = self.backup(verb, options);
        self.run(&mut command)
    }

    /// Prepares a restore of the live cluster's backup.
    pub(super) fn restore_command(&self, store: &str, options: &[&str]) -> Command {
        let mut command = self.inspector.command(1);
        command.args(["restore", "--from", store]).args(options);
        if !options.contains(&"--cluster") {
            command.args(["--cluster", &self.cluster_id]);
        }
        command
    }

    /// Starts a command, and kills it once a condition holds. Returns false if it had printed its result by then.
    pub(super) async fn interrupt(
        &self,
        command: &mut Command,
        mut when: impl AsyncFnMut() -> bool,
    ) -> bool {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let (mut child, begun) = (child.expect("the binary can be run"), Instant::now());
        while matches!(child.try_wait(), Ok(None)) && !when().await && begun.elapsed() < TIMEOUT {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let _ = child.kill();
        let output = child.wait_with_output().expect("it is our child");
        self.note(&format!("interrupted {:?}: {output:?}", command.get_args().collect::<Vec<_>>()));
        output.stdout.is_empty()
    }
}

/// An app whose script and file both have the number of its write.
fn app(number: &str) -> String {
    let (source, file) = (format!("kvdb.print({number})"), format!("{number:0>8}"));
    let (scripts, files) = (json!({"api": {"source": source}}), json!({number: {"base64": file}}));
    json!({"config": {"main": "api"}, "scripts": scripts, "files": files}).to_string()
}

/// The number of a bucket's app, if it has one. A remark follows if its file is wrong.
async fn read_release(cluster: &Cluster, node: u64, bucket: &str) -> Option<String> {
    let get = async |path: &str| {
        wait::until("the app", TIMEOUT, async || {
            let reply =
                cluster.http.get(cluster.at(node, &format!("/~{bucket}/{path}"))).send().await;
            let reply = reply.map_err(|failure| failure.reason)?;
            holds(reply.status < 500, || reply.to_string()).map(|()| reply)
        })
        .await
    };
    let number = Some(get("").await).filter(|reply| reply.status == 200)?.text();
    let is_whole = BASE64_STANDARD.encode(get(&number).await.body) == format!("{number:0>8}");
    Some(if is_whole { number } else { number + " without its file" })
}

/// Reads all keys of a bucket, and its app.
pub(super) async fn read_state(
    cluster: &Cluster,
    node: u64,
    bucket: &str,
    key: Option<&str>,
) -> State {
    let call = cluster.http.get(cluster.at(node, &format!("/{bucket}/?values")));
    let call = if let Some(key) = key { call.bearer(key) } else { call };
    let text = call.must(TIMEOUT).await.text();
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let release =
        read_release(cluster, node, bucket).await.map(|number| (RELEASE.to_owned(), number));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).chain(release).collect()
}
