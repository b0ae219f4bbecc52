//! The client against servers that send prepared answers.

mod failover;

use std::sync::Arc;

use bytes::Bytes;
use kvdb_client::internal::transport::REDIRECTS_MAX;
use kvdb_engine::api::Applied;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::{Client, ClientError, Condition, ListOptions, WriteOptions, parse_urls};

/// A server that sends prepared answers and records the requests.
struct Server {
    url: String,
    seen: Arc<Mutex<Vec<String>>>,
}

type Scripted = (u16, Vec<(&'static str, String)>, &'static str);

async fn server(respond: impl Fn(&str) -> Scripted + Send + Sync + 'static) -> Server {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let log = seen.clone();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            exchange(stream, &log, &respond).await;
        }
    });
    Server { url, seen }
}

/// Reads one request, records its method, path and credential, and answers it.
async fn exchange(
    stream: TcpStream,
    log: &Mutex<Vec<String>>,
    respond: &impl Fn(&str) -> Scripted,
) {
    let mut stream = BufReader::new(stream);
    let (mut head, mut length, mut key) = (String::new(), 0, "-".to_owned());
    stream.read_line(&mut head).await.unwrap();
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await.unwrap();
        match line.trim().split_once(": ") {
            Some(("content-length", value)) => length = value.parse().unwrap(),
            Some(("authorization", value)) => key = value.to_owned(),
            Some(_) => {}
            None => break,
        }
    }
    stream.read_exact(&mut vec![0; length]).await.unwrap();
    let asked = head.trim().strip_suffix(" HTTP/1.1").unwrap();
    let (_, path) = asked.split_once(' ').unwrap();
    log.lock().push(format!("{asked} {key}"));
    let (status, mut headers, body) = respond(path);
    if status == 200 && !path.starts_with("/proxy/") {
        headers.extend([("x-kvdb-revision", "1".to_owned()), ("x-kvdb-applied", "yes".to_owned())]);
    }
    let headers: String = headers.iter().map(|(n, v)| format!("{n}: {v}\r\n")).collect();
    let length = body.len();
    let text = format!(
        "HTTP/1.1 {status} x\r\nconnection: close\r\ncontent-length: {length}\r\n\
         {headers}\r\n{body}"
    );
    stream.write_all(text.as_bytes()).await.unwrap();
}

fn client(server: &Server) -> Client {
    Client::new(&server.url, Some("k".to_owned()), None).unwrap()
}

#[tokio::test]
async fn a_redirect_to_the_leader_is_followed_without_the_key() {
    let leader = server(|_| (200, vec![("x-kvdb-applied", "yes".to_owned())], "ran")).await;
    let location = format!("{}/b/scripts/s?kvdb_ticket=n", leader.url);
    let follower = server(move |_| {
        let headers = vec![("x-kvdb-applied", "no".to_owned()), ("location", location.clone())];
        (307, headers, "")
    })
    .await;
    let args = [("a b".to_owned(), "1&2".to_owned())];
    let response = client(&follower).run_script("b", "s", &args).await.unwrap();
    assert_eq!(response.body, "ran");
    assert_eq!(*follower.seen.lock(), ["POST /b/scripts/s Bearer k"]);
    assert_eq!(*leader.seen.lock(), ["POST /b/scripts/s?kvdb_ticket=n -"]);
}

#[tokio::test]
async fn redirect_or_error_status_of_a_script_is_its_answer() {
    let applied = |word: &str| ("x-kvdb-applied", word.to_owned());
    let moved = server(move |uri| {
        let location = ("location", "http://example.invalid/".to_owned());
        match uri {
            "/b/scripts/go" => (307, vec![applied("yes"), location], ""),
            _ => (404, vec![applied("no")], "mine"),
        }
    })
    .await;
    let go = client(&moved).run_script("b", "go", &[]).await.unwrap();
    assert_eq!(go.status, 307);
    let script_response = client(&moved).run_script("b", "own", &[]).await.unwrap();
    assert_eq!((script_response.status.as_u16(), &script_response.body[..]), (404, &b"mine"[..]));
}

#[tokio::test]
async fn number_of_redirects_is_limited() {
    let own_url = Arc::new(Mutex::new(String::new()));
    let target = own_url.clone();
    let looping = server(move |_| {
        let location = target.lock().clone();
        (307, vec![("x-kvdb-applied", "no".to_owned()), ("location", location)], "")
    })
    .await;
    *own_url.lock() = format!("{}/b/scripts/s", looping.url);
    let error = client(&looping).run_script("b", "s", &[]).await.unwrap_err();
    assert!(matches!(error, ClientError::Refused { applied: Applied::No, .. }), "{error}");
    assert_eq!(looping.seen.lock().len(), REDIRECTS_MAX + 1);
}

