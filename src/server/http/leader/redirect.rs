//! Redirects a script call to the leader: 307, with the leader's URL and the path and query as the client
//! sent them.
//!
//! Clients drop `Authorization` on the way, so the leader is asked for a ticket in its place (`ticket`). Only
//! the node that issued a ticket can redeem it. If that node has stopped leading when the client arrives, it
//! redeems the ticket all the same and gets another one from the new leader.

use axum::response::Response;
use http::header::LOCATION;
use http::{HeaderValue, StatusCode};
use kvdb_engine::api::{Applied, Member};
use kvdb_node::database::Leader;
use kvdb_rows::error::{Error, Failure, Result};

use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::request::ticket::{Ticket, add_ticket, check_hops};
use crate::http::response::{Outcome, respond, with_applied};
use crate::http::{metrics, response};

/// Answers a script call with a redirect to the leader.
pub(crate) async fn redirect(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
    leader: &Member,
) -> Outcome {
    let ticket = match head.needs_ticket() {
        true => Some(issue_ticket(server, head).await?),
        false => None,
    };
    // Another node may lead by now, and this ticket would be worthless there.
    if server.node.database().leader() != Leader::Other(leader.clone()) {
        return Err(Error::NotLeader { leader: None }.into());
    }
    body.drain().await;
    metrics::count_redirect();
    Ok(see_leader(&location(&leader.url, &head.path_and_query(), ticket.as_ref()))?)
}

fn see_leader(location: &str) -> Result<Response> {
    let location = HeaderValue::from_bytes(location.as_bytes())
        .map_err(|_| Error::invalid("the path or query has bytes that must be percent-encoded"))?;
    let text = "scripts run on the leader: follow Location\n";
    let mut response = respond(StatusCode::TEMPORARY_REDIRECT, response::TEXT, text.into());
    response.headers_mut().insert(LOCATION, location);
    Ok(with_applied(response, Applied::No))
}

/// Joins a base URL with a path and query, and adds the ticket.
pub(crate) fn location(base_url: &str, path_and_query: &str, ticket: Option<&Ticket>) -> String {
    match ticket {
        Some(ticket) => format!("{base_url}{}", add_ticket(path_and_query, &ticket.to_text())),
        None => format!("{base_url}{path_and_query}"),
    }
}

/// Has the leader issue a ticket for this call.
pub(crate) async fn issue_ticket(
    server: &ServerState,
    head: &RequestHead,
) -> std::result::Result<Ticket, Failure> {
    let hops = head.ticket.as_ref().map_or(0, |ticket| ticket.hops);
    check_hops(hops)?;
    let (method, path_and_query) = (head.method.as_str(), head.path_and_query());
    let credential = head.credential()?;
    let nonce =
        server.node.issue_ticket(head.bucket()?, method, &path_and_query, &credential).await?;
    Ok(Ticket { nonce, hops: hops + 1 })
}

/// Redeems the ticket of a call, if it has one: from here on, the caller is the one that the ticket was
/// issued to.
pub(crate) fn redeem_ticket(server: &ServerState, head: &RequestHead) -> Result<()> {
    let Some(ticket) = &head.ticket else { return Ok(()) };
    let path_and_query = head.path_and_query();
    let principal = server.node.take_ticket(&ticket.nonce, head.method.as_str(), &path_and_query);
    let principal = principal.ok_or(Error::InvalidTicket)?;
    head.principal.get_or_init(|| principal);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_location_has_path_and_query_as_they_were_sent() {
        let ticket = |hops| Ticket { nonce: "n".to_owned(), hops };
        for (sent, ticket, expected) in [
            ("/b/scripts/s", None, "http://l:1/b/scripts/s"),
            ("/b/scripts/s?a=%20+&&b", None, "http://l:1/b/scripts/s?a=%20+&&b"),
            ("/b/scripts/s", Some(ticket(1)), "http://l:1/b/scripts/s?kvdb_ticket=n"),
            ("/b/scripts/s?", Some(ticket(1)), "http://l:1/b/scripts/s?&kvdb_ticket=n"),
            ("/b/scripts/s?a=1", Some(ticket(2)), "http://l:1/b/scripts/s?a=1&kvdb_ticket=n.2"),
            ("//evil.example/x", None, "http://l:1//evil.example/x"),
        ] {
            assert_eq!(location("http://l:1", sent, ticket.as_ref()), expected, "{sent}");
        }
    }
}
