//! Sends requests over HTTP, and follows redirects to the leader.
//!
//! reqwest's own redirects are off, so that the bucket's key never reaches another host: `Location` carries a
//! ticket in its place. A redirect that a *script* answered is an ordinary answer, and is not followed.
//! Nothing is sent twice except after a redirect, where no connection was made, or if a node says that it has nothing to
//! answer with: all mean that the first node did nothing. The exceptions are reads and writes with an idempotency key.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, LOCATION};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use memchr::memmem;
use reqwest::{Url, redirect};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::{ClientError, REDIRECT, Result};
use super::liveness::{Attempts, silence};
use crate::codes::{Applied, ErrorCode};
use crate::reason::ErrorReason;
pub use crate::urls::parse_urls;
use crate::urls::{address, node};
use crate::wire::ErrorBody;
use crate::{paths, tls};

/// Maximum number of redirects in a call.
pub const REDIRECTS_MAX: usize = 5;
/// Maximum time to connect.
const CONNECT_TIME: Duration = Duration::from_secs(3);
/// Maximum time for a call: longer than any script and any election.
const CALL_TIME: Duration = Duration::from_secs(30);
/// Maximum time for an answer that has no end by itself.
pub const STREAM_TIME: Duration = Duration::from_secs(10 * 365 * 86_400);

/// The code of an error that no node has made.
pub const FOREIGN: &str = "foreign";

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// An answer of the server.
#[derive(Clone, Debug, PartialEq)]
pub struct Response {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

/// A request before it is sent.
#[derive(Clone)]
pub struct Request {
    pub method: Method,
    pub path_and_query: String,
    pub key: Option<String>,
    pub idempotency_key: Option<String>,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Request {
    /// Returns true if the request concerns the node that receives it.
    fn is_about_node(&self) -> bool {
        [paths::RENEW, paths::SNAPSHOT].iter().any(|path| self.path_and_query.starts_with(path))
    }

    /// Sets a header.
    pub fn header(mut self, name: HeaderName, value: &str) -> Result<Self> {
        let text = header_value(name.as_str(), value)?;
        self.headers.insert(name, text);
        Ok(self)
    }

    /// Sets the body to a value in JSON.
    pub fn json(mut self, body: &impl Serialize) -> Result<Self> {
        let bytes =
            serde_json::to_vec(body).map_err(|error| ClientError::Invalid(error.to_string()))?;
        self.body = bytes.into();
        self.headers.insert(CONTENT_TYPE, JSON);
        Ok(self)
    }
}

/// Sends requests to the nodes of one cluster; cheap to clone.
#[derive(Clone)]
pub struct Transport {
    http: reqwest::Client,
    /// Each node is asked if those before it cannot be reached, or have nothing to answer with.
    pub urls: Vec<String>,
    /// The index of the node to begin with. It moves on when a node is silent or leaves an outcome unknown.
    start: Arc<AtomicUsize>,
    /// Maximum time for one attempt.
    pub(crate) time: Duration,
    /// The time for which a node may hold the request back. It counts neither as silence nor towards the deadline.
    pub(crate) wait: Duration,
    /// The cluster's `--idempotency-seconds`, once it has rejected a longer retention.
    pub(crate) retention_max: Arc<AtomicU64>,
    /// If true, calls outlast an election or a restart. Otherwise they fail once no node serves, as a command should.
    pub(crate) is_patient: bool,
    /// If true, waits for locks and jobs outlast any outage.
    pub(crate) is_unattended: bool,
    /// While this returns true, a request with retries is not sent.
    pub(crate) has_overdue_lease: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
}

impl Transport {
    /// Creates the transport for the nodes at these base URLs, separated by commas.
    pub fn new(urls: &str, mut config: rustls::ClientConfig) -> Result<Self> {
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(config)
            .redirect(redirect::Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT_TIME)
            .timeout(CALL_TIME)
            .build()
            .map_err(|error| ClientError::Invalid(describe(&error)))?;
        let urls = parse_urls(urls)?;
        Ok(Transport {
            http,
            urls,
            start: Arc::default(),
            time: CALL_TIME,
            wait: Duration::ZERO,
            retention_max: Arc::new(u64::MAX.into()),
            is_patient: false,
            is_unattended: false,
            has_overdue_lease: None,
        })
    }

