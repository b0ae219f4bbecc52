//! A follower and a leader that speak over a real connection.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::routing::post;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use http::{HeaderMap, Method};
use kvdb_rows::error::{Error, Result};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::*;
use crate::peer::{
    Connector, ForwardTarget, Forwarded, MemberInfo, Peer, PeerClient, PeerIdentity,
    serve_forwarded,
};

/// The requests that the leader has seen, and the way of each.
type Seen = Arc<Mutex<Vec<String>>>;

struct Pair {
    follower: PeerClient,
    leader: MemberInfo,
    seen: Seen,
    /// Breaks a stream off.
    cut: Arc<Notify>,
}

struct NoteDrop(Seen);

impl Drop for NoteDrop {
    fn drop(&mut self) {
        self.0.lock().push("cancelled".to_owned());
    }
}

/// Echoes headers and body. `/hang` never responds, and `/fail` fails.
fn target(way: &'static str, seen: Seen) -> ForwardTarget {
    Arc::new(move |request| {
        seen.lock().push(format!("{way} {}", request.path_and_query));
        let seen = Arc::clone(&seen);
        async move {
            match request.path_and_query.as_str() {
                "/hang" => {
                    let _note = NoteDrop(seen);
                    std::future::pending().await
                }
                "/fail" => Err(Error::Internal("after the write".to_owned())),
                _ => {
                    let mut response = http::Response::new(request.body);
                    *response.headers_mut() = request.headers;
                    Ok(response)
                }
            }
        }
        .boxed()
    })
}

impl Pair {
    async fn start(has_streams: bool) -> Self {
        let (seen, cut) = (Seen::default(), Arc::new(Notify::new()));
        let (singly, streamed) = (target("singly", seen.clone()), target("streamed", seen.clone()));
        let single = async move |headers: HeaderMap, body: Bytes| {
            serve_forwarded(singly, &Handle::current(), &headers, body).await
        };
        let mut routes = Router::new().route("/peer/http", post(single));
        if has_streams {
            let cut = Arc::clone(&cut);
            let stream = async move |body: Body| {
                let responses = serve_stream(streamed, &Handle::current(), body).into_data_stream();
                Body::from_stream(futures::StreamExt::take_until(responses, cut.notified_owned()))
            };
            routes = routes.route(FORWARD_STREAM, post(stream));
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer =
            Peer { peer_addr: listener.local_addr().unwrap().to_string(), ..Peer::default() };
        tokio::spawn(axum::serve(listener, routes).into_future());
        let identity = PeerIdentity::new(2, "b".to_owned(), Some("c".to_owned()), "s");
        let follower = PeerClient::new(Arc::new(Connector::new(Arc::new(identity), None))).unwrap();
        follower.addresses().add(1, &peer);
        Pair { follower, leader: MemberInfo { id: 1, peer, voter: true }, seen, cut }
    }

    async fn forward(&self, path: &str) -> Result<http::Response<Bytes>> {
        let mut headers = HeaderMap::new();
        for (name, value) in [("x-a", &b"1:\xff"[..]), ("x-a", b""), ("x-kvdb-peer", b"faked")] {
            headers.append(name, http::HeaderValue::from_bytes(value).unwrap());
        }
        let (path_and_query, body) = (path.to_owned(), path.to_owned().into());
        let request = Forwarded {
            method: Method::PUT,
            path_and_query,
            headers,
            body,
            remote_addr: "a".to_owned(),
            hops: 1,
        };
        self.follower.forward(&self.leader, request).await
    }

    fn count(&self, line: &str) -> usize {
        self.seen.lock().iter().filter(|seen| seen.ends_with(line)).count()
    }

    /// Waits until a stream is open.
    async fn stream(&self) {
        self.seen.lock().clear();
        while self.count("streamed /") == 0 {
            self.forward("/").await.unwrap();
        }
    }

    async fn until_seen(&self, line: &str, times: usize) {
        while self.count(line) < times {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

async fn soon<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(15), work).await.expect("in time")
}

#[tokio::test]
async fn each_request_runs_once_and_gets_its_response_from_old_and_new_leaders() {
    for has_streams in [false, true] {
        let pair = Pair::start(has_streams).await;
        if has_streams {
            soon(pair.stream()).await;
        }
        let paths: Vec<_> = (0..100).map(|number| format!("/{number}")).collect();
        let responses = soon(join_all(paths.iter().map(|path| pair.forward(path)))).await;
        for (path, response) in paths.iter().zip(responses) {
            let (parts, body) = response.unwrap().into_parts();
            let values: Vec<_> =
                parts.headers.get_all("x-a").iter().map(|value| value.as_bytes()).collect();
            assert_eq!((&body[..], values), (path.as_bytes(), vec![&b"1:\xff"[..], b""]));
            assert!(!parts.headers.contains_key("x-kvdb-peer"));
            assert_eq!(pair.count(&format!(" {path}")), 1);
        }
        let failed = soon(pair.forward("/fail")).await;
        assert!(matches!(failed, Err(Error::Unknown(_))), "{failed:?}");
    }
}

#[tokio::test]
async fn a_broken_stream_leaves_the_outcome_unknown_and_is_replaced() {
    let pair = Pair::start(true).await;
    soon(pair.stream()).await;
    let cut = pair.until_seen("streamed /hang", 1).map(|()| pair.cut.notify_waiters());
    let (lost, ()) = soon(async { tokio::join!(pair.forward("/hang"), cut) }).await;
    assert!(matches!(lost, Err(Error::Unknown(_))), "{lost:?}");
    assert_eq!(pair.count("/hang"), 1);
    soon(pair.stream()).await;
}

#[tokio::test]
async fn an_abandoned_request_is_cancelled_and_holds_up_no_other() {
    let pair = Pair::start(true).await;
    soon(pair.stream()).await;
    let mut both = [pair.forward("/hang").boxed(), pair.forward("/hang").boxed()];
    assert!(both.iter_mut().all(|request| request.now_or_never().is_none()));
    soon(pair.until_seen("streamed /hang", 2)).await;
    soon(pair.forward("/other")).await.unwrap();
    let [abandoned, _kept] = both;
    drop(abandoned);
    soon(pair.until_seen("cancelled", 1)).await;
    assert_eq!(pair.count("cancelled"), 1, "the stream is still open for the other");
}
