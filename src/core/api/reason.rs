//! The reasons of errors, which tell apart those that share a code. `kvdb-rows` assigns them.

pub use kvdb_protocol::reason::ErrorReason;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ErrorCode;
    use crate::error::{Error, Missing, TRANSACTION_WRITES};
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
