//! Accepts connections and serves the requests on them, over HTTP/1 and HTTP/2 (with prior knowledge) on one
//! port.
//!
//! `axum::serve` has none of these:
//!
//! - The number of connections is limited, and leaves enough files for the state, the log and other nodes. A
//!   connection beyond the limit gets an answer that says so. Each has its own task, so a slow or broken client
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

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use http::header::CONNECTION;
use http::{HeaderValue, Version};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use smol_str::SmolStr;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use self::coarse_timer::CoarseTimer;
use self::unsent::{UNSENT_TIME, Unsent};
use super::write_timeout::{WRITE_TIME, WriteTimeout};
use crate::api::Applied;
use crate::error::Error;
use crate::http::request::body::RequestBody;
use crate::http::request::encoding::Encoding;
use crate::http::request::head::{Origin, RequestHead};
use crate::http::request::websocket::{Held, Upgrade};
use crate::http::response::failure::error_response;
use crate::http::response::{add_common_headers, with_applied};
use crate::metrics;
use crate::node::open_files_max;
use crate::tls::{Keys, begins_with_tls};

/// Released log filters name this target.
const LOG: &str = "kvdb::http::serve";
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
/// Maximum connections at a time that are told that there are too many. More are closed at once.
const REFUSALS_MAX: usize = 64;
/// Maximum time for that.
const REFUSAL_TIME: Duration = Duration::from_secs(3);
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
const FINISH_TIME: Duration = Duration::from_secs(10);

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
    answer: A,
    shutdown: impl Future<Output = ()>,
) where
    A: Fn(http::Request<Body>, Origin) -> F + Clone + Send + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    serve_within(Limits::new(open_files_max(), watches_max), listener, tls, answer, shutdown).await;
}

async fn serve_within<A, F>(
    limits: Limits,
    listener: TcpListener,
    tls: Option<Arc<Keys>>,
    answer: A,
    shutdown: impl Future<Output = ()>,
) where
    A: Fn(http::Request<Body>, Origin) -> F + Clone + Send + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    // The runtime has chosen a number that a few hundred clients exceed.
    if let Err(error) = SockRef::from(&listener).listen(UNACCEPTED_MAX) {
        tracing::debug!(%error, "bursts of new connections may be delayed");
    }
    let builder = Arc::new(builder());
    let permits = Arc::new(Semaphore::new(limits.connections as usize));
    let refusals = Arc::new(Semaphore::new(REFUSALS_MAX));
    // Connections begin to end when this is dropped.
    let open = watch::Sender::new(());
    let upkeep = tokio::spawn(metrics::upkeep());
    let admit = |(stream, peer)| {
        let (builder, tls) = (builder.clone(), tls.clone());
        if let Ok(permit) = permits.clone().try_acquire_owned() {
            let connection = Connection { builder, tls, answer: answer.clone(), peer, limits };
            tokio::spawn(connection.run(stream, open.subscribe(), permit));
            return;
        }
        metrics::count_accept_error();
        if let Ok(permit) = refusals.clone().try_acquire_owned() {
            let connection = Connection { builder, tls, answer: refuse_beyond_limit, peer, limits };
            let refused = connection.run(stream, open.subscribe(), permit);
            tokio::spawn(timeout(REFUSAL_TIME, refused));
        }
    };
    tokio::pin!(shutdown);
    loop {
        tokio::select! {
            biased;
            () = &mut shutdown => break,
            accepted = accept(&listener) => accepted.into_iter().for_each(&admit),
        }
    }
    close(listener).into_iter().for_each(admit);
    drop(open);
    // Each connection returns its permit when it ends.
    let ended = permits.acquire_many(limits.connections);
    if timeout(limits.finish_time, ended).await.is_err() {
        tracing::warn!(target: LOG, seconds = limits.finish_time.as_secs(),
            "connections were cut that did not end"
        );
    }
    upkeep.abort();
}

/// The answer to a request on a connection beyond the limit.
async fn refuse_beyond_limit(request: http::Request<Body>, origin: Origin) -> Response {
    let text = "too many connections are open on this node: close idle ones, or try another";
    refuse(request, origin, Error::Overloaded(text.to_owned())).await
}

