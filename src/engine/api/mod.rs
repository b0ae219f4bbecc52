//! The HTTP interface as data: everything that the server and the typed client must say alike.
//!
//! - [`paths`]: paths and header names
//! - [`parameters`]: the parameters of requests
//! - [`types`], [`data`], [`dry_run`], [`health`], [`logs`], [`tree`]: the JSON bodies of requests and responses
//! - `api.rs` and `parameters.rs` of each [feature](crate::features): the same for its endpoints
//! - [`time`]: times as texts
//! - [`ErrorCode`]: what an error means to a client
//! - [`schema`]: derives JSON Schemas from these types
//!
//! There is no HTTP library in here: the server uses axum, the client reqwest.
//!
//! Two rules hold for errors:
//! - Each [`Error`](kvdb_rows::error::Error) has exactly one [`ErrorCode`]; the compiler checks that none is
//!   missing.
//! - A code says "nothing was written" only if that is certain.

pub mod access;
pub mod address;
pub mod data;
pub mod dry_run;
pub mod error;
pub mod health;
pub mod logs;
pub mod maintenance;
pub mod parameters;
pub mod paths;
mod reason;
pub mod schema;
pub mod time;
pub mod tree;
pub mod types;
pub mod usage;

pub use data::{BatchResponse, Headers, KeyValue, text_fields};
pub use dry_run::{DryRun, DryRunCost, DryRunTotals};
pub use error::{Applied, ErrorCode};
pub use health::{Health, HealthReason, WarningKind};
pub use reason::ErrorReason;
pub use types::{
    AddMember, BackupStatus, BucketCreated, BucketDigest, BucketInfo, BucketSize, DataState,
    Digest, ErrorBody, ErrorDetail, Member, MemberStatus, MemberVersion, NewBucket, NewToken,
    PolicyChange, ScriptFailure, ScriptInfo, ScriptMetrics, Status, TokenInfo, TokenMinted,
    TransferLeader, Versions,
};

/// The media type of a script's source that comes from an export. The node does not check it for mistakes of uploading.
pub const EXPORTED_SOURCE: &str = "application/vnd.kvdb.exported-source";