    /// Returns the transport to another node.
    pub fn at(&self, url: &str) -> Self {
        self.at_any(vec![url.trim_end_matches('/').to_owned()])
    }

    /// Returns the transport to other nodes, which are tried in this order.
    pub fn at_any(&self, urls: Vec<String>) -> Self {
        Transport { urls, start: Arc::default(), ..self.clone() }
    }

    /// Returns the transport with another time limit for each attempt.
    pub(crate) fn with_time(&self, time: Duration) -> Self {
        Transport { time, ..self.clone() }
    }

    /// Returns the transport for a request that may wait at a node, and otherwise has little to do.
    pub(crate) fn with_wait(&self, wait: Duration) -> Self {
        let time = self.time.min(wait + self.time.max(CALL_TIME) / 3);
        Transport { time, wait, ..self.clone() }
    }

    /// The time for which one request may wait at a node. It leaves room for a retry.
    pub(crate) fn longest_wait(&self) -> Duration {
        self.time.min(CALL_TIME) / 3
    }

    pub(crate) fn may_resend(&self) -> bool {
        self.is_patient || self.urls.len() > 1
    }

    /// Returns once the node that streams from this URL is silent while another one serves.
    pub async fn until_silent(&self, url: &str) {
        let (own, others): (Vec<_>, Vec<_>) =
            self.urls.iter().cloned().partition(|base| url.starts_with(&format!("{base}/")));
        match own.first().filter(|_| !others.is_empty()) {
            Some(node) => crate::liveness::stream_silence(&self.http, node, &others).await,
            None => std::future::pending().await,
        }
    }

    /// Begins the next request with another node.
    pub(crate) fn rotate(&self) {
        let next = self.start.load(Ordering::Relaxed) + 1;
        self.start.store(next % self.urls.len().max(1), Ordering::Relaxed);
    }

    /// Sends a request and parses the JSON in the answer.
    pub async fn read_json<T: DeserializeOwned>(&self, request: Request) -> Result<T> {
        let answer = self.call(request).await?;
        serde_json::from_slice(&answer.body).map_err(|error| self.malformed(error))
    }

    /// Sends a request. Anything but a success of a node is an error.
    pub async fn call(&self, request: Request) -> Result<Response> {
        let answer = self.send(&request).await?;
        self.check(&request, &answer).map(|()| answer)
    }

    /// Sends a request to the leader if a node redirects it, and reads the response.
    pub async fn send(&self, request: &Request) -> Result<Response> {
        let mut attempts = Attempts::default();
        let is_patient_read = self.is_patient && request.method == Method::GET;
        if is_patient_read || (self.may_resend() && request.idempotency_key.is_some()) {
            return self.resend(request, None, &mut attempts).await;
        }
        self.attempt(request, &mut attempts).await
    }

    /// The same without retries. After an unknown outcome, the next request begins with another node.
    pub(crate) async fn attempt(
        &self,
        request: &Request,
        attempts: &mut Attempts,
    ) -> Result<Response> {
        let result = match Box::pin(self.reach_leader(request, self.time, attempts)).await {
            Ok(response) => read(&request.method, response).await,
            Err(error) => Err(error),
        };
        if self.error_of(request, &result).is_some_and(|error| {
            let is_throttled = error.code() == Some(ErrorCode::RateLimited);
            error.applied() == Some(Applied::Unknown)
                || error.is_insecure()
                || (self.is_patient && error.is_transient() && !is_throttled)
        }) {
            self.pass_over(attempts);
        }
        result
    }

    /// Prefers a node that responded to a probe: after a follower, the next in the list may be its silent leader.
    pub(crate) fn pass_over(&self, attempts: &Attempts) {
        let index = |node: &str| self.urls.iter().position(|url| url == node);
        let next = index(&attempts.node).map(|at| (at + 1) % self.urls.len());
        if let Some(start) = attempts.alternative.as_deref().and_then(index).or(next) {
            self.start.store(start, Ordering::Relaxed);
        }
    }

    /// Sends a request, and sends it again to the node that a redirect names as the leader.
    pub async fn follow(&self, request: &Request, time: Duration) -> Result<reqwest::Response> {
        self.reach_leader(request, time, &mut Attempts::default()).await
    }

