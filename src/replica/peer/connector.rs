//! Requests to other nodes: over which connection, to which address, and signed as whom.
//!
//! A member's URL has its node id as the host, `https://node-3.kvdb/…`. The address is looked up when a connection is made,
//! so a member that has moved is found at once. With TLS, the member's certificate must have that name.
//!
//! When a CA is taken away, the connections end that were made until then: calls go over new ones at once
//! ([`node_host`]), streams are cut ([`Connector::ca_removed`]), and a connection without any is closed after [`IDLE_TIME`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_rows::error::{Error, Result};
use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, RequestBuilder};

use super::addresses::Addresses;
use super::identity::PeerIdentity;
use super::link::{Link, Tcp};
use super::member::NodeId;
use crate::platform::with_tcp_user_timeout;
use crate::tls::{self, Keys, node_host, node_id};

/// Time to open a connection. A call that fails after it was never sent.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a silent connection is probed; one that stays silent for twice as long is dead.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// Time for the reply to a probe that may wait behind megabytes of data on a thin link.
const BULK_PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which the kernel closes a connection whose data is not acknowledged. It detects a dead host without a probe.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(4);
/// The HTTP/2 window of a stream, which limits the bytes per round trip. A connection has twice as much.
pub(super) const WINDOW_BYTES: u32 = 16 << 20;
/// Time after which a connection without calls is closed; up to twice as long.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// Time for which a node is taken to speak TLS, or not to, while a cluster changes from one to the other.
const TLS_KNOWN_TIME: Duration = Duration::from_secs(1);

/// Makes requests in this node's name.
pub struct Connector {
    /// This node.
    pub identity: Arc<PeerIdentity>,
    /// The addresses of the members.
    pub addresses: Arc<Addresses>,
    pub(crate) link: Box<dyn Link>,
    /// This node's certificate, and the CAs that it trusts. Without them, it speaks no TLS.
    tls: Option<Arc<Keys>>,
    /// The addresses at which nodes were asked whether they speak TLS, with the answers.
    tls_known: Mutex<BTreeMap<String, (bool, Instant)>>,
}

impl Connector {
    /// A connector that signs as this node, and knows no other yet.
    pub fn new(identity: Arc<PeerIdentity>, tls: Option<Arc<Keys>>) -> Self {
        Connector {
            identity,
            addresses: Arc::default(),
            link: Box::new(Tcp),
            tls,
            tls_known: Mutex::default(),
        }
    }

    /// Makes a client with connections of its own: HTTP/2 without negotiation, and no proxy from the environment.
    pub fn client(&self) -> Result<Client> {
        self.build_client(usize::MAX, KEEP_ALIVE * 2)
    }

    /// Makes a client for large bodies. It is slow to notice a frozen peer.
    pub fn bulk_client(&self) -> Result<Client> {
        self.build_client(usize::MAX, BULK_PROBE_TIMEOUT)
    }

    /// Makes a client for [`Self::introduce`], with a connection for each request.
    pub(super) fn introducing_client(&self) -> Result<Client> {
        self.build_client(0, KEEP_ALIVE * 2)
    }

    fn build_client(&self, idle_max: usize, probe_timeout: Duration) -> Result<Client> {
        let tls = self.tls.as_ref().map_or_else(tls::without_tls, tls::peer_client)?;
        with_tcp_user_timeout(Client::builder(), UNACKNOWLEDGED_MAX)
            .tls_backend_preconfigured(tls)
            .http2_prior_knowledge()
            .http2_keep_alive_interval(KEEP_ALIVE)
            .http2_keep_alive_timeout(probe_timeout)
            .http2_initial_stream_window_size(WINDOW_BYTES)
            .http2_initial_connection_window_size(2 * WINDOW_BYTES)
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(IDLE_TIME)
            .pool_max_idle_per_host(idle_max)
            .redirect(reqwest::redirect::Policy::none())
            .dns_resolver(Names(Arc::clone(&self.addresses)))
            .no_proxy()
            .build()
            .map_err(|e| Error::Internal(format!("peer client: {e}")))
    }

