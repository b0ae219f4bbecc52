//! The node, as its groups see it.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvdb_engine::clock::{ClockAndRandom, Skew};
use kvdb_engine::script::suspension::password::HashCost;
use kvdb_replica::peer::{NodeId, PeerClient, PeerIdentity};
use kvdb_replica::raft::BeforeVersion;
use kvdb_replica::storage::DAMAGED;
use kvdb_rows::error::Error;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::config::Intervals;
use crate::executor::suspended::fetches::Fetcher;

/// The parts of a node that its database needs: identity, clock, connections, and its end.
pub struct NodeContext {
    /// The node's number, cluster and data directory.
    pub identity: Arc<PeerIdentity>,
    /// Calls to other nodes.
    pub peers: PeerClient,
    /// The only time and randomness.
    pub clock: Arc<ClockAndRandom>,
    /// The cost of new password hashes.
    pub hash_cost: HashCost,
    /// Replaces the network for `kvdb.fetch`.
    pub fetcher: Option<Fetcher>,
    /// The clock's distance from the voters'; `None` until the clocks of a majority are known.
    pub skew: watch::Sender<Option<Skew>>,
    /// The members that run with `--avoid-leading`, as far as they have reported it.
    pub avoiding_leading: Mutex<BTreeSet<NodeId>>,
    /// The runtime on which calls of clients are answered.
    pub clients: Handle,
    /// The runtime of Raft and of the node's own tasks.
    pub tasks: Handle,
    /// The intervals of periodic tasks.
    pub intervals: Intervals,
    /// True once the node is told to stop.
    pub shutting_down: watch::Sender<bool>,
    /// Has seen its first value only.
    pub running: watch::Receiver<bool>,
    /// Prepares the data directory for a version of the cluster.
    pub before_version: BeforeVersion,
    /// The reason why this node cannot go on; set once.
    pub failure: watch::Sender<Option<String>>,
}

impl NodeContext {
    /// Returns true once the node is told to stop.
    pub fn is_shutting_down(&self) -> bool {
        // Without the lock, which all requests would contend for.
        self.running.has_changed().unwrap_or(true)
    }

    /// Returns true if a member should lead only when no other can.
    pub fn avoids_leading(&self, member: NodeId) -> bool {
        self.avoiding_leading.lock().contains(&member)
    }

    /// Ends this node, whose process should exit with the reason.
    pub fn fail(&self, reason: &str) {
        if !self.is_shutting_down() {
            let reason = kvdb_replica::storage::with_real_paths(reason);
            tracing::error!(reason, "this node cannot go on");
            self.failure.send_replace(Some(reason));
        }
    }

    /// Ends this node if an error shows that its disk is damaged: other nodes have what it has lost, and a
    /// damaged leader would fail the same calls for ever. Other corruption does not end it: a row that nobody
    /// can decode is on every node, and bytes from a peer are not this node's.
    pub fn stop_if_corrupt(&self, error: &Error) {
        match error {
            Error::Corrupt { what: DAMAGED, .. } => self.fail(&error.to_string()),
            Error::Corrupt { .. } | Error::Io(_) | Error::Internal(_) => {
                tracing::error!(%error, "a call failed");
            }
            _ => {}
        }
    }
}