    async fn reach_leader(
        &self,
        request: &Request,
        time: Duration,
        attempts: &mut Attempts,
    ) -> Result<reqwest::Response> {
        let mut response = self.send_to_any(request, time, attempts).await?;
        for _ in 0..REDIRECTS_MAX {
            let Some(location) = leader_redirect(&response) else { return Ok(response) };
            let url = Url::parse(location).map_err(|error| self.malformed(error))?;
            if response.url().scheme() == "https" && url.scheme() != "https" {
                return Err(ClientError::Refused {
                    status: response.status().as_u16(),
                    code: REDIRECT.to_owned(),
                    reason: None,
                    message: "the leader's URL lacks TLS: fix --advertise, or use --script-routing forward".to_owned(),
                    applied: Applied::No,
                });
            }
            // Read to its end, the connection can be reused.
            read(&request.method, response).await?;
            // The location contains a ticket instead of the key, which must not reach other hosts.
            let mut request = request.clone();
            request.headers.remove(AUTHORIZATION);
            let listed = self
                .urls
                .iter()
                .enumerate()
                .find(|(_, base)| url.as_str().starts_with(&format!("{base}/")));
            if let Some((leader, _)) = listed.filter(|_| self.is_patient) {
                self.start.store(leader, Ordering::Relaxed);
            }
            attempts.node = listed.map_or_else(|| node(&url), |(_, base)| base.clone());
            attempts.redirects += 1;
            response = self.send_monitored(&request, url, None, time, attempts).await?;
        }
        if leader_redirect(&response).is_none() {
            return Ok(response);
        }
        Err(ClientError::Refused {
            status: StatusCode::SERVICE_UNAVAILABLE.as_u16(),
            code: "no_leader".to_owned(),
            reason: None,
            message: format!("redirected {REDIRECTS_MAX} times without finding the leader"),
            applied: Applied::No,
        })
    }

    /// The same for a response that is read as a stream.
    pub async fn open(&self, request: Request) -> Result<reqwest::Response> {
        let response = self.send_to_any(&request, STREAM_TIME, &mut Attempts::default()).await?;
        if response.status().is_success() && is_own_success(&request, response.headers()) {
            return Ok(response);
        }
        let answer = read(&request.method, response).await?;
        Err(self
            .check(&request, &answer)
            .err()
            .unwrap_or_else(|| self.malformed("it has no error")))
    }

    /// Sends a request to the first node, and follows no redirect. A stream of events ends at its first `commit` or `at`.
    pub async fn send_raw(&self, request: &Request) -> Result<Response> {
        let url = Url::parse(&format!("{}{}", self.first_url(), request.path_and_query));
        let url = url.map_err(|error| ClientError::Invalid(error.to_string()))?;
        let mut response = self.send_once(request, url, request.key.as_deref(), CALL_TIME).await?;
        if !text(response.headers(), CONTENT_TYPE.as_str())
            .is_some_and(|media| media.starts_with("text/event-stream"))
        {
            return read(&request.method, response).await;
        }
        let mut body = Vec::new();
        while let Some(piece) = response
            .chunk()
            .await
            .map_err(|error| failed(&request.method, self.first_url(), &error))?
        {
            body.extend_from_slice(&piece);
            let first = ["event: commit\n", "event: at\n"]
                .iter()
                .filter_map(|name| memmem::find(&body, name.as_bytes()))
                .min();
            if let Some(end) =
                first.and_then(|at| Some(at + memmem::find(body.get(at..)?, b"\n\n")? + 2))
            {
                body.truncate(end);
                break;
            }
        }
        Ok(Response {
            status: response.status(),
            headers: response.headers().clone(),
            body: body.into(),
        })
    }

