//! The consistency of reads: `?consistency=`, `?min_revision=`, and the age of a stale answer.

use std::time::Duration;

use http::HeaderValue;
use kvdb_engine::api::ErrorCode;
use kvdb_node::database::Consistency;
use kvdb_rows::error::{Error, Result};

use super::failure::error_response;
use super::{AGE, Outcome, with_applied};
use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::request::query::Query;

/// Returns the consistency that a query asks for; linearizable if it names none.
pub(crate) fn parse_consistency(query: &Query) -> Result<Consistency> {
    let stale = match query.text("consistency").as_deref() {
        None | Some("linearizable") => false,
        Some("stale") => true,
        Some(other) => {
            return Err(Error::invalid(format!(
                "there is no consistency `{other}`: choose linearizable or stale"
            )));
        }
    };
    let min_revision = match query.text("min_revision") {
        None => None,
        Some(text) => Some(text.parse().map_err(|_| {
            Error::invalid(format!("`min_revision` is a revision, a whole number, not `{text}`"))
        })?),
    };
    Ok(Consistency { stale, min_revision })
}

/// Adds the age of the state that a stale read saw. An error gets it too: a 404 from an old state is as stale
/// as a value.
pub(crate) fn with_age(
    server: &ServerState,
    head: &RequestHead,
    outcome: Outcome,
    age: Option<Duration>,
) -> Outcome {
    let Some(age) = age else { return outcome };
    let mut response = outcome.unwrap_or_else(|failure| {
        server.node.stop_if_corrupt(&failure.error);
        // Also for a script: one that reads stale data is read-only, so nothing was applied.
        let applied = ErrorCode::of(&failure.error).applied();
        with_applied(error_response(head, &failure), applied)
    });
    let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    response.headers_mut().insert(AGE, HeaderValue::from(age_ms));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_names_consistency_and_revision() {
        let ask = |raw: &str| parse_consistency(&Query::parse(raw.as_bytes())).ok();
        let wanted = |stale, min_revision| Some(Consistency { stale, min_revision });
        assert_eq!(ask(""), wanted(false, None));
        assert_eq!(ask("consistency=linearizable"), wanted(false, None));
        assert_eq!(ask("consistency=stale&min_revision=7"), wanted(true, Some(7)));
        assert_eq!(ask("min_revision=18446744073709551615"), wanted(false, Some(u64::MAX)));
        for bad in [
            "consistency=",
            "consistency=STALE",
            "consistency=eventual",
            "min_revision=",
            "min_revision=-1",
            "min_revision=x",
            "min_revision=18446744073709551616",
        ] {
            assert_eq!(ask(bad), None, "{bad}");
        }
    }
}
