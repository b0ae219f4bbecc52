//! The settings that a cluster is started with.

use std::path::{Path, PathBuf};

use crate::relay::Relay;
use crate::tls::Certificates;

/// The key for changing the cluster.
pub const ADMIN_KEY: &str = "admin-key-of-the-tests";
/// The secret that peers share.
pub const CLUSTER_SECRET: &str = "cluster-secret-of-the-tests";
/// Entries that stay in the log behind a snapshot where the benchmark has a follower come back by one.
pub const BENCH_KEEP_ENTRIES: u64 = 100;

/// The settings of a new cluster.
#[derive(Clone, Debug)]
pub struct Launch {
    /// Nodes at the start; their ids count from 1.
    pub nodes: u64,
    /// Flags beyond those that every node needs. `{node}` stands for the node's id.
    pub flags: Vec<String>,
    /// The CA of the nodes' certificates for clients.
    pub ca: Option<PathBuf>,
    /// Names and values in the environment of nodes and commands.
    pub env: Vec<(String, String)>,
    /// The binaries, if it is not only the one under test: each start of a node runs the next one.
    pub binaries: Vec<PathBuf>,
    /// The relay through which the nodes reach each other.
    pub relay: Option<Relay>,
    /// True if the nodes know each other by names, which only [`Delays`](crate::lab::Delays) resolves.
    pub host_names: bool,
}

impl Launch {
    /// A cluster of some nodes, with the defaults of the binary.
    pub fn of(nodes: u64) -> Self {
        let (flags, ca, env, binaries, relay) = Default::default();
        Launch { nodes, flags, ca, env, binaries, relay, host_names: false }
    }

    /// Starts the nodes with another binary.
    #[must_use]
    pub fn binary(self, binary: &Path) -> Self {
        Launch { binaries: vec![binary.to_owned()], ..self }
    }

    /// Gives nodes and commands an environment.
    #[must_use]
    pub fn env(self, env: Vec<(String, String)>) -> Self {
        Launch { env, ..self }
    }

    /// Routes the traffic between nodes through a relay. The nodes must be on loopback.
    #[must_use]
    pub fn relay(self, relay: &Relay) -> Self {
        Launch { relay: Some(relay.clone()), ..self }
    }

    /// Adds a flag and its value.
    #[must_use]
    pub fn flag(mut self, name: &str, value: impl ToString) -> Self {
        self.flags.extend([name.to_owned(), value.to_string()]);
        self
    }

    /// Has clients and nodes speak TLS.
    #[must_use]
    pub fn tls(self, certificates: &Certificates) -> Self {
        let flags = self
            .flag("--tls-cert", certificates.text("node-{node}.pem"))
            .flag("--tls-key", certificates.text("node-{node}.key"))
            .flag("--peer-tls-ca", certificates.text("trusted.pem"));
        Launch { ca: Some(certificates.path("ca.pem")), ..flags }
    }

    /// Applied entries between snapshots.
    #[must_use]
    pub fn snapshot_entries(self, entries: u64) -> Self {
        self.flag("--snapshot-entries", entries)
    }

    /// Entries that stay in the log behind a snapshot.
    #[must_use]
    pub fn keep_entries(self, entries: u64) -> Self {
        self.flag("--keep-entries", entries)
    }

    /// All ways in which the benchmark starts clusters, which campaigns can start theirs in, too.
    pub fn benchmarks() -> [Launch; 2] {
        [Launch::of(3), Launch::of(3).keep_entries(BENCH_KEEP_ENTRIES)]
    }
}
