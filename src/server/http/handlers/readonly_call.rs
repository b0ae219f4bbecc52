//! Runs a read-only script on the node that has received its call.

use axum::response::Response;
use kvdb_engine::api::paths;
use kvdb_node::database::Consistency;
use kvdb_rows::error::{Failure, Result};

use super::script_call::script_call;
use crate::http::frontend::state::ServerState;
use crate::http::leader::route::may_run_anywhere;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::request::stream;
use crate::http::response::consistency::{parse_consistency, with_age};
use crate::http::response::from_result;

/// The response to a call, or `None` if the call is left to the leader.
type Attempt = std::result::Result<Option<Response>, Failure>;

/// Returns true if this node should try a call itself.
pub(crate) fn may_run_here(server: &ServerState, head: &RequestHead) -> Result<bool> {
    // This node may not know yet that the script is read-only, and no other can serve the client's stream.
    let wants_stream =
        || stream::wants_stream(head) && !head.headers.contains_key(paths::IDEMPOTENCY_KEY);
    Ok(may_run_anywhere(server, head)? || wants_stream())
}

/// Tries a call. It is left to the leader if the script turns out to write, or if a scrub has found corruption meanwhile.
pub(crate) async fn run(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Attempt {
    let response = run_on_own_state(server, head, body).await?;
    if server.node.database().corruption().is_some() {
        return Ok(None);
    }
    match &response {
        Some(response) => server.admission.check_response(head.tenant(), response)?,
        None => stream::check_may_write(head)?,
    }
    Ok(response)
}

async fn run_on_own_state(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Attempt {
    let bucket = head.bucket()?;
    let name = head.script()?;
    let body = body.read().await?;
    let consistency = parse_consistency(&head.query)?;
    let credential = head.credential()?;
    let call = script_call(head, name, body)?;
    let database = server.node.database();
    let mut ran = database.run_readonly(bucket, &call, &credential, consistency).await?;
    if ran.as_ref().is_some_and(|(run, age)| run.inputs.is_live && age.is_some())
        && stream::wants_stream(head)
    {
        // A stream must not start with a response older than the client's last, so it ignores `stale`.
        let consistency = Consistency { stale: false, ..consistency };
        ran = database.run_readonly(bucket, &call, &credential, consistency).await?;
    }
    let Some((run, age)) = ran else { return Ok(None) };
    let outcome = match run.result {
        Ok(response) if run.inputs.is_live => server.respond_live(
            head,
            (run.bucket, call, credential),
            response,
            run.inputs.is_personal,
        ),
        result => from_result(result),
    };
    with_age(server, head, outcome, age).map(Some)
}
