//! Keeps the paths under which releases have exported this library. Nothing in the workspace uses them.

pub use kvdb_core::{api, clock, encoding, error, progress, version};
pub use kvdb_http as http;
pub use kvdb_http::start as server;
pub use kvdb_node::{config, node, outbound, services};
pub use kvdb_replica::{dns, raft, storage, tls};

pub use crate::cli::console;

pub mod backup {
    pub use kvdb_backup::{Corruption as Damage, *};
}

pub mod client {
    pub use crate::cli::client::{Chunks as Pieces, *};
}

pub mod eval {
    pub use kvdb_engine::eval::{prefetch as rehearse, *};
}

pub mod executor {
    pub use kvdb_engine::eval::{
        Action, Allowed, BatchTime, BucketRequest, CallResult, Caller, Expiries, FailedRun,
        Failures, LogKind, LogPage, LogPosition, Logged, Maintenance, NextDue, PlacingRequest,
        Problem, ScriptStats, Stats, Step, StepResult, Wakeups, prepare,
    };
    pub use kvdb_node::executor::{is_rejection as is_refusal, *};
}

pub mod group {
    pub use kvdb_node::group::{
        NodeContext as Host, reject_lost_log as refuse_lost_log,
        reject_old_identity as refuse_old_identity, *,
    };
    pub use kvdb_node::services::{
        Awaited, BucketShares, Encoding, Ending, Event, LiveCall, LiveStream, Reason, RouteCheck,
        Stepped, Update, Waiter, Watch,
    };
}

pub mod kv {
    pub use kvdb_core::kv::{Response as Answer, TraceContext as Cause, *};

    pub mod answer {
        pub use kvdb_core::kv::response::{Response as Answer, *};
    }

    pub mod cause {
        pub use kvdb_core::kv::trace_context::{TraceContext as Cause, *};
    }

    pub mod idempotency {
        pub use kvdb_core::kv::idempotency::{
            SignedRetry as Resigned, find_deletion_response as find_deletion_answer,
            find_response as find_answer, record_response as record_answer, *,
        };
    }

    pub mod transaction {
        pub use kvdb_core::kv::transaction::{derived::queue_counts, *};

        pub mod leaves {
            pub use kvdb_core::kv::transaction::derived::rank_cache::RankCache as Leaves;
        }
    }
}

pub mod metrics {
    pub use kvdb_http::metrics::{install, *};
    pub use kvdb_node::metrics::*;
    pub use kvdb_replica::metrics::{maintain as upkeep, *};
}

pub mod peer {
    pub use kvdb_replica::peer::{
        Rejection as Refusal, encode_response as encode_answer, request_version as ask_version,
        serve_forwarded as answer_forwarded, serve_stream as answer_stream, *,
    };
}

pub mod script {
    pub use kvdb_engine::script::{RejectedWrites as RefusedWrites, *};
}
