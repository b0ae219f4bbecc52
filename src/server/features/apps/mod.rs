//! Serves apps, at `/~BUCKET/PATH` and on bound hosts.
//!
//! GET, HEAD and OPTIONS run on the receiving node. Other requests are forwarded to the leader, because a redirect would
//! lose their cookies. The receiving node alone finds the app, checks the origin and adds the headers for browsers.

pub(super) mod cache;
pub(super) mod call;
mod compress;
mod dry_run;
pub(crate) mod endpoints;
mod files;
mod hosts;
pub(super) mod metrics;
mod origin;
mod push;
mod read;
#[cfg(test)]
pub(crate) mod tests;
mod watch;

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use futures::FutureExt;
use http::header::HOST;
use http::{HeaderValue, Method};
use kvdb_engine::api::parameters::IF_MATCH;
use kvdb_engine::api::{Applied, ErrorCode};
use kvdb_engine::operations::hosts::HostName;
use kvdb_rows::error::{Error, Failure, Missing, Result};

use self::origin::Access;
use crate::http::endpoints::model::{DEFAULT, Endpoint, Runs};
use crate::http::frontend::proxies;
use crate::http::frontend::state::ServerState;
use crate::http::request::body::BodyLimit;
use crate::http::request::head::RequestHead;
use crate::http::request::names::Others;
use crate::http::request::site::{SITE, Site, host_of_url, origin_of};
use crate::http::response::failure::{error_response, large_head_response};
use crate::http::response::{APPLIED, Outcome, ROUTE, etag, with_applied};
use crate::http::run::execute;

const BODY: &str = "a request body";
/// The row of requests that only read.
pub(crate) const READ: Endpoint = Endpoint {
    others: Others::Passed,
    runs: Runs::Replica,
    limit: BodyLimit::value(BODY),
    metric: "app",
    handler: |server, head, body| read::read(server, head, body).boxed(),
    ..DEFAULT
};
/// The row of all others. Conditions are the script's to check.
pub(crate) const WRITE: Endpoint = Endpoint {
    method: Method::POST,
    parameters: &[IF_MATCH],
    runs: Runs::Leader,
    handler: |server, head, body| call::write(server, head, body).boxed(),
    ..READ
};

/// Returns the app that a request is for; `None` if it is for the API.
pub(crate) fn find(server: &ServerState, head: &RequestHead) -> Option<Result<Site>> {
    if head.origin.hops > 0 {
        let site = Site::of_path(&head.path, String::new)?;
        let header = head.header(&SITE)?;
        return Some(site.map(|site| site.with_header(header)));
    }
    let origin = || {
        let own_scheme = if server.url.starts_with("https:") { "https" } else { "http" };
        let scheme = proxies::client_scheme(
            &server.trusted_proxies,
            &head.origin.remote_addr,
            &head.headers,
        );
        origin_of(scheme.unwrap_or(own_scheme), &head.headers).unwrap_or_else(|| server.url.clone())
    };
    let on_host = || {
        let host = HostName::of_header(head.header(&HOST)?)?;
        let site =
            Site::of_host(&server.node.database().state().latest(), &host, &head.path, origin)?;
        // This node may have got its address after the host was bound.
        (host_of_url(&server.url) != Some(host)).then_some(site)
    };
    on_host().or_else(|| Site::of_path(&head.path, origin)).or_else(|| {
        let state = server.node.database().state().latest();
        let site = Site::of_host(&state, server.node.default_host()?, &head.path, origin)?;
        // Another site's name may resolve to this machine, so only an address or `localhost` will do.
        let is_local = head.header(&HOST).and_then(HostName::of_header).is_none();
        let first = head.path.split('/').nth(1).unwrap_or_default();
        let is_api = ["", "-", "metrics", "livez", "readyz"].contains(&first)
            || site.as_ref().is_ok_and(|site| site.bucket.as_str() == first);
        (is_local && !is_api).then_some(site)
    })
}

/// Responds to a request for an app.
pub(crate) async fn serve(
    server: &Arc<ServerState>,
    head: &mut RequestHead,
    site: Result<Site>,
    body: &mut Body,
) -> Response {
    let mut access = Access::Own;
    let is_large = head.has_large_head();
    let entered = site.map(|site| call::enter(head, site));
    let rate = if origin::is_preflight(head) { None } else { server.rates.count(head) };
    let admitted = rate.map_or(Ok(()), |rate| rate.check()).and(entered);
    if is_large || admitted.is_err() {
        // So that a page may read why it was rejected.
        access = Access::by_own_state(server, head).unwrap_or(Access::Own);
    }
    let outcome = match admitted {
        _ if is_large => Ok(large_head_response(head)),
        Ok(()) if head.origin.hops > 0 => execute(server, head, Ok(&WRITE), body).await,
        Ok(()) => admit(server, head, &mut access, body).await,
        Err(error) => execute(server, head, Err(error), body).await,
    };
    let mut response = outcome.unwrap_or_else(|failure| fail(server, head, failure));
    if !is_safe(&head.method) && !response.headers().contains_key(APPLIED) {
        response = with_applied(response, Applied::No);
    }
    rate.inspect(|rate| rate.add_headers(response.headers_mut()));
    if head.origin.hops == 0 {
        if head.reads() {
            response = etag::unless_known(head, response);
        }
        access.add_headers(head, response.headers_mut());
    } else {
        // The follower removes it from the response.
        add_route(head, &mut response);
    }
    response
}

fn add_route(head: &RequestHead, response: &mut Response) {
    let route = head.app_route().and_then(|route| HeaderValue::from_bytes(route.as_bytes()).ok());
    response.headers_mut().extend(route.map(|route| (ROUTE, route)));
}

fn is_safe(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

/// Runs a client's request, if its origin may send it.
async fn admit(
    server: &Arc<ServerState>,
    head: &mut RequestHead,
    access: &mut Access,
    body: &mut Body,
) -> Outcome {
    let checked = Access::of(server, head).await.and_then(|found| {
        *access = found;
        access.admit(head, is_safe(&head.method))
    });
    if let Err(error) = checked {
        return execute(server, head, Err(error), body).await;
    }
    let site = call::site(head)?;
    if origin::is_preflight(head) {
        return Ok(origin::preflight(head));
    }
    if site.path.is_empty() {
        return Ok(read::add_slash(site)?);
    }
    let mut empty = Body::empty();
    let (body, substitute) = if is_safe(&head.method) {
        let mut response = execute(server, head, Ok(&READ), body).await?;
        match response.extensions_mut().remove() {
            Some(read::MayWrite(substitute)) => (&mut empty, substitute),
            None => return Ok(response),
        }
    } else {
        (body, None)
    };
    let header = site.to_header()?;
    head.headers.insert(SITE, header);
    Ok(read::or_substitute(head, execute(server, head, Ok(&WRITE), body).await?, substitute)
        .await?)
}

fn fail(server: &ServerState, head: &RequestHead, mut failure: Failure) -> Response {
    server.node.stop_if_corrupt(&failure.error);
    // A host does not reveal its bucket's name, which may be all that protects the keys.
    if let (Some(site), Error::NotFound { what: Missing::Bucket, .. }) =
        (&head.site, &failure.error)
    {
        failure.error = Error::not_found(Missing::App, &site.request.base);
    }
    if let Error::TooLarge { limit: BODY, .. } = failure.error {
        let remedy = "an app can have large files uploaded to an object store, with `kvdb.presign`";
        failure.error = Error::Oversized(format!("{}: {remedy}", failure.error));
    }
    with_applied(error_response(head, &failure), ErrorCode::of(&failure.error).applied())
}
