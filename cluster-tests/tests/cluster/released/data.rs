//! Data directories, backups and exports that releases wrote, opened by today's binary.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::{CLUSTER_SECRET, Launch};
use cluster_tests::place::Place;
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};
use serde::Deserialize;
use serde_json::Value;

use super::{path, read};

/// Keeps the answers that are recorded for repeated calls until 2036.
const IDEMPOTENCY_SECONDS: u64 = 300_000_000;

const VERSION_3: &str = "format-4-version-3";
const VERSION_4: &str = "format-4-version-4";
const VERSION_5: &str = "format-4-version-5";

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_format_3_opens_whole() {
    opens_whole("0.1", "format-3").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_format_4_opens_whole() {
    opens_whole("0.2", "format-4").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_cluster_version_3_opens_whole() {
    opens_whole("0.3", VERSION_3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_cluster_version_4_opens_whole() {
    opens_whole("0.4", VERSION_4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_cluster_version_5_opens_whole() {
    opens_whole("0.5", VERSION_5).await;
}

async fn opens_whole(release: &str, format: &str) {
    let scenario = Scenario::begin("released-data");
    let [reads, writes] =
        ["reads", "writes"].map(|name| read(release, &format!("{format}/{name}.jsonl")));
    scenario.phase("start a node on the released version's data");
    unpack(&scenario, &path(release, format).join("data.tar.gz"));
    let mut cluster = start(&scenario).await;
    check_answers(&cluster, 1, &reads).await;

    scenario.phase("kill it and start it again");
    cluster.kill(1);
    cluster.restart(1);
    cluster.ready().await;
    check_answers(&cluster, 1, &reads).await;

    scenario.phase("a new node joins, and answers the same");
    cluster.add_node(2, CLUSTER_SECRET);
    cluster.ready().await;
    check_answers(&cluster, 2, &reads).await;
    check_answers(&cluster, 2, &writes).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_1_restores_whole() {
    restores_whole("0.2", "format-4", "backup", &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_2_restores_whole() {
    restores_whole("0.3", VERSION_3, "backup", &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_cluster_version_4_restores_whole() {
    restores_whole("0.4", VERSION_4, "backup", &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_cluster_version_5_restores_whole() {
    restores_whole("0.5", VERSION_5, "backup", &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypted_backup_of_cluster_version_4_restores_whole() {
    restores_whole("0.4", VERSION_4, "backup-encrypted", &["--backup-key-file", "backup.key"])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypted_backup_of_cluster_version_5_restores_whole() {
    restores_whole("0.5", VERSION_5, "backup-encrypted", &["--backup-key-file", "backup.key"])
        .await;
}

async fn restores_whole(release: &str, format: &str, archive: &str, options: &[&str]) {
    let scenario = Scenario::begin("released-backup");
    unpack(&scenario, &path(release, format).join(format!("{archive}.tar.gz")));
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
    // A restore moves each bucket to a new revision. The versions of its keys stay.
    let policy = cluster.http.call("GET", cluster.at(1, "/shopa?policy"));
    let policy = policy.header("Authorization", "Bearer s3").send().await.ok().unwrap();
    let policy: Value = serde_json::from_slice(&policy.body).unwrap();
    let revision = policy["revision"].as_u64().unwrap();
    assert!(revision > 417, "{policy}");
    let mut reads = read(release, &format!("{format}/reads.jsonl"));
    for label in [r#"\"revision\":"#, "and watch from "] {
        reads = replace_numbers(&reads, label, &format!("{label}{revision}"));
    }
    let reads = reads.lines().map(|line| {
        let mut exchange: Value = serde_json::from_str(line).unwrap();
        exchange["answer_headers"].as_object_mut().unwrap().remove("x-kvdb-revision");
        format!("{exchange}\n")
    });
    check_answers(&cluster, 1, &reads.collect::<String>()).await;
    // The responses to the writes of earlier releases have revisions from before the restore.
    if [VERSION_4, VERSION_5].contains(&format) {
        check_answers(&cluster, 1, &read(release, &format!("{format}/writes.jsonl"))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_of_every_format_import_whole() {
    let scenario = Scenario::begin("released-export");
    let cluster = Launch::of(1).start(&scenario).await;
    for (bucket, release, format) in [
        ("two", "0.2", "format-4"),
        ("three", "0.3", VERSION_3),
        ("four", "0.4", VERSION_4),
        ("five", "0.5", VERSION_5),
    ] {
        let file = path(release, format).join("export.jsonl");
        let (then, now) = import_and_export(&cluster, bucket, &file, &["--signing-key", "g"]);
        then.iter().zip(&now).for_each(|(then, now)| assert_eq!(then, now));
        assert_eq!((then.len(), now.len()), (413, 413));
    }

    let file = path("0.3", VERSION_3).join("export-app.jsonl");
    let (then, mut now) = import_and_export_app(&cluster, "app", &file);
    // Unlike today's, this export has no line for the job that `app.toml` declares.
    let declared = now.iter().position(|line| line["job"]["id"] == "app:leap");
    now.remove(declared.expect("the import has scheduled the declared job"));
    assert_eq!((then.len(), &then), (13, &now));

    for (release, format, name, lines) in [
        ("0.4", VERSION_4, "export-app", 14),
        ("0.4", VERSION_4, "export-indexes", 624),
        ("0.5", VERSION_5, "export-app", 14),
        ("0.5", VERSION_5, "export-indexes", 624),
        ("0.5", VERSION_5, "export-cache", 237),
    ] {
        let file = path(release, format).join(format!("{name}.jsonl"));
        let (then, now) = import_and_export_app(&cluster, &format!("{name}-{format}"), &file);
        then.iter().zip(&now).for_each(|(then, now)| assert_eq!(then, now));
        assert_eq!((then.len(), now.len()), (lines, lines));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_imported_bucket_has_its_indexes_migrations_and_jobs() {
    imports_work("0.4", VERSION_4, &[("teamcopy", "export-indexes.jsonl")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_imported_bucket_has_its_cached_paths_locks_queues_and_limits() {
    let exports = [("workcopy", "export-cache.jsonl"), ("teamcopy", "export-indexes.jsonl")];
    imports_work("0.5", VERSION_5, &exports).await;
}

/// Imports each file into its bucket, and compares the responses with those that the release gave after the same imports.
async fn imports_work(release: &str, format: &str, exports: &[(&str, &str)]) {
    let scenario = Scenario::begin("released-import");
    let cluster = Launch::of(1).start(&scenario).await;
    for (bucket, name) in exports {
        let file = path(release, format).join(name);
        let import = ["bucket", "import", bucket, file.to_str().unwrap(), "--secret-key", "s"];
        let imported = cluster.cli(1, &import);
        assert!(imported.success, "{imported:?}");
    }
    check_answers(&cluster, 1, &read(release, &format!("{format}/imported.jsonl"))).await;
}

/// Like [`import_and_export`], without the fields that differ between an app and its copy.
fn import_and_export_app(cluster: &Cluster, bucket: &str, file: &Path) -> (Vec<Value>, Vec<Value>) {
    let (mut then, mut now) = import_and_export(cluster, bucket, file, &[]);
    // An export has the names of secrets, but no values to import. A push has its own time and version.
    for line in then.iter_mut().chain(&mut now) {
        for (part, field) in [("policy", "secrets"), ("app", "time"), ("app", "version")] {
            line.get_mut(part).map(|part| part.as_object_mut().unwrap().remove(field));
        }
    }
    (then, now)
}

/// Returns the lines of an export, and of the export of the bucket into which it is imported.
fn import_and_export(
    cluster: &Cluster,
    bucket: &str,
    file: &Path,
    options: &[&str],
) -> (Vec<Value>, Vec<Value>) {
    let import = ["bucket", "import", bucket, file.to_str().unwrap()];
    let keys = ["--secret-key", "s", "--write-key", "w", "--read-key", "r"];
    let imported = cluster.cli(1, &[&import, &keys[..], options].concat());
    assert!(imported.success, "{imported:?}");
    // The header, the digest and the version numbers of scripts belong to one bucket.
    let contents = |export: &str| -> Vec<Value> {
        let mut lines: Vec<Value> =
            export.lines().skip(1).map(|line| serde_json::from_str(line).unwrap()).collect();
        lines.pop();
        lines.iter_mut().for_each(|line| drop(line.as_object_mut().unwrap().remove("version")));
        lines
    };
    let exported = cluster.cli(1, &["bucket", "export", bucket, "--key", "s"]);
    assert!(exported.success, "{exported:?}");
    (contents(&std::fs::read_to_string(file).unwrap()), contents(&exported.stdout))
}

fn unpack(scenario: &Scenario, archive: &Path) {
    let unpacked =
        Command::new("tar").arg("-xzf").arg(archive).current_dir(scenario.dir()).status();
    assert!(unpacked.is_ok_and(|status| status.success()), "the data cannot be unpacked");
}

/// Starts a node on the directory `d`.
async fn start(scenario: &Scenario) -> Cluster {
    let place = Place {
        env: vec![("KVDB_CLUSTER_SECRET".to_owned(), CLUSTER_SECRET.to_owned())],
        ..Place::on_loopback(1, scenario.dir().join("d"))
    };
    let launch = Launch::of(1).flag("--idempotency-seconds", IDEMPOTENCY_SECONDS);
    let mut cluster = Cluster::launch_at(&launch, scenario.dir().join("logs"), vec![place]);
    cluster.ready().await;
    cluster
}

/// Removes the times that a list of tokens gains when the recorded requests use them.
fn without_last_used(answer: &str) -> String {
    replace_numbers(answer, r#","last_used":"#, "")
}

/// Replaces each occurrence of a label, together with the number that follows it.
fn replace_numbers(text: &str, label: &str, replacement: &str) -> String {
    let mut parts = text.split(label);
    let first = parts.next();
    let rest = parts.map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit()));
    first.into_iter().chain(rest).collect::<Vec<_>>().join(replacement)
}

/// Asks a node what the released version was asked, and compares the answers.
async fn check_answers(cluster: &Cluster, id: u64, exchanges: &str) {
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
        let answer: String = reply.body.iter().copied().map(char::from).collect();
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
