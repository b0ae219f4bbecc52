//! Runs a request where its endpoint says: on this node, or on the leader.

use std::sync::Arc;

use futures::FutureExt;
use kvdb_engine::api::parameters::{IF_MATCH, WATCH};
use kvdb_engine::api::paths;
use kvdb_node::database::Leader;
use kvdb_rows::error::{Error, Failure, Result};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use super::endpoints::model::{Endpoint, Needs, Runs};
use super::frontend::state::ServerState;
use super::handlers::{backup, batch, readonly_call, script_call};
use super::leader::forward::forward;
use super::leader::redirect::{redeem_ticket, redirect};
use super::leader::route::{LeaderRetry, may_redirect};
use super::request::body::RequestBody;
use super::request::head::RequestHead;
use super::request::idempotency::read_retention;
use super::request::names::Others;
use super::response::Outcome;

/// Runs a request. Without a leader, it is retried for a limited time. A node with corrupt data serves no reads, and passes
/// writes on to the leader.
pub(crate) async fn dispatch(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
    endpoint: &Endpoint,
) -> Outcome {
    if endpoint.runs.uses_data() && server.node.database().is_removed() {
        return Err(try_another_node(server, "this node was removed from its cluster").into());
    }
    let mut ignored = endpoint.check_query(head)?;
    check_head(server, head, endpoint)?;
    if endpoint.body.is_empty() && endpoint.may_write() && endpoint.others != Others::Passed {
        let in_body = endpoint.check_unused_body(head, &body.read().boxed().await?)?;

        ignored.add_misplaced(in_body, |name| {
            endpoint.all_parameters().any(|parameter| parameter.name == name)
        });
    }

    if server.node.database().is_cut_off()
        && endpoint.selected_by.iter().any(|parameter| parameter.name == WATCH.name)
    {
        // This node has just ended its watches. Their clients must not wait here for a leader before they move.
        check_data(server)?;
        return Err(try_another_node(
            server,
            "this node is cut off from the cluster, or its disk is stalled",
        )
        .into());
    }
    let mut retry = LeaderRetry::begin();
    loop {
        let failure = match attempt(server, head, body, endpoint).await {
            Ok(response) if response.status().is_success() && denies_success(endpoint) => {
                return Err(Error::NoLeader("the leader was lost".to_owned()).into());
            }
            Ok(mut response) => {
                // The leader has listed them  for a forwarded request.
                if !ignored.is_empty()
                    && (!response.headers().contains_key(paths::IGNORED)
                        || server.node.database().leads())
                {
                    ignored.report(response.headers_mut());
                }
                return Ok(response);
            }
            Err(failure) => failure,
        };
        let paused = retry.pause_after(failure).boxed().await;
        if let Err(Failure { error: Error::NoLeader(_), .. }) = &paused {
            // It may lead, and find nobody to hand over to.
            check_data(server)?;
            let database = server.node.database();
            let behind =
                || database.is_behind().then(|| "this node is behind the leader".to_owned());
            if let Some(cause) = database.space_wait().or_else(behind) {
                return Err(try_another_node(server, &cause).into());
            }
        }
        paused?;
    }
}

/// Rejects a request before its body is read or sent anywhere.
fn check_head(server: &ServerState, head: &RequestHead, endpoint: &Endpoint) -> Result<()> {
    if !endpoint.may_write() {
        return Ok(());
    }
    if !endpoint.all_parameters().any(|parameter| parameter.name == IF_MATCH.name) {
        head.check_unconditional()?;
    }
    read_retention(head, server.idempotency_seconds)?;
    match endpoint.runs {
        Runs::Script => script_call::check(head).and_then(|()| redeem_ticket(server, head))?,
        Runs::Batch => batch::check(head).and_then(|()| redeem_ticket(server, head))?,
        _ => {}
    }
    if matches!(endpoint.needs, Needs::Bucket(_) | Needs::OwnerOrAdmin) {
        head.credential()?;
    }
    Ok(())
}

async fn attempt(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
    endpoint: &Endpoint,
) -> Outcome {
    let is_healthy = || server.node.database().corruption().is_none();
    match endpoint.runs {
        Runs::Probe | Runs::Node => return run_here(server, head, body, endpoint).await,
        Runs::Replica if backup::is_rescue(head, endpoint.id) && !is_healthy() => {
            return run_here(server, head, body, endpoint).await;
        }
        Runs::Replica => {
            check_data(server)?;
            let response = run_here(server, head, body, endpoint).await?;
            // A scrub may have found corruption meanwhile.
            check_data(server)?;
            return Ok(response);
        }
        Runs::Script if is_healthy() && readonly_call::may_run_here(server, head)? => {
            if let Some(response) = readonly_call::run(server, head, body).boxed().await? {
                return Ok(response);
            }
        }
        Runs::Script | Runs::Batch | Runs::Leader | Runs::Cluster => {}
    }
    // The ways to another node are boxed: each request's future has room for the largest one that is not.
    let leader = server.node.database().leader();
    if matches!(leader, Leader::Other(_)) {
        _ = head.passed_on.set(());
    }
    match (leader, endpoint.runs) {
        (Leader::ThisNode, runs) if runs == Runs::Cluster || is_healthy() => {
            run_here(server, head, body, endpoint).await
        }
        (Leader::ThisNode | Leader::Unknown, _) => Err(Error::NotLeader { leader: None }.into()),
        (Leader::Other(leader), Runs::Script | Runs::Batch) if may_redirect(server, head, body) => {
            redirect(server, head, body, &leader).boxed().await
        }
        (Leader::Other(_), Runs::Batch) => batch::relay::relay(server, head, body).boxed().await,
        (Leader::Other(_), _) => {
            let body = body.read().boxed().await?;
            forward(server, head, body).boxed().await
        }
    }
}

async fn run_here(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
    endpoint: &Endpoint,
) -> Outcome {
    if endpoint.needs == Needs::Admin {
        server.check_admin(head).boxed().await?;
    }
    (endpoint.handler)(server, head, body).await
}

/// Fails if the data of this node is damaged: an answer would look right and be wrong.
fn check_data(server: &ServerState) -> Result<()> {
    match server.node.database().corruption() {
        Some(why) => {
            Err(try_another_node(server, &format!("the data of this node is damaged ({why})")))
        }
        None => Ok(()),
    }
}

/// The error of a node that has nothing to answer with. It names the other members, the leader first.
fn try_another_node(server: &ServerState, why: &str) -> Error {
    let raft = server.node.database().raft();
    let leader = raft.leadership().borrow().leader;
    let mut others = raft.members();
    others.retain(|member| member.id != server.node.id());
    others.sort_by_key(|member| Some(member.id) != leader);
    let urls: Vec<_> = others.into_iter().map(|member| member.peer.url).collect();
    let others = if urls.is_empty() { "another node".to_owned() } else { urls.join(" or ") };
    Error::AskAnother(format!("{why}: ask {others}"))
}

/// A planted bug: now and then, an applied write is reported as rejected.
fn denies_success(endpoint: &Endpoint) -> bool {
    endpoint.may_write() && mutant::strikes(Mutant::RedirectDenied, 50)
}
