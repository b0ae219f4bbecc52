//! The questions that a node answers its peers, beside Raft's messages.
//!
//! | path | from | asks |
//! |---|---|---|
//! | `/peer/hello` | anybody with the secret | who are you? |
//! | `/peer/adopt` | a founder, a leader | enter this cluster |
//! | `/peer/join` | a new node | let me in, as a learner |
//! | `/peer/draw` | a new node | which node id may I have? |
//! | `/peer/vote` | a learner | make me a voter |
//! | `/peer/moved` | a member | reach me at these addresses |
//! | `/peer/raise` | a member | raise the cluster's version |
//! | `/peer/read-index` | a follower | how far must I have applied the log to serve a read? |
//! | `/peer/tick` | a follower | append to this bucket that time has passed |
//! | `/peer/clock` | a member | what do your clocks say? |
//! | `/peer/about` | a member | how are you? |
//! | `/peer/disk` | the leader | how much space is on your disk? |
//! | `/peer/compact` | the leader | erase deleted values from your files |
//! | `/peer/renew-bounds` | a follower | erase deleted values from these bounds of a counted index |
//! | `/peer/ticket` | a follower | let this client's credential survive a redirect |
//! | `/peer/http` | a follower | run this client's request |
//! | `/peer/forward` | a follower | run this stream of clients' requests |

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, State};
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::post;
use bytes::Bytes;
use http::HeaderMap;
use kvdb_replica::peer::forward_stream::{FORWARD_STREAM, serve_stream};
use kvdb_replica::peer::{
    ForwardTarget, HELLO, PeerResponse, authenticate, encode_response, serve_forwarded,
};
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use serde::de::DeserializeOwned;

use super::peer_messages::{
    ABOUT, ADOPT, CLOCK, COMPACT, DRAW, Hello, JOIN, MOVED, RAISE, RENEW_BOUNDS, TICKET,
    TicketRequest, TicketResponse, VOTE,
};
use super::{Node, address, join, own_id};
use crate::database::{DISK, READ_INDEX, ReadIndex};

/// The routes under `/peer/`.
pub(super) fn routes(node: Node) -> Router {
    Router::new()
        .route(HELLO, post(hello))
        .route(ADOPT, post(adopt))
        .route(JOIN, post(admit))
        .route(DRAW, post(draw))
        .route(VOTE, post(vote))
        .route(MOVED, post(moved))
        .route(RAISE, post(raise))
        .route(READ_INDEX, post(read_index))
        .route(CLOCK, post(clock))
        .route(ABOUT, post(about))
        .route(DISK, post(disk))
        .route(COMPACT, post(compact))
        .route(RENEW_BOUNDS, post(renew_bounds))
        .route(TICKET, post(ticket))
        .route("/peer/tick", post(tick))
        .route("/peer/http", post(forwarded))
        .route(FORWARD_STREAM, post(forwarded_stream))
        .layer(DefaultBodyLimit::max(encoding::MAX_BYTES))
        .layer(from_fn_with_state(std::sync::Arc::clone(&node.0.host.identity), authenticate))
        .with_state(node)
}

impl Node {
    /// Returns the HTTP interface, for a member that forwards requests.
    fn target_for(&self, headers: &HeaderMap) -> Result<ForwardTarget> {
        self.0.host.identity.check_member(headers)?;
        let starting = || Error::NoLeader("the node is starting".to_owned());
        self.0.forward_target.get().cloned().ok_or_else(starting)
    }

