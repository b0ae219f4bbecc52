//! Responds to a request that only reads: with a file, by `main`, or with a substitute page. All come from one view.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use futures::FutureExt;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, ETAG, LOCATION, VARY};
use http::{HeaderValue, Method, StatusCode};
use kvdb_engine::api::Applied;
use kvdb_engine::features::apps::file::FilePath;
use kvdb_engine::features::apps::{App, cache_rules};
use kvdb_engine::operations::hosts;
use kvdb_engine::policy::Credential;
use kvdb_engine::script::ScriptCall;
use kvdb_engine::transaction::Transaction;
use kvdb_node::database::ViewRun;
use kvdb_rows::error::{Error, Missing, Result};

use super::call::{read_app_rows, script_call, site};
use super::files::{self, Found};
use super::watch;
use crate::features::live::{LiveCall, RouteCheck, respond};
use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::request::site::Site;
use crate::http::request::stream;
use crate::http::response::failure::error_response;
use crate::http::response::format::accepts;
use crate::http::response::{
    Outcome, from_call_response, with_applied, with_cookies_of, with_headers_of,
};

const NOT_FOUND_PAGE: &str = "404.html";

/// Marks the response to a GET under `get_writes`, which must run on the leader instead.
#[derive(Clone)]
pub(super) struct MayWrite(pub(super) Option<Substitute>);

/// The response for a browser if `main` has no page at the path.
#[derive(Clone)]
pub(super) enum Substitute {
    /// A redirect to the index of a folder.
    Folder,
    /// `PATH.html`, or the fallback.
    Page(Box<Found>),
    /// `404.html`.
    NotFound(Box<Found>),
}

pub(super) async fn read(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let (site, body) = (site(head)?, body.read().await?);
    let is_file = |txn: &mut Transaction| {
        let app = App::read(txn).ok().flatten().filter(|_| head.reads());
        app.is_some_and(|app| matches!(files::find(txn, &app, &site.path), Ok(Some(_))))
    };
    let (app, mut txn) = read_app_rows(server, site, is_file).await?;
    if head.reads()
        && let Some(file) = files::find(&mut txn, &app, &site.path)?
    {
        return Ok(file.respond(head).boxed().await?);
    }
    let substitute = substitute(head, &app, &mut txn)?;
    if head.reads() && app.get_may_write(&site.path) {
        stream::check_may_write(head)?;
        return Ok(leave_to_leader(head, substitute));
    }
    if app.main.is_none() {
        let substitute = substitute.ok_or_else(|| Error::not_found(Missing::Path, &site.path))?;
        return Ok(substitute.respond(head).boxed().await?);
    }
    let mut call = script_call(head, body)?;
    let run = run_main(server, head, &app, &mut call, txn).await?;
    let (call_response, bucket) = (run.result?, run.bucket);
    if run.inputs.is_live && run.watched.is_none() {
        let (name, route_check) = (site.bucket.clone(), Some(route_check(site, app)));
        let query = LiveCall { name, bucket, call, credential: Credential::NONE, route_check };
        let response =
            respond::respond(server, head, query, call_response, run.inputs.is_personal)?;
        return Ok(or_substitute(head, with_applied(response, Applied::No), substitute).await?);
    }
    let revision = call_response.revision;
    let response = with_applied(from_call_response(call_response)?, Applied::No);
    let Some(prefix) = run.watched else {
        return Ok(or_substitute(head, response, substitute).await?);
    };
    let grant = watch::Grant { site: site.clone(), call, bucket, prefix };
    let stream = watch::watch(server, head, grant, revision).boxed().await?;
    Ok(with_headers_of(&response, stream))
}

