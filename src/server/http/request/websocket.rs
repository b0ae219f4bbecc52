//! Recognizes the WebSocket handshake of a live query.
//!
//! Browsers do not apply CORS to WebSockets, and attach their cookies whichever page opens one. So a handshake from another
//! origin is accepted only without credentials, unless an app lists that origin.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::header::{
    AUTHORIZATION, COOKIE, HOST, ORIGIN, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, HeaderValue, Method, request};
use hyper::upgrade::OnUpgrade;

/// The subprotocol of live queries.
pub(crate) const PROTOCOL: &str = "kvdb.live";
/// Begins a subprotocol that carries `Authorization`. No other header may come this way: it would bypass proxies.
const AUTHORIZATION_PREFIX: &str = "kvdb.authorization.";

/// Keeps a connection counted, also after the HTTP server has handed it over.
pub(crate) type Held = Arc<dyn std::any::Any + Send + Sync>;

/// The right to take over a connection. It is among the extensions of a request that may be upgraded.
#[derive(Clone, Debug)]
pub(crate) struct Upgrade {
    pub(crate) on_upgrade: OnUpgrade,
    pub(crate) connection: Held,
}

impl Upgrade {
    /// Gives this right to a request that asks for an upgrade, if its connection allows one.
    pub(crate) fn offer<B>(request: &mut http::Request<B>, connection: Option<&Held>) {
        let extensions = request.extensions_mut();
        if let Some((on_upgrade, connection)) = extensions.remove().zip(connection) {
            extensions.insert(Upgrade { on_upgrade, connection: Arc::clone(connection) });
        }
    }
}

/// A client's request for a WebSocket.
#[derive(Clone, Debug)]
pub(crate) struct Handshake {
    pub(crate) upgrade: Upgrade,
    pub(crate) key: HeaderValue,
    /// False if the page that sent it must not read the response.
    pub(crate) is_allowed: bool,
    /// The headers as they came, in case the bucket has moved.
    pub(crate) headers: HeaderMap,
}

impl Handshake {
    /// Takes the handshake out of a request, and moves its credential to `Authorization`.
    pub(super) fn take(parts: &mut request::Parts) -> Option<Box<Self>> {
        let upgrade = parts.extensions.remove::<Upgrade>()?;
        let headers = &mut parts.headers;
        let offered = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter();
        let offered: Vec<_> = offered
            .filter_map(|list| list.to_str().ok())
            .flat_map(|list| list.split(','))
            .map(str::trim)
            .collect();
        if parts.method != Method::GET
            || !offered.contains(&PROTOCOL)
            || !headers.get(UPGRADE)?.as_bytes().eq_ignore_ascii_case(b"websocket")
            || headers.get(SEC_WEBSOCKET_VERSION)? != "13"
        {
            return None;
        }
        let (key, original) = (headers.get(SEC_WEBSOCKET_KEY)?.clone(), headers.clone());
        let has_credentials = headers.contains_key(COOKIE) || headers.contains_key(AUTHORIZATION);
        let is_allowed = !has_credentials || is_same_origin(headers);
        let authorization =
            offered.iter().find_map(|protocol| protocol.strip_prefix(AUTHORIZATION_PREFIX));
        if let Some(encoded) = authorization {
            let value =
                HeaderValue::from_bytes(&BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()?;
            headers.insert(AUTHORIZATION, value);
        }
        // A script must not see its caller's key.
        headers.remove(SEC_WEBSOCKET_PROTOCOL);
        Some(Box::new(Handshake { upgrade, key, is_allowed, headers: original }))
    }
}

/// Returns true unless `Origin` names another host. The scheme is not compared: behind a proxy, the node may not know it.
pub(crate) fn is_same_origin(headers: &HeaderMap) -> bool {
    headers.get(ORIGIN).is_none_or(|origin| {
        let host = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        let hosts = host.zip(headers.get(HOST));
        hosts.is_some_and(|((_, sent), host)| host.as_bytes().eq_ignore_ascii_case(sent.as_bytes()))
    })
}
