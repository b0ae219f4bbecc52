//! Sends the requests of jobs and of `kvdb.fetch`: once, to an allowed address, without redirects or proxies.

mod address;
mod signature;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use kvdb_engine::outbound::endpoint::OutboundEndpoint;
use kvdb_engine::outbound::exchange::{Response, Send};
use kvdb_engine::values::limits::JOB_PAYLOAD_BYTES_MAX;
use kvdb_engine::values::trace_context::{REQUEST_ID, TRACEPARENT, TraceContext};
use kvdb_replica::dns::{Names, Resolver};
use kvdb_replica::tls::{self, ClientTls};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::BucketId;
use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, Url, redirect};
use tokio::sync::Semaphore;

pub use self::address::Allowed;
use crate::bucket_shares::BucketShares;

/// Receivers mostly close an idle connection later. A request on one that they just closed would count as an attempt.
pub const IDLE_TIME: Duration = Duration::from_secs(4);
/// Maximum bytes that are kept of a response's headers.
const HEADER_BYTES_MAX: usize = 16 << 10;

/// The lifetime of a signature for an object store: as long as S3 lets clocks differ.
const S3_SIGNATURE_SECONDS: u32 = 900;

/// Maximum number of a response's headers. hyper's own is 100.
const HEADERS_MAX: usize = 1024;
/// Maximum lookups at a time, and for one name. A lookup cannot be cancelled, and takes a thread that requests share.
const LOOKUPS_MAX: usize = 128;
const NAME_LOOKUPS_MAX: usize = 2;

/// The operating system's resolver, with limits, because tenants choose the names.
pub fn system_resolver() -> Resolver {
    limited_resolver(|host| Ok((host, 0).to_socket_addrs()?.map(|address| address.ip()).collect()))
}

/// Runs blocking lookups. Each keeps its place until it ends, also if nobody waits for it any more.
fn limited_resolver(
    lookup: impl Fn(&str) -> io::Result<Vec<IpAddr>> + std::marker::Send + Sync + 'static,
) -> Resolver {
    let (all, lookup) = (Arc::new(Semaphore::new(LOOKUPS_MAX)), Arc::new(lookup));
    let names = Mutex::new(BTreeMap::<String, Arc<Semaphore>>::new());
    Arc::new(move |host| {
        let mut names = names.lock();
        names.retain(|_, places| Arc::strong_count(places) > 1);
        let of_bucket = Arc::clone(
            names.entry(host.clone()).or_insert_with(|| Arc::new(Semaphore::new(NAME_LOOKUPS_MAX))),
        );
        let (all, lookup) = (Arc::clone(&all), Arc::clone(&lookup));
        async move {
            let places = (of_bucket.acquire_owned().await, all.acquire_owned().await);
            tokio::task::spawn_blocking(move || (lookup(&host), drop(places)).0).await?
        }
        .boxed()
    })
}

/// One attempt to send.
pub struct Attempt<'a> {
    /// The bucket that sends it.
    pub bucket: BucketId,
    /// The request.
    pub send: &'a Send,
    /// Its endpoint, with the values of the secrets.
    pub endpoint: &'a OutboundEndpoint,
    /// The leader's clock, in Unix milliseconds.
    pub now: u64,
    /// The time for the whole attempt.
    pub timeout: Duration,
    /// The addresses of the cluster's members, as URLs or as `HOST:PORT`.
    pub members: Vec<String>,
    /// The client's request that caused this one.
    pub cause: Option<TraceContext>,
}

/// The HTTP client of a node's jobs.
pub struct Outbound {
    guard: Guard,
    tls: ClientTls,
    client: Client,
    connections: Semaphore,
    shares: BucketShares,
}

/// Resolves names for reqwest, which then connects to the addresses that were checked and to no others.
#[derive(Clone)]
struct Guard {
    allowed: Arc<Allowed>,
    names: Arc<Names>,
    /// The members that listen on the request's port.
    members: Vec<IpAddr>,
}

impl Guard {
    fn check(&self, address: IpAddr) -> std::result::Result<IpAddr, String> {
        let address = address.to_canonical();
        let target = address::target(address);
        // Only an address of this machine can be bound.
        let is_local = || target.is_loopback() || UdpSocket::bind((target, 0)).is_ok();
        let is_member = self.members.iter().any(|member| address::target(*member) == target);
        if is_member || (!self.members.is_empty() && is_local()) {
            return Err(format!("{address} is a node of this cluster at that port"));
        }
        self.allowed.check(address).map(|()| address)
    }

    /// A member may have a new address, so this waits even for a slow lookup.
    async fn member_addresses(&self, host: &str) -> Vec<IpAddr> {
        if let Some(address) = literal(host) {
            return vec![address];
        }
        let (mut addresses, is_current) = self.names.look_up(host).await;
        addresses.extend((!is_current).then_some(IpAddr::from([127, 0, 0, 1])));
        addresses
    }
}

