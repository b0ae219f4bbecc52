//! Accepts connections and serves the requests on them, over HTTP/1 and HTTP/2 (with prior knowledge) on one
//! port.
//!
//! `axum::serve` has none of these:
//!
//! - The number of connections is limited, and leaves enough files for the state, the log and other nodes. A
//!   connection beyond the limit may only probe or monitor the node, and makes idle ones close. Each has its own task, so a slow or broken client
//!   never stops the accept loop.
//! - `TCP_NODELAY` is set: without it, small answers wait for the client's acknowledgement.
//! - A new connection is closed unless a request begins within [`FIRST_REQUEST_TIME`]. After that, the
//!   headers of each next request must be complete within [`HEADER_TIME`].
//! - A client that takes nothing of an answer is cut off (`write_timeout`, `unsent`).
//! - With a certificate, the port speaks TLS. A client that speaks plain HTTP then is told so, or is served if the node
//!   allows it.
//! - At shutdown no more connections are accepted, and running requests get [`FINISH_TIME`] to end.

mod coarse_timer;
mod unsent;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use http::header::CONNECTION;
use http::{HeaderValue, Version};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use kvdb_engine::api::{Applied, paths};
use kvdb_replica::storage::{self, open_files_max};
use kvdb_replica::tls::{Keys, begins_with_tls};
use kvdb_rows::error::Error;
use smol_str::SmolStr;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

use self::coarse_timer::CoarseTimer;
use self::unsent::{UNSENT_TIME, Unsent};
use super::slots::{Slot, Slots};
use super::write_timeout::{WRITE_TIME, WriteTimeout};
use crate::http::metrics;
use crate::http::request::body::RequestBody;
use crate::http::request::encoding::Encoding;
use crate::http::request::head::{Origin, RequestHead};
use crate::http::request::websocket::{Held, Upgrade};
use crate::http::response::failure::error_response;
use crate::http::response::{add_common_headers, with_applied};

/// Minimum default of `--watches-max`. Over HTTP/2, many watches share a connection.
const WATCHES_MIN: usize = 2048;
/// Default of `--watches-max`, if the process may have enough files open.
const WATCHES_DEFAULT: usize = 30_000;
/// Maximum connections at a time besides those of watches, if the process may have enough files open.
const CONNECTIONS_MAX: usize = 10_000;
/// Files that the rest of the node needs at most. If the process may have fewer than twice as many, the rest of
/// the node gets half.
const OTHER_FILES_MAX: usize = 2048;
/// Connections that may wait to be accepted. Of a burst beyond it, the kernel drops some, and their clients wait for seconds
/// before they try again.
const UNACCEPTED_MAX: i32 = 4096;
/// Maximum connections beyond the limit. When half of them are open, each new one closes the oldest.
const RESERVE_MAX: usize = 96;
/// Maximum time of such a connection.
const RESERVE_TIME: Duration = Duration::from_secs(3);
/// While connections are scarce, one without a new request for this long is closed after its response.
const SCARCE_IDLE_TIME: Duration = Duration::from_secs(1);
/// Maximum time until the first request of a new connection begins.
const FIRST_REQUEST_TIME: Duration = Duration::from_secs(15);
/// Time for the first request of a connection that is new at shutdown.
const LAST_REQUEST_TIME: Duration = Duration::from_millis(500);
/// Maximum time for a TLS handshake.
const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// Maximum time until the headers of an HTTP/1 connection's next request are complete, idle time included; up to
/// [`FIRST_REQUEST_TIME`] more.
/// Most clients close an idle connection after a minute. This is longer, so that they close it first and
/// never send a request on a connection that is just being closed here.
const HEADER_TIME: Duration = Duration::from_secs(75);
/// Interval of pings on an HTTP/2 connection, and maximum time for the answer to one.
const PING_EVERY: Duration = Duration::from_secs(20);
/// Maximum requests at a time on one HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// The flow control windows of HTTP/2. h2 closes a connection whose unread frames have more overhead than half its window,
/// at up to 256 bytes each. With this ratio, a stream that has a line of a batch in each frame is paused before that.
const STREAM_WINDOW: u32 = 256 << 10;
const CONNECTION_WINDOW: u32 = 64 * STREAM_WINDOW;
/// Maximum bytes of a request's head that are read. The limit on a head is lower (`HEAD_BYTES_MAX`), so
/// that a client with too large a head gets an answer that names the limit.
const HEADER_BYTES_MAX: usize = 32 << 10;
/// Pause after a failure to accept a connection. Most such failures mean that a resource is used up: they end
/// when other connections close.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Maximum time for running requests to end at shutdown, or when their connection is cut off.
pub(super) const FINISH_TIME: Duration = Duration::from_secs(10);

