//! A cluster of child processes on loopback, and the faults done to it.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::http::{Http, Reply};
use crate::launch::{ADMIN_KEY, CLUSTER_SECRET, Launch};
use crate::location::{Location, free_port};
use crate::process::{self, Process};
use crate::relay::Relay;
use crate::scenario::Scenario;
use crate::status::{Digest, Status};
use crate::wait::{self, holds};

/// Timeout of a probe of one node.
const PROBE: Duration = Duration::from_secs(2);
/// Maximum time of a graceful stop.
const STOP: Duration = Duration::from_secs(15);

/// Maximum time until every node of a new cluster is ready.
const READY: Duration = Duration::from_secs(30);

/// One node of a cluster.
pub struct Node {
    id: u64,
    url: String,
    peer: String,
    data: PathBuf,
    process: Process,
}

/// The cluster. Dropping it kills every node.
pub struct Cluster {
    /// A client that follows nothing by itself.
    pub http: Http,
    nodes: Vec<Node>,
    dir: PathBuf,
    flags: Vec<String>,
    env: Vec<(String, String)>,
    relay: Option<Relay>,
    host_names: bool,
}

/// The output of a command of the binary.
#[derive(Debug)]
pub struct CliOutput {
    /// True if it exited with 0.
    pub success: bool,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

impl Launch {
    /// Starts it and waits until all nodes are ready and agree on a leader.
    ///
    /// # Panics
    /// When they do not.
    pub async fn start(self, scenario: &Scenario) -> Cluster {
        let mut cluster = Cluster::launch(&self, scenario.dir().join("cluster"));
        cluster.ready().await;
        cluster
    }
}

impl Cluster {
    /// Starts the processes and waits for nothing.
    ///
    /// # Panics
    /// When the directory cannot be made.
    pub fn launch(launch: &Launch, dir: PathBuf) -> Self {
        let places = (1..=launch.nodes)
            .map(|id| Location::on_loopback(id, dir.join(format!("node-{id}"))))
            .collect();
        Cluster::launch_at(launch, dir, places)
    }

    /// The same, with a node at each of these places; logs go to the directory.
    ///
    /// # Panics
    /// When the directory cannot be made.
    pub fn launch_at(launch: &Launch, dir: PathBuf, places: Vec<Location>) -> Self {
        let mut cluster = Cluster::prepare_at(launch, dir, places);
        cluster.nodes.iter_mut().for_each(|node| node.process.start());
        cluster
    }

    /// The same, without starting a node.
    ///
    /// # Panics
    /// When the directory cannot be made.
    pub fn prepare_at(launch: &Launch, dir: PathBuf, places: Vec<Location>) -> Self {
        std::fs::create_dir_all(&dir).expect("the cluster's directory can be made");
        let mut flags = launch.flags.clone();
        flags.extend(["--admin-key".to_owned(), ADMIN_KEY.to_owned()]);
        let (http, nodes, env) = (Http::default(), Vec::new(), launch.env.clone());
        let mut cluster = Cluster {
            host_names: launch.host_names,
            http,
            nodes,
            dir,
            flags,
            env,
            relay: launch.relay.clone(),
        };
        let peers: Vec<String> = if launch.nodes == 1 {
            Vec::new()
        } else {
            places.iter().map(|place| cluster.advertised(place)).collect()
        };
        for place in places {
            cluster.put_node(place, &peers, CLUSTER_SECRET);
        }
        if let Some(ca) = &launch.ca {
            cluster.use_tls(ca);
        }
        for node in &mut cluster.nodes {
            if !launch.binaries.is_empty() {
                node.process.take_turns(&launch.binaries);
            }
        }
        cluster
    }

    /// Returns the address at which the other nodes reach a node.
    fn advertised(&self, place: &Location) -> String {
        match &self.relay {
            Some(relay) => relay.address(place.id, place.peer_port).to_string(),
            None if self.host_names => format!("{}.test:{}", place.host, place.peer_port),
            None => format!("{}:{}", place.host, place.peer_port),
        }
    }

