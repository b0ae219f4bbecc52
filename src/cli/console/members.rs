//! Tracks the nodes that the console can reach, so that it outlives those that the user named.

use std::time::Duration;

use futures::future::join_all;
use kvdb_engine::api::Status;
use parking_lot::Mutex;

use crate::cli::client::Client;

const INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIME: Duration = Duration::from_secs(2);

pub(super) struct Members {
    /// Has the URLs that the user named.
    pub(super) client: Client,
    known: Mutex<Known>,
}

#[derive(Clone, Default)]
struct Known {
    cluster_id: String,
    /// The named URLs that responded to the last probe.
    responsive: Vec<String>,
    /// The ID and URL of each member that responded to it.
    members: Vec<(u64, String)>,
    /// The URLs of all members, as last reported.
    advertised: Vec<String>,
}

impl Members {
    pub(super) fn new(client: Client) -> Self {
        Members { client, known: Mutex::default() }
    }

    /// The URLs to try, in order. A named one comes last if it is silent, or if a proxy blocks the probe.
    pub(super) fn urls(&self) -> Vec<String> {
        let known = self.known.lock();
        let members = known.members.iter().map(|(_, url)| url);
        let mut urls = Vec::new();
        for url in known.responsive.iter().chain(members).chain(self.client.urls()) {
            if !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        urls
    }

    pub(super) fn url_of(&self, id: u64) -> Option<String> {
        self.known
            .lock()
            .members
            .iter()
            .find(|(member_id, _)| *member_id == id)
            .map(|(_, url)| url.clone())
    }

    pub(super) async fn follow(&self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.discover().await;
        }
    }

    /// Probes all nodes. An advertised URL may mean another server from here, so it gets requests, and their keys, only
    /// while it responds as a member of this cluster, and never without TLS if the user asked for TLS.
    pub(super) async fn discover(&self) {
        let mut known = self.known.lock().clone();
        let named = self.probe(self.client.urls()).await;
        if let Some((_, status)) = named.first() {
            known.cluster_id.clone_from(&status.cluster_id);
            known.advertised = self.advertised(status);
        }
        let mut members = self.probe(&known.advertised).await;
        members.retain(|(_, status)| status.cluster_id == known.cluster_id);
        if let (None, Some((_, status))) = (named.first(), members.first()) {
            known.advertised = self.advertised(status);
        }
        // Behind a proxy or a tunnel, a URL identifies a node only if there is no other.
        let alone = named.iter().filter(|(_, status)| status.members.len() == 1);
        known.members = members
            .iter()
            .chain(alone)
            .map(|(url, status)| (status.node_id, url.clone()))
            .collect();
        known.responsive = named.into_iter().map(|(url, _)| url).collect();
        *self.known.lock() = known;
    }

    fn advertised(&self, status: &Status) -> Vec<String> {
        let is_tls = |url: &String| url.starts_with("https:");
        let needs_tls = self.client.urls().iter().any(is_tls);
        status
            .members
            .iter()
            .map(|member| member.url.clone())
            .filter(|url| is_tls(url) || !needs_tls)
            .collect()
    }

    /// Returns the status of each URL that responds in time.
    async fn probe(&self, urls: &[String]) -> Vec<(String, Status)> {
        let probes = urls.iter().map(async |url| {
            let status = tokio::time::timeout(PROBE_TIME, self.client.at(url).status()).await;
            Some((url.clone(), status.ok()?.ok()?))
        });
        join_all(probes).await.into_iter().flatten().collect()
    }
}