/// Limits that tests make smaller.
#[derive(Clone, Copy)]
struct Limits {
    connections: u32,
    unsent_time: Duration,
    finish_time: Duration,
}

impl Limits {
    /// The limits of a process that may have this many files and watches open.
    fn new(files: usize, watches: usize) -> Self {
        let others = OTHER_FILES_MAX.min(files / 2);
        let connections = (CONNECTIONS_MAX + watches).min(files - others);
        let connections = u32::try_from(connections).unwrap_or(u32::MAX);
        Limits { connections, unsent_time: UNSENT_TIME, finish_time: FINISH_TIME }
    }
}

/// Leaves to table files only the descriptors that connections do not need.
pub(crate) fn reserve_files(watches_max: Option<usize>) {
    let watches = watches_max.unwrap_or(WATCHES_DEFAULT);
    storage::reserve_files(watches.saturating_add(CONNECTIONS_MAX + OTHER_FILES_MAX));
}

/// Returns the limit on watches. The default leaves a quarter of the connections to other requests.
pub(crate) fn watches_max(option: Option<usize>) -> usize {
    let wanted = option.unwrap_or(WATCHES_DEFAULT);
    let connections = Limits::new(open_files_max(), wanted).connections as usize;
    if connections <= wanted && option.is_some() {
        tracing::warn!(
            connections,
            "--watches-max allows watches to take all connections: raise the limit on open files"
        );
    }
    option.unwrap_or((connections / 4 * 3).clamp(WATCHES_MIN, WATCHES_DEFAULT))
}

/// Serves connections until `shutdown` is ready, then lets running requests end.
pub(crate) async fn serve<A, F>(
    listener: TcpListener,
    tls: Option<Arc<Keys>>,
    watches_max: usize,
    handler: A,
    shutdown: impl Future<Output = ()>,
) where
    A: Fn(http::Request<Body>, Origin) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    serve_within(Limits::new(open_files_max(), watches_max), listener, tls, handler, shutdown)
        .await;
}

