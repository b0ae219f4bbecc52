//! Raft: the nodes of a group agree on one log of commands.
//!
//! KVdb uses the openraft library for the algorithm, and only this module names it. What openraft leaves to
//! its user is here: the log on disk, the network, snapshots, and the state that the log is applied to.
//!
//! # The idea, for somebody who knows databases
//!
//! A write-ahead log makes one machine survive a crash. Raft makes a cluster survive the loss of a machine,
//! by keeping one such log on all of them. One node, the *leader*, appends entries to its log and sends them
//! to the others, the *followers*. An entry that is on disk on a majority is *committed*. Any two
//! majorities share a node, so among the voters of the next leader is one that has the entry. Every node applies committed entries to its state,
//! in order.
//!
//! Time is divided into *terms*. A term has at most one leader, because each node votes once in a term and a
//! leader needs the votes of a majority. A node that hears nothing from its leader for 1.5 to 2
//! election timeouts asks for votes in the next term, or sooner if the leader's process is gone. Nodes vote only for a candidate whose log is at least as new as theirs,
//! so a new leader has every committed entry. Entries of an old leader that were not committed may be
//! replaced.
//!
//! ```text
//!  executor ─► proposer ─► openraft ─► log ──────────── fsync
//!                             │  └───► replication ═══► each follower: its openraft, its log
//!                             └─ majority has it on disk
//!                                  └─► state_machine ─► kv::apply ─► one batch ─► feed (watches)
//! ```
//!
//! # Where to look
//!
//! | module | job |
//! |---|---|
//! | [`raft_group`] | the handle that others use: start, read index, leadership, status |
//! | [`read_index`] | asks a majority before a linearizable read |
//! | [`membership`] | voters and learners: add, promote, remove, hand over, and the checks before each |
//! | [`member_changes`] | logs each change of the members |
//! | [`proposer`] | appends commands and reports the outcome of each |
//! | [`log`] | the log's files, group commit, recovery after a crash |
//! | [`replication`] | messages between the nodes, snapshots included |
//! | [`election`] | notices a dead leader before the election timeout; openraft does all other elections |
//! | [`state_machine`] | applies committed entries; takes and installs snapshots |
//! | [`applied`] | the position up to which the state is applied, stored in the state |
//! | [`scrub_markers`] | log positions at which all members compare their state |
//! | [`divergence`] | notices a leader that lacks an applied entry |
//! | [`unapplied`] | the state together with the end of the log, for the rescue of a quarantined node |
//! | [`start_checks`] | checks that the log, the state and the identity belong together |
//! | [`replacement`] | replaces the state of a damaged member |
//! | [`compaction`] | decides when to take a snapshot, and how much of the log to keep |
//! | [`feed`] | passes applied commands on to watches and live queries |
//! | [`shared_query`] | lets callers that wait for the same question share an answer |
//! | [`vitals`], [`io_timer`], [`round_trips`] | measure the disk and the links, for health and timeouts |
//! | [`timing`], [`status`], [`errors`] | openraft's configuration, metrics and errors |
//! | [`types`], [`wire`] | openraft's types with our parameters, and the types for disk and network |
//!
//! # What must hold
//!
//! - **Nothing is reported as stored before it is on disk.** The log confirms a vote or an entry to openraft only
//!   after the sync, and `state_machine` makes whole entries visible at once.
//! - **An outcome that nobody can know is reported as unknown, never as a failure.** A client would repeat a
//!   write that "failed", although it may be applied.
//! - **A leader does not assume that it still leads.** Before a linearizable read it asks a majority (*read
//!   index*, Raft thesis, 6.4). Leases, which would save the question, are not used: a voter that restarts
//!   forgets the lease that it granted.

mod applied;
pub mod compaction;
mod confirmation;
mod divergence;
mod election;
mod errors;
pub mod feed;
mod io_timer;
pub mod log;
mod member_changes;
pub mod membership;
mod proposer;
mod raft_group;
mod read_index;
mod replacement;
mod replay;
pub mod replication;
mod round_trips;
mod scrub_markers;
mod shared_query;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod simulation;
mod start_checks;
mod state_machine;
mod status;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod timing;
pub mod types;
mod unapplied;
mod vitals;
pub mod wire;

pub use applied::{applied_entry, applied_index};
pub use confirmation::question_spacing;
pub use proposer::{Proposal, ProposalOutcome, Proposer};
pub use raft_group::RaftGroup;
pub use read_index::{ConfirmLeadership, READ_TIMEOUT};
pub use replay::{Replay, apply_log, found_alone};
pub use round_trips::PING_AGE_MAX;
pub use shared_query::SharedQuery;
pub use start_checks::{
    check_log, check_running, check_stopped_log, reject_lost_log, reject_old_identity,
};
pub use state_machine::{BeforeVersion, Marked, StateMachine};
pub use status::{Leadership, RaftStatus};
pub use timing::Timing;
pub use unapplied::WholeLog;
