//! Passes requests on to the cluster to which their bucket has moved. The admin has chosen its URLs, so `--outbound-allow` does
//! not apply.
//!
//! It uses hyper directly, because reqwest would normalize the path and the query.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{io, vec};

use axum::body::{Body, BodyDataStream, HttpBody};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http::header::{CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kvdb_node::outbound::IDLE_TIME;
use kvdb_replica::dns::{self, Names};
use kvdb_replica::tls::ClientTls;
use kvdb_rows::error::{Error, Result};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Idle connections to one node. Open ones count against the limit on clients' connections.
const IDLE_MAX: usize = 32;
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
/// A node is probed this often while it has open requests, and is silent if a probe takes too long.
const PROBE_EVERY: Duration = Duration::from_secs(1);
const PROBE_TIME_MAX: Duration = Duration::from_millis(2500);
/// This is longer than the longest wait for a lock.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(330);
/// A larger body waits up to a second for `100 Continue`. Otherwise a failed write could hide the target's 413.
const EAGER_BYTES_MAX: u64 = 1 << 20;
const CONTINUE_TIME_MAX: Duration = Duration::from_secs(1);
/// The rest of a rejected body is read for this long, so that its client gets to read the response.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);

const BROKEN_BODY: &str = "the request's body broke off";

type Client = hyper_util::client::legacy::Client<HttpsConnector<HttpConnector<Hosts>>, Body>;
/// All attempts share a body. One that fails to connect has not read it.
type SharedBody = Arc<Mutex<BodyDataStream>>;

/// The client of one node.
#[derive(Default)]
pub(crate) struct Relay {
    /// It is made at the first request, because most nodes never need it.
    client: OnceLock<Result<Client>>,
    hosts: Hosts,
    targets: Mutex<HashMap<String, Arc<Target>>>,
}

#[derive(Clone)]
struct Hosts(Arc<Names>);

impl Default for Hosts {
    fn default() -> Self {
        Hosts(Arc::new(Names::for_requests(dns::system_resolver())))
    }
}

impl tower::Service<Name> for Hosts {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let names = Arc::clone(&self.0);
        async move { Ok(names.resolve(name.as_str(), 0).await?.into_iter()) }.boxed()
    }
}

/// A node of another cluster.
struct Target {
    url: String,
    client: Client,
    hosts: Hosts,
    /// Requests go to the node whose last failure is the oldest.
    failed_at: Mutex<Option<Instant>>,
    /// The end of the last probe, and true if the node has responded. All open requests share it.
    probed: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

/// A response whose body is still to come.
pub(crate) struct Relayed {
    pub response: Response<Incoming>,
    /// Resolves once its node is silent.
    pub silence: BoxFuture<'static, ()>,
}

/// Notes a failure when it is dropped: after an error, or after the client has given up on a node that hangs.
struct Suspicion<'t>(Option<&'t Target>);

impl Drop for Suspicion<'_> {
    fn drop(&mut self) {
        self.0.inspect(|target| *target.failed_at.lock() = Some(Instant::now()));
    }
}

impl Relay {
    pub(crate) fn names(&self) -> &Names {
        &self.hosts.0
    }

    /// Also waits for the first lookup of the host, which would otherwise count as the node's silence.
    async fn target(&self, url: &str) -> Result<Arc<Target>> {
        match url::Url::parse(url).ok().as_ref().and_then(url::Url::domain) {
            Some(host) if self.names().knows(host) => self.names().keep_fresh(host),
            // The request reports a failure.
            Some(host) => _ = self.names().resolve(host, 0).await,
            None => {}
        }
        let client = self
            .client
            .get_or_init(|| client(self.hosts.clone()))
            .as_ref()
            .map_err(Error::clone)?;
        let new = || {
            Arc::new(Target {
                url: url.to_owned(),
                client: client.clone(),
                hosts: self.hosts.clone(),
                failed_at: None.into(),
                probed: None.into(),
            })
        };
        Ok(Arc::clone(self.targets.lock().entry(url.to_owned()).or_insert_with(new)))
    }

