//! Reasons: they tell apart the errors that share a code, so that no client has to read messages.

use crate::codes::{Classify, ErrorCode};

/// The reason of an error. Clients depend on the names: never change one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorReason {
    /// The cluster has no leader, as opposed to a problem of the responding node.
    Election,
    /// A retry differs from the applied request only in headers that the script has read.
    HeadersDiffer,
    /// An index rejects a record.
    IndexRejected,
    /// `X-Kvdb-Idempotency-Ttl` is invalid.
    RetentionInvalid,
    /// The token lacks a role.
    RoleMissing,
    /// The ticket of a redirect is not valid.
    TicketInvalid,
    /// A transaction writes too much.
    TransactionTooLarge,
    /// The node has no such route, as opposed to a missing resource.
    UnknownRoute,
    /// Another caller holds the lock.
    LockHeld,
    /// The token has expired, was released, or does not hold the lock yet.
    LockLost,
    /// The job was acknowledged, returned, or taken again.
    ReceiptOutdated,
    /// A trigger rejects the changes.
    TriggerRejected,
}

/// Each reason with its name, and with the code and the beginning of the message by which earlier releases report it.
/// Their clients match these phrases too, so the messages must keep them.
const REASONS: &[(ErrorReason, &str, ErrorCode, &[&str])] = &[
    (ErrorReason::Election, "election", ErrorCode::NoLeader, &["no leader: "]),
    (ErrorReason::HeadersDiffer, "headers_differ", ErrorCode::IdempotencyMismatch, &[]),
    (ErrorReason::IndexRejected, "index_rejected", ErrorCode::Invalid, &["rejected by index `"]),
    (
        ErrorReason::RetentionInvalid,
        "retention_invalid",
        ErrorCode::Invalid,
        &["X-Kvdb-Idempotency-Ttl"],
    ),
    (
        ErrorReason::RoleMissing,
        "role_missing",
        ErrorCode::Forbidden,
        &[
            "this needs the secret key, or a token with `",
            "this needs the admin key, or a cluster token with `",
        ],
    ),
    (
        ErrorReason::TicketInvalid,
        "ticket_invalid",
        ErrorCode::Unauthorized,
        &["the ticket was used"],
    ),
    (
        ErrorReason::TransactionTooLarge,
        "transaction_too_large",
        ErrorCode::TooLarge,
        &["the writes of a transaction"],
    ),
    (ErrorReason::TriggerRejected, "trigger_rejected", ErrorCode::Invalid, &[]),
    (ErrorReason::UnknownRoute, "unknown_route", ErrorCode::PathNotFound, &["no such path"]),
    (
        ErrorReason::LockHeld,
        "lock_held",
        ErrorCode::Conflict,
        &["the lock is held", "the lock is still held"],
    ),
    (ErrorReason::LockLost, "lock_lost", ErrorCode::Conflict, &["the token has expired"]),
    (
        ErrorReason::ReceiptOutdated,
        "receipt_outdated",
        ErrorCode::Conflict,
        &["the receipt is outdated"],
    ),
];

impl ErrorReason {
    /// The reason of an error of the server, if it has one.
    #[doc(hidden)]
    #[must_use]
    pub fn of(error: &impl Classify<Option<Self>>) -> Option<Self> {
        error.classify()
    }

    /// Its name in responses.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        REASONS.iter().find(|(reason, ..)| *reason == self).map_or("", |(_, name, ..)| name)
    }

    /// Reads the reason of a response. Only here does a client look at the message, because older nodes send no reason.
    #[must_use]
    pub fn parse(sent: Option<&str>, code: &str, message: &str) -> Option<Self> {
        let found = REASONS.iter().find(|(_, name, own_code, phrases)| match sent {
            Some(sent) => sent == *name,
            None => {
                code == own_code.as_str()
                    && phrases.iter().any(|phrase| message.starts_with(phrase))
            }
        });
        found.map(|(reason, ..)| *reason)
    }
}
