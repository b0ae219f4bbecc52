//! The response headers that scripts and `app.toml` may set.

/// The headers that any script may set, apart from those that begin with `x-`.
const OF_SCRIPTS: [&str; 5] = ["content-type", "cache-control", "location", "etag", "retry-after"];
/// Further headers that an app may set under `/~`.
const OF_APPS: [&str; 6] =
    ["content-disposition", "content-security-policy", "link", "vary", "allow", "last-modified"];
/// KVdb sets the headers that begin like this, or proxies in front of it would act on them.
const RESERVED_STARTS: [&str; 5] =
    ["x-kvdb-", "x-ratelimit-", "x-content-type-options", "x-accel-", "x-sendfile"];
/// Headers of the connection, and those that only the node can know.
const OF_THE_NODE: [&str; 10] = [
    "alt-svc",
    "connection",
    "content-length",
    "date",
    "idempotency-replayed",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
const NAME_BYTES_MAX: usize = 128;

/// The place from which a response comes. Only a bound host has an origin of its own: elsewhere, a header such as
/// `Clear-Site-Data` would act on other buckets too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// A script of the API.
    Script,
    /// An app under `/~`.
    App,
    /// An app on a bound host.
    Host,
}

impl Sender {
    /// Checks a header's name, which is in lower case. The error says what to do instead.
    pub fn check(self, name: &str) -> Result<(), String> {
        let is_token = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        let is_reserved = RESERVED_STARTS.iter().any(|start| name.starts_with(start));
        if self == Sender::Host {
            return Err(match name {
                _ if !is_token => {
                    format!("a header's name is 1 to {NAME_BYTES_MAX} letters, digits and dashes")
                }
                "set-cookie" => "set cookies with `kvdb.cookie`".to_owned(),
                _ if name.starts_with("access-control-") => {
                    "the node sets the CORS headers: list origins under `origins` in app.toml"
                        .to_owned()
                }
                _ if is_reserved || OF_THE_NODE.contains(&name) || name.starts_with("proxy-") => {
                    format!("the header `{name}` is reserved for the node and for proxies")
                }
                _ => return Ok(()),
            });
        }
        let listed =
            OF_SCRIPTS.iter().chain(OF_APPS.iter().filter(|_| self == Sender::App)).copied();
        let is_own = is_token && name.len() > 2 && name.starts_with("x-") && !is_reserved;
        if is_own || listed.clone().any(|listed| listed == name) {
            return Ok(());
        }
        Err(format!(
            "a script may set the headers {} and x-…, but none that begins with {}{}",
            listed.collect::<Vec<_>>().join(", "),
            RESERVED_STARTS.join(", "),
            if self == Sender::App { "; other headers need a bound host" } else { "" }
        ))
    }
}

/// Returns true for visible ASCII. A line break would end the header and begin another.
pub fn is_value(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\t'))
}

/// The media type of a file whose content is unknown.
pub const BINARY: &str = "application/octet-stream";
