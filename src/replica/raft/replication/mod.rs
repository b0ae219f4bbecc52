//! Raft's messages between the members of a group.
//!
//! # The idea
//!
//! The leader sends its log to each follower. For each batch of entries the follower checks that it has the
//! entry before the first, writes the new ones, syncs, and answers. Once a majority has an entry on disk, it
//! is committed. openraft decides what is sent to whom; this module carries it over HTTP/2:
//!
//! ```text
//!  leader                                                                       follower
//!  openraft ─► commit_delay ─► pipeline ─► peer_client ══ POST /raft/stream ══► server ─► its openraft ─► its log
//!     ▲                           │                                                │
//!     └─────────── answers ◄──────┴════════════ answers, in order ◄════════════════┘
//!
//!  openraft ─► heartbeat ══ POST /raft/stream ══► server             on a connection of its own
//!  openraft ─► snapshot ═══ POST /raft/snapshot ► server             if the follower is too far behind for the log
//!  server ════ POST /raft/checkpoint ═══════════► leader             if the follower's state is damaged
//! ```
//!
//! Votes, pre-votes and transfers of leadership are single requests on the heartbeats' connection.
//!
//! # What must hold
//!
//! - **Entries, heartbeats and snapshots have separate connections** ([`network`]). If heartbeats waited
//!   behind a snapshot, followers would take their leader for dead.
//! - **Many appends are under way at a time.** A leader that waited for each answer could commit only one
//!   batch per round trip and sync. Answers come in the order of the requests, as openraft expects.
//! - **A commit is announced with the next entries** ([`commit_delay`]). A message of its own for each commit
//!   would double the traffic.
//! - **One stream carries all heartbeats** ([`heartbeat`]), because each linearizable read may need one.
//! - **The end of a leader's stream is a sign.** If the leader's process has ended, its machine closes the
//!   connections at once, so the follower need not wait for the election timeout
//!   ([`election`](super::election)).
//! - **The types of [`wire`](super::wire) travel, never openraft's own**, which change between its releases.

mod apply_delay;
mod backlog;
mod commit_delay;
mod heartbeat;
mod network;
mod peer_client;
mod pipeline;
mod rpc_error;
mod server;
pub(super) mod snapshot;
mod traffic;

pub(super) use apply_delay::ReadFlag;
pub(super) use network::Network;
pub(super) use peer_client::Context;
pub use server::CHECKPOINT;
pub(super) use server::{Server, routes};
pub(super) use traffic::Traffic;
