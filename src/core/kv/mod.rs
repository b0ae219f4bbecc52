//! Transactions, which make the commands of [`kvdb_rows::kv`], and the features that are built on them.
//!
//! Read that module first: it explains buckets, rows, commands and heads. Then read [`transaction`]. Like it, this module knows
//! no network, no disk and no clock: the caller passes in the time and seeds.

#[cfg(feature = "mutants")]
pub use kvdb_rows::kv::drop_keys;
pub use kvdb_rows::kv::{
    BucketId, BucketMeta, BucketName, Command, CommandId, Counts, DECODED_ROW_BYTES_MAX, DIRECTORY,
    Effect, Get, Key, Outcome, Placement, Placing, Record, Replaced, Row, Script, ScriptMode,
    ScriptName, SharedView, Store, Table, View, Write, apply, command, forget_nodes, id, keyspace,
    memory, meta, name, placement, record, record_nodes, store,
};

// Transactions. They import no feature, except through `transaction::derived`. `cluster-tests/tidy` enforces this.
pub mod json;
pub mod key_parts;
pub mod limits;
mod line_cost;
pub mod number;
mod percent;
pub mod permission;
pub mod policy;
pub mod response;
pub mod role;
pub mod size;
pub mod trace_context;
pub mod transaction;

// The features.
mod access;
pub mod app;
mod calls;
pub mod coordination;
pub mod index;
pub mod jobs;
pub mod moves;
pub mod triggers;
pub mod zones;

pub use access::{authority, last_use, named_token, rotation, token};
pub use app::{app_config, file, headers, hosts, push, push_history, retired, secrets, web};
pub use calls::{
    batch, expiry, idempotency, operation, prefix, read_log, read_set, script_versions,
};
pub use index::migration;
pub use transaction::overlay;

#[cfg(any(test, feature = "testing"))]
pub mod golden;
#[cfg(test)]
mod tests;

pub use app::App;
pub use app::mask::Secrets;
pub use app_config::{AppConfig, Callable};
pub use authority::grant;
pub use batch::{BatchOperation, OperationResult, Results};
pub use file::{File, FilePath};
pub use hosts::HostName;
pub use idempotency::IdempotencyKey;
pub use line_cost::LineCost;
pub use named_token::NamedToken;
pub use number::Number;
pub use operation::{Condition, Operation};
pub use overlay::Overlay;
pub use permission::{Execute, Grant, Permission, parse_permissions};
pub use policy::{Credential, Policy, PolicyPatch};
pub use prefix::{DeletePrefix, Deleted};
pub use response::{REFUSED_WRITES, Response, WARNING};
pub use role::Role;
pub use secrets::SecretName;
pub use token::{Token, TokenRequest};
pub use trace_context::{RequestId, TraceContext};
pub use transaction::{Finished, Lifetime, ListRange, Transaction};
