//! Moves of a bucket between two clusters, and restores in place. `KNOBS=moves` runs the fault campaign during moves.

mod contents;
mod in_place;
mod interruptions;
mod load;
mod strict;

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster_tests::cluster::{CliOutput, Cluster};
use cluster_tests::http::{Call, Reply};
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::receiver::Receiver;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster, and the node that a test uses: a follower, if there is one.
pub(crate) struct Side {
    pub(crate) cluster: Cluster,
    node: u64,
}

impl Side {
    async fn start(scenario: &Scenario, name: &str, launch: Launch) -> Self {
        let launch = launch.flag("--trusted-proxies", "127.0.0.0/8");
        Side::of(Cluster::launch(&launch, scenario.dir().join(name))).await
    }

    pub(crate) async fn of(mut cluster: Cluster) -> Self {
        cluster.ready().await;
        Side { node: cluster.followers().await.first().copied().unwrap_or(1), cluster }
    }

    /// One node with `shop`, whose app sends a request that the receiver holds until it is released.
    async fn with_receiver(scenario: &Scenario, name: &str) -> (Self, Receiver) {
        let side =
            Side::start(scenario, name, Launch::of(1).flag("--outbound-allow", "127.0.0.1/32"))
                .await;
        let receiver = Receiver::start("127.0.0.1", |_| None).await;
        side.create_shop();
        let app = serde_json::json!({
            "config": {"main": "api", "endpoints": {"p": {"url": receiver.url}}},
            "scripts": {"api": {"source": "kvdb.incr('n') kvdb.send('p', {path = '/'})"}},
            "files": {},
        });
        side.call("PUT /-/buckets/shop/app").body(app.to_string()).expect(200).await;
        (side, receiver)
    }

    /// Starts a command, and returns while its step that closes the bucket waits for a send. So the test chooses that moment.
    async fn spawn_until_it_closes(&self, line: &str, receiver: &Receiver) -> Child {
        self.call("POST /~shop/").expect(200).await;
        wait::until("a send", TIMEOUT, async || {
            holds(!receiver.requests("/").is_empty(), String::new)
        })
        .await;
        let command = self.spawn(line);
        self.cluster.until_logged(1, "waiting for open sends").await;
        command
    }

    async fn until_state(&self, state: &str) {
        wait::until(state, TIMEOUT, async || holds(self.state().await == state, String::new)).await;
    }

    fn urls(&self) -> String {
        self.cluster.urls(&self.cluster.ids()).join(",")
    }

    /// A request as the owner of `shop`.
    fn call(&self, line: &str) -> Call {
        self.anonymous(line).bearer("s")
    }

    fn anonymous(&self, line: &str) -> Call {
        let (method, path) = line.split_once(' ').unwrap();
        self.cluster.http.call(method, self.cluster.at(self.node, path))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.cluster.command(self.node);
        command
            .args(line.split(' '))
            .env("KVDB_URL", self.urls())
            .env("KVDB_KEY", "s")
            .env("KVDB_TO_ADMIN_KEY", ADMIN_KEY);
        command
    }

    fn spawn(&self, line: &str) -> Child {
        self.command(line).stderr(Stdio::piped()).spawn().unwrap()
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> CliOutput {
        let output = CliOutput::of(&mut self.command(line));
        assert!(output.success, "{line}: {output:?}");
        output
    }

    #[track_caller]
    fn fails(&self, line: &str, why: &str) {
        let output = CliOutput::of(&mut self.command(line));
        assert!(!output.success && output.stderr.contains(why), "{line}: {output:?}");
    }

    fn create_shop(&self) {
        self.ok(
            "bucket create --id shop --secret-key s --write-key w --read-key r --signing-key g",
        );
    }

    /// The state of `shop`, as the list of buckets shows it; empty if there is none.
    async fn state(&self) -> String {
        let list = self
            .anonymous("GET /-/buckets?prefix=shop")
            .bearer(ADMIN_KEY)
            .must(TIMEOUT)
            .await
            .text();
        list.trim()
            .split_once("state=")
            .map_or(if list.is_empty() { "" } else { "serving" }, |(_, state)| state)
            .to_owned()
    }

    async fn until(&self, line: &str, text: &str) -> Reply {
        wait::until(text, TIMEOUT, async || {
            let reply = self.call(line).send().await.map_err(|failure| failure.reason)?;
            holds(reply.text().contains(text), || reply.to_string()).map(|()| reply)
        })
        .await
    }

    /// Stores values that cannot be compressed.
    async fn fill(&self, mebibytes: usize) {
        let mut value = vec![0; 256 << 10];
        for number in 0..4 * mebibytes {
            fastrand::fill(&mut value);
            self.call(&format!("PUT /shop/bulk:{number}")).body(value.clone()).must(TIMEOUT).await;
        }
    }
}

/// The command that moves `shop` to a cluster.
fn move_to(target: &Side, options: &str) -> String {
    format!("bucket move shop --yes --to {} {options}", target.urls()).trim().to_owned()
}

fn signal(child: &Child, signal: Signal) {
    kill(Pid::from_raw(child.id().try_into().unwrap()), signal).unwrap();
}

fn revision(reply: &Reply) -> u64 {
    reply.header("x-kvdb-revision").unwrap().parse().unwrap()
}