impl Resolve for Guard {
    fn resolve(&self, name: Name) -> Resolving {
        let guard = self.clone();
        Box::pin(async move {
            let checked: Vec<_> = guard
                .names
                .resolve(name.as_str(), 0)
                .await?
                .into_iter()
                .map(|address| guard.check(address.ip()))
                .collect();
            match checked.first() {
                Some(Err(why)) if checked.iter().all(std::result::Result::is_err) => {
                    Err(why.clone().into())
                }
                _ => Ok(Box::new(
                    checked.into_iter().flatten().map(|address| SocketAddr::new(address, 0)),
                ) as Addrs),
            }
        })
    }
}

fn literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

impl Outbound {
    /// A client that trusts the system's CAs.
    pub fn new(allowed: Allowed, resolver: Resolver) -> Result<Self> {
        let (guard, tls) = (
            Guard {
                allowed: Arc::new(allowed),
                names: Arc::new(Names::for_requests(resolver)),
                members: Vec::new(),
            },
            ClientTls::default(),
        );
        Ok(Outbound {
            client: client(guard.clone(), &tls)?,
            guard,
            tls,
            connections: Semaphore::new(Semaphore::MAX_PERMITS),
            shares: BucketShares::new(Semaphore::MAX_PERMITS),
        })
    }

    /// Limits the requests in flight, of which one bucket gets three quarters. The others wait, within their own time.
    #[must_use]
    pub fn with_connections_max(self, max: usize) -> Self {
        let max = max.min(Semaphore::MAX_PERMITS);
        Outbound {
            connections: Semaphore::new(max),
            shares: BucketShares::new(max - max / 4),
            ..self
        }
    }

    /// Makes an attempt. Without a response, the status is 0.
    pub async fn send(&self, attempt: &Attempt<'_>) -> Response {
        let (mut response, mut body) = (Response::default(), Vec::new());
        let sent = self.request(attempt, &mut response, &mut body);
        let sent = tokio::time::timeout(attempt.timeout, sent).await;
        response.truncated = body.len() > JOB_PAYLOAD_BYTES_MAX;
        body.truncate(JOB_PAYLOAD_BYTES_MAX);
        response.body = body.into();
        match sent.unwrap_or_else(|_| {
            Err(format!("no response within {} s", attempt.timeout.as_secs_f64().round()))
        }) {
            Ok(()) => response,
            // The status decides, even if the body breaks off.
            Err(_) if response.status > 0 => Response { truncated: true, ..response },
            Err(error) => Response::failed(error),
        }
    }

    /// The same for a caller that needs the body: a response that breaks off counts as none.
    pub async fn fetch(&self, attempt: &Attempt<'_>) -> Response {
        let response = self.send(attempt).await;
        match response.body.len() {
            bytes if response.truncated && bytes < JOB_PAYLOAD_BYTES_MAX => {
                let status = response.status;
                Response::failed(format!("the response ({status}) broke off after {bytes} bytes"))
            }
            _ => response,
        }
    }

    async fn request(
        &self,
        attempt: &Attempt<'_>,
        result: &mut Response,
        body: &mut Vec<u8>,
    ) -> std::result::Result<(), String> {
        self.guard.allowed.check_any()?;
        let _share = self.shares.of(attempt.bucket).acquire_owned().await;
        let _connection = self.connections.acquire().await;
        let (send, url) = (attempt.send, url(attempt).map_err(|error| error.to_string())?);
        let guard =
            Guard { members: self.members_at(&url, &attempt.members).await, ..self.guard.clone() };
        url.domain().inspect(|host| guard.names.keep_fresh(host));
        // reqwest calls no resolver for an IP address.
        url.host_str().and_then(literal).map(|address| guard.check(address)).transpose()?;
        // The shared client's resolver does not know the port.
        let guarded_client = (!guard.members.is_empty())
            .then(|| client(guard, &self.tls))
            .transpose()
            .map_err(|error| error.to_string())?;
        let method: Method = send.request.method.parse().map_err(|_| "the method is not valid")?;
        let request = guarded_client
            .as_ref()
            .unwrap_or(&self.client)
            .request(method, url)
            .headers(headers(attempt)?);
        let mut response =
            request.body(send.request.body.clone()).send().await.map_err(describe)?;
        (result.status, result.headers) =
            (response.status().as_u16(), kept_headers(response.headers()));
        while body.len() <= JOB_PAYLOAD_BYTES_MAX
            && let Some(piece) = response.chunk().await.map_err(describe)?
        {
            body.extend_from_slice(&piece);
        }
        Ok(())
    }

    /// The addresses of the members that have the port of a URL. One that cannot be resolved counts as loopback, and as
    /// its last good address.
    async fn members_at(&self, url: &Url, members: &[String]) -> Vec<IpAddr> {
        let mut addresses = Vec::new();
        for member in members {
            let member = Url::parse(&if member.contains("://") {
                member.clone()
            } else {
                format!("http://{member}")
            })
            .ok();
            let member = member
                .filter(|member| member.port_or_known_default() == url.port_or_known_default());
            if let Some(host) = member.as_ref().and_then(Url::host_str) {
                addresses.extend(self.guard.member_addresses(host).await);
            }
        }
        addresses
    }
}