#[tokio::test]
async fn error_contains_the_servers_message() {
    let body = r#"{"error":{"code":"outcome_unknown","message":"outcome unknown: x","retryable":false,"applied":"unknown"}}"#;
    let server = server(move |_| {
        let json = ("content-type", "application/json".to_owned());
        (503, vec![json, ("x-kvdb-applied", "unknown".to_owned())], body)
    })
    .await;
    let error = client(&server)
        .write_key(http::Method::PUT, ("b", b"k"), Bytes::new(), &WriteOptions::default(), None)
        .await
        .unwrap_err();
    assert_eq!(
        error,
        ClientError::Refused {
            status: 503,
            code: "outcome_unknown".to_owned(),
            reason: None,
            message: "outcome unknown: x".to_owned(),
            applied: Applied::Unknown,
        }
    );
}

#[tokio::test]
async fn refused_connection_is_unreachable_and_not_broken() {
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", closed.local_addr().unwrap());
    drop(closed);
    let error = Client::new(&url, None, None).unwrap().status().await.unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
    let other = url.replace("127.0.0.1", "127.0.0.2");
    let both = Client::new(&format!("{url},{other}"), None, None).unwrap();
    let error = both.status().await.unwrap_err().to_string();
    assert!(error.contains(&url) && error.contains(&other), "{error}");
}

#[tokio::test]
async fn keys_arrive_unchanged_or_are_refused() {
    let server = server(|_| (200, vec![], "")).await;
    let client = client(&server);
    client.get("b", b"a/b c?#%\xff", false).await.unwrap();
    client.get("b", b"//x", false).await.unwrap();
    assert_eq!(*server.seen.lock(), ["GET /b/a/b%20c%3F%23%25%FF Bearer k", "GET /b///x Bearer k"]);
    for unsayable in [&b".."[..], b"a/../b", b"."] {
        let error = client.get("b", unsayable, false).await.unwrap_err();
        assert!(matches!(error, ClientError::Invalid(_)), "{unsayable:?}");
    }
}

#[tokio::test]
async fn list_continues_at_the_servers_cursor() {
    let server = server(|uri| match uri.contains("cursor") {
        true => (200, vec![], "b\n"),
        false => (200, vec![("x-kvdb-cursor", "a-_1".to_owned())], "a\n"),
    })
    .await;
    let client = client(&server);
    let mut options = ListOptions { prefix: b"p:".to_vec(), ..ListOptions::default() };
    let (lines, cursor) = client.list("b", &options).await.unwrap();
    assert_eq!((&lines[..], cursor.as_deref()), (&b"a\n"[..], Some("a-_1")));
    options.cursor = cursor;
    let (lines, cursor) = client.list("b", &options).await.unwrap();
    assert_eq!((&lines[..], cursor), (&b"b\n"[..], None));
    assert_eq!(
        *server.seen.lock(),
        [
            "GET /b/?format=text&prefix=p%3A Bearer k",
            "GET /b/?format=text&prefix=p%3A&cursor=a%2D%5F1 Bearer k"
        ]
    );
}

#[tokio::test]
async fn a_write_says_its_condition_and_its_time_to_live() {
    let server = server(|_| (200, vec![], "")).await;
    let client = client(&server);
    let options =
        WriteOptions { ttl: Some(60), condition: Some(Condition::Absent), content_type: None };
    client.write_key(http::Method::PUT, ("b", b"k"), Bytes::new(), &options, None).await.unwrap();
    let options = WriteOptions { content_type: Some("a\nb".to_owned()), ..options };
    let error = client
        .write_key(http::Method::PUT, ("b", b"k"), Bytes::new(), &options, None)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("content-type"), "{error}");
    assert_eq!(*server.seen.lock(), ["PUT /b/k?ttl=60 Bearer k"]);
}

#[tokio::test]
async fn the_next_node_is_asked_if_one_cannot_be_reached() {
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let server = server(|_| (200, vec![], "v")).await;
    let client = Client::new(&format!("{closed},{}", server.url), None, None).unwrap();
    assert_eq!(client.get("b", b"k", true).await.unwrap().bytes, "v");
    assert_eq!(*server.seen.lock(), ["GET /b/k?consistency=stale -"]);
}

