//! Keeps apps apart in browsers: CORS, cross-site request forgery, and the sandbox under `/~`.

use axum::response::Response;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, AUTHORIZATION, CACHE_CONTROL,
    CONTENT_SECURITY_POLICY, COOKIE, ORIGIN, SET_COOKIE, VARY, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use kvdb_engine::features::apps::App;
use kvdb_engine::features::apps::web::Web;
use kvdb_engine::values::trace_context::REQUEST_ID;
use kvdb_rows::error::{Error, Result};

use super::call::{read_app_rows, site};
use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::request::site::Site;
use crate::http::request::websocket::is_same_origin;
use crate::http::response;

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The relation between the sender of a request and the app.
pub(super) enum Access {
    /// A page of the app, or no browser.
    Own,
    /// An origin in `origins`.
    Listed(HeaderValue),
    /// Any origin, without cookies: under `/~`, or by `origins = ["*"]`.
    Anonymous,
    /// Any site that posts to a path under `cross_site_posts`. Cookies work, but its page cannot read the response.
    Exempt,
    /// Another site. It may link to the app, but neither write nor read.
    Foreign,
}

impl Access {
    pub(super) async fn of(server: &ServerState, head: &RequestHead) -> Result<Self> {
        let site = site(head)?;
        let origin = match Access::by_request(site, head) {
            Ok(Access::Foreign) if head.method == Method::POST => None,
            Ok(access) => return Ok(access),
            Err(origin) => Some(origin),
        };
        // An app's settings never expire.
        let (app, mut txn) = read_app_rows(server, site, |_| true).await?;
        Ok(match origin.map_or(Access::Foreign, |origin| Access::by_list(&app, origin)) {
            Access::Foreign | Access::Anonymous
                if head.method == Method::POST
                    && Web::read(&mut txn)?.allows_cross_site_post(&site.path) =>
            {
                Access::Exempt
            }
            access => access,
        })
    }

    /// The same for a request that is rejected anyway, and must cost the leader nothing.
    pub(super) fn by_own_state(server: &ServerState, head: &RequestHead) -> Option<Self> {
        let site = site(head).ok()?;
        match Access::by_request(site, head) {
            Ok(access) => Some(access),
            Err(origin) => {
                let (mut txn, _) = server.node.database().read_stale(&site.bucket).ok()?;
                Some(Access::by_list(&App::read(&mut txn).ok()??, origin))
            }
        }
    }

    /// Returns the origin instead if the app's settings must decide.
    fn by_request<'h>(
        site: &Site,
        head: &'h RequestHead,
    ) -> std::result::Result<Self, &'h HeaderValue> {
        let origin = head.headers.get(ORIGIN);
        if !site.is_on_host() {
            return Ok(Access::Anonymous);
        }
        let is_own = match head.header(&FETCH_SITE) {
            Some(relation) => matches!(relation, "same-origin" | "none"),
            None => is_same_origin(&head.headers),
        };
        match origin {
            _ if is_own => Ok(Access::Own),
            Some(origin) => Err(origin),
            None => Ok(Access::Foreign),
        }
    }

    fn by_list(app: &App, origin: &HeaderValue) -> Self {
        if app.origins.iter().any(|listed| listed != "*" && listed == origin) {
            Access::Listed(origin.clone())
        } else if app.origins.iter().any(|listed| listed == "*") {
            Access::Anonymous
        } else {
            Access::Foreign
        }
    }

    /// Rejects a forged request, and removes credentials that the app must not see.
    pub(super) fn admit(&self, head: &mut RequestHead, is_safe: bool) -> Result<()> {
        if let Some(handshake) = &mut head.websocket {
            handshake.is_allowed = match self {
                Access::Own | Access::Listed(_) => true,
                Access::Anonymous => handshake.is_allowed,
                Access::Exempt | Access::Foreign => false,
            };
        }
        match self {
            Access::Foreign if !is_safe || is_preflight(head) => Err(Error::Forbidden(
                "a cross-site request was rejected: list its origin under `origins` in app.toml, or the path of a callback under `cross_site_posts`"
                    .to_owned(),
            )),
            Access::Anonymous => {
                head.headers.remove(COOKIE);
                if site(head)?.is_on_host() && may_have_cached_password(head) {
                    head.headers.remove(AUTHORIZATION);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Adds the headers that every response of an app has.
    pub(super) fn add_headers(&self, head: &RequestHead, headers: &mut HeaderMap) {
        headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        let is_on_host = head.site.as_ref().is_some_and(|site| site.is_on_host());
        if is_on_host {
            headers.append(VARY, HeaderValue::from_static("Origin"));
        } else {
            // Appended: browsers enforce each policy, so the app's own cannot lift it.
            headers.append(CONTENT_SECURITY_POLICY, response::sandbox::SANDBOX);
        }
        match self {
            Access::Listed(origin) => {
                // With credentials, `*` is no wildcard.
                let names: Vec<_> =
                    headers.keys().map(HeaderName::as_str).chain([REQUEST_ID]).collect();
                let exposed = HeaderValue::from_bytes(names.join(", ").as_bytes());
                headers.extend(exposed.map(|names| (ACCESS_CONTROL_EXPOSE_HEADERS, names)));
                headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
                headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
            }
            Access::Anonymous => {
                headers.remove(SET_COOKIE);
                response::add_common_headers(headers);
            }
            Access::Own | Access::Exempt | Access::Foreign => {}
        }
    }
}

/// Returns true for a write that any page can send without a preflight, with the password that the browser has cached.
/// With a preflight, `*` makes the browser leave that out.
fn may_have_cached_password(head: &RequestHead) -> bool {
    let scheme = head
        .headers
        .get(AUTHORIZATION)
        .and_then(|value| value.as_bytes().split(|b| *b == b' ').next());
    let is_cached =
        |known: &&str| scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(known.as_bytes()));
    let is_simple = head.is_form()
        || ["", "multipart/form-data", "text/plain"].iter().any(|media| head.has_media_type(media));
    head.method == Method::POST
        && is_simple
        && ["basic", "digest", "negotiate", "ntlm"].iter().any(is_cached)
}

pub(super) fn is_preflight(head: &RequestHead) -> bool {
    head.method == Method::OPTIONS && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

/// Allows the method and headers that an admitted origin asks for.
pub(super) fn preflight(head: &RequestHead) -> Response {
    let mut response = response::preflight();
    let pairs = [
        (ACCESS_CONTROL_REQUEST_METHOD, ACCESS_CONTROL_ALLOW_METHODS),
        (ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_ALLOW_HEADERS),
    ];
    let echoed = pairs
        .into_iter()
        .filter_map(|(asked, allowed)| Some((allowed, head.headers.get(asked)?.clone())));
    response.headers_mut().extend(echoed);
    // Shorter than for the API, because a push may change `origins`.
    response.headers_mut().insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
    response
}
