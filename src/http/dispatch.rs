//! Runs each request: a read on this node, a change where `route` says.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::Method;

use crate::api::paths;
use crate::error::{Error, Failure, Result};
use crate::http::change::Change;
use crate::http::handlers::backup;
use crate::http::handlers::batch as calls;
use crate::http::handlers::bucket_list;
use crate::http::handlers::buckets;
use crate::http::handlers::cluster;
use crate::http::handlers::dry_run;
use crate::http::handlers::health;
use crate::http::handlers::keys;
use crate::http::handlers::list;
use crate::http::handlers::script_call;
use crate::http::handlers::scripts;
use crate::http::handlers::tokens;
use crate::http::handlers::watch;
use crate::http::leader::forward::forward;
use crate::http::leader::redirect::redirect;
use crate::http::leader::route::{LeaderRetry, Route, find_route, may_run_anywhere};
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::request::path::Target;
use crate::http::response::Outcome;
use crate::http::server::state::ServerState;
use crate::kv::BucketName;
use crate::mutant::{self, Mutant};

/// Runs a request and returns its answer. Without a leader, it is tried again for a limited time. A node whose data is damaged
/// answers no read, and passes changes on to the leader.
pub(super) async fn dispatch(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
    target: &Target,
) -> Outcome {
    let asks_for_data = target.bucket().is_some()
        || matches!(
            target,
            Target::Root | Target::Buckets | Target::BackupState | Target::BackupLog
        );
    if asks_for_data && server.node.group().is_removed() {
        return Err(ask_another(server, "this node was removed from its cluster").into());
    }
    let change = Change::parse(server, head, target)?;
    if asks_for_data && change.is_none() {
        check_data(server)?;
    }
    let retry = LeaderRetry::begin();
    loop {
        let outcome = match &change {
            Some(change) => run_change(server, head, body, change).await,
            None => read(server, head, body, target).await,
        };
        match outcome {
            Ok(response)
                if change.is_some() && response.status().is_success() && denies_success() =>
            {
                return Err(Error::NoLeader("the leader was lost".to_owned()).into());
            }
            Ok(response) => {
                if asks_for_data && change.is_none() {
                    // It may have read before the damage was found.
                    check_data(server)?;
                }
                return Ok(response);
            }
            Err(failure) => {
                let paused = retry.pause_after(failure).await;
                if let Err(Failure { error: Error::NoLeader(_), .. }) = &paused {
                    // It may lead, and find nobody to hand over to.
                    check_data(server)?;
                }
                paused?;
            }
        }
    }
}

/// Fails if the data of this node is damaged: an answer would look right and be wrong.
fn check_data(server: &ServerState) -> Result<()> {
    match server.node.group().damage() {
        Some(why) => Err(ask_another(server, &format!("the data of this node is damaged ({why})"))),
        None => Ok(()),
    }
}

/// The error of a node that has nothing to answer with. It names the other members, the leader first.
fn ask_another(server: &ServerState, why: &str) -> Error {
    let raft = server.node.group().raft();
    let leader = raft.leadership().borrow().leader;
    let mut others = raft.members();
    others.retain(|member| member.id != server.node.id());
    others.sort_by_key(|member| Some(member.id) != leader);
    let urls: Vec<_> = others.into_iter().map(|member| member.peer.url).collect();
    Error::AskAnother(format!("{why}: ask {}", urls.join(" or ")))
}

/// A planted bug: now and then, what was applied is reported as refused.
fn denies_success() -> bool {
    mutant::strikes(Mutant::RedirectDenied, 50)
}

