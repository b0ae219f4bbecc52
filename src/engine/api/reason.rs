//! The reasons of errors, which tell apart those that share a code. `kvdb-rows` assigns them.

pub use kvdb_protocol::reason::ErrorReason;

#[cfg(test)]
mod tests {
    use kvdb_rows::error::{Error, Missing, TRANSACTION_WRITES};

    use super::*;
    use crate::policy::permission::Grant;
    use crate::policy::role::Role;

    #[test]
    fn a_reason_is_read_by_its_name() {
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
            let reason = ErrorReason::of(&error);
            assert_eq!(reason.map(ErrorReason::as_str), name);
            assert_eq!(name.and_then(ErrorReason::parse), reason);
        }
        assert!(Error::InvalidTicket.to_string().contains("kvdb_ticket"));
    }
}
