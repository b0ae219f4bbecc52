//! A KVdb cluster: three nodes with the defaults of the binary.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use cluster_tests::cluster::Cluster;
use cluster_tests::http::{Http, Reply};
use cluster_tests::launch::Launch;
use cluster_tests::location::Location;
use cluster_tests::wait::{holds, try_until};
use tokio::runtime::Handle;

use super::cluster::{DatabaseCluster, READY, wait_until_idle};
use super::dataset::{Dataset, ValueKind, in_batches};
use super::wait::POLL;
use crate::clients::kvdb_http::{BANK, TRANSFER, VALUES, transaction};
use crate::processes::die_with_parent;
use crate::progress::print_progress;

/// Maximum time to retry one transaction while keys are written.
const LOAD_MAX: Duration = Duration::from_secs(60);
/// Maximum number of operations in a transaction.
const OPERATIONS_MAX: usize = 1000;
/// Maximum size of a transaction's body, with some margin below the limit of 1 MiB.
const BODY_BYTES: usize = 900 << 10;

/// The cluster.
pub struct KvdbCluster {
    /// The nodes.
    pub cluster: Cluster,
    runtime: Handle,
}

impl KvdbCluster {
    /// Starts three nodes, and creates the buckets and scripts that rows use.
    pub fn start(runtime: &Handle, dir: &Path, launch: &Launch) -> Result<Self, String> {
        let cluster = runtime.block_on(launched(launch, dir))?;
        let mut ours = KvdbCluster { cluster, runtime: runtime.clone() };
        let leader = ours.leader_id()?;
        ours.runtime.clone().block_on(async {
            for bucket in [VALUES, BANK] {
                ours.cluster.create_bucket(leader, bucket, "").await;
            }
            ours.cluster.put_script(leader, BANK, "transfer", TRANSFER).await;
        });
        Ok(ours)
    }

    /// Returns the node id of the leader.
    pub fn leader_id(&mut self) -> Result<u64, String> {
        let runtime = self.runtime.clone();
        let cluster = &mut self.cluster;
        runtime.block_on(try_until(READY, async || cluster.try_leader().await))
    }

    /// Waits until the nodes have finished the compactions that a large amount of new data causes, and reads their files, so
    /// that the kernel has them in memory. Both would slow down the writes that are measured next.
    pub fn settle(&self) -> Result<(), String> {
        wait_until_idle(self)?;
        print_progress("   reading the files of the nodes");
        for node in self.cluster.ids() {
            read_files(self.cluster.data(node)).map_err(|error| format!("node {node}: {error}"))?;
        }
        Ok(())
    }

    /// Stops all nodes, and starts them with a binary.
    pub fn restart_with(&mut self, binary: &Path) -> Result<(), String> {
        for id in self.cluster.ids() {
            self.runtime.block_on(self.cluster.stop(id));
            self.cluster.process(id).run_binary(binary);
        }
        self.start()?;
        self.runtime.block_on(self.cluster.try_ready(READY))
    }

    /// Stores a script.
    pub fn put_script(&mut self, bucket: &str, name: &str, source: &str) -> Result<(), String> {
        self.leader_id().map(|leader| {
            self.runtime.block_on(self.cluster.put_script(leader, bucket, name, source))
        })
    }

    /// Calls the HTTP interface of the leader.
    pub fn call(&mut self, method: &str, path: &str) -> Result<Reply, String> {
        let leader = self.leader_id()?;
        let call = self.cluster.http.call(method, self.cluster.at(leader, path));
        let reply = self.runtime.block_on(call.timeout(Duration::from_secs(60)).send());
        let reply = reply.map_err(|failure| failure.reason)?;
        holds(reply.status == 200, || format!("{method} {path}: {reply}"))?;
        Ok(reply)
    }

    /// Fetches a URL of a node.
    pub fn get(&self, url: &str, limit: Duration) -> Result<String, String> {
        let reply = self.runtime.block_on(self.cluster.http.get(url).timeout(limit).send());
        let reply = reply.map_err(|failure| failure.reason)?;
        holds(reply.status == 200, || format!("{url}: {reply}"))?;
        Ok(reply.text())
    }
}

