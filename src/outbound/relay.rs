//! Passes requests on to the cluster to which their bucket has moved. The admin has chosen its URLs, so `--outbound-allow` does
//! not apply.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::request::Parts;
use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, redirect};
use tokio::io::{AsyncRead, AsyncWrite};

use super::IDLE_TIME;
use crate::dns::Names;
use crate::error::{Error, Result};
use crate::tls::ClientTls;

/// Idle connections to one node. Open ones count against the limit on clients' connections.
const IDLE_MAX: usize = 32;
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
/// Longer than the longest wait for a lock.
const SILENCE_MAX: Duration = Duration::from_secs(330);

/// The client of one node.
#[derive(Default)]
pub struct Relay {
    /// Made at the first request, because most nodes never need it.
    client: OnceLock<Result<Client>>,
    hosts: Hosts,
    /// Counts failures, and so selects the URL to try first.
    failures: AtomicUsize,
}

#[derive(Clone, Default)]
struct Hosts(Arc<Names>);

impl Resolve for Hosts {
    fn resolve(&self, name: Name) -> Resolving {
        let names = Arc::clone(&self.0);
        Box::pin(async move {
            Ok(Box::new(names.resolve(name.as_str(), 0).await?.into_iter()) as Addrs)
        })
    }
}

impl Hosts {
    /// Waits for the first lookup of a URL's host, which would otherwise count against the time to connect.
    async fn prepare(&self, url: &str) {
        if let Some(host) = reqwest::Url::parse(url).ok().as_ref().and_then(reqwest::Url::domain)
            && !self.0.knows(host)
        {
            // The request reports a failure.
            _ = self.0.resolve(host, 0).await;
        }
    }
}

/// A response whose body is still to come.
pub struct Relayed {
    response: reqwest::Response,
}

/// A body that all attempts share. One that fails to connect has not read it.
struct Shared<S>(Arc<Mutex<S>>);

impl<S: Stream + Unpin> Stream for Shared<S> {
    type Item = S::Item;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        self.0.lock().poll_next_unpin(context)
    }
}

/// Selects the next URL when it is dropped: after an error, or after the client has given up on a node that hangs.
struct Suspicion<'r>(Option<(&'r AtomicUsize, usize)>);

impl Drop for Suspicion<'_> {
    fn drop(&mut self) {
        if let Some((failures, tried)) = self.0 {
            failures.fetch_max(tried + 1, Ordering::Relaxed);
        }
    }
}

impl Relay {
    fn client(&self) -> Result<&Client> {
        let build = || {
            let builder = Client::builder()
                .tls_backend_preconfigured(ClientTls::default().config(&[b"http/1.1"])?)
                .redirect(redirect::Policy::none())
                .retry(reqwest::retry::never())
                .no_proxy()
                .dns_resolver(self.hosts.clone())
                .pool_max_idle_per_host(IDLE_MAX)
                .connect_timeout(CONNECT_TIME_MAX)
                .read_timeout(SILENCE_MAX)
                .pool_idle_timeout(IDLE_TIME);
            builder
                .build()
                .map_err(|error| Error::Internal(format!("the client that forwards: {error}")))
        };
        self.client.get_or_init(build).as_ref().map_err(Error::clone)
    }

    /// Fails with the cause unless a node responds at this URL.
    pub async fn probe(&self, url: &str) -> std::result::Result<(), String> {
        self.hosts.prepare(url).await;
        let request = self.client().map_err(|error| error.to_string())?.get(format!("{url}/livez"));
        let response = request.timeout(2 * CONNECT_TIME_MAX).send().await;
        response
            .and_then(reqwest::Response::error_for_status)
            .map(drop)
            .map_err(|error| cause(&error))
    }

    /// Sends a request once. Only a failure to connect leads to the next URL. The error says whether it may have arrived.
    pub async fn send<S, E>(
        &self,
        urls: &[String],
        head: &Parts,
        body: Option<S>,
    ) -> Result<Relayed>
    where
        S: Stream<Item = std::result::Result<Bytes, E>> + Send + Unpin + 'static,
        E: std::error::Error + Send + Sync + 'static,
    {
        let (first, body) =
            (self.failures.load(Ordering::Relaxed), body.map(|body| Arc::new(Mutex::new(body))));
        let rotated = urls.iter().cycle().skip(first % urls.len().max(1)).take(urls.len());
        let mut why = String::new();
        for (tried, url) in (first..).zip(rotated) {
            self.hosts.prepare(url).await;
            let mut suspicion = Suspicion(Some((&self.failures, tried)));
            let mut request = self
                .client()?
                .request(head.method.clone(), format!("{url}{}", head.uri))
                .headers(head.headers.clone());
            if let Some(body) = &body {
                request = request.body(reqwest::Body::wrap_stream(Shared(Arc::clone(body))));
            }
            match request.send().await {
                Ok(response) => {
                    suspicion
                        .0
                        .take_if(|_| response.status() != http::StatusCode::SERVICE_UNAVAILABLE);
                    return Ok(Relayed { response });
                }
                Err(error) if error.is_connect() => why = cause(&error),
                Err(error) => {
                    return Err(Error::Unknown(format!(
                        "the bucket has moved, and its new cluster did not respond: {}",
                        cause(&error)
                    )));
                }
            }
        }
        Err(Error::AskAnother(format!(
            "the bucket has moved, and this node cannot reach its new cluster: {why}"
        )))
    }
}

/// The innermost error. Unlike the outer ones, it does not quote the URL, whose query may have a credential.
fn cause(error: &reqwest::Error) -> String {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    causes.last().map_or_else(
        || format!("status {}", error.status().unwrap_or_default()),
        ToString::to_string,
    )
}

impl Relayed {
    /// The status and the headers.
    #[must_use]
    pub fn head(&self) -> (http::StatusCode, http::HeaderMap) {
        (self.response.status(), self.response.headers().clone())
    }

    /// The body.
    pub fn body(self) -> impl Stream<Item = reqwest::Result<Bytes>> {
        self.response.bytes_stream()
    }

    /// Connects the client with the other cluster after a 101, until either closes.
    pub async fn tunnel(self, mut client: impl AsyncRead + AsyncWrite + Unpin) {
        if let Ok(mut other) = self.response.upgrade().await {
            // Either side notices a broken connection by itself.
            _ = tokio::io::copy_bidirectional(&mut client, &mut other).await;
        }
    }
}