/// Runs a change on this node if it may run here, else passes it on to the leader.
async fn run_change(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
    change: &Change<'_>,
) -> Outcome {
    let limit = change.body_limit(server);
    let is_sound = || server.node.group().damage().is_none();
    if let Change::RunScript { bucket, name } = change
        && is_sound()
        && may_run_anywhere(server, &head.headers, bucket, name)?
    {
        let body = body.read(limit).await?;
        let response = script_call::run_readonly(server, head, bucket, name, body).await?;
        // The check may have come to its end meanwhile.
        if let Some(response) = response.filter(|_| is_sound()) {
            return Ok(response);
        }
    }
    // The ways to another node are boxed, for the same reason as rare changes are.
    match (find_route(server, head, change), change) {
        (Route::Here, Change::RunCalls { bucket }) => {
            calls::run(server, head, bucket, body).boxed().await
        }
        (Route::Here, _) => change.run(server, head, body.read(limit).await?).await,
        (Route::Redirect(leader, bucket), _) => {
            redirect(server, head, body, bucket, &leader).boxed().await
        }
        (Route::Forward, Change::RunCalls { bucket }) => {
            calls::relay(server, head, bucket, body).boxed().await
        }
        (Route::Forward, _) => forward(server, head, change, body.read(limit).await?).boxed().await,
        (Route::NoLeader, _) => Err(Error::NotLeader { leader: None }.into()),
    }
}

/// Answers a request that changes nothing, on this node.
async fn read(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
    target: &Target,
) -> Outcome {
    if !head.reads() {
        return match target {
            Target::Scripts(bucket) if head.method == Method::POST => {
                try_script(server, head, body, bucket).boxed().await
            }
            Target::Snapshot if head.method == Method::POST => {
                cluster::snapshot(server, head).boxed().await
            }
            Target::Renew if head.method == Method::POST => {
                cluster::renew(server, head).boxed().await
            }
            Target::Version if head.method == Method::POST => {
                cluster::raise_version(server, head).boxed().await
            }
            _ => refuse_method(head, target),
        };
    }
    let asks = |what| head.query.flag(what);
    // Boxed as rare changes are.
    let rare: BoxFuture<'_, Outcome> = match target {
        Target::Key(bucket, key) => return keys::get(server, head, bucket, key).await,
        Target::Keys(bucket) if asks("export") => backup::export(server, head, bucket).boxed(),
        Target::Keys(bucket) if asks("watch") => watch::watch(server, head, bucket).boxed(),
        Target::Keys(bucket) => list::list(server, head, bucket).boxed(),
        Target::Bucket(bucket) => buckets::read_policy(server, head, bucket).boxed(),
        Target::Tokens(bucket) => tokens::list(server, head, bucket).boxed(),
        Target::Scripts(bucket) => scripts::list(server, head, bucket).boxed(),
        Target::Script(bucket, name) if asks("source") => {
            scripts::read_source(server, head, bucket, name).boxed()
        }
        Target::Script(bucket, name) if asks("versions") => {
            scripts::list_versions(server, head, bucket, name).boxed()
        }
        Target::Script(bucket, name) if asks("metrics") => {
            scripts::read_metrics(server, head, bucket, name).boxed()
        }
        Target::Script(bucket, name) if asks("failures") => {
            scripts::read_failures(server, head, bucket, name).boxed()
        }
        Target::Buckets => bucket_list::list(server, head).boxed(),
        Target::Livez => return Ok(health::livez()),
        Target::Readyz => return Ok(health::readyz(server, asks("writes"))),
        Target::Metrics => return Ok(health::render_metrics(server)),
        Target::OpenApi => return Ok(health::openapi_document()),
        Target::Cluster => return cluster::status(server),
        Target::Version => cluster::versions(server).boxed(),
        Target::Digest => cluster::digest(server, head).boxed(),
        Target::BackupState => backup::state(server, head).boxed(),
        Target::BackupLog => backup::log(server, head).boxed(),
        _ => return refuse_method(head, target),
    };
    rare.await
}

/// `POST /BUCKET/scripts/?dry_run`.
async fn try_script(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
    bucket: &BucketName,
) -> Outcome {
    dry_run::check(head)?;
    let source = body.read(scripts::SOURCE_LIMIT).await?;
    dry_run::run(server, head, bucket, source).await
}

fn refuse_method(head: &RequestHead, target: &Target) -> Outcome {
    let (method, allowed) = (&head.method, target.allowed_instead_of(&head.method));
    let more = match target {
        Target::Root => format!("; {} describes all there is", paths::OPENAPI),
        _ => String::new(),
    };
    let refused = format!("there is no {method} here, but {allowed}{more}");
    Err(Error::MethodNotAllowed(refused).into())
}
