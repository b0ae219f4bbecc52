//! The sender and the receiver of a request between nodes, signed with the cluster secret.
//!
//! Each request names the cluster, the sender, the receiver and the receiver's data directory, under an
//! HMAC-SHA-256 of the cluster secret. The receiver compares all of it with what it is. So a stranger
//! cannot vote, and a message for another cluster, for a node that moved, or for a node whose disk was
//! replaced is refused instead of being taken as meant. It is not encryption: turn on TLS, or run
//! peers on a network that you trust.
//!
//! The fifth word is the sender's version ([`kvdb_rows::version`]). A node refuses peers below the floor or the cluster's version.
//!
//! **The secret is exchanged one node at a time.** A node that knows two secrets signs with both, in a header each, and takes
//! a request if one signature fits one of its secrets. So it understands nodes with either.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use hmac::{Hmac, KeyInit, Mac};
use http::{HeaderMap, HeaderName, HeaderValue};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::version::{FIRST, FLOOR, VERSION};
use parking_lot::Mutex;
use sha2::Sha256;

use super::member::NodeId;

/// Names the cluster, the sender and the receiver.
const PEER_HEADER: HeaderName = HeaderName::from_static("x-kvdb-peer");
const SIGNATURE_HEADER: HeaderName = HeaderName::from_static("x-kvdb-peer-signature");
/// The version of the node that answers.
const VERSION_HEADER: HeaderName = HeaderName::from_static("x-kvdb-peer-version");

/// Maximum number of secrets that a node knows, and of signatures that it reads.
const SECRETS_MAX: usize = 2;
/// Maximum number of outdated peers that are logged.
const OUTDATED_MAX: usize = 64;

/// A node's identity among its peers.
#[derive(Debug)]
pub struct PeerIdentity {
    pub node_id: NodeId,
    /// Its data directory.
    pub instance: String,
    /// Its cluster; set once.
    cluster_id: OnceLock<String>,
    /// The version that the cluster works by.
    cluster_version: AtomicU32,
    /// The peers that were refused because their binary is too old, each with the reason.
    outdated: Mutex<BTreeMap<String, String>>,
    /// The cluster secrets, as keys of signatures.
    secrets: Vec<Hmac<Sha256>>,
}

/// The statement that a request is signed with.
struct Statement<'h> {
    cluster: &'h str,
    from: NodeId,
    to: &'h str,
    instance: &'h str,
    version: u32,
}

impl<'h> Statement<'h> {
    /// Reads the statement of a request, without a look at its signature.
    fn of(headers: &'h HeaderMap) -> Result<Self> {
        let text = headers.get(PEER_HEADER).and_then(|value| value.to_str().ok());
        let mut words = text.unwrap_or_default().split(' ');
        let mut next = || words.next().unwrap_or_default();
        let (cluster, from, to, instance, version) = (next(), next(), next(), next(), next());
        let from = from.parse().map_err(|_| Error::Forbidden("no sender".to_owned()))?;
        Ok(Statement { cluster, from, to, instance, version: version.parse().unwrap_or(FIRST) })
    }
}

impl PeerIdentity {
    /// An identity that may not belong to a cluster yet.
    pub fn new(
        node_id: NodeId,
        instance: String,
        cluster_id: Option<String>,
        secret: &str,
    ) -> Self {
        let cell = OnceLock::new();
        if let Some(cluster_id) = cluster_id {
            let _ = cell.set(cluster_id);
        }
        let (cluster_version, secrets) = (AtomicU32::new(FIRST), vec![signing_key(secret)]);
        let outdated = Mutex::default();
        PeerIdentity { node_id, instance, cluster_id: cell, cluster_version, outdated, secrets }
    }

    /// Adds another secret, while the nodes change from one to the other.
    #[must_use]
    pub fn with_other_secret(mut self, secret: &str) -> Self {
        self.secrets.truncate(SECRETS_MAX - 1);
        self.secrets.push(signing_key(secret));
        self
    }

    /// The version that the cluster works by.
    pub fn cluster_version(&self) -> u32 {
        self.cluster_version.load(Ordering::Relaxed)
    }

    /// Notes the version that the cluster works by. From then on, nodes with an older one are refused.
    pub fn set_cluster_version(&self, version: u32) {
        self.cluster_version.store(version, Ordering::Relaxed);
    }

