//! Users' scripts, the hosted service's samples, and commands on three nodes. `http_contract.rs` runs the HTTP sessions, and
//! `commands.rs` the other commands.

use cluster_tests::contract::{examples, hosted, read_texts};
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::transcript::Transcript;

use super::{path, read};

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn scripts_and_commands_work() {
        let scenario = Scenario::begin("released-behaviour");
        scenario.phase("start three nodes");
        let mut cluster = Launch::of(3).start(&scenario).await;
        let (scripts, mut texts) = (path("scripts"), read_texts(&path("examples"), "session"));
        texts.extend(read_texts(&scripts, "session"));
        let mut failures = examples::run_folders(&scenario, &mut cluster, &scripts, &texts).await;
        failures.extend(hosted::curl(&scenario, &cluster, &path("hosted")));

        scenario.phase("what commands print");
        let here = [
            ("/path/to/kvdb", process::binary().display().to_string()),
            ("http://a-node", cluster.url(1).to_owned()),
            ("the-admin-key", ADMIN_KEY.to_owned()),
        ];
        let commands = Transcript::of_document(&read("three-nodes.md"));
        failures.extend(commands.run(scenario.dir(), &here));
        assert!(failures.is_empty(), "\n{}", failures.join("\n"));
        cluster.agree().await;
    }
}
