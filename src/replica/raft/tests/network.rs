//! Carries requests straight to the routes of their nodes. A test can count them, hold them up, and lose a response.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::sync::watch;
use tower::ServiceExt;

use crate::peer::{Link, NodeId, Sent};

#[derive(Clone, Default)]
pub(super) struct Network {
    pub(super) routes: Arc<Mutex<BTreeMap<NodeId, Router>>>,
    /// Requests for this path wait.
    pub(super) held: watch::Sender<&'static str>,
    /// The next response for this path is lost.
    pub(super) lost_response: Arc<Mutex<Option<&'static str>>>,
    /// The path of each request, with the bytes of its body so far.
    requests: Arc<Mutex<Vec<(String, usize)>>>,
}

impl Network {
    /// The size of each request for a path.
    pub(super) fn sizes(&self, path: &str) -> Vec<usize> {
        let requests = self.requests.lock();
        requests.iter().filter(|(own, _)| own == path).map(|(_, bytes)| *bytes).collect()
    }

    async fn carry(self, request: reqwest::RequestBuilder) -> Sent {
        let (head, body) = http::Request::<reqwest::Body>::try_from(request.build()?)?.into_parts();
        let number = {
            let mut requests = self.requests.lock();
            requests.push((head.uri.path().to_owned(), 0));
            requests.len() - 1
        };
        self.held.subscribe().wait_for(|held| *held != head.uri.path()).await?;
        let to = crate::tls::node_id(head.uri.host().unwrap()).unwrap();
        let routes = self.routes.lock().get(&to).cloned().ok_or("the node has stopped")?;
        let body = Body::new(body).into_data_stream();
        let is_lost = self.lost_response.lock().take_if(|lost| *lost == head.uri.path()).is_some();
        let body = body.inspect_ok(move |chunk| self.requests.lock()[number].1 += chunk.len());
        let request = http::Request::from_parts(head, Body::from_stream(body));
        let response = tokio::spawn(routes.oneshot(request)).await??;
        if is_lost {
            return Err("the connection has broken".into());
        }
        Ok(response.map(|body| reqwest::Body::wrap_stream(body.into_data_stream())).into())
    }
}

impl Link for Network {
    fn send(&self, request: reqwest::RequestBuilder) -> BoxFuture<'static, Sent> {
        self.clone().carry(request).boxed()
    }

    fn refuses<'a>(&'a self, _: &'a [SocketAddr]) -> BoxFuture<'a, bool> {
        ready(false).boxed()
    }
}
