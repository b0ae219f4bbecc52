//! Reasons: they tell apart the errors that share a code, so that no client has to read messages.

use super::error::ErrorCode;
use crate::error::{Error, Missing, TRANSACTION_WRITES};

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
}

/// Each reason with its name, and with the code and the beginning of the message by which releases up to 0.4 report it.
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
    (ErrorReason::UnknownRoute, "unknown_route", ErrorCode::PathNotFound, &["no such path"]),
];

impl ErrorReason {
    /// The reason of an error, if it has one.
    #[must_use]
    pub fn of(error: &Error) -> Option<Self> {
        Some(match error {
            Error::NoLeader(_) => Self::Election,
            Error::IdempotencyHeaders => Self::HeadersDiffer,
            Error::IndexRejected { .. } => Self::IndexRejected,
            Error::InvalidRetention(_) => Self::RetentionInvalid,
            Error::RoleMissing(_) => Self::RoleMissing,
            Error::InvalidTicket => Self::TicketInvalid,
            Error::TooLarge { limit: TRANSACTION_WRITES, .. }
            | Error::ScriptLimit { limit: TRANSACTION_WRITES, .. } => Self::TransactionTooLarge,
            Error::NotFound { what: Missing::Path, .. } => Self::UnknownRoute,
            _ => return None,
        })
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Grant, Role};

    #[test]
    fn a_reason_is_read_by_its_name_and_by_the_phrase_that_released_clients_match() {
        let token = Grant { owner: false, roles: vec![Role::Logs], ..Grant::owner() };
        for (error, name) in [
            (Error::NoLeader("yet".to_owned()), Some("election")),
            (
                Error::IndexRejected { index: "i".to_owned(), why: String::new() },
                Some("index_rejected"),
            ),
            (Error::InvalidRetention(9), Some("retention_invalid")),
            (token.check_owner_or(&[Role::Deploy]).unwrap_err(), Some("role_missing")),
            (Error::InvalidTicket, Some("ticket_invalid")),
            (Error::TooLarge { limit: TRANSACTION_WRITES, max: 1 }, Some("transaction_too_large")),
            (Error::not_found(Missing::Path, "/x"), Some("unknown_route")),
            (Error::not_found(Missing::File, "no such path"), None),
            (Error::AskAnother("damaged".to_owned()), None),
            (token.check_owner_or(&[]).unwrap_err(), None),
        ] {
            let (reason, code) = (ErrorReason::of(&error), ErrorCode::of(&error).as_str());
            assert_eq!(reason.map(ErrorReason::as_str), name);
            assert_eq!(ErrorReason::parse(name, code, "reworded"), reason);
            assert_eq!(ErrorReason::parse(None, code, &error.to_string()), reason);
        }
        assert!(Error::InvalidTicket.to_string().contains("kvdb_ticket"));
    }
}
