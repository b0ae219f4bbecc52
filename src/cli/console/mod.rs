//! The web console's server: it serves the page in `web/`, and relays the page's requests to a cluster.
//!
//! It has a port of its own, because HTML that a bucket serves on the data port could read the keys of a page with the same
//! origin. Any site can send requests to a loopback port, so all but the static files need a random token in a header.

mod files;
mod members;
mod relay;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::response::{IntoResponse, Response};
use axum::serve::ListenerExt;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, StatusCode};
use kvdb_engine::api::address::is_loopback;
use kvdb_engine::api::{Applied, ErrorBody, ErrorDetail, paths};
use kvdb_engine::clock::random_name;
use serde_json::json;
use subtle::ConstantTimeEq;
use tokio::net::TcpListener;

use self::members::Members;
use crate::cli::client::Client;

const TOKEN: &str = "x-kvdb-console";
/// For every response but the page's files: nothing in it may run.
const INERT: HeaderValue = HeaderValue::from_static("default-src 'none'; sandbox");

/// A console that listens on a loopback port.
pub struct Console {
    listener: TcpListener,
    address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    token: String,
    members: Members,
    /// The bucket that the page opens first.
    bucket: Option<String>,
}

impl Console {
    /// Opens the port. The page gets the client's keys.
    pub async fn bind(
        address: SocketAddr,
        client: Client,
        bucket: Option<String>,
    ) -> io::Result<Self> {
        if !address.ip().is_loopback() {
            return Err(io::Error::other(
                "the console listens only on loopback addresses, such as 127.0.0.1. Run it on your own machine with --url, or forward its port with `ssh -L`",
            ));
        }
        let listener = TcpListener::bind(address).await?;
        let shared = Shared { token: random_name(), members: Members::new(client), bucket };
        // Now, so that the console survives the loss of its only URL from the first request on.
        shared.members.discover().await;
        Ok(Console { address: listener.local_addr()?, listener, shared: Arc::new(shared) })
    }

    /// The address to open. Browsers never send the fragment, which holds the token.
    pub fn url(&self) -> String {
        format!("http://{}/#token={}", self.address, self.shared.token)
    }

    /// Serves until the future is dropped.
    pub async fn serve(self) {
        let listener = self.listener.tap_io(|stream| drop(stream.set_nodelay(true)));
        let service = respond.with_state(self.shared.clone()).into_make_service();
        // Neither ends: axum retries a failed `accept`.
        let _ = tokio::join!(
            axum::serve(listener, service).into_future(),
            self.shared.members.follow()
        );
    }
}

async fn respond(State(shared): State<Arc<Shared>>, request: Request) -> Response {
    let mut response = route(&shared, request).await;
    let headers = response.headers_mut();
    headers.entry(CONTENT_SECURITY_POLICY).or_insert(INERT);
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert("cross-origin-opener-policy", HeaderValue::from_static("same-origin"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    response
}

async fn route(shared: &Shared, request: Request) -> Response {
    let forbid = |message| error(StatusCode::FORBIDDEN, "console_token", message, Applied::No);
    let (path, headers) = (request.uri().path(), request.headers());
    if !has_loopback_host(headers) {
        return forbid("open the console at the address that `kvdb console` printed");
    }
    if path != "/session" && !path.starts_with("/relay/") {
        return files::serve(path).unwrap_or_else(|| {
            error(
                StatusCode::NOT_FOUND,
                "path_not_found",
                "the console has no such file",
                Applied::No,
            )
        });
    }
    if !headers
        .get(TOKEN)
        .is_some_and(|token| token.as_bytes().ct_eq(shared.token.as_bytes()).into())
    {
        return forbid(
            "the token is missing or from an earlier run: open the address that `kvdb console` printed",
        );
    }
    if path == "/session" {
        let client = &shared.members.client;
        let (key, admin_key) = client.keys();
        let version = env!("CARGO_PKG_VERSION");
        return json(
            json!({ "version": version, "urls": client.urls(), "key": key, "admin_key": admin_key, "bucket": shared.bucket }),
        );
    }
    relay::relay(&shared.members, request).await
}

/// Returns false for a name that another site has pointed at this machine (DNS rebinding). Any port is valid, for tunnels.
fn has_loopback_host(headers: &HeaderMap) -> bool {
    let host = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    host.is_some_and(|host| is_loopback(host.host()))
}

fn json(body: serde_json::Value) -> Response {
    ([(CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

/// An error in the format of the nodes.
fn error(status: StatusCode, code: &str, message: &str, applied: Applied) -> Response {
    let retryable = status == StatusCode::SERVICE_UNAVAILABLE && applied == Applied::No;
    let error = ErrorDetail {
        reason: None,
        code: code.to_owned(),
        message: message.to_owned(),
        retryable,
        applied,
        traceback: None,
    };
    let retry = retryable.then_some([(http::header::RETRY_AFTER, "1")]);
    (status, retry, [(paths::APPLIED, applied.as_str())], json(json!(ErrorBody { error })))
        .into_response()
}
