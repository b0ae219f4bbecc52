//! The command line against a real node: `commands.md` has the commands and what they print.

use std::os::unix::fs::symlink;

use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::scenario::Scenario;
use cluster_tests::transcript::Transcript;
use cluster_tests::{process, tools};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_print_what_the_transcript_shows() {
    run("commands", "released/0.2", 50).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_of_0_3_print_what_the_transcript_shows() {
    if tools::has("openssl") {
        run("commands-0.3", "released/0.3", 20).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_of_0_4_print_what_the_transcript_shows() {
    run("commands-0.4", "released/0.4", 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreleased_commands_print_what_the_transcript_shows() {
    if crate::released::path("../unreleased", "commands.md").exists() {
        run("commands-unreleased", "unreleased", 0).await;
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

async fn run(name: &'static str, folder: &str, fewest: usize) {
    let scenario = Scenario::begin(name);
    scenario.phase("start a node");
    let cluster = Launch::of(1).start(&scenario).await;
    let path = Scenario::checkout().join("cluster-tests/tests").join(folder).join("commands.md");
    let transcript = Transcript::of_document(&std::fs::read_to_string(path).unwrap());
    assert!(transcript.steps.len() > fewest, "{} commands", transcript.steps.len());
    scenario.phase("run the commands");
    let dir = scenario.dir().join("commands");
    std::fs::create_dir(&dir).expect("a directory can be made");
    symlink(process::binary(), dir.join("kvdb")).expect("a link can be made");
    symlink(env!("CARGO_BIN_EXE_terminal"), dir.join("tty")).expect("a link can be made");
    let address = cluster.url(1).trim_start_matches("http://").to_owned();
    let here = [("localhost:7411", address), ("the-admin-key", ADMIN_KEY.to_owned())];
    let failures = transcript.run(&dir, &here);
    assert!(failures.is_empty(), "\n{}", failures.join("\n\n"));
}