    /// The cluster, once the node belongs to one.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.get().map(String::as_str)
    }

    /// Joins a cluster; fails where the node belongs to another.
    pub fn set_cluster_id(&self, cluster_id: &str) -> Result<()> {
        if self.cluster_id.get_or_init(|| cluster_id.to_owned()) == cluster_id {
            return Ok(());
        }
        Err(Error::Conflict("the node belongs to another cluster".to_owned()))
    }

    /// Makes the headers of a request to a member.
    pub fn headers(&self, to: NodeId, instance: &str) -> Result<HeaderMap> {
        let cluster = self
            .cluster_id()
            .ok_or_else(|| Error::Internal("the node belongs to no cluster yet".to_owned()))?;
        self.signed(&format!("{cluster} {} {to} {instance} {VERSION}", self.node_id))
    }

    /// Makes the headers of a request to a node of which only the address is known.
    pub fn introduction(&self) -> Result<HeaderMap> {
        self.signed(&format!("- {} - - {VERSION}", self.node_id))
    }

    fn signed(&self, statement: &str) -> Result<HeaderMap> {
        let value = |text: &str| {
            HeaderValue::from_bytes(text.as_bytes())
                .map_err(|_| Error::Internal(format!("not a header value: {text:?}")))
        };
        let mut headers = HeaderMap::new();
        headers.insert(PEER_HEADER, value(statement)?);
        for secret in &self.secrets {
            let signature = mac(secret, statement).finalize().into_bytes();
            headers.append(SIGNATURE_HEADER, value(&hex::encode(signature))?);
        }
        Ok(headers)
    }

    /// Checks a request from a member to this node, and returns the sender's id.
    pub fn check_member(&self, headers: &HeaderMap) -> Result<NodeId> {
        self.check_secret(headers)?;
        let Statement { cluster, from, to, instance, version } = Statement::of(headers)?;
        if Some(cluster) != self.cluster_id() {
            return Err(Error::Forbidden("this node belongs to another cluster".to_owned()));
        }
        if to != self.node_id.to_string() || instance != self.instance {
            let id = self.node_id;
            return Err(Error::Forbidden(format!("this is node {id}, on another disk or address")));
        }
        self.check_recent(format_args!("node {from}"), version)?;
        Ok(from)
    }

    /// Checks that the sender of a request knows the version that the cluster works by.
    pub fn check_version(&self, headers: &HeaderMap) -> Result<()> {
        let Statement { from, version, .. } = Statement::of(headers)?;
        self.check_recent(format_args!("node {from}"), version)
    }

    /// Fails if a peer's binary is too old for this node or for the cluster. The first refusal of each peer is logged.
    pub fn check_recent(&self, peer: impl Display, version: u32) -> Result<()> {
        let needed = self.cluster_version().max(FLOOR);
        if version >= needed {
            return Ok(());
        }
        let remedy = match self.cluster_version() < FLOOR {
            true => {
                "stop all nodes and start the new binary on each, or put the old binary back on this node"
            }
            false => "install a newer one there",
        };
        let why = format!(
            "the binary of {peer} knows cluster versions up to {version}, and {needed} is needed: {remedy} (docs/guides/upgrade.md)"
        );
        let mut outdated = self.outdated.lock();
        if outdated.len() < OUTDATED_MAX && outdated.insert(peer.to_string(), why.clone()).is_none()
        {
            tracing::warn!("refused a peer: {why}");
        }
        Err(Error::Forbidden(why))
    }

    /// The reason why a peer was refused, if the binary of one has been too old.
    pub fn outdated_peer(&self) -> Option<String> {
        self.outdated.lock().values().next().cloned()
    }

    /// Checks that the sender of a request knows a secret of this node.
    pub fn check_secret(&self, headers: &HeaderMap) -> Result<()> {
        let statement = headers.get(PEER_HEADER).and_then(|value| value.to_str().ok());
        let signatures = headers.get_all(SIGNATURE_HEADER).iter().take(SECRETS_MAX);
        let signatures: Vec<_> =
            signatures.map(|value| hex::decode(value).unwrap_or_default()).collect();
        let Some(statement) = statement.filter(|_| !signatures.is_empty()) else {
            return Err(Error::Unauthorized("not a peer: no signature".to_owned()));
        };
        let fits = |secret: &Hmac<Sha256>| {
            let mac = mac(secret, statement);
            signatures.iter().any(|signature| mac.clone().verify_slice(signature).is_ok())
        };
        if self.secrets.iter().any(fits) {
            return Ok(());
        }
        Err(Error::Unauthorized(
            "the cluster secret differs: start all nodes with the same one".to_owned(),
        ))
    }
}

fn signing_key(secret: &str) -> Hmac<Sha256> {
    Hmac::new_from_slice(secret.as_bytes()).expect("HMAC takes a key of any length")
}

fn mac(secret: &Hmac<Sha256>, statement: &str) -> Hmac<Sha256> {
    let mut mac = secret.clone();
    mac.update(b"kvdb peer 1 ");
    mac.update(statement.as_bytes());
    mac
}

/// The node that a request names as its sender.
pub(super) fn sender(headers: &HeaderMap) -> Result<NodeId> {
    Statement::of(headers).map(|statement| statement.from)
}

/// Adds this node's version to an answer.
pub(super) fn say_version(headers: &mut HeaderMap) {
    headers.insert(VERSION_HEADER, HeaderValue::from(VERSION));
}

