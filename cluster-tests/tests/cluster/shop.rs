//! The cluster with one private bucket that most tests of features use.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use cluster_tests::cli::Cli;
use cluster_tests::cluster::Cluster;
use cluster_tests::http::{Call, Reply};
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{holds, until};
use serde_json::{Value, json};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster with the private bucket `shop`, whose secret key is `s`.
pub(crate) struct Shop {
    pub(crate) cluster: Cluster,
    /// The node that requests go to: a follower, if there is one.
    pub(crate) node: u64,
    pub(crate) scenario: Scenario,
}

impl Shop {
    pub(crate) async fn start(name: &'static str, launch: Launch) -> Self {
        let scenario = Scenario::begin(name);
        let mut cluster = launch.start(&scenario).await;
        let node = cluster.followers().await.first().copied().unwrap_or(1);
        cluster.create_bucket(node, "shop", "secret_key=s&write_key=w&read_key=r").await;
        Shop { cluster, node, scenario }
    }

    pub(crate) fn request(&self, line: &str) -> Call {
        let (method, path) = line.split_once(' ').unwrap();
        self.cluster.http.call(method, self.cluster.at(self.node, path))
    }

    pub(crate) fn push(&self, app: &Value) -> Call {
        self.request("PUT /-/buckets/shop/app").bearer("s").body(app.to_string())
    }

    /// Pushes private scripts, and a `main` with a POST route for each path.
    pub(crate) async fn push_jobs(
        &self,
        mut config: Value,
        scripts: &[(&str, &str)],
        routes: &[(&str, &str)],
    ) {
        let routes: String = routes
            .iter()
            .map(|(path, body)| format!("['POST /{path}'] = function() {body} end,\n"))
            .collect();
        let main = format!("kvdb.serve({{{routes}}})");
        let scripts: Value = scripts
            .iter()
            .copied()
            .chain([("api", &*main)])
            .map(|(name, source)| (name, json!({"source": source})))
            .collect();
        config["main"] = json!("api");
        self.push(&json!({"config": config, "scripts": scripts, "files": {}})).expect(200).await;
    }

    /// Waits until a path has a text in its response, and returns that.
    pub(crate) async fn shows(&self, path: &str, text: &str) -> String {
        until(&format!("{text} at {path}"), TIMEOUT, async || {
            let reply = self
                .request(&format!("GET {path}"))
                .bearer("s")
                .send()
                .await
                .map_err(|failure| failure.reason)?;
            holds(reply.status == 200 && reply.text().contains(text), || reply.to_string())
                .map(|()| reply.text())
        })
        .await
    }

    /// Creates a named token: of the cluster, or of the bucket.
    pub(crate) fn token(&self, name: &str, permissions: &str) -> String {
        let is_of_cluster = ["monitor", "backup", "operate"].contains(&permissions);
        let command = if is_of_cluster { "cluster token create" } else { "token create shop" };
        self.ok(&format!("{command} {permissions} --name {name} --ttl 1h")).stdout.trim().to_owned()
    }

    /// The lines of all nodes' logs that have a text.
    pub(crate) fn logged(&self, text: &str) -> Vec<String> {
        let read = |id| fs::read_to_string(self.cluster.log(id)).unwrap();
        let logs: String = self.cluster.ids().into_iter().map(read).collect();
        logs.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    }

    pub(crate) async fn revision(&self) -> u64 {
        revision(&self.request("GET /shop?policy").bearer("s").expect(200).await)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.scenario.dir().join(name)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), content).unwrap();
    }
}

impl Cli for Shop {
    fn kvdb(&self, line: &str) -> Command {
        let mut command = self.cluster.command(self.node);
        command.args(line.split(' ')).current_dir(self.scenario.dir());
        command.env("KVDB_KEY", "s").env("TMPDIR", self.scenario.dir());
        command
    }
}

pub(crate) fn revision(reply: &Reply) -> u64 {
    reply.header("x-kvdb-revision").unwrap().parse().unwrap()
}

pub(crate) fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut content = vec![0; bytes];
    fastrand::Rng::with_seed(seed).fill(&mut content);
    content
}
