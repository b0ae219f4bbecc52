//! The HTTP interface as data: everything that the server and the typed client must say alike.
//!
//! - [`paths`]: paths, query parameters and header names
//! - [`types`]: the JSON bodies of requests and answers
//! - [`time`]: times as texts
//! - [`ErrorCode`]: what an error means to a client
//! - [`openapi`]: the description of the whole interface that nodes serve
//!
//! There is no HTTP library in here: the server uses axum, the client reqwest.
//!
//! Two rules hold for errors:
//! - Each [`Error`](crate::error::Error) has exactly one [`ErrorCode`]; the compiler checks that none is
//!   missing.
//! - A code says "nothing was written" only if that is certain.

pub mod error;
pub mod openapi;
pub mod paths;
pub mod time;
pub mod types;

pub use error::{Applied, ErrorCode};
pub use types::{
    AddMember, BackupStatus, BucketCreated, BucketDigest, BucketInfo, BucketSize, DataState,
    Digest, ErrorBody, ErrorDetail, Member, MemberStatus, MemberVersion, NewBucket, ScriptFailure,
    ScriptInfo, ScriptMetrics, Status, TokenInfo, TokenMinted, TransferLeader, Versions,
    WarningKind,
};