/// The answer to a request without TLS, if the node takes none.
async fn refuse_plain(request: http::Request<Body>, origin: Origin) -> Response {
    let text = "this port speaks only TLS: write https:// instead of http://";
    refuse(request, origin, Error::invalid(text)).await
}

/// Answers the only request of a connection with an error.
async fn refuse(request: http::Request<Body>, origin: Origin, error: Error) -> Response {
    let (parts, body) = request.into_parts();
    let head = RequestHead::new(parts, origin);
    RequestBody::new(&head, body, Encoding::Plain, Arc::default()).drain().await;
    let mut response = with_applied(error_response(&head, &error.into()), Applied::No);
    add_common_headers(response.headers_mut());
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
                tracing::warn!(target: LOG, %error, "cannot accept a connection");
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
    answer: A,
    peer: SocketAddr,
    limits: Limits,
}

impl<A, F> Connection<A>
where
    A: Fn(http::Request<Body>, Origin) -> F + Send + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    /// Serves one connection to its end.
    async fn run(self, stream: TcpStream, open: watch::Receiver<()>, permit: OwnedSemaphorePermit) {
        let held: Held = Arc::new((permit, metrics::Open::connection()));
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
            let Connection { builder, tls, peer, limits, .. } = self;
            let refusal = Connection { builder, tls, answer: refuse_plain, peer, limits };
            return refusal.serve(stream, open, forever, None).await;
        }
        let shaken = before_end(&mut open, keys.accept(stream, HANDSHAKE_TIME)).await;
        match shaken.unwrap_or_else(|| Err("the node stops".to_owned())) {
            Ok(accepted) => {
                let (stream, distrusted) = accepted.split();
                // A page of any origin could use the browser's certificate, and `distrusted` would not end a WebSocket.
                let has_certificate = stream.get_ref().1.peer_certificates().is_some();
                self.serve(stream, open, distrusted, Some(held).filter(|_| !has_certificate)).await;
            }
            // The client has the reason too.
            Err(why) => tracing::debug!(why, peer = %self.peer, "a client's TLS handshake failed"),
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
        let (began, unsent) = (Arc::new(AtomicBool::new(false)), Unsent::default());
        let remote_addr = SmolStr::from(self.peer.ip().to_canonical().to_string());
        let service = {
            let (answer, began, unsent) = (self.answer, began.clone(), unsent.clone());
            let upgradable = upgradable.cloned();
            hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
                Upgrade::offer(&mut request, upgradable.as_ref());
                began.store(true, Ordering::Relaxed);
                let origin = Origin { remote_addr: remote_addr.clone(), hops: 0 };
                let watched = (request.version() == Version::HTTP_2).then(|| unsent.clone());
                answer(request.map(Body::new), origin).map(move |response| match watched {
                    Some(unsent) => Ok::<_, Infallible>(unsent.watch(response)),
                    None => Ok(response),
                })
            })
        };
        let connection = self.builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        tokio::pin!(connection);
        let end = async {
            tokio::select! {
                () = first_request_timeout(&began) => End::Silent,
                () = unsent.stalled(self.limits.unsent_time) => {
                    tracing::debug!(peer = %self.peer, "cutting off a client that takes no answer");
                    End::CutOff
                }
                _ = open.changed() => End::Shutdown,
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
                let is_new = !began.load(Ordering::Relaxed);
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
    /// The node stops.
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
    let vanished = SockRef::from(stream).set_tcp_user_timeout(Some(WRITE_TIME));
    if let Err(error) = stream.set_nodelay(true).and(vanished) {
        tracing::debug!(%error, "options of a connection");
    }
}

/// Returns if no request began in time; otherwise never. Each round also wakes the connection, for its [`CoarseTimer`].
async fn first_request_timeout(began: &AtomicBool) {
    loop {
        tokio::time::sleep(FIRST_REQUEST_TIME).await;
        if !began.load(Ordering::Relaxed) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::oneshot;

    use super::*;
    use crate::tls::{self, Authority, ClientFiles, ClientTls, Files};

    async fn start<A, F>(
        answer: A,
    ) -> (SocketAddr, oneshot::Sender<()>, tokio::task::JoinHandle<()>)
    where
        A: Fn(http::Request<Body>, Origin) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Response> + Send + 'static,
    {
        start_within(Limits::new(1024, 0), answer).await
    }

    async fn start_within<A, F>(
        limits: Limits,
        answer: A,
    ) -> (SocketAddr, oneshot::Sender<()>, tokio::task::JoinHandle<()>)
    where
        A: Fn(http::Request<Body>, Origin) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Response> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel();
        let shutdown = async {
            let _ = stopped.await;
        };
        (addr, stop, tokio::spawn(serve_within(limits, listener, None, answer, shutdown)))
    }

    async fn exchange(addr: SocketAddr, text: &str) -> String {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    async fn echo(request: http::Request<Body>, origin: Origin) -> Response {
        Response::new(format!("{} {}", request.uri().path(), origin.remote_addr).into())
    }

    #[tokio::test]
    async fn path_and_client_address_reach_the_handler_unchanged() {
        let (addr, _stop, _) = start(echo).await;
        let answer =
            exchange(addr, "GET /b//a%2Fb/../ HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
                .await;
        assert!(answer.ends_with("/b//a%2Fb/../ 127.0.0.1"), "{answer}");
    }

    #[tokio::test]
    async fn the_answer_to_head_has_a_length_and_no_body() {
        let (addr, _stop, _) = start(echo).await;
        let answer =
            exchange(addr, "HEAD /b HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
        assert!(answer.contains("content-length: 12\r\n"), "{answer}");
        assert!(answer.ends_with("\r\n\r\n"), "{answer}");
    }

    #[tokio::test]
    async fn a_client_can_see_that_a_body_broke_off() {
        let broken = async |request: http::Request<Body>, _| {
            let begun = futures::stream::iter([Ok("begun")]);
            // Not at once, or hyper would not even send what was begun.
            let cut = futures::stream::once(async {
                tokio::task::yield_now().await;
                Err(std::io::Error::other("cut"))
            });
            let response = Response::new(Body::from_stream(begun.chain(cut)));
            match *request.method() {
                http::Method::HEAD => crate::http::response::without_body(response),
                _ => response,
            }
        };
        let (addr, _stop, _) = start(broken).await;
        let answer =
            exchange(addr, "GET /b HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
        assert!(answer.contains("transfer-encoding: chunked") && answer.contains("begun"));
        assert!(!answer.contains("\r\n0\r\n"), "the chunk that ends a body: {answer}");
        let head = exchange(addr, "HEAD /b HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
        assert!(!head.contains("content-length"), "no length that a GET's answer lacks: {head}");
    }

    #[tokio::test]
    async fn garbage_and_silent_clients_do_not_stop_the_accept_loop() {
        let (addr, _stop, _) = start(echo).await;
        let _silent = TcpStream::connect(addr).await.unwrap();
        let mut half = TcpStream::connect(addr).await.unwrap();
        half.write_all(b"GET / HT").await.unwrap();
        assert!(exchange(addr, "\0\0garbage\r\n\r\n").await.contains("400"));
        let answer = exchange(addr, "GET /b HTTP/1.0\r\n\r\n").await;
        assert!(answer.ends_with("/b 127.0.0.1"), "{answer}");
    }

    #[tokio::test]
    async fn running_requests_are_answered_at_shutdown_timed() {
        let slow = async |_, _| {
            tokio::time::sleep(Duration::from_millis(300)).await;
            Response::new("late".into())
        };
        let (addr, stop, served) = start(slow).await;
        let idle = TcpStream::connect(addr).await.unwrap();
        let head =
            tokio::spawn(async move { exchange(addr, "GET / HTTP/1.1\r\nhost: x\r\n\r\n").await });
        tokio::time::sleep(Duration::from_millis(100)).await;
        stop.send(()).unwrap();
        assert!(head.await.unwrap().ends_with("late"));
        tokio::time::timeout(Duration::from_secs(2), served).await.unwrap().unwrap();
        assert!(TcpStream::connect(addr).await.is_err());
        drop(idle);
    }

    #[tokio::test]
    async fn connections_in_the_backlog_are_served_at_shutdown() {
        use std::io::{Read, Write};

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Blocking calls, so that the runtime does not notice the connections before the shutdown.
        let connect = |_| {
            let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            client.write_all(b"GET /b HTTP/1.0\r\n\r\n").unwrap();
            client
        };
        let clients: Vec<_> = (0..20).map(connect).collect();
        serve_within(Limits::new(1024, 0), listener, None, echo, async {}).await;
        for mut client in clients {
            let mut response = String::new();
            client.read_to_string(&mut response).unwrap();
            assert!(response.ends_with("/b 127.0.0.1"), "{response}");
        }
    }

    #[tokio::test]
    async fn a_tls_handshake_is_finished_at_shutdown_timed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let ca = Authority::create(1).unwrap();
        std::fs::write(path("ca.pem"), ca.cert).unwrap();
        std::fs::write(path("ca.key"), ca.key).unwrap();
        let ca = Authority::open(&path("ca.pem"), &path("ca.key")).unwrap();
        let node = ca.issue_node(1, &["127.0.0.1".to_owned()], 1).unwrap();
        std::fs::write(path("node.pem"), node.cert).unwrap();
        std::fs::write(path("node.key"), node.key).unwrap();
        let files = Files { cert: path("node.pem"), key: path("node.key"), ca: None };
        let keys = Keys::for_clients(files, false).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let limits = Limits::new(1024, 0);
        let served = tokio::spawn(serve_within(limits, listener, Some(keys), echo, async {}));
        tokio::time::sleep(Duration::from_millis(100)).await;
        let trusting = ClientFiles { ca: Some(path("ca.pem")), ..Default::default() };
        let config = ClientTls::load(&trusting).unwrap().config(&[b"http/1.1"]).unwrap();
        let mut client = tls::connect(config, "127.0.0.1", client).await.unwrap();
        client.write_all(b"GET /b HTTP/1.0\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert!(answer.ends_with("/b 127.0.0.1"), "{answer}");
        served.await.unwrap();
    }

    #[tokio::test]
    async fn a_connection_beyond_the_limit_is_told_why() {
        let limits = Limits { connections: 1, ..Limits::new(1024, 0) };
        let (addr, _stop, _) = start_within(limits, echo).await;
        let idle = TcpStream::connect(addr).await.unwrap();
        // The server takes connections in their order.
        let refused =
            exchange(addr, "PUT /b HTTP/1.1\r\nhost: x\r\ncontent-length: 1\r\n\r\nv").await;
        assert!(refused.starts_with("HTTP/1.1 503 ") && refused.contains("too many connections"));
        assert!(refused.contains("x-kvdb-applied: no\r\n"), "{refused}");
        drop(idle);
        let ask = async || exchange(addr, "GET /b HTTP/1.0\r\n\r\n").await;
        while !ask().await.ends_with("/b 127.0.0.1") {}
    }

    #[test]
    fn connections_leave_files_for_the_rest_of_the_node() {
        let connections = |files| Limits::new(files, 0).connections;
        assert_eq!([1024, 5000, 65_536].map(connections), [512, 2952, 10_000]);
    }

    fn http2_frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags, 0, 0, 0, stream], payload].concat()
    }

    /// Its window for each answer has no bytes.
    #[tokio::test]
    async fn an_http2_client_that_takes_nothing_is_cut_off_timed() {
        let time = Duration::from_millis(300);
        let limits = Limits { unsent_time: time, finish_time: time, ..Limits::new(1024, 0) };
        let (addr, _stop, _) = start_within(limits, echo).await;
        let mut client = TcpStream::connect(addr).await.unwrap();
        let settings = http2_frame(4, 0, 0, &[0, 4, 0, 0, 0, 0]);
        // GET, http, the path `/`, and the host `x`.
        let request = http2_frame(1, 5, 1, &[0x82, 0x86, 0x84, 0x41, 1, b'x']);
        let begin = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(), &settings, &request].concat();
        client.write_all(&begin).await.unwrap();
        let ended = tokio::time::timeout(10 * time, client.read_to_end(&mut Vec::new())).await;
        assert!(ended.is_ok(), "the connection lasts");
    }

    #[test]
    fn only_failures_of_this_node_pause_the_accept_loop() {
        assert!(is_clients_fault(&std::io::ErrorKind::ConnectionAborted.into()));
        // EMFILE: too many open files.
        assert!(!is_clients_fault(&std::io::Error::from_raw_os_error(24)));
    }
}
