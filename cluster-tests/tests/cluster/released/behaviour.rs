//! The scripts and commands of 0.1 against today's binary. `http_contract.rs` runs the HTTP sessions of all releases, and
//! `commands.rs` the commands of later ones.

use cluster_tests::contract::{examples, hosted, read_texts, sessions};
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::release;
use cluster_tests::transcript::Transcript;

use super::{path, read};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_and_commands_of_0_1_work_heavy() {
    let scenario = Scenario::begin("released-behaviour");
    scenario.phase("start three nodes");
    let mut cluster = Launch::of(3).start(&scenario).await;
    let (scripts, texts) =
        (path("0.1", "scripts"), read_texts(&path("0.1", "examples"), "session"));
    let mut failures = examples::run_folders(&scenario, &mut cluster, &scripts, &texts).await;
    failures.extend(hosted::curl(&scenario, &cluster, &path("0.1", "hosted")));

    scenario.phase("what commands print");
    let here = [
        ("/path/to/kvdb", process::binary().display().to_string()),
        ("http://a-node", cluster.url(1).to_owned()),
        ("the-admin-key", ADMIN_KEY.to_owned()),
    ];
    let commands = Transcript::of_document(&read("0.1", "commands.md"));
    failures.extend(commands.run(scenario.dir(), &here));
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
    cluster.agree().await;
}

/// Release 0.6 broke this program, so only the binary of 0.5 can confirm its session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_program_of_an_outage_passes_on_0_5_too_releases() {
    let Some(binary) = release("0.5") else { return };
    let scenario = Scenario::begin("released-outage");
    let mut cluster = Launch::of(3).binary(&binary).start(&scenario).await;
    let (name, folder) = ("queue_outage.session", scenario.dir().join("sessions"));
    std::fs::create_dir(&folder).unwrap();
    std::fs::copy(path("0.7", "edge").join(name), folder.join(name)).unwrap();
    let failures = sessions::run_folder(&scenario, &mut cluster, &folder).await.failures;
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
