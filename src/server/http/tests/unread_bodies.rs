//! The server closes a connection whose request body is unread. A proxy that has already reused it would lose another client's request.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::features::apps::tests;

/// Returns a body of this many pieces, and a flag that is set once it has been read to its end.
fn observed_body(piece: &Bytes, pieces: usize) -> (Body, Arc<AtomicBool>) {
    let has_ended = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&has_ended);
    let end = stream::poll_fn(move |_| {
        flag.store(true, Ordering::SeqCst);
        Poll::Ready(None::<std::io::Result<Bytes>>)
    });
    (Body::from_stream(stream::repeat(piece.clone()).take(pieces).map(Ok).chain(end)), has_ended)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_announces_the_end_of_its_connection_exactly_if_the_body_is_unread() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.push(json!({}), "kvdb.print('a')").await;
    let (padding, piece) = ("x".repeat(20_000), Bytes::from(vec![b'a'; 100_000]));
    let large = [("x-padding", padding.as_str())];
    let preflight = [("origin", "http://a.test"), ("access-control-request-method", "PUT")];
    let waiting = [("expect", "100-continue")];
    let paths = ["/b/k", "/none/k", "/-/none", "/livez", "/~b/", "/~b", "/~b/a.txt", "/~none/"];
    let check = async |method: &str, path: &str, headers: &[(&str, &str)], pieces: usize| {
        let mut request = http::Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (body, has_ended) = observed_body(&piece, pieces);
        let request = request.body(body).unwrap();
        let response = edge.service.clone().respond(request, Origin::default()).await;
        let closes = response.headers().get("connection").is_some_and(|value| value == "close");
        let case = format!("{method} {path} with {pieces} pieces: {}", response.status());
        assert_eq!(closes, !has_ended.load(Ordering::SeqCst), "{case}");
        closes
    };
    for method in ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PROPFIND"] {
        for path in paths {
            for headers in [&[][..], &[tests::OWNER], &large, &preflight, &waiting] {
                check(method, path, headers, 1).await;
                assert!(check(method, path, headers, 200).await, "{method} {path}");
            }
        }
    }
    assert!(!check("PUT", "/b/k", &[tests::OWNER], 1).await, "a write keeps its connection");
    assert!(!check("PUT", "/b/k", &[], 1).await, "a rejected write keeps its connection");
    let bodiless = edge.request("OPTIONS /b/k").await;
    assert_eq!((bodiless.status, bodiless.header("connection")), (204, ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_closes_its_connection_does_not_also_offer_to_keep_it() {
    let edge = HttpLayer::private(Environment::default()).await;
    for version in ["1.0", "1.1"] {
        let (mut client, socket) = tokio::io::duplex(4096);
        let service = service_fn(|request: http::Request<Incoming>| {
            let response = edge.service.clone().respond(request.map(Body::new), Origin::default());
            response.map(Ok::<_, Infallible>)
        });
        let head = "connection: keep-alive\r\ncontent-length: 2";
        let request = format!("OPTIONS /b/k HTTP/{version}\r\n{head}\r\n\r\n{{}}");
        client.write_all(request.as_bytes()).await.unwrap();
        http1::Builder::new().serve_connection(TokioIo::new(socket), service).await.unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert!(response.contains("\r\nconnection: close\r\n"), "{response}");
    }
}
