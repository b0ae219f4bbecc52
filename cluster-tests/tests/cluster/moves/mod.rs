//! Moves of a bucket between two clusters, and restores in place. `jepsen run --knobs moves` runs the fault campaign during moves.

mod contents;
mod copies;
mod forwarding;
mod gate;
mod in_place;
mod interruptions;
mod load;
mod mistakes;
mod printed;
mod script_tokens;
mod strict;
mod transparency;
mod unfinished;

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster_tests::cli::Cli;
use cluster_tests::cluster::{CliOutput, Cluster};
use cluster_tests::http::{Call, Reply};
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::receiver::Receiver;
use cluster_tests::scenario::Scenario;
use cluster_tests::tls::Certificates;
use cluster_tests::wait::{self, holds};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::shop::revision;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster, and the node that a test uses: a follower, if there is one.
pub(crate) struct Side {
    pub(crate) cluster: Cluster,
    node: u64,
    /// If set, commands use this URL instead of those of the nodes.
    gate_url: Option<String>,
}

impl Side {
    async fn start(scenario: &Scenario, name: &str, launch: Launch) -> Self {
        let launch = launch.flag("--trusted-proxies", "127.0.0.0/8");
        Side::of(Cluster::launch(&launch, scenario.dir().join(name))).await
    }

    pub(crate) async fn of(mut cluster: Cluster) -> Self {
        cluster.ready().await;
        Side {
            node: cluster.followers().await.first().copied().unwrap_or(1),
            cluster,
            gate_url: None,
        }
    }

    async fn with_shop(scenario: &Scenario, name: &str) -> Self {
        let side = Side::start(scenario, name, Launch::of(1)).await;
        side.create_shop();
        side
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
        self.gate_url.clone().unwrap_or_else(|| self.cluster.urls(&self.cluster.ids()).join(","))
    }

    /// Returns the file with the CA of one side of a [`tls_pair`].
    fn ca(&self) -> String {
        self.cluster.data(1).with_file_name("ca.pem").display().to_string()
    }

    async fn connect(&self) -> tokio::net::TcpStream {
        let address = self.cluster.url(self.node).trim_start_matches("http://");
        tokio::net::TcpStream::connect(address).await.unwrap()
    }

    async fn restart(&mut self) {
        self.cluster.kill(self.node);
        self.cluster.restart(self.node);
        self.cluster.ready().await;
    }

    async fn restart_with(&mut self, flag: &str, value: impl ToString) {
        self.cluster.process(self.node).set_flag(flag, &value.to_string());
        self.restart().await;
    }

    /// Leaves a single node half of its reserve, so that it accepts only deletions. Unlike a disk image, this needs no root.
    async fn fill_disk(&mut self) {
        let disk = nix::sys::statvfs::statvfs(self.cluster.data(1)).unwrap();
        let free = disk.blocks_available() * disk.fragment_size();
        self.restart_with("--disk-reserve-bytes", 2 * free).await;
        self.anonymous("POST /").expect(507).await;
    }

    /// Creates or updates a backup, and returns the command that restores `shop` from it.
    fn back_up(&self, scenario: &Scenario, store: &str) -> String {
        let dir = scenario.dir().display();
        self.ok(&format!("backup create {dir}/{store}"));
        format!("restore --from {dir}/{store} --scratch {dir} --bucket shop")
    }

    /// A request as the owner of `shop`.
    fn call(&self, line: &str) -> Call {
        self.anonymous(line).bearer("s")
    }

    fn anonymous(&self, line: &str) -> Call {
        let (method, path) = line.split_once(' ').unwrap();
        self.cluster.http.call(method, self.cluster.at(self.node, path))
    }

    fn spawn(&self, line: &str) -> Child {
        self.kvdb(line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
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

impl Cli for Side {
    fn kvdb(&self, line: &str) -> Command {
        let mut command = self.cluster.command(self.node);
        command
            .args(line.split(' '))
            .env("KVDB_URL", self.urls())
            .env("KVDB_KEY", "s")
            .env("KVDB_TO_ADMIN_KEY", ADMIN_KEY);
        command
    }
}

/// Starts two clusters of one node. The first has `shop`.
async fn plain_pair(scenario: &Scenario) -> (Side, Side) {
    tokio::join!(Side::with_shop(scenario, "old"), Side::start(scenario, "new", Launch::of(1)))
}

async fn forwarding_pair(scenario: &Scenario) -> (Side, Side) {
    let (old, new) = plain_pair(scenario).await;
    old.ok(&move_to(&new, "--forward"));
    (old, new)
}

/// Starts a pair in which each cluster has a CA of its own. Nodes and commands trust both.
async fn tls_pair(scenario: &Scenario) -> (Side, Side) {
    let [old, new] = ["old", "new"].map(|name| Certificates::create(scenario.dir().join(name)));
    old.trust(&[&old.path("ca.pem"), &new.path("ca.pem")]);
    let env = ["KVDB_CA", "SSL_CERT_FILE"].map(|name| (name.to_owned(), old.text("trusted.pem")));
    let start = |name, own| Side::start(scenario, name, Launch::of(1).tls(own).env(env.to_vec()));
    let sides = tokio::join!(start("old", &old), start("new", &new));
    sides.0.create_shop();
    sides
}

/// Waits for a command, and kills it if it does not end.
async fn finished(mut command: Child) -> CliOutput {
    let has_ended = async || command.try_wait().unwrap().ok_or_else(String::new);
    let status = wait::try_until(TIMEOUT, has_ended).await;
    command.kill().unwrap();
    let output = command.wait_with_output().unwrap();
    assert!(status.is_ok(), "the command does not end: {output:?}");
    let [stdout, stderr] =
        [output.stdout, output.stderr].map(|own| String::from_utf8(own).unwrap());
    CliOutput { success: output.status.success(), stdout, stderr }
}

fn in_place(restore: &str) -> String {
    format!("{restore} --in-place --yes")
}

/// Returns the secret key that an import or a restore has printed.
fn generated_key(output: &CliOutput) -> &str {
    output.stdout.split_whitespace().next_back().unwrap()
}

/// Begins a raw request of the owner of `shop`.
fn head(line: &str, host: &str) -> String {
    format!("{line} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nAuthorization: Bearer s\r\n")
}

/// Reads a number from the environment. The default is 1.
fn setting(name: &str) -> u64 {
    std::env::var(name).map_or(1, |text| text.parse().unwrap())
}

/// The command that moves `shop` to a cluster.
fn move_to(target: &Side, options: &str) -> String {
    format!("bucket move shop --yes --to {} {options}", target.urls()).trim().to_owned()
}

fn signal(child: &Child, signal: Signal) {
    kill(Pid::from_raw(child.id().try_into().unwrap()), signal).unwrap();
}
