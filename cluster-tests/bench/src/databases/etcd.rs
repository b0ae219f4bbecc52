//! etcd: three members with its defaults, except for a larger quota, so that a million keys fit in.

use std::path::{Path, PathBuf};

use cluster_tests::http::{Http, Reply};
use cluster_tests::location::free_port;
use cluster_tests::relay::Relay;
use cluster_tests::wait::holds;
use serde_json::Value;
use tokio::runtime::Handle;

use super::cluster::{DatabaseCluster, READY};
use super::dataset::{Dataset, in_batches};
use super::wait::wait_for;
use crate::clients::etcd_gateway;
use crate::clients::etcd_grpc::EtcdChannel;
use crate::clients::etcd_messages::{TxnRequest, put};
use crate::clients::failover_writer::ATTEMPT_MAX;
use crate::processes::{Process, require_program};

/// Maximum size of a member's data: the largest that etcd recommends; the default is 2 GiB.
const QUOTA_BYTES: u64 = 8 << 30;
/// Maximum number of PUTs in a transaction: etcd's own limit.
const OPERATIONS_MAX: u64 = 128;
/// Number of channels while keys are written.
const CHANNELS: usize = 4;

/// The cluster.
pub struct EtcdCluster {
    members: Vec<Process>,
    urls: Vec<String>,
    runtime: Handle,
    http: Http,
}

struct PeerUrls {
    listen: String,
    advertise: String,
}

impl EtcdCluster {
    /// Starts three members and waits until they accept writes. With a relay, they reach each other through it.
    pub fn start(runtime: &Handle, dir: &Path, relay: Option<&Relay>) -> Result<Self, String> {
        let program = require_program("etcd")?;
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let urls: Vec<String> = (0..3).map(|_| url(free_port())).collect();
        let peer_urls = |id: u64| {
            let port = free_port();
            let advertised = relay.map_or(port, |relay| relay.address(id, port).port());
            PeerUrls { listen: url(port), advertise: url(advertised) }
        };
        let peers: Vec<PeerUrls> = (1..=3).map(peer_urls).collect();
        let named = peers.iter().enumerate().map(|(n, peer)| format!("n{n}={}", peer.advertise));
        let cluster = named.collect::<Vec<_>>().join(",");
        let mut members = Vec::new();
        for (number, (url, peer)) in urls.iter().zip(&peers).enumerate() {
            let args = arguments(number, url, peer, &cluster, dir);
            members.push(Process::start(&program, args, dir.join(format!("n{number}.log")))?);
        }
        let (runtime, http) = (runtime.clone(), Http::default());
        let mut etcd = EtcdCluster { members, urls, runtime, http };
        etcd.start_and_wait()?;
        Ok(etcd)
    }

    fn post(&self, url: &str, path: &str, body: &str) -> Result<Reply, String> {
        let call = self.http.post(format!("{url}{path}"), body);
        let reply = self.runtime.block_on(call.timeout(ATTEMPT_MAX).send());
        let reply = reply.map_err(|failure| failure.reason)?;
        holds(reply.status == 200, || format!("{path}: {reply}"))?;
        Ok(reply)
    }

    /// Returns the index of the leader, if all running members agree on it.
    fn try_leader(&mut self) -> Result<usize, String> {
        let mut leader = None;
        let mut ids = Vec::new();
        for place in 0..self.urls.len() {
            if !self.members.get_mut(place).is_some_and(Process::is_running) {
                continue;
            }
            let url = self.urls.get(place).cloned().unwrap_or_default();
            let status = self.post(&url, "/v3/maintenance/status", "{}")?;
            let status: Value = serde_json::from_slice(&status.body).map_err(|e| e.to_string())?;
            let text = |pointer: &str| status.pointer(pointer)?.as_str().map(str::to_owned);
            let named = text("/leader").filter(|id| id != "0").ok_or("no leader yet")?;
            let same = leader.as_ref().is_none_or(|leader| *leader == named);
            holds(same, || "members name different leaders".to_owned())?;
            leader = Some(named);
            ids.push((place, text("/header/member_id")));
        }
        let found = ids.into_iter().find(|(_, id)| leader.is_some() && *id == leader);
        found.map(|(place, _)| place).ok_or_else(|| "the leader does not answer".to_owned())
    }
}

fn arguments(number: usize, url: &str, peer: &PeerUrls, cluster: &str, dir: &Path) -> Vec<String> {
    let data: PathBuf = dir.join(format!("n{number}"));
    let pairs = [
        ("--name", format!("n{number}")),
        ("--data-dir", data.display().to_string()),
        ("--listen-client-urls", url.to_owned()),
        ("--advertise-client-urls", url.to_owned()),
        ("--listen-peer-urls", peer.listen.clone()),
        ("--initial-advertise-peer-urls", peer.advertise.clone()),
        ("--initial-cluster", cluster.to_owned()),
        ("--initial-cluster-state", "new".to_owned()),
        ("--logger", "zap".to_owned()),
        ("--log-level", "error".to_owned()),
        ("--quota-backend-bytes", QUOTA_BYTES.to_string()),
    ];
    pairs.into_iter().flat_map(|(name, value)| [name.to_owned(), value]).collect()
}

impl DatabaseCluster for EtcdCluster {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn urls(&self) -> Vec<String> {
        self.urls.clone()
    }

    fn pids(&self) -> Vec<u32> {
        self.members.iter().map(Process::pid).collect()
    }

    fn leader(&mut self) -> Result<usize, String> {
        wait_for("etcd's leader", READY, || self.try_leader())
    }

    fn write_once(&mut self) -> Result<(), String> {
        let body = etcd_gateway::put("once", "x");
        let mut last = "no member".to_owned();
        for url in &self.urls {
            match self.post(url, "/v3/kv/put", &body) {
                Ok(_) => return Ok(()),
                Err(reason) => last = reason,
            }
        }
        Err(last)
    }

    fn insert(&mut self, data: &Dataset) -> Result<(), String> {
        let url = self.leader_url()?.pop().unwrap_or_default();
        let data = data.clone();
        let keys = data.keys.clone();
        self.runtime.block_on(async move {
            let channels = (0..CHANNELS).map(|_| EtcdChannel::new(&url));
            let channels: Vec<EtcdChannel> = channels.collect::<Result<_, _>>()?;
            in_batches(&keys, OPERATIONS_MAX, move |part| {
                let part_number = usize::try_from(part.start / OPERATIONS_MAX).unwrap_or_default();
                let channel = channels.get(part_number % CHANNELS).cloned();
                let success = data.pairs(part).map(|(key, value)| put(&key, value)).collect();
                transact(channel, TxnRequest { compare: Vec::new(), success })
            })
            .await
        })
    }

    fn start(&mut self) -> Result<(), String> {
        self.members.iter_mut().try_for_each(Process::restart)
    }

    fn kill_all(&mut self) {
        self.members.iter().for_each(Process::kill);
        self.members.iter_mut().for_each(Process::reap);
    }
}

async fn transact(channel: Option<EtcdChannel>, request: TxnRequest) -> Result<(), String> {
    let mut channel = channel.ok_or("no channel")?;
    let answer = channel.transact(request).await?;
    if answer.succeeded { Ok(()) } else { Err("etcd: a load was refused".to_owned()) }
}