#[tokio::test]
async fn the_next_node_is_asked_if_one_has_nothing_to_answer_with() {
    let refusal =
        r#"{"error":{"code":"no_leader","message":"ask b","retryable":true,"applied":"no"}}"#;
    let headers = |applied: &str| {
        vec![
            ("content-type", "application/json".to_owned()),
            ("x-kvdb-applied", applied.to_owned()),
        ]
    };
    let damaged = server(move |_| (503, headers("no"), refusal)).await;
    let sound = server(|_| (200, vec![], "v")).await;
    let to = |urls: [&str; 2]| Client::new(&urls.join(","), None, None).unwrap();
    let client = to([&damaged.url, &sound.url]);
    assert_eq!(client.get("b", b"k", true).await.unwrap().bytes, "v");
    client.delete_bucket("b").await.unwrap();
    assert_eq!((damaged.seen.lock().len(), sound.seen.lock().len()), (2, 2));

    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let refused = to([&damaged.url, &closed.to_string()]).delete_bucket("b").await.unwrap_err();
    assert_eq!(refused.to_string(), "ask b");

    let unknown = server(move |_| (503, headers("unknown"), refusal)).await;
    to([&unknown.url, &sound.url]).delete_bucket("b").await.unwrap_err();
    assert_eq!(sound.seen.lock().len(), 2, "a write that may have happened is not sent again");
}

#[test]
fn urls_are_http_unless_they_say_otherwise() {
    for (text, expected) in [
        ("127.0.0.1:7411", "http://127.0.0.1:7411"),
        ("localhost:7400/", "http://localhost:7400"),
        ("http://HOST:80/", "http://host"),
        ("[::1]:7400", "http://[::1]:7400"),
        ("http://proxy/kvdb/", "http://proxy/kvdb"),
        ("https://a:7400", "https://a:7400"),
    ] {
        assert_eq!(parse_urls(text).unwrap(), [expected], "{text}");
    }
    assert_eq!(parse_urls("a:1, b:2").unwrap(), ["http://a:1", "http://b:2"]);
}

#[test]
fn urls_without_a_server_are_refused_with_cause_and_remedy() {
    for (bad, cause) in [
        ("", "it is empty"),
        ("7400", "it has no host"),
        ("ftp://a", "not ftp"),
        ("http://", "empty host"),
        ("a:b", "invalid port number"),
        ("a:1?x", "it has a query"),
    ] {
        let error = parse_urls(bad).unwrap_err().to_string();
        assert!(error.contains(cause) && error.ends_with("write HOST:PORT"), "{error}");
    }
}

#[tokio::test]
async fn only_a_node_can_report_success() {
    for status in [200, 204, 301, 307, 403, 502, 504] {
        let proxy = server(move |_| {
            (status, vec![("location", "https://elsewhere.invalid/".to_owned())], "")
        })
        .await;
        let client = client(&proxy);
        let write = client
            .write_key(
                http::Method::PUT,
                ("proxy", b"k"),
                Bytes::new(),
                &WriteOptions::default(),
                None,
            )
            .await
            .unwrap_err();
        assert_eq!(matches!(write, ClientError::Broken { .. }), status >= 500, "{write}");
        assert_eq!(write.to_string().contains("elsewhere.invalid"), status / 100 == 3, "{write}");
        let read = client.get("proxy", b"k", false).await.unwrap_err();
        assert_eq!(matches!(read, ClientError::Unreachable { .. }), status >= 500, "{read}");
        assert!(client.run_script("proxy", "s", &[]).await.is_err(), "{status}");
        assert!(client.watch("proxy", b"", None).await.is_err(), "{status}");
    }
}

#[tokio::test]
async fn an_unknown_route_is_told_from_a_missing_app() {
    let missing = server(|_| {
        (
            404,
            vec![("content-type", "application/json".to_owned())],
            r#"{"error":{"code":"path_not_found","message":"m","retryable":false,"applied":"no"}}"#,
        )
    })
    .await;
    assert!(client(&missing).app("b").await.unwrap().is_none());
    let unknown = server(|_| {
        (
            404,
            vec![("content-type", "application/json".to_owned())],
            r#"{"error":{"code":"path_not_found","reason":"unknown_route","message":"m","retryable":false,"applied":"no"}}"#,
        )
    })
    .await;
    let error =
        crate::cli::terminal::error::CliError::from(client(&unknown).app("b").await.unwrap_err());
    assert!(error.to_string().contains("bound host"), "{error}");
}
