//! Starts and stops a node's database.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures::FutureExt;
use kvdb_engine::eval::diagnostics::stats::Stats;
use kvdb_engine::operations::idempotency;
use kvdb_engine::{eval, script};
use kvdb_replica::peer::{Connector, MemberInfo};
use kvdb_replica::raft::log::LogStore;
use kvdb_replica::raft::{
    Proposer, RaftGroup, SharedQuery, StateMachine, Timing, applied_index, check_log,
    question_spacing,
};
use kvdb_replica::storage::{DataDir, Identity, Pace, State, Tuning};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::progress::Meter;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::disk::Disk;
use super::quarantine::Quarantine;
use super::readiness::{RETRY, Signs, keep_ready_term};
use super::runner::{Next, Runner};
use super::sender::Sender;
use super::{Database, Inner, NodeContext, READ_INDEX};
use crate::config::{Config, Task, available_memory};
use crate::executor;
use crate::executor::suspended::fetches::Fetcher;
use crate::executor::{Executor, Readers};

/// Running time from which on a script counts as slow.
const SLOW_AFTER: Duration = Duration::from_millis(5);
/// Election timeouts without an answer of a quorum after which a leader takes no more calls.
const QUORUM_AGE_MAX: u64 = 3;

impl Database {
    /// Opens the database's log and state in a data directory and starts everything that serves it.
    pub async fn start(
        config: &Config,
        data: &DataDir,
        identity: &Identity,
        connector: Arc<Connector>,
        host: Arc<NodeContext>,
    ) -> Result<Self> {
        let state = Arc::new(open_state(config, data)?);
        let log = open_log(data, &state, identity)?;
        let machine = StateMachine::new(Arc::clone(&state), Arc::clone(&host.before_version))?;
        let timing = timing(config);
        let raft = RaftGroup::start(&timing, connector, log.clone(), machine, data.incoming());
        let raft = raft.await?;
        let damage = data.corruption()?;
        raft.keep_state_back(damage.is_some());
        let (ready, ready_term) = watch::channel(None);
        let damage = watch::Sender::new(damage);
        let never_damaged = damage.borrow().is_none().then(|| damage.subscribe());
        let quorum_age_max = Duration::from_millis(config.election_ms * QUORUM_AGE_MAX);
        let signs =
            Signs { quorum_age_max, skew: host.skew.subscribe(), damage: damage.subscribe() };
        let clock = Arc::clone(&host.clock);
        host.clients.spawn(keep_ready_term(raft.clone(), Arc::clone(&state), clock, signs, ready));
        let script_stats = Arc::new(Stats::new(Duration::from_millis(config.script_slow_ms)));
        let sender = Arc::new(Sender::new(config, raft.clone())?);
        let own_fetcher = || Arc::clone(&sender).fetcher(Arc::clone(&host.clock));
        let fetcher = host.fetcher.clone().unwrap_or_else(own_fetcher);
        let settings = settings(config, &host, fetcher);
        let (threads, limits) = (settings.threads, settings.limits.script.clone());
        let executor = Executor::start(
            settings,
            Arc::clone(&state),
            Proposer::new(raft.raft().clone(), host.clients.clone()),
            raft.clone(),
            ready_term.clone(),
            Arc::clone(&host.clock),
            Arc::clone(&script_stats),
        )?;
        let readers = Readers::start(
            threads,
            limits,
            Arc::clone(&script_stats),
            Arc::clone(executor.disk_reads()),
            Arc::clone(&state),
            Arc::clone(executor.shedding()),
        )?;
        Ok(Database(Arc::new(Inner {
            host,
            log,
            state,
            raft,
            executor,
            readers,
            next_expiries: super::next_expiries::NextExpiries::default(),
            script_stats,
            sender,
            is_outdated: AtomicBool::new(false),
            leader_offset_ms: 0.into(),
            ready_term,
            quorum_age_max,
            read_indexes: SharedQuery::default(),
            views: SharedQuery::default(),
            disk: Disk::new(config),
            check: watch::Sender::new(None),
            digests: Mutex::default(),
            quarantine: Quarantine::new(config.data()),
            scrub_meter: Meter::default(),
            renewals: AtomicU64::new(0),
            damage,
            never_damaged,
            removed: AtomicBool::new(false),
            uncommitted: Mutex::default(),
            behind_since: Mutex::default(),
            current_at: Mutex::default(),
        })))
    }

    /// A runner of tasks that follow the database's leadership.
    pub fn runner<C>(&self, context: C) -> Runner<C> {
        Runner {
            context,
            intervals: self.0.host.intervals.clone(),
            stopping: self.0.host.shutting_down.subscribe(),
            leadership: self.0.raft.leadership(),
            ready_term: self.0.ready_term.clone(),
        }
    }