async fn serve_within<A, F>(
    limits: Limits,
    listener: TcpListener,
    tls: Option<Arc<Keys>>,
    handler: A,
    shutdown: impl Future<Output = ()>,
) where
    A: Fn(http::Request<Body>, Origin) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    // The runtime has chosen a number that a few hundred clients exceed.
    if let Err(error) = SockRef::from(&listener).listen(UNACCEPTED_MAX) {
        tracing::debug!(%error, "bursts of new connections may be delayed");
    }
    let builder = Arc::new(builder());
    let (slots, reserve) = (Slots::new(limits.connections as usize), Slots::new(RESERVE_MAX));
    let mut in_reserve = VecDeque::new();
    // Connections begin to end when this is dropped.
    let open = watch::Sender::new(());
    // The set ends its task also if this future is dropped.
    let mut maintenance = tokio::task::JoinSet::new();
    maintenance.spawn(kvdb_replica::metrics::maintain());
    let mut admit = |(stream, peer)| {
        let (builder, tls, handler) = (builder.clone(), tls.clone(), handler.clone());
        let full = match slots.open() {
            Ok(slot) => {
                return drop(tokio::spawn(
                    Connection { builder, tls, handler, peer, limits, slot }
                        .run(stream, open.subscribe()),
                ));
            }
            Err(full) => full,
        };
        metrics::count_accept_error();

        let Ok(slot) = reserve.open() else { return };
        let handler = rare(Arc::new(move |request, origin| match is_monitoring(&request) {
            true => handler(request, origin).map(with_close).boxed(),
            false => reject(request, origin, full.clone()).boxed(),
        }));
        let served =
            Connection { builder, tls, handler, peer, limits, slot }.run(stream, open.subscribe());
        in_reserve.push_back(tokio::spawn(timeout(RESERVE_TIME, served)));
        in_reserve.retain(|task| !task.is_finished());
        if in_reserve.len() > RESERVE_MAX / 2 {
            in_reserve.pop_front().inspect(|oldest| oldest.abort());
        }
    };
    tokio::pin!(shutdown);
    loop {
        tokio::select! {
            biased;
            () = &mut shutdown => break,
            accepted = accept(&listener) => accepted.into_iter().for_each(&mut admit),
        }
    }
    close(listener).into_iter().for_each(admit);
    drop(open);
    // Each connection returns its permit when it ends.
    let ended = slots.permits.acquire_many(limits.connections);
    if timeout(limits.finish_time, ended).await.is_err() {
        tracing::warn!(
            seconds = limits.finish_time.as_secs(),
            "connections were cut that did not end"
        );
    }
}

/// Returns true for a request that is served even on a connection beyond the limit.
fn is_monitoring(request: &http::Request<Body>) -> bool {
    let paths = [paths::LIVEZ, paths::READYZ, paths::METRICS, paths::USAGE];
    let path = request.uri().path();
    let is_usage = path
        .strip_prefix("/-/buckets/")
        .and_then(|rest| rest.split_once('/'))
        .is_some_and(|(_, rest)| rest == "usage");
    path.starts_with(paths::CLUSTER)
        || (request.method().is_safe() && (is_usage || paths.contains(&path)))
}

type Reply = BoxFuture<'static, Response>;

/// Gives all handlers of rare connections one type, because hyper is compiled again for each type.
fn rare(
    handler: Arc<dyn Fn(http::Request<Body>, Origin) -> Reply + Send + Sync>,
) -> impl Fn(http::Request<Body>, Origin) -> Reply + Clone {
    move |request, origin| handler(request, origin)
}

/// Returns a handler that answers every request with this error.
pub(crate) fn rejecting(error: Error) -> impl Fn(http::Request<Body>, Origin) -> Reply + Clone {
    rare(Arc::new(move |request, origin| reject(request, origin, error.clone()).boxed()))
}

/// Answers the only request of a connection with an error.
async fn reject(request: http::Request<Body>, origin: Origin, error: Error) -> Response {
    let (parts, body) = request.into_parts();
    reject_and_close(&RequestHead::new(parts, origin), body, error).await
}

/// Rejects a request, and frees its connection.
pub(crate) async fn reject_and_close(head: &RequestHead, body: Body, error: Error) -> Response {
    RequestBody::new(head, body, Encoding::Plain, Arc::default()).drain().await;
    let mut response = with_applied(error_response(head, &error.into()), Applied::No);
    add_common_headers(response.headers_mut());
    with_close(response)
}

fn with_close(mut response: Response) -> Response {
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(CoarseTimer)
        .header_read_timeout(HEADER_TIME)
        .max_buf_size(HEADER_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_EVERY)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(u32::try_from(HEADER_BYTES_MAX).unwrap_or(u32::MAX));
    builder
}

