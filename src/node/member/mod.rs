//! A node: an identity, a clock, a port for its peers, and its copy of the database.
//!
//! It starts and stops all of that, enters a cluster ([`join`]), and keeps what belongs to the machine and not to the
//! database: tickets for redirected clients ([`tickets`]) and the comparison of clocks ([`clock`]). Buckets are the
//! database's: [`Node::database`] reads and writes them.

mod address;
mod admin_key;
mod backup;
mod backup_record;
mod bucket_times;
mod clock;
mod clock_step;
mod compaction;
mod events;
mod handover;
pub mod health;
mod identity;
mod integrity;
mod join;
mod members;
mod own_id;
mod peer_api;
mod peer_messages;
mod quorum;
mod recovery;
mod remnants;
mod resync;
mod stall;
mod start;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod tickets;
mod version;
mod voting;
mod warnings;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use admin_key::AdminKeys;
pub use admin_key::PREVIOUS_ADMIN_KEY;
use backup_record::BackupRecord;
use identity::StoredIdentity;
use kvdb_engine::access::authority::grant;
use kvdb_engine::clock::{Skew, random_bucket_name};
use kvdb_engine::policy::Credential;
use kvdb_replica::dns::Names;
use kvdb_replica::peer::{ForwardTarget, HELLO, NodeId};
use kvdb_rows::error::{Error, Failure, Result};
use kvdb_rows::kv::BucketName;
use kvdb_rows::progress::Progress;
use parking_lot::Mutex;
use peer_messages::{ADOPT, Hello, TICKET, TicketRequest, TicketResponse};
pub use recovery::{Force, found_restored, prepare_data};
pub use start::Environment;
use tickets::Tickets;
use tokio::task::JoinHandle;

use crate::copies::Backups;
use crate::database::{Database, Leader, NodeContext};
use crate::watch::Watches;

/// The facts that the server's features add to a node's status and health.
pub trait FeatureStatus: Send + Sync {
    /// The scheduled jobs that have no attempt left, in all buckets.
    fn failed_jobs(&self) -> u64;
    /// Describes each bucket that serves nobody until a command completes.
    fn closed_buckets(&self) -> Vec<String>;
    /// The lookups of other clusters' hosts.
    fn names(&self) -> &Names;
}

/// A node of the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Node(Arc<Inner>);

struct Inner {
    host: Arc<NodeContext>,
    database: Database,
    watches: Arc<Watches>,
    backups: Backups,
    /// Set once the server has started its features.
    features: OnceLock<Arc<dyn FeatureStatus>>,
    stored_identity: Arc<StoredIdentity>,
    /// Held while a node is let in, and while the cluster's version is raised: a node that comes meanwhile might not know it.
    admission: tokio::sync::Mutex<()>,
    /// The last id that this node gave to a new node.
    last_drawn: Mutex<NodeId>,
    tickets: Tickets,
    clock_skew_max_ms: i64,
    /// The time of the newest write from before this process.
    newest_write_at_start: Option<i64>,
    admin_keys: AdminKeys,
    peer_addr: String,
    url: String,
    /// The addresses in `--join`.
    join: Vec<String>,
    /// The option `--voter`.
    wants_vote: bool,
    avoids_leading: bool,
    /// The longest round trip at which heartbeats keep a leader in office.
    round_trip_max_ms: u64,
    default_host: Option<kvdb_engine::operations::hosts::HostName>,
    check_hours: u64,
    /// Runs the requests that other nodes forward to this one; set once the HTTP interface is there.
    forward_target: OnceLock<ForwardTarget>,
    /// True once this node has applied what the leader had when it entered.
    caught_up: AtomicBool,
    /// The last answers of the members about themselves.
    responses: members::LastResponses,
    /// The state of the backup, if this node keeps one.
    backup: Mutex<Option<BackupRecord>>,
    /// The current warnings, by kind.
    warnings: Mutex<BTreeMap<String, String>>,
    /// The result of the last check of the data.
    judgement: Mutex<integrity::Judgement>,
    /// True while this node gets a new copy of the data.
    renewing: AtomicBool,
    /// The state of the last `kvdb cluster compact`.
    compaction: tokio::sync::watch::Sender<Option<kvdb_engine::api::maintenance::Compaction>>,
    /// Ends when leadership is handed over.
    handover: Mutex<Option<JoinHandle<()>>>,
}

impl Node {
    /// The node id.
    pub fn id(&self) -> NodeId {
        self.0.host.identity.node_id
    }

    /// The database, which has the buckets.
    pub fn database(&self) -> &Database {
        &self.0.database
    }

