//! The tools for one-off questions: each gives the right answer, or says that it may be wrong.

mod answers;
mod lists;
mod traps;

use std::process::Command;

use cluster_tests::cli::Cli;
use cluster_tests::cluster::{CliOutput, Cluster};
use cluster_tests::http::Reply;
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;

const KEY: &str = "secret-key";

/// A cluster with the strict bucket `shop`, in which a new finding must still be no error.
struct Shop {
    cluster: Cluster,
    scenario: Scenario,
}

impl Shop {
    async fn start(name: &'static str, nodes: u64) -> Self {
        let scenario = Scenario::begin(name);
        let shop = Shop { cluster: Launch::of(nodes).start(&scenario).await, scenario };
        shop.ok(&format!("bucket create --id shop --private --strict --secret-key {KEY}"));
        shop
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.scenario.dir().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// Runs Lua code as one transaction.
    async fn execute(&self, code: &str) {
        self.cluster.put_script_as(1, "shop", "once", code, Some(KEY)).await;
        self.send("POST", "/shop/scripts/once", "", 200).await;
    }

    fn try_script(&self, code: &str) -> CliOutput {
        self.write("try.lua", code);
        self.ok("script try shop try.lua")
    }

    async fn send(&self, method: &str, path: &str, body: &str, status: u16) -> Reply {
        let call = self.cluster.http.call(method, self.cluster.at(1, path));
        call.body(body).bearer(KEY).follow().expect(status).await
    }
}

impl Cli for Shop {
    fn kvdb(&self, line: &str) -> Command {
        let mut command = self.cluster.kvdb(line);
        command.current_dir(self.scenario.dir()).env("KVDB_KEY", KEY);
        command
    }
}