/// Accepts the next connection; `None` if that failed.
async fn accept(listener: &TcpListener) -> Option<(TcpStream, SocketAddr)> {
    match listener.accept().await {
        Ok(accepted) => Some(accepted),
        Err(error) => {
            metrics::count_accept_error();
            if !is_clients_fault(&error) {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
            None
        }
    }
}

/// Closes the port, and returns the connections in its backlog. Their clients have sent a request, and a reset would leave
/// its outcome unknown.
fn close(listener: TcpListener) -> Vec<(TcpStream, SocketAddr)> {
    // Limits what can still arrive to one connection.
    let _ = SockRef::from(&listener).listen(0);
    // Tokio's `accept` sees only the connections that its last poll reported.
    let Ok(listener) = listener.into_std() else { return Vec::new() };
    let backlog = std::iter::from_fn(|| listener.accept().ok()).take(UNACCEPTED_MAX as usize);
    let register = |(stream, peer): (std::net::TcpStream, _)| {
        stream.set_nonblocking(true).ok()?;
        Some((TcpStream::from_std(stream).ok()?, peer))
    };
    backlog.filter_map(register).collect()
}

/// Returns true if the client closed the connection before it was accepted: this node has no problem then.
fn is_clients_fault(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

struct Connection<A> {
    builder: Arc<Builder<TokioExecutor>>,
    tls: Option<Arc<Keys>>,
    handler: A,
    peer: SocketAddr,
    limits: Limits,
    slot: Arc<Slot>,
}

impl<A, F> Connection<A>
where
    A: Fn(http::Request<Body>, Origin) -> F + Send + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    /// Serves one connection to its end.
    async fn run(self, stream: TcpStream, open: watch::Receiver<()>) {
        let held: Held = Arc::new((Arc::clone(&self.slot), metrics::open_connection()));
        set_options(&stream);
        let forever = std::future::pending();
        match self.tls.clone() {
            None => self.serve(WriteTimeout::new(stream), open, forever, Some(&held)).await,
            // Boxed, so that a connection without TLS needs no room for this.
            Some(keys) => self.serve_tls(&keys, stream, open, &held).boxed().await,
        }
    }

    /// The same on a port with a certificate.
    async fn serve_tls(
        self,
        keys: &Arc<Keys>,
        stream: TcpStream,
        mut open: watch::Receiver<()>,
        held: &Held,
    ) {
        let begins = timeout(FIRST_REQUEST_TIME, begins_with_tls(&stream));
        let Some(Ok(begins_with_tls)) = before_end(&mut open, begins).await else { return };
        let forever = std::future::pending();
        let stream = WriteTimeout::new(stream);
        if !begins_with_tls {
            if keys.takes_plain() {
                return self.serve(stream, open, forever, Some(held)).await;
            }
            let Connection { builder, tls, peer, limits, slot, .. } = self;
            let text = "this port speaks only TLS: write https:// instead of http://";
            let handler = rejecting(Error::invalid(text));
            let refusal = Connection { builder, tls, handler, peer, limits, slot };
            return refusal.serve(stream, open, forever, None).await;
        }
        let shaken = before_end(&mut open, keys.accept(stream, HANDSHAKE_TIME)).await;
        match shaken.unwrap_or_else(|| Err("the node stops".to_owned())) {
            Ok(accepted) => {
                let (stream, distrusted) = accepted.split();
                // A page of any origin could use the browser's certificate, and `distrusted` would not end a WebSocket.
                let has_certificate = stream.get_ref().1.peer_certificates().is_some();
                self.serve(stream, open, distrusted, (!has_certificate).then_some(held)).await;
            }
            // The client has the reason too.
            Err(why) => {
                tracing::debug!(why, peer = %self.peer, "a client's TLS handshake failed")
            }
        }
    }

    /// Serves requests until the connection ends, the node stops, or `distrusted` ends. With `upgradable`, a request may take
    /// the connection over.
    async fn serve<S>(
        self,
        stream: S,
        mut open: watch::Receiver<()>,
        distrusted: impl Future<Output = ()>,
        upgradable: Option<&Held>,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (requests, unsent) = (Arc::new(AtomicU64::new(0)), Unsent::default());
        let remote_addr = SmolStr::from(self.peer.ip().to_canonical().to_string());
        let service = {
            let (handler, requests, unsent) = (self.handler, requests.clone(), unsent.clone());
            let (upgradable, slot) = (upgradable.cloned(), Arc::clone(&self.slot));
            hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
                Upgrade::offer(&mut request, upgradable.as_ref());
                requests.fetch_add(1, Ordering::Relaxed);
                let origin = Origin {
                    remote_addr: remote_addr.clone(),
                    hops: 0,
                    connection: Some(Arc::clone(&slot)),
                };
                let watched = (request.version() == Version::HTTP_2).then(|| unsent.clone());
                handler(request.map(Body::new), origin).map(move |response| match watched {
                    Some(unsent) => Ok::<_, Infallible>(unsent.watch(response)),
                    None => Ok(response),
                })
            })
        };
        let connection = self.builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        tokio::pin!(connection);
        let end = async {
            tokio::select! {
                () = first_request_timeout(&requests) => End::Silent,
                () = unsent.stalled(self.limits.unsent_time) => {
                    tracing::debug!(peer = %self.peer, "cutting off a client that takes no answer");
                    End::CutOff
                }
                _ = open.changed() => End::Shutdown,
                () = idle_while_scarce(&self.slot, &requests) => End::Shutdown,
                () = distrusted => End::CutOff,
            }
        };
        // This set polls a future only if it was woken itself, not each time that a request wakes the task.
        let mut end = FuturesUnordered::from_iter([end]);
        let end = tokio::select! {
            Some(end) = end.next() => end,
            ended = &mut connection => {
                if let Err(error) = ended {
                    tracing::debug!(error, peer = %self.peer, "a connection broke off");
                }
                return;
            }
        };
        match end {
            End::Silent => {}
            End::CutOff => {
                // The client's other requests are answered; new ones need a new connection.
                connection.as_mut().graceful_shutdown();
                let _ = timeout(self.limits.finish_time, connection).await;
            }
            End::Shutdown => {
                // The first request may be on its way.
                let is_new = requests.load(Ordering::Relaxed) == 0;
                if is_new && timeout(LAST_REQUEST_TIME, &mut connection).await.is_ok() {
                    return;
                }
                connection.as_mut().graceful_shutdown();
                let _ = connection.await;
            }
        }
    }
}