    fn put_node(&mut self, mut place: Location, join: &[String], secret: &str) {
        place.env.extend(self.env.clone());
        let (host, port, peer_port) = (&place.host, place.port, place.peer_port);
        let mut args = vec!["start".to_owned()];
        let mut flag = |name: &str, value: String| args.extend([name.to_owned(), value]);
        flag("--node-id", place.id.to_string());
        flag("--data", place.data.display().to_string());
        flag("--listen", format!("{host}:{port}"));
        flag("--peer-listen", format!("{host}:{peer_port}"));
        if self.relay.is_some() || self.host_names {
            flag("--peer-advertise", self.advertised(&place));
        }
        if !join.is_empty() {
            flag("--cluster-secret", secret.to_owned());
            flag("--join", join.join(","));
        }
        let has = |name: &str| self.flags.iter().any(|flag| flag.starts_with(name));
        if (!host.starts_with("127.") || has("--trusted-proxies")) && !has("--create-buckets") {
            flag("--create-buckets", "open".to_owned());
        }
        args.extend(self.flags.iter().map(|flag| flag.replace("{node}", &place.id.to_string())));
        let log = self.dir.join(format!("node-{}.log", place.id));
        self.nodes.push(Node {
            id: place.id,
            url: format!("http://{host}:{port}"),
            peer: self.advertised(&place),
            process: Process::new(&place, args, log),
            data: place.data,
        });
    }

    /// Starts one more node that asks those there to let it join, with this secret.
    pub fn add_node(&mut self, id: u64, secret: &str) {
        let place = Location::on_loopback(id, self.dir.join(format!("node-{id}")));
        self.add_node_at(place, secret);
    }

    /// The same, with another binary.
    pub fn add_node_with(&mut self, id: u64, binary: &Path) {
        let place = Location::on_loopback(id, self.dir.join(format!("node-{id}")));
        self.place_node(place, CLUSTER_SECRET);
        self.process(id).run_binary(binary);
        self.process(id).start();
    }

    /// The same, at a place.
    pub fn add_node_at(&mut self, place: Location, secret: &str) {
        let id = place.id;
        self.place_node(place, secret);
        self.process(id).start();
    }

    fn place_node(&mut self, place: Location, secret: &str) {
        let mut join: Vec<String> = self.nodes.iter().map(|node| node.peer.clone()).collect();
        join.push(self.advertised(&place));
        self.put_node(place, &join, secret);
    }

    /// Gives some stopped nodes new ports, from their next start on. Each of them knows those of the others.
    pub fn move_nodes(&mut self, ids: &[u64]) {
        for id in ids {
            let node = self.node_mut(*id);
            let (port, peer_port) = (free_port(), free_port());
            let host = "127.0.0.1";
            (node.url, node.peer) =
                (format!("http://{host}:{port}"), format!("{host}:{peer_port}"));
            node.process.set_flag("--listen", &format!("{host}:{port}"));
            node.process.set_flag("--peer-listen", &format!("{host}:{peer_port}"));
        }
        let join: Vec<_> = self.nodes.iter().map(|node| node.peer.clone()).collect();
        for id in ids {
            self.process(*id).set_flag("--join", &join.join(","));
        }
    }

    /// Has tests call the nodes by `https`, and trust the CA in this file.
    pub fn use_tls(&mut self, ca: &Path) {
        self.http = Http::trusting(ca);
        for node in &mut self.nodes {
            node.url = node.url.replace("http://", "https://");
        }
    }

    /// Forgets a node: kills it and deletes its data, as if its machine were gone.
    ///
    /// # Panics
    /// When there is no such node.
    pub fn destroy(&mut self, id: u64) {
        let index = self.nodes.iter().position(|node| node.id == id).expect("the node exists");
        let mut node = self.nodes.remove(index);
        if node.process.is_running() {
            node.process.signal(Signal::SIGKILL);
        }
        node.process.reap();
        // A node that was never let in may have made no directory.
        let _ = std::fs::remove_dir_all(&node.data);
    }

