//! The command line against a real node: `tests/contract/commands/` has the commands and what they print.

use std::os::unix::fs::symlink;
use std::path::Path;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::scenario::Scenario;
use cluster_tests::transcript::Transcript;
use cluster_tests::{process, tools};

/// The address that stands for a second cluster in a transcript.
const SECOND_CLUSTER: &str = "localhost:7421";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_print_what_the_transcripts_show() {
    let folder = crate::contract::path("commands");
    for file in crate::released::names_in(&folder).into_iter().map(|name| folder.join(name)) {
        if std::fs::read_to_string(&file).unwrap().contains("openssl") && !tools::has("openssl") {
            continue;
        }
        let scenario = Scenario::begin("commands");
        let cluster = Launch::of(1).start(&scenario).await;
        run_transcript(&scenario, &cluster, &file).await;
    }
}

/// jemalloc silently ignores a variable with another name than the one that it was built for.
#[test]
fn the_allocator_finds_its_options() {
    let mut command = process::command();
    let output = command.arg("--version").env("MALLOC_CONF", "confirm_conf:true").output().unwrap();
    let confirmed = String::from_utf8_lossy(&output.stderr);
    for option in ["background_thread:true", "tcache_gc_incr_bytes:"] {
        assert!(confirmed.contains(&format!("Set conf value: {option}")), "{confirmed}");
    }
}

#[test]
fn the_binary_lacks_the_small_sizes_of_unit_tests() {
    let version = process::command().arg("--version").output().unwrap().stdout;
    let version = String::from_utf8_lossy(&version);
    assert!(version.starts_with("kvdb ") && !version.contains("+testing"), "{version}");
}

#[test]
fn no_command_shows_the_grouped_help_also_with_a_url_in_the_environment() {
    let output = process::command().env("KVDB_URL", "localhost:7411").output().unwrap();
    let help = String::from_utf8_lossy(&output.stderr);
    assert!(help.contains("Key commands:") && help.contains("[env: KVDB_URL"), "{help}");
    assert_eq!(output.status.code(), Some(2));
}

/// Runs the commands of a document against node 1, in the scenario's directory.
pub(crate) async fn run_transcript(scenario: &Scenario, cluster: &Cluster, file: &Path) {
    scenario.phase(&file.display().to_string());
    let (text, dir) = (std::fs::read_to_string(file).unwrap(), scenario.dir());
    let transcript = Transcript::of_document(&text);
    assert_eq!(
        transcript.steps.len(),
        text.matches("\n$ ").count(),
        "a command is outside a block"
    );
    symlink(process::binary(), dir.join("kvdb")).expect("a link can be made");
    symlink(env!("CARGO_BIN_EXE_terminal"), dir.join("tty")).expect("a link can be made");
    let address = |cluster: &Cluster| cluster.url(1).trim_start_matches("http://").to_owned();
    let mut here =
        vec![("localhost:7411", address(cluster)), ("the-admin-key", ADMIN_KEY.to_owned())];
    let launch = Launch::of(1).flag("--trusted-proxies", "127.0.0.0/8");
    let mut second =
        text.contains(SECOND_CLUSTER).then(|| Cluster::launch(&launch, dir.join("second")));
    if let Some(second) = &mut second {
        second.ready().await;
        here.push((SECOND_CLUSTER, address(second)));
    }
    let failures = transcript.run(dir, &here);
    assert!(failures.is_empty(), "\n{}", failures.join("\n\n"));
}