fn client(guard: Guard, tls: &ClientTls) -> Result<Client> {
    let builder = Client::builder()
        .tls_backend_preconfigured(tls.config(&[b"http/1.1"])?)
        .dns_resolver(guard)
        .redirect(redirect::Policy::none())
        .retry(reqwest::retry::never())
        .no_proxy()
        // A request that the receiver has accepted must not be repeated for the form of its response.
        .http1_max_headers(HEADERS_MAX)
        .http1_allow_obsolete_multiline_headers_in_responses(true)
        .http1_allow_spaces_after_header_name_in_responses(true)
        .pool_idle_timeout(IDLE_TIME)
        .user_agent(concat!("kvdb/", env!("CARGO_PKG_VERSION")));
    builder.build().map_err(|error| Error::Internal(format!("the outbound client: {error}")))
}

/// The URL of an attempt, signed if its endpoint is an object store.
fn url(Attempt { send, endpoint, now, .. }: &Attempt<'_>) -> Result<Url> {
    let url = endpoint.url_of(&send.request)?;
    let Some(s3) = &endpoint.s3 else { return Ok(url) };
    // S3 rejects its own headers unless they are signed.
    let headers = send.request.headers.iter().chain(&endpoint.headers);
    let signed: BTreeMap<_, _> =
        headers.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    let signed = signed.iter().filter(|(name, _)| name.starts_with("x-amz-"));
    let signed: Vec<_> = signed.map(|(name, value)| (name.as_str(), value.as_str())).collect();
    s3.sign(&send.request.method, url, &signed, (*now, S3_SIGNATURE_SECONDS))
}

/// The script's headers, then the endpoint's, then the node's.
fn headers(
    Attempt { send, endpoint, now, cause, .. }: &Attempt<'_>,
) -> std::result::Result<HeaderMap, String> {
    let seconds = (now / 1000).to_string();
    let keys = endpoint.signing_keys().map_err(|error| error.to_string())?;
    let signature = signature::sign(&keys, &send.key, &seconds, &send.request.body);
    let standard = [
        ("idempotency-key", &send.key),
        ("webhook-id", &send.key),
        ("webhook-timestamp", &seconds),
        ("webhook-signature", &signature),
    ];
    let chosen = send
        .request
        .headers
        .iter()
        .chain(&endpoint.headers)
        .map(|(name, value)| (name.as_str(), value));
    // Without it, a receiver may compress its response.
    let mut headers =
        HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static("identity"))]);
    // hyper leaves it out for an empty body, which some servers reject with 411.
    if ["POST", "PUT", "PATCH"].contains(&&*send.request.method) {
        headers.insert(CONTENT_LENGTH, send.request.body.len().into());
    }
    let id = cause.map(|cause| (REQUEST_ID, cause.request.to_string()));
    let trace = cause.and_then(|cause| Some((TRACEPARENT, cause.trace?.to_string())));
    // First, so that a script's own `traceparent` replaces the caller's.
    let tracing = id.iter().chain(&trace).map(|(name, value)| (*name, value));
    for (name, value) in
        tracing.chain(chosen).chain(standard.into_iter().filter(|(_, value)| !value.is_empty()))
    {
        let header =
            HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
        let (name, value) = header.ok_or_else(|| {
            format!("the header `{name}` has a control character, maybe from a secret")
        })?;
        headers.insert(name, value);
    }
    Ok(headers)
}

fn kept_headers(headers: &HeaderMap) -> Vec<(String, String)> {
    let (mut kept, mut bytes) = (BTreeMap::<String, String>::new(), 0);
    for (name, value) in headers {
        let value = String::from_utf8_lossy(value.as_bytes());
        if bytes + name.as_str().len() + value.len() <= HEADER_BYTES_MAX {
            bytes += name.as_str().len() + value.len();
            kept.entry(name.to_string())
                .and_modify(|all| all.extend([", ", &value]))
                .or_insert_with(|| value.to_string());
        }
    }
    kept.into_iter().collect()
}

/// The innermost cause. reqwest's own text has the URL, which may contain a secret.
fn describe(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes =
        std::iter::successors(Some(&error as &dyn std::error::Error), |cause| cause.source());
    match tls::explain(&error).or(causes.last().map(ToString::to_string)).unwrap_or_default() {
        // `--ca` is for the command line's own requests.
        text if text.contains("--ca") => {
            let cause = text.rsplit_once(": ").map_or(&*text, |(cause, _)| cause);
            format!(
                "{cause}: install the CA on each node, or name it in SSL_CERT_FILE, and restart the nodes"
            )
        }
        text => text,
    }
}