    /// Kills a node and deletes its data, as if its disk were new; its place and flags stay.
    ///
    /// # Panics
    /// When the data cannot be deleted.
    pub fn wipe(&mut self, id: u64) {
        if self.process(id).is_running() {
            self.kill(id);
        }
        std::fs::remove_dir_all(&self.node(id).data).expect("the node's data can be deleted");
    }

    /// Replaces a voter by a new node at the same address, which asks for its vote.
    pub fn supersede(&mut self, old: u64, new: u64) {
        self.wipe(old);
        let node = self.node_mut(old);
        node.id = new;
        node.process.set_flag("--node-id", &new.to_string());
        node.process.set_switch("--voter", true);
        node.process.start();
    }

    fn node(&self, id: u64) -> &Node {
        let node = self.nodes.iter().find(|node| node.id == id);
        node.unwrap_or_else(|| panic!("no node {id}"))
    }

    fn node_mut(&mut self, id: u64) -> &mut Node {
        let node = self.nodes.iter_mut().find(|node| node.id == id);
        node.unwrap_or_else(|| panic!("no node {id}"))
    }

    /// All node ids.
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// All node ids but one.
    pub fn others(&self, id: u64) -> Vec<u64> {
        self.ids().into_iter().filter(|other| *other != id).collect()
    }

    /// The client URL of a node.
    pub fn url(&self, id: u64) -> &str {
        &self.node(id).url
    }

    /// The address at which a node serves its peers.
    pub fn peer(&self, id: u64) -> &str {
        &self.node(id).peer
    }

    /// A node's data directory.
    pub fn data(&self, id: u64) -> &Path {
        &self.node(id).data
    }

    /// A node's log.
    pub fn log(&self, id: u64) -> &Path {
        self.node(id).process.log()
    }

    /// The last lines of a node's log.
    pub fn log_tail(&self, id: u64) -> String {
        self.node(id).process.log_tail()
    }

    /// A path on a node.
    pub fn at(&self, id: u64, path: &str) -> String {
        format!("{}{path}", self.node(id).url)
    }

    /// The client URLs of some nodes.
    pub fn urls(&self, ids: &[u64]) -> Vec<String> {
        ids.iter().map(|id| self.node(*id).url.clone()).collect()
    }

    /// The process ids of all nodes.
    ///
    /// # Panics
    /// When one does not run.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.pid()).collect()
    }

    /// A node's process.
    pub fn process(&mut self, id: u64) -> &mut Process {
        &mut self.node_mut(id).process
    }

    // Status of the nodes.

    /// The status of the cluster, by one node.
    pub async fn try_status(&self, id: u64) -> Result<Status, String> {
        self.try_json(id, "/-/cluster").await
    }

    /// The status of the cluster, by one node.
    ///
    /// # Panics
    /// If the node does not answer.
    pub async fn status(&self, id: u64) -> Status {
        let status = self.try_status(id).await;
        status.unwrap_or_else(|reason| panic!("status of node {id}: {reason}"))
    }

    /// A node's digest of its own state.
    pub async fn try_digest(&self, id: u64) -> Result<Digest, String> {
        self.try_json(id, &format!("/-/digest?access_token={ADMIN_KEY}")).await
    }

    /// The value of a series of a node's metrics, if it has that series.
    pub async fn metric(&self, id: u64, series: &str) -> Option<u64> {
        let text = self.http.get(self.at(id, "/metrics")).expect(200).await.text();
        text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
    }

    async fn try_json<T: serde::de::DeserializeOwned>(
        &self,
        id: u64,
        path: &str,
    ) -> Result<T, String> {
        let reply = self.http.get(self.at(id, path)).timeout(PROBE).send().await;
        let reply = reply.map_err(|failure| failure.reason)?;
        holds(reply.status == 200, || format!("node {id}: {path}: {reply}"))?;
        serde_json::from_slice(&reply.body).map_err(|e| format!("node {id}: {path}: {e}: {reply}"))
    }