/// Reads all files of a directory. A node may delete some meanwhile.
fn read_files(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let read = match path.is_dir() {
            true => read_files(&path),
            false => File::open(&path)
                .and_then(|mut file| io::copy(&mut file, &mut io::sink()).map(drop)),
        };
        match read {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Returns how many values of this size fit in a transaction.
fn operations_for(bytes: usize) -> usize {
    (BODY_BYTES / (bytes + 64)).clamp(1, OPERATIONS_MAX)
}

/// Places a node on loopback, with defaults in everything.
pub(crate) fn place(id: u64, dir: &Path) -> Location {
    let place = Location::on_loopback(id, dir.join(format!("node-{id}")));
    Location { prefix: die_with_parent(), ..place }
}

async fn launched(launch: &Launch, dir: &Path) -> Result<Cluster, String> {
    let places = (1..=launch.nodes).map(|id| place(id, dir)).collect();
    let mut cluster = Cluster::launch_at(launch, dir.to_owned(), places);
    let ready = cluster.try_ready(READY).await;
    ready.map(|()| cluster).map_err(|reason| format!("our cluster is not ready: {reason}"))
}

impl DatabaseCluster for KvdbCluster {
    fn name(&self) -> &'static str {
        "ours"
    }

    fn urls(&self) -> Vec<String> {
        self.cluster.urls(&self.cluster.ids())
    }

    fn pids(&self) -> Vec<u32> {
        self.cluster.pids()
    }

    fn leader(&mut self) -> Result<usize, String> {
        let leader = self.leader_id()?;
        let place = self.cluster.ids().iter().position(|id| *id == leader);
        place.ok_or_else(|| format!("node {leader} leads, and is none of ours"))
    }

    fn write_once(&mut self) -> Result<(), String> {
        let mut last = "no node".to_owned();
        for url in self.urls() {
            let call = self.cluster.http.put(format!("{url}/{VALUES}/once"), "x");
            match self
                .runtime
                .block_on(call.timeout(crate::clients::failover_writer::ATTEMPT_MAX).send())
            {
                Ok(reply) if reply.status == 200 => return Ok(()),
                Ok(reply) => last = reply.to_string(),
                Err(failure) => last = failure.reason,
            }
        }
        Err(last)
    }

    fn insert(&mut self, data: &Dataset) -> Result<(), String> {
        // The leader first, then the nodes that may become leader.
        let leader = self.leader_id()?;
        let nodes = [leader].into_iter().chain(self.cluster.others(leader));
        let running = self.cluster.running();
        let nodes = nodes.filter(|id| running.contains(id));
        let urls: Vec<String> =
            nodes.map(|id| self.cluster.at(id, &format!("/{}", data.bucket))).collect();
        let operations = match data.kind {
            ValueKind::Random(bytes) => operations_for(bytes),
            ValueKind::Balance => OPERATIONS_MAX,
        };
        let (http, data) = (self.cluster.http.clone(), data.clone());
        let keys = data.keys.clone();
        self.runtime.block_on(in_batches(&keys, operations as u64, move |part| {
            transact(http.clone(), urls.clone(), transaction(data.pairs(part)))
        }))
    }

    fn start(&mut self) -> Result<(), String> {
        let running = self.cluster.running();
        for id in self.cluster.ids() {
            if !running.contains(&id) {
                self.cluster.restart(id);
            }
        }
        Ok(())
    }

    fn kill_all(&mut self) {
        self.cluster.kill_all(&self.cluster.ids());
    }
}

/// Sends a transaction until a node confirms it. That is safe, because it only sets keys.
async fn transact(http: Http, urls: Vec<String>, body: String) -> Result<(), String> {
    let begun = Instant::now();
    let mut last = "no node".to_owned();
    for url in urls.iter().cycle() {
        let call = http.post(url, body.clone()).header("content-type", "application/json");
        match call.timeout(LOAD_MAX).send().await {
            Ok(reply) if reply.status == 200 => return Ok(()),
            Ok(reply) => {
                last = format!("a transaction: {} {}", reply.status, reply.text().trim_end())
            }
            Err(failure) => last = failure.reason,
        }
        if begun.elapsed() > LOAD_MAX {
            break;
        }
        tokio::time::sleep(POLL).await;
    }
    Err(last)
}
