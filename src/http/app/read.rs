//! Responds to a request that only reads: with a file, by `main`, or with the fallback. All come from one view.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use futures::FutureExt;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, ETAG, LOCATION, VARY};
use http::{HeaderValue, Method, StatusCode};

use super::call::{read_app, script_call, site};
use super::watch;
use crate::api::Applied;
use crate::error::{Error, Missing, Result};
use crate::group::{LiveCall, RouteCheck};
use crate::http::handlers::live;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::request::path::percent_decode;
use crate::http::request::site::Site;
use crate::http::response::failure::error_response;
use crate::http::response::format::accepts;
use crate::http::response::{Outcome, etag, from_answer, with_applied, with_cookies_of};
use crate::http::server::state::ServerState;
use crate::kv::{App, Credential, File, FilePath, Transaction, hosts};

const INDEX: &str = "index.html";
const IMMUTABLE: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");
const REVALIDATE: HeaderValue = HeaderValue::from_static("no-cache");

/// Marks the response to a GET under `get_writes`, which must run on the leader instead.
#[derive(Clone)]
pub(super) struct MayWrite {
    /// True if the marked response replaces a 404 of the leader.
    pub(super) has_substitute: bool,
}

pub(super) async fn read(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let (site, body) = (site(head)?, body.read().await?);
    let (app, mut txn) = read_app(server, site).await?;
    if head.reads()
        && let Some(file) = find_file(&mut txn, &site.path)?
    {
        let caching = if app.is_immutable(&site.path) { IMMUTABLE } else { REVALIDATE };
        let response = file_response(file, caching)?;
        etag::check_match(head, &response)?;
        return Ok(response);
    }
    let substitute = substitute(head, &app, &mut txn)?;
    if head.reads() && app.get_may_write(&site.path) {
        return Ok(leave_to_leader(head, substitute));
    }
    if app.main.is_none() {
        return Ok(substitute.ok_or_else(|| Error::not_found(Missing::Path, &site.path))?);
    }
    let call = script_call(head, body)?;
    let run = server.node.group_for(&site.bucket).run_app(&call, txn).await;
    let (answer, bucket) = (run.result?, run.bucket);
    if run.inputs.is_live && run.watched.is_none() {
        let (name, route_check) = (site.bucket.clone(), Some(route_check(site, app)));
        let query = LiveCall { name, bucket, call, credential: Credential::NONE, route_check };
        let response = live::respond(server, head, query, answer, run.inputs.is_personal)?;
        return Ok(or_substitute(with_applied(response, Applied::No), substitute));
    }
    let revision = answer.revision;
    let response = with_applied(from_answer(answer)?, Applied::No);
    let Some(prefix) = run.watched else { return Ok(or_substitute(response, substitute)) };
    let grant = watch::Grant { site: site.clone(), call, bucket, prefix };
    let stream = watch::watch(server, head, grant, revision).boxed().await?;
    Ok(with_cookies_of(&response, stream))
}

/// Repeats the decisions that have led a live query's request to `main`.
fn route_check(site: &Site, App { origins, .. }: App) -> RouteCheck {
    let (host, path) = (site.host.clone(), site.path.clone());
    Arc::new(move |txn| {
        Ok(host.as_ref().map_or(Ok(true), |host| hosts::is_bound(txn, host))?
            && App::read(txn)?
                .is_some_and(|app| app.origins == origins && !app.get_may_write(&path))
            && find_file(txn, &path)?.is_none())
    })
}

/// Replaces the response of `main` if that has no page at the path. A route for POST alone leaves the page to the fallback.
pub(super) fn or_substitute(response: Response, substitute: Option<Response>) -> Response {
    match (response.status(), substitute) {
        (StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED, Some(substitute)) => {
            with_cookies_of(&response, substitute)
        }
        _ => response,
    }
}

/// HEAD must not run a handler that writes.
fn leave_to_leader(head: &RequestHead, substitute: Option<Response>) -> Response {
    if head.method == Method::HEAD {
        let mut response = error_response(
            head,
            &Error::MethodNotAllowed("HEAD not allowed; use GET".to_owned()).into(),
        );
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
        return response;
    }
    let marker = MayWrite { has_substitute: substitute.is_some() };
    let mut response = substitute.unwrap_or_default();
    response.extensions_mut().insert(marker);
    response
}

fn find_file(txn: &mut Transaction, raw_path: &str) -> Result<Option<File>> {
    let parse = || {
        let decoded = percent_decode(raw_path.strip_prefix('/')?).ok()?;
        let path = std::str::from_utf8(&decoded).ok()?;
        if raw_path.ends_with('/') {
            FilePath::parse(&format!("{path}{INDEX}")).ok()
        } else {
            FilePath::parse(path).ok()
        }
    };
    parse().map_or(Ok(None), |path| File::read(txn, path.as_str()))
}

/// The response that replaces a 404 for a browser: a redirect to a folder's index, or the fallback.
fn substitute(head: &RequestHead, app: &App, txn: &mut Transaction) -> Result<Option<Response>> {
    let site = site(head)?;
    if !head.reads() || !accepts(head.accept(), "text/html") {
        return Ok(None);
    }
    if find_file(txn, &format!("{}/", site.path))?.is_some() {
        return add_slash(site).map(Some);
    }
    let Some(file) = app.fallback.as_ref().map_or(Ok(None), |path| File::read(txn, path))? else {
        return Ok(None);
    };
    let mut response = file_response(file, REVALIDATE)?;
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    Ok(Some(response))
}

fn file_response(
    File { sha256, content_type, content }: File,
    caching: HeaderValue,
) -> Result<Response> {
    let invalid = |e| Error::Internal(format!("a file's header: {e}"));
    let tag = HeaderValue::try_from(format!("\"{}\"", hex::encode(sha256.split_at(16).0)))
        .map_err(invalid)?;
    let content_type = HeaderValue::from_maybe_shared(content_type).map_err(invalid)?;
    let mut response = Response::new(Body::from(content));
    response.headers_mut().reserve(8);
    response.headers_mut().extend([
        (CONTENT_TYPE, content_type),
        (ETAG, tag),
        (CACHE_CONTROL, caching),
    ]);
    Ok(response)
}

/// Redirects to the same path with a slash, so that relative links work.
pub(super) fn add_slash(site: &Site) -> Result<Response> {
    let root = if site.is_on_host() { String::new() } else { format!("/~{}", site.bucket) };
    let query = if site.request.query.is_empty() { "" } else { "?" };
    let location =
        HeaderValue::try_from(format!("{root}{}/{query}{}", site.path, site.request.query));
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
    response.headers_mut().insert(
        LOCATION,
        location.map_err(|_| Error::invalid("the path must be percent-encoded"))?,
    );
    Ok(response)
}