    /// Returns `Ok` if a node answers `/readyz` with 200.
    pub async fn try_node_ready(&self, id: u64) -> Result<(), String> {
        let reply = self.http.get(self.at(id, "/readyz")).timeout(PROBE).send().await;
        let reply = reply.map_err(|failure| failure.reason)?;
        holds(reply.status == 200, || format!("node {id} is not ready: {reply}"))
    }

    /// The leader, if all running nodes name the same one, which runs and agrees.
    pub async fn try_leader(&mut self) -> Result<u64, String> {
        let mut leader = None;
        let running = self.running();
        for &id in &running {
            let status = self.try_status(id).await?;
            let named = status.leader.ok_or_else(|| format!("node {id} knows no leader"))?;
            let same = leader.is_none_or(|leader| leader == named);
            holds(same, || format!("node {id} names {named}, another {leader:?}"))?;
            let honest = (status.state == "leader") == (named == id);
            holds(honest, || format!("node {id} is {} and names {named}", status.state))?;
            // The others name a killed leader until they elect the next one.
            holds(running.contains(&named), || format!("node {named} leads, but does not run"))?;
            leader = Some(named);
        }
        leader.ok_or_else(|| "no node runs".to_owned())
    }

    /// Waits until all nodes that run agree on a leader that runs.
    pub async fn leader(&mut self) -> u64 {
        wait::until("one leader", Duration::from_secs(15), async || self.try_leader().await).await
    }

    /// The nodes that run and do not lead.
    pub async fn followers(&mut self) -> Vec<u64> {
        let leader = self.leader().await;
        self.running().into_iter().filter(|id| *id != leader).collect()
    }

    /// The nodes whose processes run.
    pub fn running(&mut self) -> Vec<u64> {
        let running = self.nodes.iter_mut().filter_map(|node| {
            let id = node.id;
            node.process.is_running().then_some(id)
        });
        running.collect()
    }

    /// Waits until every node runs, is ready and agrees on the leader.
    pub async fn try_ready(&mut self, limit: Duration) -> Result<(), String> {
        wait::try_until(limit, async || {
            for node in &mut self.nodes {
                holds(node.process.is_running(), || format!("node {} has exited", node.id))?;
            }
            for id in self.ids() {
                self.try_node_ready(id).await?;
            }
            self.try_leader().await.map(drop)
        })
        .await
    }

    /// Waits until every node runs, is ready and agrees on the leader.
    ///
    /// # Panics
    /// When that takes longer than half a minute.
    pub async fn ready(&mut self) {
        let ready = self.try_ready(READY).await;
        ready.unwrap_or_else(|reason| panic!("the cluster is not ready: {reason}"));
    }

    /// Waits until a node has logged a text.
    pub async fn until_logged(&self, id: u64, text: &str) {
        wait::until(&format!("node {id} to log {text:?}"), READY, async || {
            let log = std::fs::read_to_string(self.log(id)).map_err(|error| error.to_string())?;
            holds(log.contains(text), || self.log_tail(id))
        })
        .await;
    }

    /// Waits until all nodes stand at the same applied index, and compares their digests there.
    ///
    /// # Panics
    /// When they differ, or never meet.
    pub async fn agree(&self) -> Digest {
        let limit = Duration::from_secs(30);
        wait::until("all nodes at one applied index", limit, async || {
            let mut first: Option<Digest> = None;
            for id in self.ids() {
                let digest = self.try_digest(id).await?;
                let Some(first) = &first else {
                    first = Some(digest);
                    continue;
                };
                let (a, b) = (first.applied_index, digest.applied_index);
                holds(a == b, || format!("node {id} is at {b}, another at {a}"))?;
                assert_eq!(*first, digest, "node {id} differs at the same applied index");
            }
            first.ok_or_else(|| "no nodes".to_owned())
        })
        .await
    }

    // Faults and their undoing.