    /// Starts the database's own tasks; to be called once peers can reach this node.
    pub fn start_tasks(&self) {
        use super::runner::RunOn::{AnyNode, AnyNodeAndElection, Leader};
        self.note_first_space();
        let tasks = self.runner(self.clone());
        tasks.spawn(Task::Raft, AnyNode, |database, ()| database.watch_raft().boxed());
        tasks.spawn(Task::Removal, AnyNode, |database, ()| database.watch_membership().boxed());
        tasks.spawn(Task::JointMembership, Leader, |database, ()| {
            database.0.raft.finish_change().map(|()| Next::Interval).boxed()
        });
        tasks.spawn(Task::StateAge, AnyNode, |database, ()| database.check_age().boxed());
        tasks.spawn(Task::Expiry, Leader, |database, ()| database.sweep().boxed());
        tasks.spawn(Task::IdempotencyFilter, Leader, |database, ()| {
            database.filter_records().boxed()
        });
        tasks.spawn(Task::Reclaim, AnyNode, |database, ()| database.reclaim().boxed());
        tasks.spawn(Task::Disk, AnyNode, |database, ()| database.watch_disk().boxed());
        tasks.spawn(Task::Disk, AnyNode, |database, ()| database.check_files().boxed());
        tasks.spawn(Task::Integrity, AnyNode, |database, last| database.take_digest(last).boxed());
        tasks.spawn(Task::VoterDisks, AnyNodeAndElection, |database, rounds| {
            database.compare_disks(rounds).boxed()
        });
        tasks
            .spawn(Task::Compaction, AnyNode, |database, index| database.free_space(index).boxed());
        tokio::spawn(self.clone().check_scrub_markers());
        // These release clients, and must also run while Raft's thread hangs.
        let _clients = self.0.host.clients.enter();
        self.0.executor.start_timeouts();
    }

    /// Waits until this node has applied what the leader has.
    pub async fn catch_up(&self) {
        while self.clone().take_view().await.is_err() {
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Ends the node when Raft has stopped for good, as it does on a disk error.
    async fn watch_raft(&self) -> Next {
        if let Some(reason) = self.0.raft.failure() {
            // If deleted files are the cause, only this process still has the data.
            self.check_files().await;
            if self.quarantine().is_none() {
                self.0.host.fail(&format!("raft stopped: {reason}"));
            }
            return Next::NotBefore(Duration::MAX);
        }
        self.note_commits();
        let (raft, to_quorum) = (&self.0.raft, self.0.raft.quorum_round_trip());
        let leader = raft.leadership().borrow().leader;
        let to_leader = leader.and_then(|leader| raft.round_trip(leader)).unwrap_or_default();
        raft.note_round_trip(to_quorum);
        self.0.executor.note_round_trip(to_quorum);
        self.0.views.set_spacing(question_spacing(to_quorum));
        self.0.read_indexes.set_spacing(question_spacing(to_leader.max(to_quorum)));
        Next::Interval
    }

    /// Notices when this node was removed. It asks every member it knows: the leader that removed it may have been
    /// replaced since, and only the current leader answers.
    async fn watch_membership(&self) -> Next {
        for member in self.0.raft.members() {
            if !self.leads() && member.id != self.0.host.identity.node_id {
                self.check_removal(&member).await;
            }
        }
        Next::Interval
    }

    /// Asks a member whether this node was removed. Nothing changes unless that member is the leader.
    pub async fn check_removal(&self, member: &MemberInfo) {
        let _ = self.note_removal(self.0.host.peers.request_member(member, READ_INDEX, &()).await);
    }

    /// Stops the executor and Raft, and writes the state out so that the next start is quick. To be called once no
    /// request is under way.
    pub async fn shutdown(&self) -> Result<()> {
        // A full disk must not keep this node from ending.
        self.0.state.stop_waiting();
        self.0.log.stop_waiting();
        self.0.executor.stop();
        self.0.readers.stop();
        self.0.raft.shutdown().await?;
        self.0.executor.stopped().await;
        // openraft's tasks may hold handles on the log a little longer.
        self.0.log.close()?;
        let state = Arc::clone(&self.0.state);
        tokio::task::spawn_blocking(move || state.close())
            .await
            .map_err(|e| Error::Internal(format!("flushing the state: {e}")))?
    }
}

/// Refuses a state whose log is gone.
pub fn reject_lost_log(state: &State, log: &LogStore) -> Result<()> {
    kvdb_replica::raft::reject_lost_log(applied_index(&*state.view())?, log)
}

fn open_log(data: &DataDir, state: &State, identity: &Identity) -> Result<LogStore> {
    let log = LogStore::open(&data.log())?;
    check_log(&log, applied_index(&*state.view())?, identity)?;
    Ok(log)
}

fn open_state(config: &Config, data: &DataDir) -> Result<State> {
    let memory_bytes = config.state_memory_bytes();
    tracing::info!(
        state_memory_bytes = memory_bytes,
        available_memory_bytes = available_memory(),
        "opening the state"
    );
    State::open(data, Tuning { write_buffer_bytes: config.write_buffer_bytes(), memory_bytes })
}

fn timing(config: &Config) -> Timing {
    Timing {
        heartbeat_ms: config.heartbeat_ms,
        election_ms: config.election_ms,
        snapshot_entries: config.snapshot_entries,
        log_bytes: config.log_bytes_max,
        keep_entries: config.keep_entries,
        snapshot_pace: Pace(config.snapshot_bytes_per_second),
        has_backup: config.backup_to.is_some(),
    }
}

fn settings(config: &Config, host: &NodeContext, fetcher: Fetcher) -> executor::Settings {
    executor::Settings {
        threads: config.executor_threads,
        slow_max: config.slow_scripts_max(),
        slow_after: SLOW_AFTER,
        features: executor::FeatureSettings { hash_cost: host.hash_cost, fetcher },
        limits: eval::Limits {
            script: script::Limits {
                fuel: config.script_fuel,
                time_ms: config.script_time_ms,
                memory_bytes: config.script_memory_bytes,
                output_bytes: config.script_output_bytes,
                value_bytes: config.value_bytes_max,
            },

            bucket_keys_max: config.bucket_keys_max,
            bucket_bytes_max: config.bucket_bytes_max,
            idempotency: idempotency::Limits {
                seconds: config.idempotency_seconds,
                records_max: config.idempotency_records_max,
                bytes_max: config.idempotency_bytes_max,
            },
        },
    }
}
