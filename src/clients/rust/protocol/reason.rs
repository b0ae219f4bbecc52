//! Reasons: they tell apart the errors that share a code, so that no client has to read messages.

use crate::codes::Classify;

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

/// Each reason with its name.
const REASONS: &[(ErrorReason, &str)] = &[
    (ErrorReason::Election, "election"),
    (ErrorReason::HeadersDiffer, "headers_differ"),
    (ErrorReason::IndexRejected, "index_rejected"),
    (ErrorReason::RetentionInvalid, "retention_invalid"),
    (ErrorReason::RoleMissing, "role_missing"),
    (ErrorReason::TicketInvalid, "ticket_invalid"),
    (ErrorReason::TransactionTooLarge, "transaction_too_large"),
    (ErrorReason::TriggerRejected, "trigger_rejected"),
    (ErrorReason::UnknownRoute, "unknown_route"),
    (ErrorReason::LockHeld, "lock_held"),
    (ErrorReason::LockLost, "lock_lost"),
    (ErrorReason::ReceiptOutdated, "receipt_outdated"),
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
        REASONS.iter().find(|(reason, _)| *reason == self).map_or("", |(_, name)| name)
    }

    /// The reason with this name, if this version knows it.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        REASONS.iter().find(|(_, own)| *own == name).map(|(reason, _)| *reason)
    }
}