    /// `kill -9`.
    pub fn kill(&mut self, id: u64) {
        self.kill_all(&[id]);
    }

    /// `kill -9` of several at once.
    pub fn kill_all(&mut self, ids: &[u64]) {
        for id in ids {
            self.process(*id).signal(Signal::SIGKILL);
        }
        for id in ids {
            self.process(*id).reap();
        }
    }

    /// Freezes a node.
    pub fn pause(&mut self, id: u64) {
        self.process(id).freeze();
    }

    /// Lets a frozen node go on.
    pub fn resume(&mut self, id: u64) {
        self.process(id).signal(Signal::SIGCONT);
    }

    /// Starts a node again, on its data and ports.
    pub fn restart(&mut self, id: u64) {
        self.process(id).start();
    }

    /// SIGTERM, and its exit.
    pub async fn stop(&mut self, id: u64) -> ExitStatus {
        self.process(id).signal(Signal::SIGTERM);
        self.process(id).exited(STOP).await
    }

    // Buckets, scripts and admin calls.

    /// Creates a bucket; `policy` is a form such as `secret_key=s&read_key=r`.
    ///
    /// # Panics
    /// When it is not created.
    pub async fn create_bucket(&self, id: u64, name: &str, policy: &str) {
        let form = format!("id={name}&{policy}");
        let call = self.http.post(self.at(id, "/"), form.trim_end_matches('&'));
        let reply = call.header("content-type", "application/x-www-form-urlencoded").expect(201);
        assert_eq!(reply.await.text(), name);
    }

    /// Uploads a script to a bucket.
    ///
    /// # Panics
    /// When it is refused.
    pub async fn put_script(&self, id: u64, bucket: &str, name: &str, source: &str) {
        self.put_script_as(id, bucket, name, source, None).await;
    }

    /// Uploads a script to a bucket with its secret key.
    ///
    /// # Panics
    /// When it is refused.
    pub async fn put_script_as(
        &self,
        id: u64,
        bucket: &str,
        name: &str,
        source: &str,
        secret: Option<&str>,
    ) {
        let call = self.http.put(self.at(id, &format!("/{bucket}/scripts/{name}")), source);
        let call = call.header("content-type", "text/plain");
        let call = if let Some(secret) = secret { call.bearer(secret) } else { call };
        let reply = call.send().await.unwrap_or_else(|failure| panic!("{}", failure.reason));
        assert!(matches!(reply.status, 200 | 201), "uploading `{name}`: {reply}");
    }

    /// Calls an admin path on a node with the admin key.
    ///
    /// # Panics
    /// When it does not succeed.
    pub async fn admin(&self, method: &str, id: u64, path: &str, body: &str) -> Reply {
        let call = self.http.call(method, self.at(id, path)).body(body).bearer(ADMIN_KEY);
        let call = call.header("content-type", "application/json");
        let reply = call.timeout(Duration::from_secs(60)).send().await;
        let reply = reply.unwrap_or_else(|failure| panic!("{}", failure.reason));
        assert!(reply.status < 300, "{method} {path}: {reply}");
        reply
    }

    /// Runs a client command of the binary against a node, with the admin key.
    ///
    /// # Panics
    /// When the binary cannot be run.
    pub fn cli(&self, id: u64, args: &[&str]) -> CliOutput {
        CliOutput::of(self.command(id).args(args))
    }

    /// Prepares a client command against a node, with the admin key.
    pub fn command(&self, id: u64) -> Command {
        let mut command = process::command();
        command.envs(self.env.clone()).env("XDG_STATE_HOME", &self.dir);
        command.env("KVDB_URL", self.url(id)).env("KVDB_ADMIN_KEY", ADMIN_KEY);
        command
    }
}

impl CliOutput {
    /// Runs a command to its end.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn of(command: &mut Command) -> Self {
        let output = command.output().expect("the binary can be run");
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let (stdout, stderr) = (text(output.stdout), text(output.stderr));
        CliOutput { success: output.status.success(), stdout, stderr }
    }
}
