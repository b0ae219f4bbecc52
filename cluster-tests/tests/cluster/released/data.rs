//! Data directories, backups and exports that releases wrote, opened by today's binary.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::{CLUSTER_SECRET, Launch};
use cluster_tests::location::Location;
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};
use serde::Deserialize;
use serde_json::Value;

use super::{data_of, latest, names_in, path, since, unpack, version_on};
use crate::commands::run_transcript;

/// Keeps the answers that are recorded for repeated calls until 2036.
const IDEMPOTENCY_SECONDS: u64 = 300_000_000;

/// Maximum wait for a migration or for due jobs.
const PATIENCE: Duration = Duration::from_secs(60);

/// A request, and what the released version answered.
#[derive(Deserialize)]
struct Exchange {
    method: String,
    path: String,
    headers: BTreeMap<String, String>,
    send: String,
    /// True if the status is 503 until work in the background has finished.
    #[serde(default)]
    waits: bool,
    status: u16,
    answer_headers: BTreeMap<String, String>,
    /// The body, a character from U+0000 to U+00FF for each byte.
    answer: String,
}

fn read(file: &Path) -> String {
    std::fs::read_to_string(file).unwrap_or_else(|e| panic!("{}: {e}", file.display()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_the_latest_release_opens_whole() {
    opens_whole(latest()).await;
}

async fn opens_whole(release: &str) {
    let (scenario, data) = (Scenario::begin("released-data"), data_of(release));
    let [reads, writes] = ["reads.jsonl", "writes.jsonl"].map(|name| read(&data.join(name)));
    scenario.phase(&format!("start a node on the data of {release}"));
    unpack(scenario.dir(), &data.join("data.tar.gz"));
    let mut cluster = start(&scenario).await;
    assert_eq!(cluster.metric(1, "kvdb_cluster_version").await, Some(version_on(release)));
    check_responses(&cluster, 1, &reads).await;

    scenario.phase("kill it and start it again");
    cluster.kill(1);
    cluster.restart(1);
    cluster.ready().await;
    check_responses(&cluster, 1, &reads).await;

    scenario.phase("a new node joins, and answers the same");
    cluster.add_node(2, CLUSTER_SECRET);
    cluster.ready().await;
    check_responses(&cluster, 2, &reads).await;
    check_responses(&cluster, 2, &writes).await;
    if data.join("commands.md").exists() {
        unpack(scenario.dir(), &data.join("backup.tar.gz"));
        run_transcript(&scenario, &cluster, &data.join("commands.md")).await;
    }
    cluster.agree().await;
}

async fn restores_whole(release: &str, archive: &str, options: &[&str]) {
    let (scenario, data) = (Scenario::begin("released-backup"), data_of(release));
    scenario.phase(&format!("restore the backup of {release}"));
    unpack(scenario.dir(), &data.join(format!("{archive}.tar.gz")));
    for args in ["backup verify backup --all", "restore --from backup --data d"] {
        let output = process::command()
            .args(args.split(' '))
            .args(options)
            .current_dir(scenario.dir())
            .output()
            .unwrap();
        assert!(output.status.success(), "{args}: {output:?}");
    }
    let cluster = start(&scenario).await;
    assert_eq!(cluster.metric(1, "kvdb_cluster_version").await, Some(version_on(release)));
    // A restore moves each bucket to a new revision. The versions of its keys stay.
    let policy = cluster.http.call("GET", cluster.at(1, "/shopa?policy"));
    let policy = policy.header("Authorization", "Bearer s3").send().await.ok().unwrap();
    let policy: Value = serde_json::from_slice(&policy.body).unwrap();
    let revision = policy["revision"].as_u64().unwrap();
    assert!(revision > 417, "{policy}");
    let reads = read(&data.join("reads.jsonl"));
    let reads = reads.lines().map(|line| {
        let mut line = line.to_owned();
        // A replayed response keeps the revision that it was recorded with.
        if !line.contains("idempotency-replayed") {
            for label in [r#"\"revision\":"#, "and watch from "] {
                line = replace_numbers(&line, label, &format!("{label}{revision}"));
            }
        }
        let mut exchange: Value = serde_json::from_str(&line).unwrap();
        exchange["answer_headers"].as_object_mut().unwrap().remove("x-kvdb-revision");
        format!("{exchange}\n")
    });
    check_responses(&cluster, 1, &reads.collect::<String>()).await;
    // The responses to the writes of earlier releases have revisions from before the restore.
    if since("0.4").any(|own| own == release) {
        // The policy of a new bucket shows its revision, which depends on the time of the restore.
        let writes = read(&data.join("writes.jsonl"));
        let writes = writes.split_inclusive('\n').filter(|line| !line.contains("?policy"));
        check_responses(&cluster, 1, &writes.collect::<String>()).await;
    }
}

/// The log deletes a bucket with a raised revision. Under today's rules, the next bucket would not start above it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_of_a_backup_is_replayed_under_its_own_version() {
    let scenario = Scenario::begin("released-revision");
    unpack(scenario.dir(), &path("0.6", "backup-of-a-raised-revision.tar.gz"));
    let mut restore = process::command();
    restore.args(["restore", "--from", "backup", "--data", "d"]).current_dir(scenario.dir());
    let output = restore.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let cluster = start(&scenario).await;
    let reply = cluster.http.get(cluster.at(1, "/next/k")).expect(200).await;
    assert_eq!(reply.header("etag"), Some("\"1000004\""));
}

fn exports_of(release: &str) -> Vec<PathBuf> {
    let data = data_of(release);
    let names = names_in(&data).into_iter().filter(|name| name.starts_with("export"));
    names.map(|name| data.join(name)).collect()
}

/// Like [`import_and_export`], without the fields that differ between an app and its copy.
fn import_and_export_app(cluster: &Cluster, bucket: &str, file: &Path) -> (Vec<Value>, Vec<Value>) {
    let (mut then, mut now) = import_and_export(cluster, bucket, file);
    // An export has the names of secrets, but no values to import. A push has its own time and version.
    for line in then.iter_mut().chain(&mut now) {
        for (part, field) in [("policy", "secrets"), ("app", "time"), ("app", "version")] {
            line.get_mut(part).map(|part| part.as_object_mut().unwrap().remove(field));
        }
    }
    (then, now)
}

/// Returns the lines of an export, and of the export of the bucket into which it is imported.
fn import_and_export(cluster: &Cluster, bucket: &str, file: &Path) -> (Vec<Value>, Vec<Value>) {
    let import = ["bucket", "import", bucket, file.to_str().unwrap()];
    let keys = ["--secret-key", "s", "--write-key", "w", "--read-key", "r"];
    // The policy lists the kinds of keys that the bucket has, so the copy needs the same ones.
    let signs = read(file).lines().nth(1).is_some_and(|policy| policy.contains("\"signing_key\""));
    let options: &[&str] = if signs { &["--signing-key", "g"] } else { &[] };
    let imported = cluster.cli(1, &[&import, &keys[..], options].concat());
    assert!(imported.success, "{imported:?}");
    // The header, the digest and the version numbers of scripts belong to one bucket.
    let contents = |export: &str| -> Vec<Value> {
        let mut lines: Vec<Value> =
            export.lines().skip(1).map(|line| serde_json::from_str(line).unwrap()).collect();
        lines.pop();
        // An index that names no rules has the default of its export's format.
        let header: Value = serde_json::from_str(export.lines().next().unwrap()).unwrap();
        let rules = if header["export"].as_u64() < Some(4) { 1 } else { 2 };
        for line in &mut lines {
            let place = if line.get("app").is_some() { "/app/config/indexes" } else { "/indexes" };
            for index in line
                .pointer_mut(place)
                .into_iter()
                .flat_map(|all| all.as_object_mut().unwrap().values_mut())
            {
                index.as_object_mut().unwrap().entry("rules").or_insert(rules.into());
            }
        }
        lines.iter_mut().for_each(|line| drop(line.as_object_mut().unwrap().remove("version")));
        // A job that is stored in one key is exported as three, which its copy lists in another order.
        lines.sort_by(|a, b| a["key"].as_str().cmp(&b["key"].as_str()));
        lines
    };
    let exported = cluster.cli(1, &["bucket", "export", bucket, "--key", "s"]);
    assert!(exported.success, "{exported:?}");
    (contents(&read(file)), contents(&exported.stdout))
}

/// Starts a node on the directory `d`.
async fn start(scenario: &Scenario) -> Cluster {
    let place = Location {
        env: vec![("KVDB_CLUSTER_SECRET".to_owned(), CLUSTER_SECRET.to_owned())],
        ..Location::on_loopback(1, scenario.dir().join("d"))
    };
    let launch = Launch::of(1).flag("--idempotency-seconds", IDEMPOTENCY_SECONDS);
    let mut cluster = Cluster::launch_at(&launch, scenario.dir().join("logs"), vec![place]);
    cluster.ready().await;
    cluster
}

/// Removes the times that a list of tokens gains when the recorded requests use them, and the growing age of recorded jobs.
fn without_last_used(answer: &str) -> String {
    replace_numbers(&replace_numbers(answer, r#","last_used":"#, ""), r#","queue_lag":"#, "")
}

/// Removes `callers` and `tokens` from a list of scripts. They come just before `readonly`.
fn without_callers(answer: &str) -> String {
    let mut parts = answer.split(r#""callers":"#);
    let first = parts.next();
    let rest = parts.map(|part| &part[part.find(r#""readonly":"#).unwrap()..]);
    first.into_iter().chain(rest).collect()
}

/// Replaces each occurrence of a label, together with the number that follows it.
fn replace_numbers(text: &str, label: &str, replacement: &str) -> String {
    let mut parts = text.split(label);
    let first = parts.next();
    let rest = parts.map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit()));
    first.into_iter().chain(rest).collect::<Vec<_>>().join(replacement)
}

/// Asks a node what the released version was asked, and compares the answers.
async fn check_responses(cluster: &Cluster, id: u64, exchanges: &str) {
    let mut failures = Vec::new();
    for line in exchanges.lines() {
        let exchange: Exchange = serde_json::from_str(line).expect("a line is an exchange");
        let Exchange { method, path, headers, send, .. } = &exchange;
        let mut call = cluster.http.call(method, cluster.at(id, path)).body(send.clone()).follow();
        for (name, value) in headers {
            call = call.header(name, value);
        }
        if exchange.waits {
            wait::until(path, PATIENCE, async || {
                let reply = call.clone().send().await.map_err(|failure| failure.reason)?;
                holds(reply.status != 503, || reply.to_string())
            })
            .await;
        }
        let reply = call.send().await.unwrap_or_else(|failure| panic!("{}", failure.reason));
        let mut answer: String = reply.body.iter().copied().map(char::from).collect();
        if let Some(request_id) = reply.header("x-kvdb-request-id") {
            answer = answer.replace(request_id, "REQUEST");
        }
        if exchange.answer.contains("RECEIPT")
            && let Ok(job) = serde_json::from_str::<Value>(&answer)
            && let Some(receipt) = job["receipt"].as_str()
        {
            answer = answer.replace(receipt, "RECEIPT");
            // A release may add fields, and 0.7 lacks this one.
            if exchange.answer.ends_with(r#""lease_ended":true}"#) {
                answer = answer.replace(r#","alone":false}"#, "}");
            }
        }
        // Likewise, the releases up to 0.8 do not list who may call a script.
        if path.contains("/scripts/?") && !exchange.answer.contains("callers") {
            answer = without_callers(&answer);
        }
        let mut headers = exchange.answer_headers.iter();
        let same = reply.status == exchange.status
            && headers.all(|(name, value)| reply.header(name) == Some(value))
            && without_last_used(&answer) == exchange.answer;
        if !same {
            failures.push(format!("node {id}: {method} {path}\n  then: {line}\n  now: {reply}"));
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn data_of_earlier_releases_opens_whole() {
        for release in since("0.1").filter(|release| *release != latest()) {
            opens_whole(release).await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn backups_restore_whole() {
        for release in since("0.2") {
            restores_whole(release, "backup", &[]).await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn encrypted_backups_restore_whole() {
        for release in since("0.4") {
            restores_whole(release, "backup-encrypted", &["--backup-key-file", "backup.key"]).await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn exports_of_every_format_import_whole() {
        let scenario = Scenario::begin("released-export");
        let cluster = Launch::of(1).start(&scenario).await;
        for release in since("0.2") {
            let exports = exports_of(release);
            assert!(!exports.is_empty(), "release {release} has no export");
            for (number, file) in exports.iter().enumerate() {
                scenario.phase(&file.display().to_string());
                let bucket = format!("copy-{}-{number}", release.replace('.', "-"));
                let (then, mut now) = if file.ends_with("export.jsonl") {
                    import_and_export(&cluster, &bucket, file)
                } else {
                    import_and_export_app(&cluster, &bucket, file)
                };
                if release == "0.3" && file.ends_with("export-app.jsonl") {
                    // Unlike later ones, this export has no line for the job that `app.toml` declares.
                    let declared = now.iter().position(|line| line["job"]["id"] == "app:leap");
                    now.remove(declared.expect("the import has scheduled the declared job"));
                }
                then.iter().zip(&now).for_each(|(then, now)| assert_eq!(then, now));
                assert_eq!(then.len(), now.len());
            }
        }
    }

    /// Compares the responses with those that each release gave after it had imported its exports.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn imported_buckets_work_as_in_their_release() {
        for release in since("0.4") {
            let scenario = Scenario::begin("released-import");
            scenario.phase(&format!("import the exports of {release}"));
            let cluster = Launch::of(1).start(&scenario).await;
            let exchanges = read(&data_of(release).join("imported.jsonl"));
            for file in exports_of(release) {
                let header: Value =
                    serde_json::from_str(read(&file).lines().next().unwrap()).unwrap();
                let source = header["bucket"].as_str().unwrap();
                let bucket = format!("{}copy", source.strip_suffix('a').unwrap());
                if exchanges.contains(&bucket) {
                    let import =
                        ["bucket", "import", &bucket, file.to_str().unwrap(), "--secret-key", "s"];
                    let imported = cluster.cli(1, &import);
                    assert!(imported.success, "{imported:?}");
                }
            }
            check_responses(&cluster, 1, &exchanges).await;
        }
    }
}