/// Runs `main`, or takes its response from the cache if the app declares that for the path.
async fn run_main(
    server: &ServerState,
    head: &RequestHead,
    app: &App,
    call: &mut ScriptCall,
    mut txn: Transaction,
) -> Result<ViewRun> {
    let (database, rules) =
        (server.node.database(), cache_rules::read(&mut txn)?.filter(|_| head.reads()));
    let rule = rules.as_ref().and_then(|rules| cache_rules::find(rules, &call.request.path));
    rule.into_iter().for_each(|rule| call.restrict(rule));
    let Some(rule) = rule.filter(|_| call.request.body.is_empty()) else {
        return Ok(database.run_app(call, txn).await);
    };
    let (mut run, is_hit) = server.features.cache.run_cached(app, call, txn).boxed().await?;
    let timing = if is_hit { r#"cache;desc="hit""# } else { r#"cache;desc="miss""# };
    if let Ok(response) = &mut run.result {
        response.headers.push(("server-timing".to_owned(), timing.to_owned()));
        response.headers.extend(rule.vary().map(|names| (VARY.to_string(), names)));
    }
    Ok(run)
}

/// Repeats the decisions that have led a live query's request to `main`.
fn route_check(site: &Site, App { origins, .. }: App) -> RouteCheck {
    let (host, path) = (site.host.clone(), site.path.clone());
    Arc::new(move |txn| {
        let Some(app) = App::read(txn)? else { return Ok(false) };
        Ok(host.as_ref().map_or(Ok(true), |host| hosts::is_bound(txn, host))?
            && app.origins == origins
            && !app.get_may_write(&path)
            && files::find(txn, &app, &path)?.is_none())
    })
}

/// Replaces the response of `main` if that has no page at the path. A route for POST alone leaves the page to the fallback.
pub(super) async fn or_substitute(
    head: &RequestHead,
    response: Response,
    substitute: Option<Substitute>,
) -> Result<Response> {
    let Some(substitute) = substitute else { return Ok(response) };
    let is_page = response
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|media| media.as_bytes().starts_with(b"text/html"));
    let is_replaced = match (response.status(), &substitute) {
        (StatusCode::NOT_FOUND, Substitute::NotFound(_)) => !is_page,
        (_, Substitute::NotFound(_)) => false,
        (status, _) => matches!(status, StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED),
    };
    if !is_replaced {
        return Ok(response);
    }
    let replacement = substitute.respond(head).boxed().await?;
    Ok(with_cookies_of(&response, replacement))
}

/// HEAD must not run a handler that writes.
fn leave_to_leader(head: &RequestHead, substitute: Option<Substitute>) -> Response {
    if head.method == Method::HEAD {
        let mut response = error_response(
            head,
            &Error::MethodNotAllowed("HEAD not allowed; use GET".to_owned()).into(),
        );
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
        return response;
    }
    let mut response = Response::default();
    response.extensions_mut().insert(MayWrite(substitute));
    response
}

fn substitute(head: &RequestHead, app: &App, txn: &mut Transaction) -> Result<Option<Substitute>> {
    let (path, wants_page) = (&site(head)?.path, accepts(head.accept(), "text/html"));
    // Without `main`, no API can have the path, so curl and link previews get `PATH.html` too.
    if !head.reads() || (!wants_page && app.main.is_some()) {
        return Ok(None);
    }
    if wants_page && files::find(txn, app, &format!("{path}/"))?.is_some() {
        return Ok(Some(Substitute::Folder));
    }
    let page = files::find(txn, app, &format!("{path}.html"))?;
    if page.is_some() || !wants_page {
        return Ok(page.map(|page| Substitute::Page(page.into())));
    }
    let mut read = |path: &str| Ok(files::read(txn, app, FilePath::parse(path)?)?.map(Box::new));
    match &app.fallback {
        Some(fallback) => read(fallback).map(|page| page.map(Substitute::Page)),
        None => read(NOT_FOUND_PAGE).map(|page| page.map(Substitute::NotFound)),
    }
}

impl Substitute {
    async fn respond(self, head: &RequestHead) -> Result<Response> {
        let mut response = match self {
            Substitute::Folder => return add_slash(site(head)?),
            Substitute::Page(page) => page.respond(head).await?,
            Substitute::NotFound(page) => {
                let mut response = page.whole(head)?;
                *response.status_mut() = StatusCode::NOT_FOUND;
                response.headers_mut().remove(ETAG);
                // A later push may add the file.
                response.headers_mut().insert(CACHE_CONTROL, files::REVALIDATE);
                response
            }
        };
        response.headers_mut().append(VARY, HeaderValue::from_static("Accept"));
        Ok(response)
    }
}

/// Redirects to the same path with a slash, so that relative links work.
pub(super) fn add_slash(site: &Site) -> Result<Response> {
    let root = if site.is_on_host() { String::new() } else { format!("/~{}", site.bucket) };
    let query = if site.request.query.is_empty() { "" } else { "?" };
    let location = HeaderValue::from_bytes(
        format!("{root}{}/{query}{}", site.path, site.request.query).as_bytes(),
    );
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
    response.headers_mut().insert(
        LOCATION,
        location.map_err(|_| Error::invalid("the path must be percent-encoded"))?,
    );
    Ok(response)
}