    /// Sends a request to the first node that can be reached and does not pass it by.
    async fn send_to_any(
        &self,
        request: &Request,
        time: Duration,
        attempts: &mut Attempts,
    ) -> Result<reqwest::Response> {
        let mut last = Err(ClientError::Invalid("no URL of a node".to_owned()));
        let mut left = self.urls.clone();
        if !request.is_about_node() {
            left.rotate_left(self.start.load(Ordering::Relaxed));
        }
        let mut tried: Vec<String> = Vec::new();
        while !left.is_empty() {
            let serving = left.iter().position(|url| Some(url) == attempts.alternative.as_ref());
            attempts.node = left.remove(serving.unwrap_or(0));
            tried.push(attempts.node.clone());
            let url = address(&attempts.node, &request.path_and_query)?;
            match self.send_monitored(request, url, request.key.as_deref(), time, attempts).await {
                Ok(response) if passes_by(request, &response) => last = Ok(response),
                // A refusal says more.
                Err(ClientError::Unreachable { .. }) if last.is_ok() => {}
                // One node's bad certificate must not end the wait for the others.
                Err(error)
                    if self.is_patient
                        && error.is_insecure()
                        && last.as_ref().is_err_and(ClientError::is_transient) => {}
                Err(error @ ClientError::Unreachable { .. }) => last = Err(error),
                answered => return answered,
            }
        }
        if let Err(ClientError::Unreachable { cause, .. }) = &mut last
            && let [earlier @ .., _] = tried.as_slice()
            && !earlier.is_empty()
        {
            *cause += &format!(" (also tried {})", earlier.join(", "));
        }
        last
    }

    /// Sends a request to `attempts.node`. One that is safe to repeat fails early if that node is silent.
    async fn send_monitored(
        &self,
        request: &Request,
        url: Url,
        key: Option<&str>,
        time: Duration,
        attempts: &mut Attempts,
    ) -> Result<reqwest::Response> {
        attempts.alternative = None;
        let (base, is_read) = (attempts.node.clone(), request.method == Method::GET);
        let sending = Box::pin(self.send_once(request, url, key, time));
        let may_repeat = is_read || request.idempotency_key.is_some();
        if self.urls.len() < 2 || !may_repeat || attempts.abandoned.contains(&base) {
            return sending.await;
        }
        let mut others = self.urls.clone();
        others.retain(|other| *other != base);
        let size = request.body.len();
        let silent =
            silence(&self.http, &base, &others, size, self.wait, &mut attempts.alternative).boxed();
        tokio::select! {
            biased;
            result = sending => return result,
            () = silent => {}
        }
        attempts.abandoned.push(base.clone());
        self.pass_over(attempts);
        let url = Url::parse(&base).map(|url| node(&url)).unwrap_or_default();
        let cause = "it responds neither to the request nor to a probe".to_owned();
        Err(match is_read {
            true => ClientError::Unreachable { url, cause, tls: None, from_proxy: false },
            false => ClientError::Broken { url, cause },
        })
    }

    async fn send_once(
        &self,
        request: &Request,
        url: Url,
        key: Option<&str>,
        time: Duration,
    ) -> Result<reqwest::Response> {
        let node = node(&url);
        let mut builder = self
            .http
            .request(request.method.clone(), url)
            .timeout(time)
            .header(ACCEPT, JSON)
            .headers(request.headers.clone())
            .body(request.body.clone());
        if let Some(key) = key {
            let mut bearer = header_value("key", &format!("Bearer {key}"))?;
            bearer.set_sensitive(true);
            builder = builder.header(AUTHORIZATION, bearer);
        }
        if let Some(key) = &request.idempotency_key {
            let name = paths::IDEMPOTENCY_KEY;
            builder = builder.header(name, header_value(name, key)?);
        }
        builder.send().await.map_err(|error| failed(&request.method, &node, &error))
    }

    pub fn first_url(&self) -> &str {
        self.urls.first().map_or("", String::as_str)
    }

    pub fn url(&self) -> String {
        self.urls.join(", ")
    }

    pub fn malformed(&self, cause: impl ToString) -> ClientError {
        ClientError::Malformed { url: self.url(), cause: cause.to_string() }
    }