    /// Returns false for an error of [`Relay::send`] that the client has caused.
    pub(crate) fn is_targets_fault(error: &Error) -> bool {
        !matches!(error, Error::Unknown(why) if why == BROKEN_BODY)
    }

    /// Sends these headers to `/livez` at a URL. Returns those of the response, or the cause of a failure.
    pub(crate) async fn probe(
        &self,
        url: &str,
        headers: HeaderMap,
    ) -> std::result::Result<HeaderMap, String> {
        let target = self.target(url).await.map_err(|error| error.to_string())?;
        match target.probe(headers).await? {
            Some(response) if response.status().is_success() => Ok(response.into_parts().0.headers),
            Some(response) => Err(format!("status {}", response.status())),
            None => Err("no response".to_owned()),
        }
    }

    /// Sends a request. Only a read goes to another URL after it may have arrived, and the error says whether it has.
    pub(crate) async fn send(
        &self,
        urls: &[String],
        head: &Parts,
        body: Body,
        is_read: bool,
    ) -> Result<Relayed> {
        let is_large = body.size_hint().lower() > EAGER_BYTES_MAX;
        let body = (!body.is_end_stream()).then(|| Arc::new(Mutex::new(body.into_data_stream())));
        let (mut urls, mut why) = (Vec::from_iter(urls), String::new());
        urls.sort_by_cached_key(|url| *self.targets.lock().get(*url)?.failed_at.lock());
        for url in urls {
            let target = self.target(url).await?;
            let (mut suspicion, mut silence) =
                (Suspicion(Some(&target)), Arc::clone(&target).silence().boxed());
            let sending = target.client.request(request(url, head, body.clone(), is_large)?);
            let sent = tokio::select! {
                sent = timeout(RESPONSE_TIME_MAX, sending) => sent.ok(),
                () = &mut silence => None,
            };
            let is_unsent = matches!(&sent, Some(Err(error)) if error.is_connect());
            why = match sent {
                Some(Ok(response)) => {
                    suspicion.0.take_if(|_| response.status() != StatusCode::SERVICE_UNAVAILABLE);
                    if let Some(body) =
                        body.filter(|_| is_large && response.status().is_client_error())
                    {
                        tokio::spawn(timeout(
                            DRAIN_TIME_MAX,
                            chunks(body).all(|piece| async move { piece.is_ok() }),
                        ));
                    }
                    return Ok(Relayed { response, silence });
                }
                // Only the client's body yields this type, so the target has done nothing wrong.
                Some(Err(error)) if causes(&error).any(AnyError::is::<axum::Error>) => {
                    suspicion.0 = None;
                    return Err(Error::Unknown(BROKEN_BODY.to_owned()));
                }
                Some(Err(error)) => cause(&error),
                None => "a node is silent".to_owned(),
            };
            if !(is_unsent || (is_read && body.is_none())) {
                return Err(Error::Unknown(format!(
                    "the bucket has moved, and its new cluster did not respond: {why}"
                )));
            }
        }
        Err(Error::AskAnother(format!(
            "the bucket has moved, and this node cannot reach its new cluster: {why}"
        )))
    }
}

impl Target {
    /// Returns `None` if the node takes too long.
    async fn probe(
        &self,
        headers: HeaderMap,
    ) -> std::result::Result<Option<Response<Incoming>>, String> {
        let request = Request::head(format!("{}/livez", self.url)).body(Body::empty());
        let mut request = request.map_err(|error| error.to_string())?;
        *request.headers_mut() = headers;
        // An open watch sends nothing but these probes.
        request.uri().host().inspect(|host| self.hosts.0.keep_fresh(host));
        let mut sending = self.client.request(request);
        let mut sent = timeout(PROBE_TIME_MAX, &mut sending).await;
        // A new connection may have spent most of that time waiting for a lookup.
        if sent.is_err() && self.hosts.0.is_slow() {
            sent = timeout(dns::REQUEST_WAIT, sending).await;
        }
        match sent.ok().transpose() {
            Err(error) if is_timeout(&error) => Ok(None),
            result => result.map_err(|error| cause(&error)),
        }
    }