    /// Begins a request to a member with this data directory.
    pub async fn post(
        &self,
        client: &Client,
        to: NodeId,
        instance: &str,
        path: &str,
    ) -> Result<RequestBuilder> {
        let cas_removed = self.tls.as_ref().map_or(0, |keys| keys.cas_removed());
        let (headers, host) = (
            self.identity.headers(to, instance)?,
            node_host(to, cas_removed + self.addresses.generation(to)),
        );
        let address = || self.addresses.peer_addr(to).unwrap_or_default();
        let scheme = self.scheme(&host, address).await;
        Ok(client.post(format!("{scheme}://{host}{path}")).headers(headers))
    }

    /// Begins a request to a node of which only the address is known. The two need only share the cluster secret.
    pub async fn introduce(
        &self,
        client: &Client,
        address: &str,
        path: &str,
    ) -> Result<RequestBuilder> {
        let scheme = self.scheme(tls::PEER_NAME, || address.to_owned()).await;
        let headers = self.identity.introduction()?;
        Ok(client.post(format!("{scheme}://{address}{path}")).headers(headers))
    }

    /// Waits until a CA of the members' certificates is taken away, from this call on. Streams end then.
    pub fn ca_removed(&self) -> impl Future<Output = ()> + Send + Sync + use<> {
        let removed = self.tls.as_ref().map(|keys| keys.next_ca_removed());
        async move {
            match removed {
                Some(removed) => removed.await,
                None => std::future::pending().await,
            }
        }
    }

    /// Returns the scheme by which a node is called.
    async fn scheme(&self, host: &str, address: impl FnOnce() -> String) -> &'static str {
        match &self.tls {
            None => "http",
            Some(keys) if keys.takes_plain() => self.find_scheme(keys, &address(), host).await,
            Some(_) => "https",
        }
    }

    /// Finds out whether a node speaks TLS, while this node may do without. Others use the last answer meanwhile.
    async fn find_scheme(&self, keys: &Arc<Keys>, address: &str, host: &str) -> &'static str {
        let name = |speaks_tls| if speaks_tls { "https" } else { "http" };
        let last = {
            let (mut known, now) = (self.tls_known.lock(), Instant::now());
            match known.get(address).copied() {
                Some((last, at)) if at.elapsed() < TLS_KNOWN_TIME => return name(last),
                last => {
                    known.insert(address.to_owned(), (last.is_none_or(|(last, _)| last), now));
                    last.map(|(last, _)| last)
                }
            }
        };
        let Ok(Ok(stream)) =
            tokio::time::timeout(CONNECT_TIMEOUT, self.addresses.connect(address)).await
        else {
            return name(last.unwrap_or(true));
        };
        let Ok(config) = tls::peer_client(keys) else { return "https" };
        let shaken = tokio::time::timeout(CONNECT_TIMEOUT, tls::connect(config, host, stream));
        let why = match shaken.await {
            Ok(Ok(_)) => None,
            Ok(Err(why)) => Some(why),
            Err(_) => Some("no response to the handshake".to_owned()),
        };
        self.tls_known.lock().insert(address.to_owned(), (why.is_none(), Instant::now()));
        match (&why, last) {
            (Some(why), None | Some(true)) => {
                tracing::warn!(peer = address, why, "speaks to a node without TLS");
            }
            (None, Some(false)) => {
                tracing::info!(peer = address, "speaks to a node with TLS")
            }
            _ => {}
        }
        name(why.is_none())
    }
}

/// Looks up hosts of members at their present addresses, and other names in the DNS.
struct Names(Arc<Addresses>);

impl Resolve for Names {
    fn resolve(&self, name: Name) -> Resolving {
        let addresses = Arc::clone(&self.0);
        Box::pin(async move {
            let found = match node_id(name.as_str()) {
                Some(id) => addresses.resolve(id).await?,
                None => addresses.names.resolve(name.as_str(), 0).await?,
            };
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}
