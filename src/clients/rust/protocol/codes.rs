//! Error codes: the errors of KVdb as a client sees them.
//!
//! A client needs three answers to an error: is the request wrong or the server (the HTTP status), may it
//! send the same request again without asking anybody, and has the write happened. One table gives all three
//! for each code.

use std::fmt;

use http::StatusCode;
use serde::{Deserialize, Serialize};

/// Makes [`ErrorCode`] and its methods from one table. A row is: meaning, code, name, HTTP status, may a
/// client retry by itself, was the request applied.
macro_rules! codes {
    ($( $(#[doc = $doc:literal])+ $code:ident = $name:literal, $status:ident, $retry:ident, $applied:ident; )*) => {
        /// The code of an error. Clients depend on the names: never change one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $( $(#[doc = $doc])+ $code, )*
        }

        impl ErrorCode {
            /// All codes, ordered by name.
            pub const ALL: &[ErrorCode] = &[$( ErrorCode::$code, )*];

            /// The name of the code in answers.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $( ErrorCode::$code => $name, )*
                }
            }

            /// The HTTP status.
            #[must_use]
            pub fn status(self) -> StatusCode {
                match self {
                    $( ErrorCode::$code => StatusCode::$status, )*
                }
            }

            /// Returns true if a client may repeat the request by itself: this does no harm and will probably
            /// succeed.
            #[must_use]
            pub fn is_retryable(self) -> bool {
                match self {
                    $( ErrorCode::$code => matches!(Repeat::$retry, Repeat::Retry), )*
                }
            }

            /// The value of `X-Kvdb-Applied` in answers with this code.
            #[must_use]
            pub fn applied(self) -> Applied {
                match self {
                    $( ErrorCode::$code => Applied::$applied, )*
                }
            }

            /// The meaning of the code in one line.
            #[must_use]
            pub fn meaning(self) -> &'static str {
                match self {
                    $( ErrorCode::$code => concat!($($doc),+).trim_start(), )*
                }
            }
        }
    };
}

/// The permission for a client to repeat a request by itself.
enum Repeat {
    /// Nothing was done, and the cause passes without anybody's help.
    Retry,
    /// The same request would fail again until somebody changes something, or it could be applied twice.
    Never,
}

