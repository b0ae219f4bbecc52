//! The replicated database, as one node serves it: its log, data, executor and reads.
//!
//! All nodes keep the same buckets. They agree on one log of commands (`raft`), and each applies it to
//! its own state (`storage`, `kv`). One of them leads: it alone runs transactions that write, in `executor`, and
//! appends what they changed. Every node answers reads and runs scripts that only read.
//!
//! ```text
//!             Node: identity, clock, tickets, joining, the port for peers
//!               │ owns
//!          Database ──► executor ──► raft ══ the other nodes
//!               │                     │ committed entries
//!               └── reads ◄─────────── state
//! ```
//!
//! A caller can ask these things of it:
//!
//! | to | see |
//! |---|---|
//! | write or run a script, on the leader | [`calls`] |
//! | create a bucket, or change another entry of the directory | [`directory`] |
//! | read the logs and counts of scripts | [`diagnostics`] |
//! | learn who leads, hand a request to the leader | [`leader`] |
//! | read, on any node | [`read`], [`readonly`], [`dry_run`] |
//!
//! Beside Raft's own tasks, [`readiness`] decides when a new leader may serve, and [`sweep`] removes what has
//! expired; [`disk`] refuses writes before a disk is full; [`integrity`] counts the
//! rows again. [`runner`] runs all periodic tasks, and [`driver`] the leader's work in steps.
//!
//! # A new leader
//!
//! Winning an election is not enough to serve. The new leader first applies every entry of earlier terms, because a
//! script must see everything that was acknowledged. Then it sets `ready_term` to its term, and calls
//! may run; their commands carry that term. When it stops leading, `ready_term` becomes `None`, and calls that wait are
//! refused. So no call runs on old state, and a call that wrote nothing is not answered by a leader that was replaced.

mod calls;
mod credentials;
mod diagnostics;
mod digests;
mod directory;
mod disk;
pub mod driver;
mod dry_run;
mod freshness;
mod integrity;
mod leader;
mod maintenance;
mod next_expiries;
mod node_context;
mod quarantine;
mod read;
mod readiness;
mod readonly;
mod runner;
mod sender;
mod start;
mod status;
mod sweep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

pub use disk::DISK;
use disk::Disk;
pub use dry_run::DryRun;
pub use freshness::STATE_AGE_MAX;
pub use integrity::Check;
use kvdb_engine::clock::BootInstant;
use kvdb_engine::eval::diagnostics::stats::Stats;
use kvdb_replica::raft::log::LogStore;
use kvdb_replica::raft::{RaftGroup, SharedQuery};
use kvdb_replica::storage::State;
use kvdb_rows::kv::SharedView;
use kvdb_rows::progress::Meter;
pub use leader::Leader;
pub(crate) use leader::api_member;
pub use maintenance::TickRequest;
pub use node_context::NodeContext;
use parking_lot::Mutex;
pub use read::{Consistency, READ_INDEX, ReadIndex};
pub use readiness::{DISKS_FULL, NoWrites};
pub use readonly::ViewRun;
pub use runner::{Next, Round, RunOn, Runner};
pub use sender::describe_response;
pub use start::reject_lost_log;
use tokio::sync::watch::{Receiver, Sender};

use crate::executor::suspended::open_sends::Counted;
use crate::executor::{Executor, Readers};

/// A node's copy of the database. Cheap to clone.
#[derive(Clone)]
pub struct Database(Arc<Inner>);

struct Inner {
    host: Arc<NodeContext>,
    log: LogStore,
    state: Arc<State>,
    raft: RaftGroup,
    executor: Arc<Executor>,
    /// The threads that run scripts which do not write.
    readers: Arc<Readers>,
    script_stats: Arc<Stats>,
    sender: Arc<sender::Sender>,
    /// True while the state is too old for streams. They read it for each event.
    is_outdated: AtomicBool,
    next_expiries: next_expiries::NextExpiries,
    /// The time by which the leader's clock was last seen to be ahead of this node's, in milliseconds.
    leader_offset_ms: AtomicI64,
    /// The term in which this node leads and may serve; `None` while it may not.
    ready_term: Receiver<Option<u64>>,
    /// Time without a response of a quorum after which this leader stops serving.
    quorum_age_max: Duration,
    /// Reads that wait for a read index of another leader, and share it.
    read_indexes: SharedQuery<ReadIndex>,
    /// Reads that wait for a linearizable view on this leader, and share it.
    views: SharedQuery<(SharedView, u64)>,
    disk: Disk,
    /// The last check of the data.
    check: Sender<Option<Check>>,
    digests: Mutex<BTreeMap<u64, String>>,
    quarantine: quarantine::Quarantine,
    scrub_meter: Meter,
    /// Number of times that this node got a new copy of the data.
    renewals: AtomicU64,
    /// The reason why the data counts as damaged, if it does.
    damage: Sender<Option<String>>,
    /// Has seen the first value of `damage` only, if that was `None`.
    never_damaged: Option<Receiver<Option<String>>>,
    /// True if the leader said that this node is not a member.
    removed: AtomicBool,
    /// On the leader: the applied index, and the time since which entries after it have been waiting.
    uncommitted: Mutex<Option<(u64, Instant)>>,
    /// The time since which this node has been waiting to apply a committed entry.
    behind_since: Mutex<Option<Instant>>,
    /// The last moment at which the state had everything that was committed.
    current_at: Mutex<Option<BootInstant>>,
}

impl Database {
    /// The Raft group.
    pub fn raft(&self) -> &RaftGroup {
        &self.0.raft
    }

    /// The ID of the cluster.
    pub fn cluster_id(&self) -> &str {
        self.0.host.identity.cluster_id().unwrap_or_default()
    }

    /// Waits for the open sends to be settled, for a limited time. No other begins while the result lives.
    pub async fn finish_sends(&self) -> Counted {
        self.0.executor.open_sends().finish(None).await
    }

    pub fn host(&self) -> &Arc<NodeContext> {
        &self.0.host
    }

    pub fn executor(&self) -> &Arc<Executor> {
        &self.0.executor
    }

    pub fn stats(&self) -> &Stats {
        &self.0.script_stats
    }

    pub fn sender(&self) -> &sender::Sender {
        &self.0.sender
    }

    /// Follows the term in which this node leads and may serve.
    pub fn ready_term(&self) -> Receiver<Option<u64>> {
        self.0.ready_term.clone()
    }

    /// Follows the reason why this node's data counts as corrupt.
    pub(crate) fn follow_corruption(&self) -> Receiver<Option<String>> {
        self.0.damage.subscribe()
    }

    /// The number of times that this node has received a new copy of the data.
    pub fn resyncs(&self) -> u64 {
        self.0.renewals.load(Ordering::Relaxed)
    }

    pub fn log(&self) -> &LogStore {
        &self.0.log
    }

    /// The applied state on this node.
    pub fn state(&self) -> &State {
        &self.0.state
    }
}
