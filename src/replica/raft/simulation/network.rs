//! Carries the nodes' real requests to their real routes. As with TCP, the messages of one request arrive in order, or it breaks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use fastrand::Rng;
use futures::channel::{mpsc, oneshot};
use futures::future::{BoxFuture, pending, ready};
use futures::{FutureExt, Stream, StreamExt, stream};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tower::ServiceExt;

use crate::peer::{Link, NodeId, Sent};

/// A connection breaks if a message is held for this many milliseconds, as by the peers' probes.
const HELD_MAX: u64 = 3000;

/// A fault of the messages from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Block {
    All,
    /// Entries and heartbeats are held, while single requests pass.
    Streams,
    /// New connections are refused, while open ones continue.
    Refused,
}

#[derive(Clone, Copy)]
struct Route {
    request: u64,
    from: NodeId,
    to: NodeId,
    is_stream: bool,
}

type Message = (u64, Route, Box<dyn FnOnce() + Send>);

#[derive(Default)]
pub(super) struct Wires {
    pub(super) servers: BTreeMap<NodeId, (Handle, Router)>,
    pub(super) blocks: BTreeSet<(NodeId, NodeId, Block)>,
    /// Machines without power, which do not even refuse connections.
    pub(super) off: BTreeSet<NodeId>,
    /// The nodes that listen on another port than their ID, by that port.
    pub(super) successors: BTreeMap<NodeId, NodeId>,
    /// Each message takes this long, and up to `delay_max` longer.
    pub(super) delay_min: u64,
    pub(super) delay_max: u64,
    pub(super) loss: f32,
    /// Depends on the time and the order of all messages.
    pub(super) checksum: u64,
    requests: u64,
    broken: BTreeSet<u64>,
    sent: Vec<Message>,
    travelling: Vec<Message>,
}

impl Wires {
    pub(super) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.blocks.contains(&(from, to, Block::All))
            || self.off.contains(&from)
            || self.off.contains(&to)
    }
}

#[derive(Clone, Default)]
pub(super) struct Network(pub(super) Arc<Mutex<Wires>>);

impl Network {
    pub(super) fn deliver(&self, now: u64, random: &mut Rng) {
        let (mut net, mut waiting, mut ended) = (self.0.lock(), BTreeSet::new(), Vec::new());
        for (_, route, arrive) in std::mem::take(&mut net.sent) {
            let due = now + net.delay_min + random.u64(..=net.delay_max);
            net.checksum = net.checksum.wrapping_mul(31).wrapping_add(now ^ route.request << 20);
            if random.f32() < net.loss {
                net.broken.insert(route.request);
            }
            net.travelling.push((due, route, arrive));
        }
        for (due, route @ Route { request, from, to, is_stream }, arrive) in
            std::mem::take(&mut net.travelling)
        {
            if now > due + HELD_MAX {
                net.broken.insert(request);
            }
            let is_held = net.is_cut(from, to)
                || is_stream && net.blocks.contains(&(from, to, Block::Streams));
            let is_lost = net.broken.contains(&request);
            if !is_lost && (due > now || is_held || waiting.contains(&(request, from))) {
                waiting.insert((request, from));
                net.travelling.push((due, route, arrive));
            } else {
                ended.push((is_lost, arrive));
            }
        }
        // Both the arrival and the loss of a message may send another.
        drop(net);
        ended.into_iter().filter(|(is_lost, _)| !is_lost).for_each(|(_, arrive)| arrive());
    }

    /// Opens one direction of a request. The stream fails if it ends before its body does.
    fn open(
        &self,
        route: Route,
    ) -> (Pipe, impl Stream<Item = Result<Bytes, &'static str>> + use<>) {
        let (sender, chunks) = mpsc::unbounded::<Option<Bytes>>();
        let chunks = chunks.map(|chunk| chunk.map(Ok)).chain(stream::iter([Some(Err("reset"))]));
        (Pipe(self.clone(), route, sender), chunks.scan((), |(), chunk| ready(chunk)))
    }
}

struct Pipe(Network, Route, mpsc::UnboundedSender<Option<Bytes>>);

impl Pipe {
    fn post(&self, arrive: impl FnOnce() + Send + 'static) {
        self.0.0.lock().sent.push((0, self.1, Box::new(arrive)));
    }

    async fn pump(self, body: Body) {
        let (mut body, mut is_open) = (body.into_data_stream(), true);
        while is_open && let Ok(chunk) = body.next().await.transpose() {
            is_open = chunk.is_some() && !self.0.0.lock().broken.contains(&self.1.request);
            let sender = self.2.clone();
            self.post(move || _ = sender.unbounded_send(chunk));
        }
    }
}

impl Drop for Pipe {
    /// The end of a connection is a message too.
    fn drop(&mut self) {
        let sender = self.2.clone();
        self.post(move || drop(sender));
    }
}

/// A node's access to the network. A node's port number is its ID, or that of the node that it has replaced.
pub(super) struct Port(pub(super) Network, pub(super) NodeId);

impl Link for Port {
    fn send(&self, request: reqwest::RequestBuilder) -> BoxFuture<'static, Sent> {
        let (network, from, request) = (self.0.clone(), self.1, request.build().unwrap());
        let time = request.timeout().copied().unwrap_or(Duration::from_secs(600));
        let (head, body) = http::Request::<reqwest::Body>::try_from(request).unwrap().into_parts();
        let to = crate::tls::node_id(head.uri.host().unwrap()).unwrap();
        network.0.lock().requests += 1;
        let route = Route {
            request: network.0.lock().requests,
            from,
            to,
            is_stream: head.uri.path() == "/raft/stream",
        };
        let ((up, uploaded), (down, downloaded)) =
            (network.open(route), network.open(Route { from: to, to: from, ..route }));
        let (respond, response) = oneshot::channel();
        up.post(move || {
            let Some((runtime, router)) = network.0.lock().servers.get(&to).cloned() else {
                return;
            };
            runtime.spawn(async move {
                let response =
                    router.oneshot(http::Request::from_parts(head, Body::from_stream(uploaded)));
                let (head, body) = response.await.unwrap().into_parts();
                down.post(move || _ = respond.send(head));
                down.pump(body).await;
            });
        });
        tokio::spawn(up.pump(Body::new(body)));
        Box::pin(async move {
            let head = tokio::time::timeout(time, response).await??;
            Ok(http::Response::from_parts(head, reqwest::Body::wrap_stream(downloaded)).into())
        })
    }

    fn refuses<'a>(&'a self, address: &'a [SocketAddr]) -> BoxFuture<'a, bool> {
        let (net, from, to) =
            (self.0.0.lock(), self.1, address.first().map_or(0, |own| own.port().into()));
        let to = net.successors.get(&to).copied().unwrap_or(to);
        match net.blocks.contains(&(from, to, Block::Refused)) {
            // Without an address, a real connection fails at once too.
            _ if to == 0 => ready(false).boxed(),
            false if net.is_cut(from, to) || net.is_cut(to, from) => pending().boxed(),
            is_refused => ready(is_refused || !net.servers.contains_key(&to)).boxed(),
        }
    }
}