    /// Reads the question of a node that need only know the cluster secret.
    fn decode_from_stranger<T: DeserializeOwned>(
        &self,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Result<T> {
        self.0.host.identity.check_secret(headers)?;
        encoding::decode("peer request", body)
    }

    /// Reads the question of a member of this cluster.
    fn decode_from_member<T: DeserializeOwned>(
        &self,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Result<T> {
        self.0.host.identity.check_member(headers)?;
        encoding::decode("peer request", body)
    }
}

async fn hello(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let (): () = node.decode_from_stranger(&headers, &body)?;
    encode_response(Ok(join::hello(&node)))
}

async fn adopt(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let cluster_id: String = node.decode_from_stranger(&headers, &body)?;
    node.0.host.identity.check_version(&headers)?;
    encode_response(join::adopt(&node, &cluster_id))
}

async fn admit(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let candidate: Hello = node.decode_from_stranger(&headers, &body)?;
    let (id, peer_addr) = (candidate.node_id, candidate.peer_addr.clone());
    // An error of this kind ends the candidate, which logs it.
    let known = node.0.host.identity.check_version(&headers);
    let admitted = match known.map_err(|error| Error::Conflict(error.to_string())) {
        Ok(()) => join::admit(&node, candidate).await,
        Err(error) => Err(error),
    };
    if let Err(Error::Conflict(reason)) = &admitted {
        tracing::warn!(node = id, peer_addr, reason, "refused to let a node in");
    }
    encode_response(admitted)
}

async fn draw(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let (): () = node.decode_from_stranger(&headers, &body)?;
    encode_response(own_id::draw(&node).await)
}

async fn vote(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let from = node.0.host.identity.check_member(&headers)?;
    let (): () = encoding::decode("peer request", &body)?;
    encode_response(node.database().raft().promote_successor(from).await)
}

async fn moved(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let hello = node.decode_from_stranger(&headers, &body)?;
    encode_response(address::note_move(&node, hello).await)
}

async fn raise(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let to = node.decode_from_member(&headers, &body)?;
    encode_response(node.raise_own_version(to).await)
}

async fn read_index(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    if let Err(error) = node.0.host.identity.check_version(&headers) {
        // Older binaries log the reason only if it comes as an answer.
        return encode_response(Err::<ReadIndex, _>(error));
    }
    let from = node.0.host.identity.check_member(&headers)?;
    let (): () = encoding::decode("peer request", &body)?;
    encode_response(node.database().read_index_for(from).await)
}

async fn clock(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let (): () = node.decode_from_member(&headers, &body)?;
    encode_response(Ok(node.clock().read().0))
}

async fn about(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let (): () = node.decode_from_member(&headers, &body)?;
    let json = serde_json::to_string(&node.about());
    encode_response(json.map_err(|error| Error::Internal(format!("about this node: {error}"))))
}

async fn compact(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let (index, options) = node.decode_from_member(&headers, &body)?;
    node.begin_own_compaction(index, options);
    encode_response(Ok(()))
}

async fn renew_bounds(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let (bucket, bounds) = node.decode_from_member(&headers, &body)?;
    encode_response(node.renew_own_bounds(bucket, bounds).await)
}

async fn disk(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let (): () = node.decode_from_member(&headers, &body)?;
    encode_response(Ok(node.database().disk_share()))
}

async fn tick(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let request = node.decode_from_member(&headers, &body)?;
    let ticked = node.database().own_tick(request).await;
    ticked.as_ref().inspect_err(|error| node.stop_if_corrupt(error)).ok();
    encode_response(ticked)
}

async fn ticket(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let TicketRequest { method, path_and_query, bucket, credential } =
        node.decode_from_member(&headers, &body)?;
    let clients = node.0.host.clients.clone();
    let issue = async move {
        let ticket = node.issue_own_ticket(&bucket, &method, &path_and_query, &credential).await;
        // The HTTP interface, which looks at the errors of calls, does not see this one.
        ticket.as_ref().inspect_err(|failure| node.stop_if_corrupt(&failure.error)).ok();
        TicketResponse::from(ticket)
    };
    // On the clients' runtime: it reads the bucket's state, and must not delay Raft.
    let ticket = clients.spawn(issue).await;
    encode_response(ticket.map_err(|_| Error::NoLeader("the node is shutting down".to_owned())))
}

async fn forwarded(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    serve_forwarded(node.target_for(&headers)?, &node.0.host.clients, &headers, body).await
}

async fn forwarded_stream(
    State(node): State<Node>,
    headers: HeaderMap,
    body: Body,
) -> PeerResponse {
    Ok(Response::new(serve_stream(node.target_for(&headers)?, &node.0.host.clients, body)))
}