// `Internal` and `Corrupt` are `No` too: a node that fails before it proposes a write has written nothing,
// and one that fails later answers `OutcomeUnknown`.
codes! {
    /// This node does not have the requested revision of the bucket yet.
    Behind = "behind", SERVICE_UNAVAILABLE, Retry, No;
    /// The bucket has moved to another cluster, whose URLs the message names.
    BucketMoved = "bucket_moved", MISDIRECTED_REQUEST, Never, No;
    /// There is no bucket of that name.
    BucketNotFound = "bucket_not_found", NOT_FOUND, Never, No;
    /// The request conflicts with the current state, as when the thing to create exists already, or a `check` fails.
    Conflict = "conflict", CONFLICT, Never, No;
    /// Stored data is damaged. The node does not answer with it.
    Corrupt = "corrupt", INTERNAL_SERVER_ERROR, Never, No;
    /// The cluster's disks are nearly full. Reads and deletions go on.
    DiskFull = "disk_full", INSUFFICIENT_STORAGE, Never, No;
    /// Another record has the same values in a unique index.
    Duplicate = "duplicate", CONFLICT, Never, No;
    /// The caller lacks a permission.
    Forbidden = "forbidden", FORBIDDEN, Never, No;
    /// The requested format does not exist.
    Format = "format", NOT_ACCEPTABLE, Never, No;
    /// The bucket holds the maximum number of recorded answers.
    IdempotencyFull = "idempotency_full", TOO_MANY_REQUESTS, Never, No;
    /// The `Idempotency-Key` was used before, for another request or by another client.
    IdempotencyMismatch = "idempotency_mismatch", UNPROCESSABLE_ENTITY, Never, No;
    /// There is no index of that name.
    IndexNotFound = "index_not_found", NOT_FOUND, Never, No;
    /// The index is being built, or its build has failed.
    IndexNotReady = "index_not_ready", CONFLICT, Never, No;
    /// A bug in KVdb, or a failure of the node.
    Internal = "internal", INTERNAL_SERVER_ERROR, Never, No;
    /// The request is malformed.
    Invalid = "invalid", BAD_REQUEST, Never, No;
    /// There is no such key.
    KeyNotFound = "key_not_found", NOT_FOUND, Never, No;
    /// There is no member with that node id.
    MemberNotFound = "member_not_found", NOT_FOUND, Never, No;
    /// The path does not support this method.
    MethodNotAllowed = "method_not_allowed", METHOD_NOT_ALLOWED, Never, No;
    /// No migration has run that script.
    MigrationNotFound = "migration_not_found", NOT_FOUND, Never, No;
    /// The cluster has no leader at the moment, or this node's data is damaged: another node may answer.
    NoLeader = "no_leader", SERVICE_UNAVAILABLE, Retry, No;
    /// The write may or may not have happened.
    OutcomeUnknown = "outcome_unknown", SERVICE_UNAVAILABLE, Never, Unknown;
    /// The node has too much to do.
    Overloaded = "overloaded", SERVICE_UNAVAILABLE, Retry, No;
    /// The path does not exist.
    PathNotFound = "path_not_found", NOT_FOUND, Never, No;
    /// The condition in `If-Match` or `If-None-Match` is not met.
    PreconditionFailed = "precondition_failed", PRECONDITION_FAILED, Never, No;
    /// The client or the bucket exceeds the node's limit of requests per second.
    RateLimited = "rate_limited", TOO_MANY_REQUESTS, Retry, No;
    /// The node no longer knows the changes since that revision.
    RevisionGone = "revision_gone", GONE, Never, No;
    /// A script failed.
    ScriptError = "script_error", INTERNAL_SERVER_ERROR, Never, No;
    /// A script exceeded a limit.
    ScriptLimit = "script_limit", INTERNAL_SERVER_ERROR, Never, No;
    /// There is no script of that name.
    ScriptNotFound = "script_not_found", NOT_FOUND, Never, No;
    /// The script has no version with that number.
    ScriptVersionNotFound = "script_version_not_found", NOT_FOUND, Never, No;
    /// There is no token with that id.
    TokenNotFound = "token_not_found", NOT_FOUND, Never, No;
    /// A size limit or the bucket's quota is exceeded.
    TooLarge = "too_large", PAYLOAD_TOO_LARGE, Never, No;
    /// The key or token is not valid for this bucket.
    Unauthorized = "unauthorized", UNAUTHORIZED, Never, No;
}

/// The outcome of a request that can write, as far as the answering node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schemars", schemars(extend("enum" = ["yes", "no", "unknown"])))]
pub enum Applied {
    /// Everything is written, and on disk on a majority of the voters.
    Yes,
    /// Nothing was written, and nothing will be.
    No,
    /// It may have been written, or may be written later.
    Unknown,
}

impl Applied {
    /// The word in the `X-Kvdb-Applied` header.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Applied::Yes => "yes",
            Applied::No => "no",
            Applied::Unknown => "unknown",
        }
    }

    /// Reads the word in the header. Any other word is [`Applied::Unknown`].
    #[must_use]
    pub fn parse(word: &str) -> Self {
        match word {
            "yes" => Applied::Yes,
            "no" => Applied::No,
            _ => Applied::Unknown,
        }
    }
}

/// An error of the server that has a code or a reason, `T`.
#[doc(hidden)]
pub trait Classify<T> {
    fn classify(&self) -> T;
}

impl<T, E: Classify<T>> Classify<T> for &E {
    fn classify(&self) -> T {
        E::classify(self)
    }
}

impl ErrorCode {
    /// The code of an error of the server.
    #[doc(hidden)]
    #[must_use]
    pub fn of(error: &impl Classify<Self>) -> Self {
        error.classify()
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
