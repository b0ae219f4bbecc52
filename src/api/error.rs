//! Error codes: the errors of KVdb as a client sees them.
//!
//! A client needs three answers to an error: is the request wrong or the server (the HTTP status), may it
//! send the same request again without asking anybody, and has the write happened. One table gives all three
//! for each code.

use std::fmt;

use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Missing};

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
    /// There is no bucket of that name.
    BucketNotFound = "bucket_not_found", NOT_FOUND, Never, No;
    /// The thing to create exists already, or a `check` of the transaction failed.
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(extend("enum" = ["yes", "no", "unknown"]))]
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

impl ErrorCode {
    /// The code of an error.
    #[must_use]
    pub fn of(error: &Error) -> Self {
        match error {
            Error::Invalid(_)
            | Error::IndexRejected { .. }
            | Error::InvalidQuery(_)
            | Error::InvalidRetention(_) => ErrorCode::Invalid,
            Error::Unauthorized(_) | Error::InvalidTicket => ErrorCode::Unauthorized,
            Error::Forbidden(_) | Error::RoleMissing(_) => ErrorCode::Forbidden,
            Error::NotFound { what, .. } => Self::of_missing(*what),
            Error::MethodNotAllowed(_) => ErrorCode::MethodNotAllowed,
            Error::NotAcceptable(_) => ErrorCode::Format,
            Error::Conflict(_) | Error::CopiedNode(_) => ErrorCode::Conflict,
            Error::Duplicate { .. } => ErrorCode::Duplicate,
            Error::IndexNotReady(_) => ErrorCode::IndexNotReady,
            Error::PreconditionFailed(_) => ErrorCode::PreconditionFailed,
            Error::TooLarge { .. } | Error::Oversized(_) | Error::Quota { .. } => {
                ErrorCode::TooLarge
            }
            Error::IdempotencyMismatch | Error::IdempotencyHeaders => {
                ErrorCode::IdempotencyMismatch
            }
            Error::IdempotencyFull { .. } => ErrorCode::IdempotencyFull,
            Error::Script { .. } | Error::App { is_limit: false, .. } => ErrorCode::ScriptError,
            Error::ScriptLimit { .. } | Error::App { is_limit: true, .. } => ErrorCode::ScriptLimit,
            Error::Overloaded(_) => ErrorCode::Overloaded,
            Error::RateLimited { .. } => ErrorCode::RateLimited,
            Error::DiskFull(_) => ErrorCode::DiskFull,
            // `NotLeader` reaches a client only if the node also found no leader to send the request to.
            // Clients of every version repeat what has this code, at any node.
            Error::NotLeader { .. } | Error::NoLeader(_) | Error::AskAnother(_) => {
                ErrorCode::NoLeader
            }
            Error::RevisionGone { .. } => ErrorCode::RevisionGone,
            Error::Behind { .. } => ErrorCode::Behind,
            Error::Unknown(_) => ErrorCode::OutcomeUnknown,
            Error::Corrupt { .. } => ErrorCode::Corrupt,
            Error::Io(_) | Error::Internal(_) => ErrorCode::Internal,
        }
    }

    fn of_missing(what: Missing) -> Self {
        match what {
            Missing::Bucket => ErrorCode::BucketNotFound,
            Missing::Key => ErrorCode::KeyNotFound,
            Missing::Script => ErrorCode::ScriptNotFound,
            Missing::ScriptVersion => ErrorCode::ScriptVersionNotFound,
            Missing::Token => ErrorCode::TokenNotFound,
            // Released that way. A new kind of resource gets a code of its own.
            Missing::Path
            | Missing::App
            | Missing::File
            | Missing::Secret
            | Missing::Host
            | Missing::Job => ErrorCode::PathNotFound,
            Missing::Index => ErrorCode::IndexNotFound,
            Missing::Migration => ErrorCode::MigrationNotFound,
            Missing::Member => ErrorCode::MemberNotFound,
        }
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(error: &Error) -> String {
        let code = ErrorCode::of(error);
        format!(
            "{code} {} {} {}",
            code.status().as_u16(),
            if code.is_retryable() { "retry" } else { "-" },
            code.applied().as_str()
        )
    }

    #[test]
    fn each_error_has_its_code_status_and_outcome() {
        let text = || "x".to_owned();
        let missing = |what| Error::not_found(what, "x");
        for (error, expected) in [
            (Error::Invalid(text()), "invalid 400 - no"),
            (Error::Unauthorized(text()), "unauthorized 401 - no"),
            (Error::Forbidden(text()), "forbidden 403 - no"),
            (missing(Missing::Bucket), "bucket_not_found 404 - no"),
            (missing(Missing::Key), "key_not_found 404 - no"),
            (missing(Missing::Script), "script_not_found 404 - no"),
            (missing(Missing::Path), "path_not_found 404 - no"),
            (missing(Missing::Member), "member_not_found 404 - no"),
            (Error::MethodNotAllowed(text()), "method_not_allowed 405 - no"),
            (Error::NotAcceptable(text()), "format 406 - no"),
            (Error::Conflict(text()), "conflict 409 - no"),
            (Error::PreconditionFailed(text()), "precondition_failed 412 - no"),
            (Error::TooLarge { limit: "x", max: 1 }, "too_large 413 - no"),
            (Error::Script { message: text(), traceback: None }, "script_error 500 - no"),
            (Error::ScriptLimit { limit: "x", max: text() }, "script_limit 500 - no"),
            (Error::Overloaded(text()), "overloaded 503 retry no"),
            (Error::RateLimited { whose: "x", per_second: 1 }, "rate_limited 429 retry no"),
            (Error::DiskFull("x"), "disk_full 507 - no"),
            (Error::NotLeader { leader: None }, "no_leader 503 retry no"),
            (Error::NoLeader(text()), "no_leader 503 retry no"),
            (Error::AskAnother(text()), "no_leader 503 retry no"),
            (Error::RevisionGone { revision: 1 }, "revision_gone 410 - no"),
            (Error::Behind { revision: 1, asked: 2 }, "behind 503 retry no"),
            (Error::Unknown(text()), "outcome_unknown 503 - unknown"),
            (Error::corrupt("x", "y"), "corrupt 500 - no"),
            (Error::Io(text()), "internal 500 - no"),
            (Error::Internal(text()), "internal 500 - no"),
            (missing(Missing::ScriptVersion), "script_version_not_found 404 - no"),
            (missing(Missing::Token), "token_not_found 404 - no"),
            (Error::Quota { what: "keys", max: 1 }, "too_large 413 - no"),
            (Error::IdempotencyMismatch, "idempotency_mismatch 422 - no"),
            (Error::IdempotencyFull { owner: "", option: "", max: 1 }, "idempotency_full 429 - no"),
        ] {
            assert_eq!(row(&error), expected, "{error:?}");
        }
    }

    #[test]
    fn an_unreadable_outcome_is_unknown() {
        for applied in [Applied::Yes, Applied::No, Applied::Unknown] {
            assert_eq!(Applied::parse(applied.as_str()), applied);
        }
        assert_eq!(Applied::parse("YES?"), Applied::Unknown);
    }
}