/// The version of the node that sent an answer.
pub(super) fn version_of(headers: &HeaderMap) -> u32 {
    let version = headers.get(VERSION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    version.unwrap_or(FIRST)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: NodeId, instance: &str, cluster: &str, secret: &str) -> PeerIdentity {
        PeerIdentity::new(id, instance.to_owned(), Some(cluster.to_owned()), secret)
    }

    #[test]
    fn members_know_each_other() {
        let (a, b) = (node(1, "a", "c", "s"), node(2, "b", "c", "s"));
        assert_eq!(b.check_member(&a.headers(2, "b").unwrap()), Ok(1));
    }

    #[test]
    fn others_are_refused() {
        let receiver = node(2, "b", "c", "s");
        let refused = |sender: &PeerIdentity, to, instance| {
            receiver.check_member(&sender.headers(to, instance).unwrap()).unwrap_err().to_string()
        };
        assert!(refused(&node(1, "a", "c", "t"), 2, "b").contains("secret differs"));
        assert!(refused(&node(1, "a", "d", "s"), 2, "b").contains("another cluster"));
        assert!(refused(&node(1, "a", "c", "s"), 3, "b").contains("this is node 2"));
        assert!(refused(&node(1, "a", "c", "s"), 2, "x").contains("this is node 2"));
        assert!(receiver.check_member(&HeaderMap::new()).is_err());
        // An introduction proves the secret, not membership.
        let stranger = node(1, "a", "c", "s").introduction().unwrap();
        assert!(receiver.check_secret(&stranger).is_ok());
        assert!(receiver.check_member(&stranger).is_err());
    }

    #[test]
    fn nodes_below_the_floor_or_the_clusters_version_are_refused() {
        let (a, b) = (node(1, "a", "c", "s"), node(2, "b", "c", "s"));
        assert_eq!(b.check_member(&a.headers(2, "b").unwrap()), Ok(1));
        assert_eq!(b.outdated_peer(), None);
        for (cluster, statement, remedy) in [
            (FIRST, "c 1 2 b".to_owned(), "stop all nodes"),
            (FLOOR - 1, format!("c 1 2 b {}", FLOOR - 1), "stop all nodes"),
            (FLOOR, format!("c 1 2 b {}", FLOOR - 1), "install a newer"),
            (VERSION + 1, format!("c 1 2 b {VERSION}"), "install a newer"),
        ] {
            b.set_cluster_version(cluster);
            let old = a.signed(&statement).unwrap();
            let refused = b.check_member(&old).unwrap_err().to_string();
            assert!(refused.contains("node 1") && refused.contains(remedy), "{refused}");
            assert_eq!(b.outdated_peer(), Some(refused));
            assert!(b.check_version(&old).is_err());
            assert!(b.check_secret(&old).is_ok(), "it may still ask who this is");
        }
    }

    /// The steps of an exchange, and of the way back. Neighbours run at the same time.
    #[test]
    fn nodes_exchange_the_secret_one_after_the_other() {
        let knows = |id, instance, secret: &str, other: Option<&str>| {
            let node = node(id, instance, "c", secret);
            match other {
                Some(other) => node.with_other_secret(other),
                None => node,
            }
        };
        let steps = [("old", None), ("old", Some("new")), ("new", None), ("new", Some("old"))];
        let meet = |a: (&str, Option<&str>), b: (&str, Option<&str>)| {
            let (from, to) = (knows(1, "a", a.0, a.1), knows(2, "b", b.0, b.1));
            let member = to.check_member(&from.headers(2, "b").unwrap());
            let stranger = to.check_secret(&from.introduction().unwrap());
            assert_eq!(member.is_ok(), stranger.is_ok());
            member.is_ok()
        };
        for (index, step) in steps.iter().enumerate() {
            let next = steps[(index + 1) % steps.len()];
            assert!(meet(*step, next) && meet(next, *step), "{step:?} and {next:?}");
        }
        assert!(!meet(steps[0], steps[2]) && !meet(steps[2], steps[0]), "no secret in common");
    }

    #[test]
    fn a_statement_cannot_be_changed() {
        let (a, b) = (node(1, "a", "c", "s"), node(2, "b", "c", "s"));
        let mut headers = a.headers(2, "b").unwrap();
        headers.insert(PEER_HEADER, HeaderValue::from_static("c 9 2 b"));
        assert!(b.check_member(&headers).is_err());
    }

    #[test]
    fn a_node_joins_one_cluster() {
        let node = PeerIdentity::new(1, "a".to_owned(), None, "s");
        assert!(node.headers(2, "b").is_err());
        node.set_cluster_id("c").unwrap();
        node.set_cluster_id("c").unwrap();
        assert!(node.set_cluster_id("d").is_err());
    }
}