    /// Fails unless a response is the success of a node. A proxy or another server may have made it instead.
    pub fn check(&self, request: &Request, answer: &Response) -> Result<()> {
        let (status, url) = (answer.status, self.url());
        if status.is_success() {
            return match is_own_success(request, &answer.headers) {
                true => Ok(()),
                false => Err(self.malformed(format!("{status} without the headers of KVdb"))),
            };
        }
        let applied = text(&answer.headers, paths::APPLIED).map(Applied::parse);
        let refused = |code: &str, message, applied| ClientError::Refused {
            status: status.as_u16(),
            code: code.to_owned(),
            reason: None,
            message,
            applied,
        };
        let is_json = text(&answer.headers, CONTENT_TYPE.as_str())
            .is_some_and(|own| own.starts_with("application/json"));
        if is_json && let Ok(ErrorBody { error }) = serde_json::from_slice(&answer.body) {
            return Err(ClientError::Refused {
                status: status.as_u16(),
                reason: error.reason.as_deref().and_then(ErrorReason::parse),
                code: error.code,
                message: error.message,
                applied: applied.unwrap_or(Applied::Unknown),
            });
        }
        let cause = format!("{status} from a proxy or another server");
        Err(match (applied, text(&answer.headers, LOCATION.as_str())) {
            (Some(applied), _) => {
                refused("", format!("{url}{} returned {status}", request.path_and_query), applied)
            }
            (None, Some(to)) if status.is_redirection() => refused(
                FOREIGN,
                format!("{url} redirects to {to} ({status}): name the final address with --url"),
                Applied::No,
            ),
            // A proxy may give up on a write that the node then commits.
            _ if status.is_server_error() && request.method != Method::GET => {
                ClientError::Broken { url, cause }
            }
            _ if status.is_server_error() => {
                ClientError::Unreachable { url, cause, tls: None, from_proxy: true }
            }
            _ if status == StatusCode::TOO_MANY_REQUESTS => {
                refused("rate_limited", format!("{url}: {cause}"), Applied::No)
            }
            _ => {
                let path = request.path_and_query.split('?').next().unwrap_or_default();
                refused(FOREIGN, format!("{url}{path}: {cause}"), Applied::No)
            }
        })
    }
}

/// Returns true if a successful response has what a node always sends for this request.
fn is_own_success(request: &Request, headers: &HeaderMap) -> bool {
    let path = &request.path_and_query;
    if request.method != Method::GET {
        headers.contains_key(paths::APPLIED)
    } else if path.starts_with("/-/") || path.contains("/?export") {
        // Their bodies are checked when they are parsed.
        !text(headers, CONTENT_TYPE.as_str()).is_some_and(|media| media.starts_with("text/html"))
    } else {
        headers.contains_key(paths::REVISION)
    }
}

/// Reads an answer to its end.
async fn read(method: &Method, response: reqwest::Response) -> Result<Response> {
    let (status, headers) = (response.status(), response.headers().clone());
    let node = node(response.url());
    let body = response.bytes().await.map_err(|error| failed(method, &node, &error))?;
    Ok(Response { status, headers, body })
}

/// A read that got no answer has done nothing, like a request that was never sent.
fn failed(method: &Method, node: &str, error: &reqwest::Error) -> ClientError {
    let (url, cause) = (node.to_owned(), describe(error));
    if error.is_connect() || *method == Method::GET || tls::is_refused_certificate(error) {
        return ClientError::Unreachable { url, cause, tls: tls::fault(error), from_proxy: false };
    }
    ClientError::Broken { url, cause }
}

fn header_value(name: &str, value: &str) -> Result<HeaderValue> {
    HeaderValue::from_bytes(value.as_bytes()).map_err(|_| {
        ClientError::Invalid(format!(
            "the {name} cannot be sent: a header has no control characters"
        ))
    })
}

/// Returns a header of an answer as text.
pub fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Returns true if a node did nothing, and another one may do it: this one is overloaded, knows no leader, or its data is
/// damaged. An answer of a script has a revision, and is meant for the caller. A request about a node is meant for that node.
fn passes_by(request: &Request, response: &reqwest::Response) -> bool {
    let headers = response.headers();
    // The rejection of a watch has a revision too.
    let is_watch = request.path_and_query.contains("/?watch&");
    response.status() == StatusCode::SERVICE_UNAVAILABLE
        && (is_watch || !headers.contains_key(paths::REVISION))
        && !request.is_about_node()
        && (request.method == Method::GET || text(headers, paths::APPLIED) == Some("no"))
}

/// Returns the target of a redirect to the leader. Such a redirect says that nothing was done; a redirect
/// from a script says that its call was.
fn leader_redirect(response: &reqwest::Response) -> Option<&str> {
    let headers = response.headers();
    let undone = text(headers, paths::APPLIED) == Some("no");
    if response.status() != StatusCode::TEMPORARY_REDIRECT || !undone {
        return None;
    }
    text(headers, LOCATION.as_str())
}

/// Returns the innermost cause. reqwest's own text adds nothing but the URL, which may contain a ticket.
pub fn describe(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "it took too long".to_owned();
    }
    if let Some(why) = tls::explain(error) {
        return why;
    }
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}
