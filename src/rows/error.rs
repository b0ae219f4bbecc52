//! The error type of the whole library. Each variant says whose turn it is to act.
//!
//! A module that uses a foreign crate converts that crate's errors into these. `api::ErrorCode` says what an
//! error means to a client.

use std::fmt;

/// The result type of the library.
pub type Result<T> = std::result::Result<T, Error>;

/// The remedy where the operating system finds no space for a write.
pub const MAKE_SPACE: &str = "delete other files on it, or enlarge it";

/// The kind of thing that does not exist, so that a 404 says whether to create a bucket, a key or a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// No bucket has this name.
    Bucket,
    /// The key does not exist or has expired.
    Key,
    /// No script has this name.
    Script,
    /// The script has no stored version with this number.
    ScriptVersion,
    /// No token has this id.
    Token,
    /// The HTTP interface has no such path.
    Path,
    /// No member of the cluster has this node id.
    Member,
    /// Nothing was pushed to the bucket.
    App,
    /// The app has no file with this path.
    File,
    /// The bucket has no secret with this name.
    Secret,
    /// The host is not bound.
    Host,
    /// The bucket has no job with this ID.
    Job,
    /// The bucket has no index with this name.
    Index,
    /// No migration has run this script.
    Migration,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Missing::Bucket => "bucket",
            Missing::Key => "key",
            Missing::Script => "script",
            Missing::ScriptVersion => "version of the script",
            Missing::Token => "token",
            Missing::Path => "path",
            Missing::Member => "member",
            Missing::App => "app",
            Missing::File => "file",
            Missing::Secret => "secret",
            Missing::Host => "host",
            Missing::Job => "job",
            Missing::Index => "index",
            Missing::Migration => "migration",
        })
    }
}

/// The reason why a lock or a job is not the caller's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseConflict {
    /// Another caller holds the lock.
    LockHeld,
    /// The token does not hold the lock.
    LockLost,
    /// The attempt of the receipt has ended.
    ReceiptOutdated,
}

/// An error, with the revision of the bucket at which it was found.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    pub error: Error,
    /// The bucket's revision, if a bucket was read.
    pub revision: Option<u64>,
}

impl Failure {
    /// An error that was found in a bucket at this revision.
    pub fn at(revision: u64, error: Error) -> Self {
        Failure { error, revision: Some(revision) }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure { error, revision: None }
    }
}