    /// A refused probe is no silence: a node that is stopping still finishes its requests.
    async fn silence(self: Arc<Self>) {
        loop {
            sleep(PROBE_EVERY).await;
            let mut probed = self.probed.lock().await;
            if probed.is_none_or(|(at, _)| at.elapsed() >= PROBE_EVERY) {
                let has_responded = !matches!(self.probe(HeaderMap::new()).await, Ok(None));
                *probed = Some((Instant::now(), has_responded));
            }
            if let Some((at, false)) = *probed {
                *self.failed_at.lock() = Some(at);
                return;
            }
        }
    }
}

fn client(hosts: Hosts) -> Result<Client> {
    let mut tcp = HttpConnector::new_with_resolver(hosts);
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_keepalive(Some(IDLE_TIME));
    tcp.set_connect_timeout(Some(CONNECT_TIME_MAX));
    let connector = HttpsConnector::from((tcp, ClientTls::default().config(&[b"http/1.1"])?));
    let mut builder = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
    builder
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIME)
        .pool_max_idle_per_host(IDLE_MAX);
    Ok(builder.build(connector))
}

fn request(
    url: &str,
    head: &Parts,
    body: Option<SharedBody>,
    is_large: bool,
) -> Result<Request<Body>> {
    let request = Request::builder()
        .method(&head.method)
        .uri(format!("{url}{}", head.uri))
        .body(Body::empty());
    let mut request = request.map_err(|error| Error::invalid(format!("the path: {error}")))?;
    *request.headers_mut() = head.headers.clone();
    let Some(body) = body else { return Ok(request) };
    if !head.headers.contains_key(CONTENT_LENGTH) {
        // Otherwise hyper assumes that a GET has no body.
        request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    let go_ahead = Arc::new(Notify::new());
    if is_large {
        let go_ahead = Arc::clone(&go_ahead);
        request.headers_mut().insert(EXPECT, HeaderValue::from_static("100-continue"));
        hyper::ext::on_informational(&mut request, move |_| go_ahead.notify_one());
    } else {
        go_ahead.notify_one();
    }
    let start = async move {
        _ = timeout(CONTINUE_TIME_MAX, go_ahead.notified()).await;
        chunks(body)
    };
    *request.body_mut() = Body::from_stream(start.flatten_stream());
    Ok(request)
}

fn chunks(
    body: SharedBody,
) -> impl futures::Stream<Item = std::result::Result<bytes::Bytes, axum::Error>> {
    stream::poll_fn(move |context| body.lock().poll_next_unpin(context))
}

type AnyError = dyn std::error::Error + 'static;

fn causes(error: &AnyError) -> impl Iterator<Item = &AnyError> {
    std::iter::successors(Some(error), |cause| (*cause).source())
}

fn is_timeout(error: &AnyError) -> bool {
    causes(error).any(|cause| {
        cause
            .downcast_ref::<io::Error>()
            .is_some_and(|error| error.kind() == io::ErrorKind::TimedOut)
    })
}

fn cause(error: &AnyError) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    mod ci {
        use super::*;

        mod alone {
            use super::*;

            #[tokio::test]
            async fn the_wait_for_a_lookup_is_not_a_nodes_silence() {
                let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
                let url = format!("http://node.test:{}", listener.local_addr().unwrap().port());
                tokio::spawn(async move {
                    let (mut stream, _) = listener.accept().await.unwrap();
                    assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
                    sleep(Duration::from_secs(1)).await;
                    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
                });
                let has_answered = AtomicBool::new(false);
                let resolver = move |_| match has_answered.swap(true, Ordering::Relaxed) {
                    false => std::future::ready(Ok(vec![[127, 0, 0, 1].into()])).boxed(),
                    true => std::future::pending().boxed(),
                };
                let hosts = Hosts(Arc::new(Names::for_requests(Arc::new(resolver))));
                let relay = Relay { hosts, ..Relay::default() };
                assert_eq!(relay.probe(&url, HeaderMap::new()).await.map(drop), Ok(()));
            }
        }
    }
}
