//! Connections at their limits and at shutdown.

use kvdb_replica::tls::{self, Authority, ClientFiles, ClientTls, Files};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;

use super::*;

async fn start<A, F>(handler: A) -> (SocketAddr, oneshot::Sender<()>, tokio::task::JoinHandle<()>)
where
    A: Fn(http::Request<Body>, Origin) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    start_within(Limits::new(1024, 0), handler).await
}

async fn start_within<A, F>(
    limits: Limits,
    handler: A,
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
    (addr, stop, tokio::spawn(serve_within(limits, listener, None, handler, shutdown)))
}

async fn exchange(addr: SocketAddr, text: &str) -> String {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

async fn echo(request: http::Request<Body>, origin: Origin) -> Response {
    Response::new(format!("{} {}", request.uri().path(), origin.remote_addr).into())
}

#[tokio::test]
async fn path_and_client_address_reach_the_handler_unchanged() {
    let (addr, _stop, _) = start(echo).await;
    let response =
        exchange(addr, "GET /b//a%2Fb/../ HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
    assert!(response.ends_with("/b//a%2Fb/../ 127.0.0.1"), "{response}");
}

#[tokio::test]
async fn the_answer_to_head_has_a_length_and_no_body() {
    let (addr, _stop, _) = start(echo).await;
    let response = exchange(addr, "HEAD /b HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
    assert!(response.contains("content-length: 12\r\n"), "{response}");
    assert!(response.ends_with("\r\n\r\n"), "{response}");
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
    let response = exchange(addr, "GET /b HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
    assert!(response.contains("transfer-encoding: chunked") && response.contains("begun"));
    assert!(!response.contains("\r\n0\r\n"), "the chunk that ends a body: {response}");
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
    let response = exchange(addr, "GET /b HTTP/1.0\r\n\r\n").await;
    assert!(response.ends_with("/b 127.0.0.1"), "{response}");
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
async fn a_connection_beyond_the_limit_is_told_why() {
    let limits = Limits { connections: 1, ..Limits::new(1024, 0) };
    let (addr, _stop, _) = start_within(limits, echo).await;
    let idle = TcpStream::connect(addr).await.unwrap();
    // The server takes connections in their order.
    let refused = exchange(addr, "PUT /b HTTP/1.1\r\nhost: x\r\ncontent-length: 1\r\n\r\nv").await;
    assert!(refused.starts_with("HTTP/1.1 503 ") && refused.contains("too many connections"));
    assert!(refused.contains("x-kvdb-applied: no\r\n"), "{refused}");
    let ask = async |path| exchange(addr, &format!("GET {path} HTTP/1.0\r\n\r\n")).await;
    let mut silent = vec![idle];
    for _ in 0..2 * RESERVE_MAX {
        silent.push(TcpStream::connect(addr).await.unwrap());
    }
    for path in ["/livez", "/readyz", "/metrics", "/-/cluster", "/-/usage"] {
        assert!(ask(path).await.ends_with(&format!("{path} 127.0.0.1")), "{path}");
    }
    // The idle connection is closed long before its own timeout.
    assert_eq!(
        timeout(FIRST_REQUEST_TIME / 2, silent[0].read(&mut [0])).await.unwrap().unwrap(),
        0
    );
    while !ask("/b").await.ends_with("/b 127.0.0.1") {}
}

#[test]
fn connections_leave_files_for_the_rest_of_the_node() {
    let connections = |files| Limits::new(files, 0).connections;
    assert_eq!([1024, 5000, 65_536].map(connections), [512, 2952, 10_000]);
    assert_eq!(
        [42_048, 50_000, 65_536].map(|files| Limits::new(files, 30_000).connections),
        [40_000; 3]
    );
    assert_eq!(
        [50_000, 65_536, 100_000].map(|files| Limits::new(files, 50_000).connections),
        [47_952, 60_000, 60_000]
    );
}

fn http2_frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u8::try_from(payload.len()).unwrap();
    [&[0, 0, length, kind, flags, 0, 0, 0, stream], payload].concat()
}

#[test]
fn only_failures_of_this_node_pause_the_accept_loop() {
    assert!(is_clients_fault(&std::io::ErrorKind::ConnectionAborted.into()));
    // EMFILE: too many open files.
    assert!(!is_clients_fault(&std::io::Error::from_raw_os_error(24)));
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test]
        async fn running_requests_are_answered_at_shutdown() {
            let slow = async |_, _| {
                tokio::time::sleep(Duration::from_millis(300)).await;
                Response::new("late".into())
            };
            let (addr, stop, served) = start(slow).await;
            let idle = TcpStream::connect(addr).await.unwrap();
            let head =
                tokio::spawn(
                    async move { exchange(addr, "GET / HTTP/1.1\r\nhost: x\r\n\r\n").await },
                );
            tokio::time::sleep(Duration::from_millis(100)).await;
            stop.send(()).unwrap();
            assert!(head.await.unwrap().ends_with("late"));
            tokio::time::timeout(Duration::from_secs(2), served).await.unwrap().unwrap();
            assert!(TcpStream::connect(addr).await.is_err());
            drop(idle);
        }

        #[tokio::test]
        async fn a_tls_handshake_is_finished_at_shutdown() {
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
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            assert!(response.ends_with("/b 127.0.0.1"), "{response}");
            served.await.unwrap();
        }

        /// Its window for each answer has no bytes.
        #[tokio::test]
        async fn an_http2_client_that_takes_nothing_is_cut_off() {
            let time = Duration::from_millis(300);
            let limits = Limits { unsent_time: time, finish_time: time, ..Limits::new(1024, 0) };
            let (addr, _stop, _) = start_within(limits, echo).await;
            let mut client = TcpStream::connect(addr).await.unwrap();
            let settings = http2_frame(4, 0, 0, &[0, 4, 0, 0, 0, 0]);
            // GET, http, the path `/`, and the host `x`.
            let request = http2_frame(1, 5, 1, &[0x82, 0x86, 0x84, 0x41, 1, b'x']);
            let begin =
                [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(), &settings, &request].concat();
            client.write_all(&begin).await.unwrap();
            let ended = tokio::time::timeout(10 * time, client.read_to_end(&mut Vec::new())).await;
            assert!(ended.is_ok(), "the connection lasts");
        }
    }
}
