//! A client against servers that misbehave in known ways.

use std::io::Write;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::connection::HOPS_MAX;
use super::{Connection, HttpClient, Request, Response};
use crate::cli::bench::generator::Client;

/// A server that sends these answers in turn and records the requests. It closes the connection after an
/// empty answer, and after one with `connection: close`.
struct Server {
    url: String,
    seen: Arc<Mutex<Vec<String>>>,
}

async fn serve(answers: Vec<String>) -> Server {
    serve_at("http://127.0.0.1:0", answers).await
}

async fn serve_at(url: &str, answers: Vec<String>) -> Server {
    let listener = TcpListener::bind(&url["http://".len()..]).await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let seen = Arc::new(Mutex::new(Vec::new()));
    let remembered = seen.clone();
    tokio::spawn(async move {
        let mut answers = answers.into_iter();
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            while let Some(asked) = read_request(&mut stream).await {
                remembered.lock().push(asked);
                let answer = answers.next().unwrap();
                stream.write_all(answer.as_bytes()).await.unwrap();
                if answer.is_empty() || answer.contains("connection: close") {
                    break;
                }
            }
        }
    });
    Server { url, seen }
}

/// Reads a request with its whole body.
async fn read_request(stream: &mut TcpStream) -> Option<String> {
    let mut bytes = Vec::new();
    loop {
        if stream.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
        let text = String::from_utf8(bytes.clone()).unwrap();
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.rsplit_once("content-length: ").unwrap().1;
        if body.len() == length.parse::<usize>().unwrap() {
            return Some(text);
        }
    }
}

fn ok(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nX-Any: 1\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn redirect(url: &str, path: &str) -> String {
    format!("HTTP/1.1 307 Moved\r\nlocation: {url}{path}\r\ncontent-length: 2\r\n\r\nno")
}

type Puts = (fn(u64, &mut Request), fn(&Response<'_>) -> Result<(), String>);

async fn client(servers: &[&Server]) -> HttpClient<Puts> {
    fn next_request(serial: u64, request: &mut Request) {
        request.method = "PUT";
        request.path.push_str("/b/key");
        write!(request.body, "v{serial}").unwrap();
    }
    let urls: Vec<_> = servers.iter().map(|server| server.url.clone()).collect();
    let connection = Connection::new(&urls, 0, &[("x-own", "k")]).await.unwrap();
    HttpClient::new(connection, (next_request, |answer| answer.expect(200)))
}

#[tokio::test]
async fn calls_share_a_connection_and_send_complete_requests() {
    let server = serve(vec![ok("a"), ok("")]).await;
    let mut client = client(&[&server]).await;
    client.call(7).await.unwrap();
    client.call(8).await.unwrap();
    let host = &server.url["http://".len()..];
    let seen = server.seen.lock();
    let expected =
        format!("PUT /b/key HTTP/1.1\r\nhost: {host}\r\nx-own: k\r\ncontent-length: 2\r\n\r\nv7");
    assert_eq!(seen[0], expected);
    assert!(seen[1].ends_with("\r\n\r\nv8"), "{}", seen[1]);
}

#[tokio::test]
async fn a_redirect_is_followed_and_remembered() {
    let leader = serve(vec![ok("a"), ok("b"), String::new()]).await;
    let follower = serve(vec![redirect(&leader.url, "/b/key?ticket=1"), ok("home")]).await;
    let mut client = client(&[&follower]).await;
    client.call(1).await.unwrap();
    client.call(2).await.unwrap();
    assert!(leader.seen.lock()[0].starts_with("PUT /b/key?ticket=1 HTTP/1.1\r\n"));
    assert!(leader.seen.lock()[1].starts_with("PUT /b/key HTTP/1.1\r\n"));
    assert_eq!(follower.seen.lock().len(), 1);
    // The leader closes the connection without an answer: that call fails, and the next goes to the first
    // node again.
    client.call(3).await.unwrap_err();
    client.call(4).await.unwrap();
    assert_eq!(follower.seen.lock().len(), 2);
}

#[tokio::test]
async fn redirects_to_a_dead_node_and_in_a_circle_fail() {
    let nowhere = serve(vec![redirect("http://127.0.0.1:1", "/")]).await;
    let why = client(&[&nowhere]).await.call(1).await.unwrap_err();
    assert!(why.contains("cannot connect to 127.0.0.1:1"), "{why}");
    // The server redirects to itself: it gets one request for each redirect.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    let circle = serve_at(&url, vec![redirect(&url, "/"); HOPS_MAX + 1]).await;
    let why = client(&[&circle]).await.call(1).await.unwrap_err();
    assert!(why.contains("redirected 3 times"), "{why}");
    assert_eq!(circle.seen.lock().len(), HOPS_MAX + 1);
}

#[tokio::test]
async fn connects_again_after_the_server_closed_the_connection() {
    let bye = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n".to_owned();
    let server = serve(vec![bye, ok("again")]).await;
    let mut client = client(&[&server]).await;
    client.call(1).await.unwrap();
    client.call(2).await.unwrap();
    assert_eq!(server.seen.lock().len(), 2);
}

#[tokio::test]
async fn failed_request_is_not_repeated_and_the_next_one_goes_to_another_node() {
    let (first, second) = (serve(vec![String::new()]).await, serve(vec![ok("b")]).await);
    let mut client = client(&[&first, &second]).await;
    let why = client.call(1).await.unwrap_err();
    assert!(why.contains("closed before the answer"), "{why}");
    client.call(2).await.unwrap();
    assert_eq!(first.seen.lock().len(), 1);
    assert!(second.seen.lock()[0].ends_with("v2"));
}

#[tokio::test]
async fn unexpected_status_is_an_error_that_quotes_the_answer() {
    let refused = "HTTP/1.1 503 No\r\ncontent-length: 10\r\n\r\nno leader\n";
    let server = serve(vec![refused.to_owned(), ok("b")]).await;
    let mut client = client(&[&server]).await;
    assert_eq!(client.call(1).await.unwrap_err(), "503: no leader");
    client.call(2).await.unwrap();
}

#[tokio::test]
async fn dropped_call_closes_its_connection() {
    let server = serve(vec![ok("late"), ok("b")]).await;
    let mut client = client(&[&server]).await;
    {
        let mut call = std::pin::pin!(client.call(1));
        // The request is sent but not answered yet, since this thread has not let the server run.
        assert!(futures::poll!(&mut call).is_pending());
    }
    assert!(client.connection.stream.is_none());
}
