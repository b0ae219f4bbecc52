//! This node's part in one Raft group: its log, data, executor, reads and watches.
//!
//! The nodes of a group keep the same buckets. They agree on one log of commands (`raft`), and each applies it to
//! its own state (`storage`, `kv`). One of them leads: it alone runs transactions that write, in `executor`, and
//! appends what they changed. Every node answers reads and runs scripts that only read.
//!
//! ```text
//!             Node: identity, clock, tickets, joining, the port for peers
//!               │ owns
//!             Group ──► executor ──► raft ══ the same group on other nodes
//!               │                     │ committed entries
//!               └── reads, watches ◄── state
//! ```
//!
//! A caller can ask these things of a group:
//!
//! | to | see |
//! |---|---|
//! | write or run a script, on the leader | [`calls`] |
//! | learn who leads, hand a request to the leader | [`leader`] |
//! | read, on any node | [`read`], [`readonly`] |
//! | follow the changes of a bucket | [`watch`], which reads the log by [`history`] |
//! | follow the response of a read-only call | [`live`] |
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
//!
//! A cluster has one group, and every bucket lives in it. To grow, buckets move to other clusters: see [`moves`].

mod backfill;
mod backup;
mod bucket_shares;
mod calls;
mod credentials;
mod disk;
mod driver;
mod export;
mod history;
mod history_batches;
mod host;
mod integrity;
mod jobs;
mod leader;
mod live;
mod moves;
mod next_expiries;
mod read;
mod readiness;
mod readonly;
mod response_cache;
mod runner;
mod start;
mod status;
mod sweep;
mod upkeep;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::sync::watch::{Receiver, Sender};

use crate::eval::Stats;
use crate::executor::{Executor, Readers};
use crate::kv::SharedView;
use crate::progress::Meter;
use crate::raft::{LogStore, RaftGroup, SharedQuery};
use crate::storage::State;
use disk::Disk;

pub use crate::executor::Fetcher;
pub use crate::raft::{Change, Commit, Kind};
pub use bucket_shares::BucketShares;
pub use disk::DISK;
pub use host::Host;
pub use integrity::Check;
pub use jobs::{Stepped, outcome as describe_response};
pub use leader::Leader;
pub use live::{Awaited, Encoding, Ending, LiveCall, LiveStream, RouteCheck, Update, Waiter};
pub use read::{Consistency, READ_INDEX, ReadIndex};
pub use readiness::{DISKS_FULL, NoWrites};
pub use readonly::{DryRun, ViewRun};
pub use runner::{Next, Round, RunOn, Runner};
pub use start::{refuse_lost_log, refuse_old_identity};
pub use upkeep::TickRequest;
pub use watch::{Event, Reason, Watch};

/// A node's part in a Raft group. Cheap to clone.
#[derive(Clone)]
pub struct Group(Arc<Inner>);

struct Inner {
    host: Arc<Host>,
    log: LogStore,
    state: Arc<State>,
    raft: RaftGroup,
    executor: Arc<Executor>,
    /// The threads that run scripts which do not write.
    readers: Arc<Readers>,
    script_stats: Arc<Stats>,
    jobs: jobs::shared::Shared,
    live: live::Live,
    responses: response_cache::ResponseCache,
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
    /// Bounds how many read the log's history at a time.
    history_readers: Arc<Semaphore>,
    history_batches: Arc<history_batches::HistoryBatches>,
    disk: Disk,
    /// The last check of the data.
    check: Sender<Option<Check>>,
    scrub_meter: Meter,
    base_meter: Meter,
    /// Number of times that this node got a new copy of the data.
    renewals: AtomicU64,
    /// The reason why the data counts as damaged, if it does.
    damage: Sender<Option<String>>,
    /// Has seen the first value of `damage` only, if that was `None`.
    never_damaged: Option<Receiver<Option<String>>>,
    /// True if the leader said that this node is not a member.
    removed: AtomicBool,
    /// On the leader: the commit index, and the time since which entries after it have been waiting.
    uncommitted: Mutex<Option<(u64, Instant)>>,
    /// The time since which this node has been waiting to apply a committed entry.
    behind_since: Mutex<Option<Instant>>,
}

impl Group {
    /// The consensus of this group.
    #[must_use]
    pub fn raft(&self) -> &RaftGroup {
        &self.0.raft
    }

    #[cfg(test)]
    pub(crate) fn log(&self) -> &LogStore {
        &self.0.log
    }

    /// The group's state on this node.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.0.state
    }
}
