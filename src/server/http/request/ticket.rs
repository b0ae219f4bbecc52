//! A ticket in the query of a redirected request: `kvdb_ticket=NONCE`.
//!
//! Clients drop `Authorization` when they follow a redirect to another host, so the leader issues a ticket in
//! its place. It is valid once, for one method, path and query. The query is compared byte for byte: a ticket
//! is removed from the raw query before anything else reads it, and what is left is the query that the client
//! sent first.

use kvdb_engine::api::paths::TICKET;
use kvdb_rows::error::{Error, Result};

/// Maximum nodes that may pass a request on. More would mean that each believes another one to be the leader.
pub(crate) const HOPS_MAX: u8 = 3;

/// A ticket, and how many redirects the request has followed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// Identifies the ticket on the node that issued it.
    pub(crate) nonce: String,
    /// Number of redirects so far; at least one.
    pub(crate) hops: u8,
}

impl Ticket {
    /// Parses `NONCE` or, from the second redirect on, `NONCE.HOPS`.
    pub(crate) fn parse(text: &str) -> Self {
        let (nonce, hops) = text.split_once('.').unwrap_or((text, "1"));
        // No node writes anything but a number: a forged ticket counts as one with too many hops.
        Ticket { nonce: nonce.to_owned(), hops: hops.parse().unwrap_or(u8::MAX) }
    }

    /// The inverse of [`Ticket::parse`].
    pub(crate) fn to_text(&self) -> String {
        match self.hops {
            0 | 1 => self.nonce.clone(),
            hops => format!("{}.{hops}", self.nonce),
        }
    }
}

/// Fails if a request was passed on by as many nodes as are permitted.
pub(crate) fn check_hops(hops: u8) -> Result<()> {
    if hops < HOPS_MAX {
        return Ok(());
    }
    Err(Error::NoLeader(format!("the call was handed on {HOPS_MAX} times without finding one")))
}

/// Removes tickets from a raw query. Returns the query as it was without them, and the last ticket.
pub(crate) fn split_ticket(raw: Option<&str>) -> (Option<String>, Option<String>) {
    let Some(raw) = raw else { return (None, None) };
    if !raw.contains(TICKET) {
        return (Some(raw.to_owned()), None);
    }
    let ticket = |pair: &'_ str| -> Option<String> {
        pair.strip_prefix(TICKET)?.strip_prefix('=').map(str::to_owned)
    };
    let last = raw.split('&').filter_map(ticket).next_back();
    let kept: Vec<_> = raw.split('&').filter(|pair| ticket(pair).is_none()).collect();
    let query = if kept.is_empty() { None } else { Some(kept.join("&")) };
    (query, last)
}

/// Adds a ticket to a path and query; [`split_ticket`] reverses it.
pub(crate) fn add_ticket(path_and_query: &str, ticket: &str) -> String {
    let separator = if path_and_query.contains('?') { '&' } else { '?' };
    format!("{path_and_query}{separator}{TICKET}={ticket}")
}

#[cfg(test)]
mod tests {
    use kvdb_rows::testing::fuzz;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_text_has_the_hops_from_the_second_redirect_on() {
        for (text, hops) in [("abc", 1), ("abc.2", 2), ("abc.3", 3)] {
            let ticket = Ticket::parse(text);
            assert_eq!((ticket.nonce.as_str(), ticket.hops), ("abc", hops));
            assert_eq!(ticket.to_text(), text);
        }
        for forged in ["abc.", "abc.x", "abc.-1", "abc.999"] {
            assert!(Ticket::parse(forged).hops > HOPS_MAX, "{forged}");
        }
    }

    #[test]
    fn hops_are_limited() {
        assert!(check_hops(0).is_ok() && check_hops(HOPS_MAX - 1).is_ok());
        assert!(matches!(check_hops(HOPS_MAX), Err(Error::NoLeader(_))));
    }

    #[test]
    fn fuzz_any_text_can_be_parsed_as_a_ticket() {
        fuzz(300, prop_oneof![any::<String>(), "[a-z]{0,3}\\.?[0-9.+-]{0,4}"], |text: String| {
            let ticket = Ticket::parse(&text);
            if (1..=HOPS_MAX).contains(&ticket.hops) {
                prop_assert_eq!(Ticket::parse(&ticket.to_text()), ticket);
            }
            Ok(())
        });
    }

    #[test]
    fn a_ticket_is_removed_from_any_place_in_the_query() {
        let split = |raw: &str| split_ticket(Some(raw));
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(split("kvdb_ticket=n"), (None, some("n")));
        assert_eq!(split("a=1&kvdb_ticket=n&b=2"), (some("a=1&b=2"), some("n")));
        assert_eq!(split("kvdb_ticket=m&a=1&kvdb_ticket=n"), (some("a=1"), some("n")));
        assert_eq!(split("my_kvdb_ticket=n"), (some("my_kvdb_ticket=n"), None));
        assert_eq!(split("kvdb_tickets=n"), (some("kvdb_tickets=n"), None));
        assert_eq!(split_ticket(None), (None, None));
    }

    proptest! {
        #[test]
        fn removing_a_ticket_restores_the_query(query in proptest::option::of("[ -~&&[^#]]{0,20}")) {
            let sent = match &query {
                Some(query) => format!("/b/scripts/s?{query}"),
                None => "/b/scripts/s".to_owned(),
            };
            let redirected = add_ticket(&sent, "nonce");
            let (path, raw) = redirected.split_once('?').unwrap();
            prop_assert_eq!(path, "/b/scripts/s");
            prop_assert_eq!(split_ticket(Some(raw)), (query, Some("nonce".to_owned())));
        }
    }
}