/// An error.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Error {
    /// The request is malformed. The message says how to correct it.
    #[error("{0}")]
    Invalid(String),
    /// An index rejects a record, for another reason than a duplicate.
    #[error("rejected by index `{index}`: {why}")]
    IndexRejected {
        /// The name of the index.
        index: String,
        /// The problem of the record.
        why: String,
    },
    /// A trigger has rejected the changes of a transaction.
    #[error("rejected by trigger `{trigger}`: {why}")]
    TriggerRejected {
        /// The name of the trigger.
        trigger: String,
        /// Its message.
        why: String,
    },
    /// The cursor or the search text of an index query is invalid. Both come from a script's caller.
    #[error("{0}")]
    InvalidQuery(String),
    /// The requested retention of an idempotency record is invalid, or above this maximum.
    #[error(
        "X-Kvdb-Idempotency-Ttl is one number of seconds, from 1 to {0} (--idempotency-seconds)"
    )]
    InvalidRetention(u64),
    /// The ticket of a redirect is not valid. The original request may be retried.
    #[error(
        "the ticket was used, is too old or belongs to another request: call again without `kvdb_ticket`"
    )]
    InvalidTicket,
    /// The caller's token lacks a role, which the message names.
    #[error("{0}")]
    RoleMissing(String),
    /// A node was started on a copy of the data directory of the member that the text names.
    #[error("{0}{IS_A_COPY}")]
    CopiedNode(String),
    /// The credential is no key and no token of the bucket.
    #[error("{0}")]
    Unauthorized(String),
    /// The caller lacks a permission, which the message names.
    #[error("{0}")]
    Forbidden(String),
    /// The request names something that does not exist.
    #[error("no such {what}: {name}")]
    NotFound {
        /// The kind of thing.
        what: Missing,
        /// The name in the request.
        name: String,
    },
    /// The path does not support this method.
    #[error("{0}")]
    MethodNotAllowed(String),
    /// The answer is not available in the requested format.
    #[error("{0}")]
    NotAcceptable(String),
    /// The thing to create exists already, or a check failed.
    #[error("{0}")]
    Conflict(String),
    /// A lock or a job is not the caller's.
    #[error("{1}")]
    Lease(LeaseConflict, String),
    /// Another record has the same values in a unique index.
    #[error("{DUPLICATE}{index}`: {} has the same values", other_key(other, *names_other))]
    Duplicate {
        /// The name of the index.
        index: String,
        /// The key of the other record.
        other: bytes::Bytes,
        /// True if the caller may know that key.
        names_other: bool,
    },
    /// An index is being built, or its build has failed.
    #[error("{0}")]
    IndexNotReady(String),
    /// An `If-Match` or `If-None-Match` did not hold.
    #[error("{0}")]
    PreconditionFailed(String),
    /// Something is larger than its limit.
    #[error("{limit} is limited to {max} bytes")]
    TooLarge {
        /// The limit's name.
        limit: &'static str,
        /// Its value in bytes.
        max: u64,
    },
    /// A push is too large. The message names the file.
    #[error("{0}")]
    Oversized(String),
    /// The write would exceed a quota of the bucket.
    #[error("the bucket is limited to {max} {what}")]
    Quota {
        /// The things that are counted, in the plural.
        what: &'static str,
        /// The quota.
        max: u64,
    },
    /// The `Idempotency-Key` was used for another request, or by another caller.
    #[error(
        "the Idempotency-Key was used for another request or by another caller, and that request was applied: to get its \
         response, repeat it unchanged and with the original credential. Only a new operation needs a new key"
    )]
    IdempotencyMismatch,
    /// The same, where only headers differ that the script has read.
    #[error(
        "a request with this Idempotency-Key was already applied, with other values in headers that its script reads: \
         repeat those values to get its response. Another key would apply it twice"
    )]
    IdempotencyHeaders,
    /// The bucket, or the directory, has as many recorded answers as it may.
    #[error(
        "the idempotency records of {owner} have reached {option} {max}: retry after some have expired, shorten their \
         retention with X-Kvdb-Idempotency-Ttl, or raise the option"
    )]
    IdempotencyFull {
        /// The owner of the records.
        owner: &'static str,
        /// The option with the limit.
        option: &'static str,
        /// Its value.
        max: u64,
    },
    /// A script failed.
    #[error("{message}")]
    Script {
        /// The script's name, the line, and the error.
        message: String,
        /// The Lua stack. Only the owner of the bucket sees it.
        traceback: Option<String>,
    },
    /// A script exceeded a limit. It cannot catch this error.
    #[error("script_limit: {limit} is limited to {max}")]
    ScriptLimit {
        /// The limit's name.
        limit: &'static str,
        /// Its value, with its unit.
        max: String,
    },
    /// The script of an app failed. Only the owner can look up the cause.
    #[error("the app failed; request id: {request}")]
    App {
        /// The ID in the script's failures and in the log.
        request: String,
        /// True if it exceeded a limit.
        is_limit: bool,
    },
    /// A bounded queue is full. Nothing was done.
    #[error("overloaded: {0}")]
    Overloaded(String),
    /// A read would wait for the disk on a thread that must not. The node repeats the work elsewhere, so no client sees this.
    #[error("a row is not in memory")]
    NotInMemory,
    /// The bucket does not serve during a move or an in-place restore. Nothing was done.
    #[error("the bucket is unavailable, because {0}: retry")]
    Paused(&'static str),
    /// The bucket is in the cluster with these URLs. Nothing was done.
    #[error("the bucket has moved to another cluster: use {0}")]
    Moved(String),
    /// The rate limit of this node is exceeded. Nothing was done.
    #[error("too many requests {whose}: this node accepts {per_second} per second; retry later")]
    RateLimited {
        /// The group of requests that the limit counts.
        whose: &'static str,
        /// The limit, in requests a second.
        per_second: u32,
    },
    /// A disk has no space, or too little to take a write. Nothing was done.
    #[error("no space on disk: {0}")]
    DiskFull(&'static str),
    /// This node is not the leader. Nothing was proposed. The HTTP server redirects or forwards the request.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader's node id, if this node knows it.
        leader: Option<u64>,
    },
    /// This node's log does not reach back to the revision that a watch asked for.
    #[error("the history from that revision on is gone: list the keys, and watch from {revision}")]
    RevisionGone {
        /// The bucket's present revision.
        revision: u64,
    },
    /// The cluster has no leader at present. Nothing was done.
    #[error("no leader: {0}")]
    NoLeader(String),
    /// This node has nothing that it could answer with. The message says why, and names other nodes. Nothing was done.
    #[error("{0}")]
    AskAnother(String),
    /// This node has not applied the requested revision yet.
    #[error("this node has revision {revision} of the bucket, and not {asked} yet: ask again")]
    Behind {
        /// The bucket's revision on this node; 0 if this node has no bucket with this name.
        revision: u64,
        /// The requested revision.
        asked: u64,
    },
    /// A write was proposed, and it is unknown whether it took effect.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// Bytes on disk or from a peer are damaged.
    #[error("corrupt {what}: {detail}")]
    Corrupt {
        /// The damaged thing.
        what: &'static str,
        /// The place and kind of the damage.
        detail: String,
    },
    /// The operating system reported an error for a read or write.
    #[error("i/o: {0}")]
    Io(String),
    /// A bug in KVdb, or this node is shutting down.
    #[error("internal: {0}")]
    Internal(String),
}

/// The end of the message of [`Error::CopiedNode`]. It is part of the peer protocol.
pub const IS_A_COPY: &str = "this data directory is a copy of its own: start a new node on an empty directory, with a new id";
/// The name of the limit on a transaction's size.
pub const TRANSACTION_WRITES: &str = "the writes of a transaction";

/// The beginning of the message of [`Error::Duplicate`]. The name of the index follows.
pub const DUPLICATE: &str = "duplicate in unique index `";

fn other_key(key: &[u8], is_named: bool) -> String {
    match is_named {
        true => format!("key `{}`", String::from_utf8_lossy(key).escape_debug()),
        false => "another key".to_owned(),
    }
}

impl Error {
    /// Returns true if an index has rejected a write. That write has changed nothing, so a script may go on.
    pub fn is_index_rejection(&self) -> bool {
        matches!(self, Error::Duplicate { .. } | Error::IndexRejected { .. })
    }

    /// Shorthand for [`Error::Invalid`].
    pub fn invalid(message: impl Into<String>) -> Self {
        Error::Invalid(message.into())
    }

    /// Shorthand for [`Error::NotFound`].
    pub fn not_found(what: Missing, name: impl Into<String>) -> Self {
        Error::NotFound { what, name: name.into() }
    }

    /// Shorthand for [`Error::Corrupt`].
    pub fn corrupt(what: &'static str, detail: impl fmt::Display) -> Self {
        Error::Corrupt { what, detail: detail.to_string() }
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        match error.kind() {
            StorageFull | QuotaExceeded => Error::DiskFull(MAKE_SPACE),
            _ => Error::Io(error.to_string()),
        }
    }
}
