//! Gives each error its code, and its reason, which tells apart errors that share a code. The tables of both are in
//! `kvdb-protocol`, so that both ends read the same ones.

use kvdb_protocol::codes::{Classify, ErrorCode};
use kvdb_protocol::reason::ErrorReason;

use crate::error::{Error, LeaseConflict, Missing, TRANSACTION_WRITES};

impl Classify<ErrorCode> for Error {
    fn classify(&self) -> ErrorCode {
        match self {
            Error::Invalid(_)
            | Error::IndexRejected { .. }
            | Error::TriggerRejected { .. }
            | Error::InvalidQuery(_)
            | Error::InvalidRetention(_) => ErrorCode::Invalid,
            Error::Unauthorized(_) | Error::InvalidTicket => ErrorCode::Unauthorized,
            Error::Forbidden(_) | Error::RoleMissing(_) => ErrorCode::Forbidden,
            Error::NotFound { what, .. } => of_missing(*what),
            Error::MethodNotAllowed(_) => ErrorCode::MethodNotAllowed,
            Error::NotAcceptable(_) => ErrorCode::Format,
            Error::Conflict(_) | Error::Lease(..) | Error::CopiedNode(_) => ErrorCode::Conflict,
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
            // Clients retry this code.
            Error::Overloaded(_) | Error::Paused(_) | Error::NotInMemory => ErrorCode::Overloaded,
            Error::Moved(_) => ErrorCode::BucketMoved,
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
}

fn of_missing(what: Missing) -> ErrorCode {
    match what {
        Missing::Bucket => ErrorCode::BucketNotFound,
        Missing::Key => ErrorCode::KeyNotFound,
        Missing::Script => ErrorCode::ScriptNotFound,
        Missing::ScriptVersion => ErrorCode::ScriptVersionNotFound,
        Missing::Token => ErrorCode::TokenNotFound,
        // These share one code. A new kind of resource gets a code of its own.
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

impl Classify<Option<ErrorReason>> for Error {
    fn classify(&self) -> Option<ErrorReason> {
        Some(match self {
            Error::NoLeader(_) => ErrorReason::Election,
            Error::IdempotencyHeaders => ErrorReason::HeadersDiffer,
            Error::IndexRejected { .. } => ErrorReason::IndexRejected,
            Error::TriggerRejected { .. } => ErrorReason::TriggerRejected,
            Error::InvalidRetention(_) => ErrorReason::RetentionInvalid,
            Error::RoleMissing(_) => ErrorReason::RoleMissing,
            Error::Lease(LeaseConflict::LockHeld, _) => ErrorReason::LockHeld,
            Error::Lease(LeaseConflict::LockLost, _) => ErrorReason::LockLost,
            Error::Lease(LeaseConflict::ReceiptOutdated, _) => ErrorReason::ReceiptOutdated,
            Error::InvalidTicket => ErrorReason::TicketInvalid,
            Error::TooLarge { limit: TRANSACTION_WRITES, .. }
            | Error::ScriptLimit { limit: TRANSACTION_WRITES, .. } => {
                ErrorReason::TransactionTooLarge
            }
            Error::NotFound { what: Missing::Path, .. } => ErrorReason::UnknownRoute,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use kvdb_protocol::codes::Applied;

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