/// The reason for which this node ends a connection.
enum End {
    /// No request began in time.
    Silent,
    /// The client takes no answer, or its certificate is no longer trusted.
    CutOff,
    /// The node stops, or needs the connection for another client.
    Shutdown,
}

/// Does what comes before the first request. If the node stops meanwhile, there is as much time for it as for a first
/// request; `None` if that is over.
async fn before_end<T>(open: &mut watch::Receiver<()>, work: impl Future<Output = T>) -> Option<T> {
    tokio::pin!(work);
    tokio::select! {
        done = &mut work => Some(done),
        _ = open.changed() => timeout(LAST_REQUEST_TIME, work).await.ok(),
    }
}

fn set_options(stream: &TcpStream) {
    // Without this, an answer to a machine that is gone is repeated for a quarter of an hour.
    let vanished = kvdb_replica::platform::set_tcp_user_timeout(stream, WRITE_TIME);
    if let Err(error) = stream.set_nodelay(true).and(vanished) {
        tracing::debug!(%error, "options of a connection");
    }
}

/// Returns once the connection has had no new request for a while although another found no room.
async fn idle_while_scarce(slot: &Slot, requests: &AtomicU64) {
    loop {
        slot.slots.scarcity.notified().await;
        let before = requests.load(Ordering::Relaxed);
        tokio::time::sleep(SCARCE_IDLE_TIME).await;
        if requests.load(Ordering::Relaxed) == before {
            return;
        }
    }
}

/// Returns if no request began in time; otherwise never. Each round also wakes the connection, for its [`CoarseTimer`].
async fn first_request_timeout(requests: &AtomicU64) {
    loop {
        tokio::time::sleep(FIRST_REQUEST_TIME).await;
        if requests.load(Ordering::Relaxed) == 0 {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
