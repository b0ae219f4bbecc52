//! `GET /`: tells a newcomer what this is, and what to do next.

use axum::response::Response;
use http::header::HOST;
use kvdb_engine::api::paths;

use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::response::text;

pub(crate) fn root(server: &ServerState, head: &RequestHead) -> Response {
    let (url, version, openapi) =
        (base_url(server, head), env!("CARGO_PKG_VERSION"), paths::OPENAPI);
    let admin =
        if server.restricts_creation(head) { " -u ADMIN_KEY: -d open_writes=true" } else { "" };
    text(format!(
        "\
KVdb {version}: a replicated key-value store with Lua scripts.

Create a public bucket, set a key, and read it:

  curl{admin} -d id=demo {url}/
  curl -X PUT -d world {url}/demo/hello
  curl {url}/demo/hello

All endpoints: {url}{openapi}
The command line: kvdb --help
The web console: kvdb console --url {url}
"
    ))
}

/// `GET /-/console`: the console cannot share an origin with the HTML that buckets serve.
pub(crate) fn console(server: &ServerState, head: &RequestHead) -> Response {
    text(format!(
        "The web console runs on your machine:\n\n  kvdb console --url {}\n",
        base_url(server, head)
    ))
}

/// The URL by which the client came. Its `Host` is used only if a shell takes it as plain text.
fn base_url(server: &ServerState, head: &RequestHead) -> String {
    let is_plain = |host: &&str| {
        !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_".contains(c))
    };
    let Some(host) = head.header(&HOST).filter(is_plain) else { return server.url.clone() };
    let is_tls = server.url.starts_with("https:")
        || head.headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https");
    format!("{}://{host}", if is_tls { "https" } else { "http" })
}