    /// Follows the changes of buckets.
    pub fn watches(&self) -> &Arc<Watches> {
        &self.0.watches
    }

    /// Copies the data for backups and exports.
    pub fn backups(&self) -> &Backups {
        &self.0.backups
    }

    /// Includes the server's features in this node's status. The first call counts.
    pub fn set_features(&self, features: Arc<dyn FeatureStatus>) {
        let _ = self.0.features.set(features);
    }

    /// The long tasks that are running on this node.
    pub fn progress(&self) -> Vec<Progress> {
        let snapshots = self.database().raft().snapshot_progress();
        snapshots.chain(self.backups().progress()).chain(self.database().scrub_progress()).collect()
    }

    /// Has the leader, which may be this node, check a credential in the bucket's current policy and issue a
    /// single-use ticket for exactly this method, path and query.
    pub async fn issue_ticket(
        &self,
        bucket: &BucketName,
        method: &str,
        path_and_query: &str,
        credential: &Credential,
    ) -> std::result::Result<String, Failure> {
        if self.database().leader() == Leader::ThisNode {
            return self.issue_own_ticket(bucket, method, path_and_query, credential).await;
        }
        let request = TicketRequest {
            method: method.to_owned(),
            path_and_query: path_and_query.to_owned(),
            bucket: bucket.clone(),
            credential: credential.clone(),
        };
        let response: TicketResponse = self.database().request_leader(TICKET, &request).await?;
        response.into()
    }

    async fn issue_own_ticket(
        &self,
        bucket: &BucketName,
        method: &str,
        path_and_query: &str,
        credential: &Credential,
    ) -> std::result::Result<String, Failure> {
        let mut txn = self.database().read(bucket).await?;
        let revision = txn.read_revision();
        grant(&mut txn, credential).map_err(|error| Failure::at(revision, error))?;
        Ok(self.0.tickets.issue(txn.bucket(), method, path_and_query, credential)?)
    }

    /// Takes a ticket that this node issued. Returns `None` if it is unknown, used, too old or for another request.
    pub fn take_ticket(
        &self,
        nonce: &str,
        method: &str,
        path_and_query: &str,
    ) -> Option<Credential> {
        self.0.tickets.take(nonce, method, path_and_query)
    }

    /// Sets what runs the requests that other nodes forward to this one.
    pub fn set_forward_target(&self, target: ForwardTarget) {
        // The first one stays: a node has one HTTP interface.
        let _ = self.0.forward_target.set(target);
    }

    /// Draws a name for a bucket whose creator chose none: 22 characters that nobody can guess.
    pub fn random_bucket_name(&self) -> BucketName {
        random_bucket_name()
    }

    /// Adds the node that listens at a peer address, as a learner; only on the leader.
    pub async fn add_learner(&self, peer_addr: &str) -> Result<()> {
        let missing =
            |e| Error::Conflict(format!("no node to add at {peer_addr}: start it first ({e})"));
        let peers = &self.0.host.peers;
        let hello: Hello = peers.request(peer_addr, HELLO, &()).await.map_err(missing)?;
        let cluster_id = join::admit(self, hello).await?;
        let adopted = self.0.host.peers.request(peer_addr, ADOPT, &cluster_id).await;
        adopted.map_err(|e| Error::Unknown(format!("{peer_addr} is a learner, but is gone: {e}")))
    }

    /// Returns true if this node has caught up and keeps up, is still a member, and is not shutting down.
    pub fn is_ready(&self) -> bool {
        self.0.caught_up.load(Ordering::Relaxed)
            && self.cluster_version() >= kvdb_rows::version::FLOOR
            && !self.0.host.is_shutting_down()
            && self.0.host.failure.borrow().is_none()
            && !self.database().is_removed()
            && !self.database().is_behind()
            && self.disk_stall().is_none()
            && self.database().corruption().is_none()
    }

    /// Returns true once the node was told to stop. It still serves requests then.
    pub fn is_stopping(&self) -> bool {
        self.0.host.is_shutting_down()
    }

    /// Waits until the node is told to stop.
    pub async fn stopping(&self) {
        // The node holds the sender, so this cannot fail.
        let _ = self.0.host.shutting_down.subscribe().wait_for(|stops| *stops).await;
    }

    /// The difference between this node's clock and the voters'; zero if no majority's clocks are known.
    pub fn clock_skew(&self) -> Skew {
        self.0.host.skew.borrow().unwrap_or_default()
    }

    /// Ends this node if an error shows that its disk is damaged.
    pub fn stop_if_corrupt(&self, error: &Error) {
        self.0.host.stop_if_corrupt(error);
    }
}
