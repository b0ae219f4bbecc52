//! Responds to a request that only reads: with a file, by `main`, or with the fallback. All come from one view.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use futures::FutureExt;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, ETAG, LOCATION, VARY};
use http::{HeaderValue, Method, StatusCode};

use super::call::{read_app, script_call, site};
use super::live;
use crate::api::Applied;
use crate::error::{Error, Missing, Result};
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::request::path::percent_decode;
use crate::http::request::site::Site;
use crate::http::response::failure::error_response;
use crate::http::response::{Outcome, from_answer, with_applied};
use crate::http::server::state::ServerState;
use crate::kv::{App, File, FilePath, Transaction};

const INDEX: &str = "index.html";
const IMMUTABLE: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");
const REVALIDATE: HeaderValue = HeaderValue::from_static("no-cache");

/// Marks the empty response to a GET under `get_writes`, which must run on the leader instead.
#[derive(Clone)]
pub(super) struct MayWrite;

pub(super) async fn read(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let (site, body) = (site(head)?, body.read().await?);
    let (app, mut txn) = read_app(server, site).await?;
    let is_under =
        |prefixes: &[String]| prefixes.iter().any(|prefix| site.path.starts_with(prefix));
    if head.reads() {
        if let Some(file) = find_file(&mut txn, &site.path)? {
            return Ok(file_response(
                file,
                if is_under(&app.immutable) { IMMUTABLE } else { REVALIDATE },
            )?);
        }
        if is_under(&app.get_writes) {
            return Ok(leave_to_leader(head));
        }
    }
    let substitute = substitute(head, &app, &mut txn)?;
    if app.main.is_none() {
        return Ok(substitute.ok_or_else(|| Error::not_found(Missing::Path, &site.path))?);
    }
    let (call, bucket) = (script_call(head, body)?, txn.bucket());
    match (server.node.group_for(&site.bucket).run_app(&call, txn).await?, substitute) {
        ((answer, Some(prefix)), _) => {
            let grant = live::Grant { site: site.clone(), call, bucket, prefix };
            live::watch(server, head, grant, answer.revision).boxed().await
        }
        ((answer, None), Some(substitute)) if answer.status == 404 => Ok(substitute),
        ((answer, None), _) => Ok(with_applied(from_answer(answer)?, Applied::No)),
    }
}

/// HEAD must not run a handler that writes.
fn leave_to_leader(head: &RequestHead) -> Response {
    if head.method == Method::HEAD {
        let mut response = error_response(
            head,
            &Error::MethodNotAllowed("HEAD not allowed; use GET".to_owned()).into(),
        );
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
        return response;
    }
    let mut response = Response::new(Body::empty());
    response.extensions_mut().insert(MayWrite);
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
    if !head.reads() || !head.accept().contains("text/html") {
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
