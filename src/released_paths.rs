//! Keeps the paths under which releases have exported this library. Nothing in the workspace uses them.

pub use kvdb_backup as backup;
pub use kvdb_core::{api, clock, encoding, error, kv, progress, version};
pub use kvdb_engine::{eval, script};
pub use kvdb_http as http;
pub use kvdb_http::start as server;
pub use kvdb_node::{config, node, outbound, services};
pub use kvdb_replica::{dns, metrics, peer, raft, storage, tls};

pub use crate::cli::{client, console};

/// The executor, with the types that are now in `eval`.
pub mod executor {
    pub use kvdb_engine::eval::{
        Action, Allowed, BatchTime, BucketRequest, CallResult, Caller, Expiries, FailedRun,
        Failures, LogKind, LogPage, LogPosition, Logged, Maintenance, NextDue, PlacingRequest,
        Problem, ScriptStats, Stats, Step, StepResult, Wakeups, prepare,
    };
    pub use kvdb_node::executor::*;
}

/// The Raft group, with the types that are now in `services`.
pub mod group {
    pub use kvdb_node::group::*;
    pub use kvdb_node::services::{
        Awaited, BucketShares, Encoding, Ending, Event, LiveCall, LiveStream, Reason, RouteCheck,
        Stepped, Update, Waiter, Watch,
    };
}
