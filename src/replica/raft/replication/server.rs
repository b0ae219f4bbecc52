//! Serves the Raft messages of other members, on the peer listener.
//!
//! Each request proves that it comes from a member of this cluster and is meant for this node.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, State};
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::routing::post;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt, TryStreamExt};
use http::HeaderMap;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::failpoint;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::Instant;

use super::apply_delay::{ApplyDelay, ReadFlag};
use super::backlog::limit_backlog;
use super::snapshot::{Receiver, parts, size_header};
use super::traffic::Traffic;
use crate::peer::{Frames, PeerIdentity, PeerResponse, Rejection, authenticate, frame};
use crate::raft::compaction::{Compaction, Transfer};
use crate::raft::divergence::{Divergence, term_changes};
use crate::raft::election::{Candidacy, EarlyElection, HANDOVER_TIME};
use crate::raft::feed::Feed;
use crate::raft::log::LogStore;
use crate::raft::state_machine::StateMachine;
use crate::raft::status::{HeardLeader, wait_stopped};
use crate::raft::types::{Raft, Snapshot, TypeConfig, Vote};
use crate::raft::wire;
use crate::storage::{Checkpoint, Pace, run_blocking};

/// Takes a checkpoint of the leader's state, for a member that asks for it.
pub(in crate::raft) type TakeCheckpoint =
    Arc<dyn Fn() -> BoxFuture<'static, Result<(Vote, Snapshot<Arc<Checkpoint>>)>> + Send + Sync>;

/// The parts of a group that its routes need.
#[derive(Clone)]
pub(in crate::raft) struct Server {
    pub(in crate::raft) raft: Raft<StateMachine>,
    pub(in crate::raft) log: LogStore,
    pub(in crate::raft) candidacy: Arc<Candidacy>,
    pub(in crate::raft) divergence: Arc<Divergence>,
    pub(in crate::raft) heard: HeardLeader,
    pub(in crate::raft) applied: watch::Receiver<u64>,
    pub(in crate::raft) reads: Arc<ReadFlag>,
    pub(in crate::raft) feed: Feed,
    pub(in crate::raft) identity: Arc<PeerIdentity>,
    pub(in crate::raft) snapshots: Arc<Receiver>,
    pub(in crate::raft) snapshot_pace: Pace,
    pub(in crate::raft) compaction: Arc<Compaction>,
    pub(in crate::raft) take_checkpoint: TakeCheckpoint,
    /// True while this node takes no entries.
    pub(in crate::raft) pauses: watch::Receiver<bool>,
    pub(in crate::raft) election: EarlyElection,
    pub(in crate::raft) traffic: Arc<Traffic>,
}

/// Asks the leader for a checkpoint of its state.
pub const CHECKPOINT: &str = "/raft/checkpoint";

/// Requests the table files that the receiver of a snapshot has already.
pub(super) const INVENTORY: &str = "/raft/inventory";
/// Requests a voter's term, which confirms a read.
pub(super) const TERM: &str = "/raft/term";

/// The routes under `/raft/`.
pub(in crate::raft) fn routes(server: Server) -> Router {
    let layer = from_fn_with_state(Arc::clone(&server.identity), authenticate);
    Router::new()
        .route("/raft/append", post(append))
        .route("/raft/stream", post(stream))
        .route("/raft/vote", post(vote))
        .route("/raft/pre-vote", post(pre_vote))
        .route("/raft/transfer", post(transfer))
        .route("/raft/snapshot", post(install))
        .route(TERM, post(term))
        .route(INVENTORY, post(inventory))
        .route(CHECKPOINT, post(checkpoint))
        .layer(DefaultBodyLimit::max(encoding::MAX_BYTES))
        .layer(layer)
        .with_state(server)
}

impl Server {
    /// Checks that the sender is a member, and decodes its request.
    fn decode<T: DeserializeOwned>(&self, headers: &HeaderMap, body: &Bytes) -> Result<T> {
        self.identity.check_member(headers)?;
        encoding::decode("peer request", body)
    }

    /// Fails while this node takes no entries.
    fn check_pause(&self) -> Result<()> {
        match *self.pauses.borrow() {
            true => Err(Error::Overloaded("this node waits for a new state".to_owned())),
            false => Ok(()),
        }
    }

    /// Fails if a leader's entries contradict those that this node has applied.
    fn check_history(
        &self,
        leader: wire::Vote,
        entries: impl Iterator<Item = wire::LogId>,
    ) -> Result<()> {
        if self.divergence.is_from_earlier_term(leader, self.log.vote()) {
            return Err(Error::Conflict("the sender has led a later term".to_owned()));
        }
        match self.divergence.admits(leader, entries, || self.log.vote()) {
            true => Ok(()),
            false => Err(Error::Conflict("this node has another history".to_owned())),
        }
    }

    fn checked(&self, request: wire::AppendEntriesRequest) -> Result<wire::AppendEntriesRequest> {
        self.divergence.compare_commands(&request, &self.log)?;
        let entries =
            request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        self.check_history(request.vote, entries).map(|()| request)
    }

    fn encode<T: Serialize>(&self, value: &T) -> PeerResponse {
        let body = encoding::encode(value)?;
        self.traffic.count(body.len());
        Ok(body.into_response())
    }
}

fn stopped(error: impl std::fmt::Display) -> Rejection {
    Error::Unknown(error.to_string()).into()
}

async fn append(State(server): State<Server>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let request = server.checked(server.decode(&headers, &body)?)?;
    server.check_pause()?;
    let response = server.raft.append_entries(request.try_into()?).await.map_err(stopped)?;
    if response.is_ok() {
        server.election.leader_contact().note();
    }
    server.encode(&wire::AppendEntriesResponse::from(response))
}

async fn vote(State(server): State<Server>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let request: wire::VoteRequest = server.decode(&headers, &body)?;
    let own = server.raft.server_metrics().borrow_watched().vote;
    let response = server.raft.vote(request.for_voter(own)).await.map_err(stopped)?;
    server.encode(&wire::VoteResponse::from(response))
}

async fn term(State(server): State<Server>, headers: HeaderMap) -> PeerResponse {
    server.identity.check_member(&headers)?;
    server.check_pause()?;
    server.encode(&server.log.term()?)
}

async fn pre_vote(State(server): State<Server>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let request: wire::VoteRequest = server.decode(&headers, &body)?;
    let vote = server.raft.server_metrics().borrow_watched().vote;
    if server.election.leader_contact().has_returned(vote) {
        let vote = vote.into();
        return server.encode(&wire::VoteResponse { vote, granted: false, last_log_id: None });
    }
    let response = server.raft.pre_vote(request.for_voter(vote)).await.map_err(stopped)?;
    if response.vote_granted && request.vote.node < server.identity.node_id {
        server.candidacy.concede(request.vote.term);
    }
    server.encode(&wire::VoteResponse::from(response))
}

async fn transfer(State(server): State<Server>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let request: wire::TransferLeaderRequest = server.decode(&headers, &body)?;
    if request.to != server.identity.node_id {
        server.candidacy.note_handover(Some(request.from.term + 1));
    }
    let began = Instant::now();
    loop {
        let response = server.raft.handle_transfer_leader(request.into()).await.map_err(stopped)?;
        // openraft waits only for half an election timeout, which one sync of a slow disk exceeds.
        let is_syncing = matches!(response, Err(TransferLeaderError::LogNotFlushed { .. }));
        if !is_syncing || began.elapsed() > HANDOVER_TIME / 2 {
            return server.encode(&wire::TransferLeaderResponse::from(response));
        }
    }
}

/// Serves a stream of appends. Each is answered when its entries are on disk, in order.
async fn stream(State(server): State<Server>, headers: HeaderMap, body: Body) -> PeerResponse {
    let from = server.identity.check_member(&headers)?;
    server.check_pause()?;
    // Both the requests and the answers keep this: an answer still counts as contact with the leader, so the
    // stream ends only with the last of them.
    let leader_stream = Arc::new(server.election.begin_stream(from));
    let kept_by_requests = Arc::clone(&leader_stream);
    let (traffic, checker) = (Arc::clone(&server.traffic), server.clone());
    let body = body.into_data_stream().inspect_ok(move |chunk| traffic.note_received(chunk.len()));
    let frames = Frames::new("append request", body).map(move |frame| {
        let _kept = &kept_by_requests;
        checker.checked(frame?)
    });
    let frames = Box::pin(frames.take_until(begins_pause(server.pauses.clone())));
    let heard = server.heard.clone();
    let requests = requests(frames).inspect(move |request| heard.note(request.vote));
    let (reads, feed, mut delay) =
        (Arc::clone(&server.reads), server.feed.clone(), ApplyDelay::default());
    // This comes before the limit on the backlog, which would otherwise wait for a commit that is held back.
    let requests = requests.map(move |mut request| {
        delay.hold_back(&mut request, reads.take() || feed.is_watched());
        request
    });
    let requests = limit_backlog(requests, server.applied.clone());
    let answers = server.raft.stream_append(requests).inspect(move |_| {
        let _kept = &leader_stream;
    });
    let answers = answers.map(move |answer| match answer {
        Ok(answer) => {
            if answer.is_ok() {
                server.election.leader_contact().note();
            }
            let frame = frame(&wire::StreamAppendResult::from(answer));
            frame.inspect(|frame| server.traffic.count(frame.len()))
        }
        Err(fatal) => Err(Error::Internal(fatal.to_string())),
    });
    Ok(Body::from_stream(answers).into_response())
}

async fn begins_pause(mut pauses: watch::Receiver<bool>) {
    if pauses.wait_for(|pauses| *pauses).await.is_err() {
        // The group is gone, and its streams end with it.
        std::future::pending::<()>().await;
    }
}

/// The requests of a stream. It ends at the first that is broken.
fn requests(
    frames: impl Stream<Item = Result<wire::AppendEntriesRequest>> + Send + 'static,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static {
    frames.map(|request| request.and_then(AppendEntriesRequest::try_from)).scan(
        (),
        |(), request| {
            if let Err(error) = &request {
                tracing::debug!(%error, "an append stream ended");
            }
            std::future::ready(request.ok())
        },
    )
}

async fn inventory(State(server): State<Server>, headers: HeaderMap, body: Bytes) -> PeerResponse {
    let sizes = server.decode(&headers, &body)?;
    tokio::select! {
        tables = server.snapshots.inventory(sizes) => server.encode(&tables?),
        () = wait_stopped(&server.raft) => Err(stopped("this node stops")),
    }
}

async fn install(State(server): State<Server>, headers: HeaderMap, body: Body) -> PeerResponse {
    let from = server.identity.check_member(&headers)?;
    tracing::info!(from, "receiving a snapshot");
    let received = tokio::select! {
        received = server.snapshots.receive_body(&headers, body.into_data_stream()) => received,
        () = wait_stopped(&server.raft) => Err(Error::Io("this node stops".to_owned())),
    };
    let (vote, snapshot) = received.inspect_err(|error| {
        tracing::warn!(from, %error, "a snapshot was not taken");
    })?;
    let known = run_blocking(|| term_changes(&*snapshot.snapshot.view()?))?;
    server.check_history(
        vote.into(),
        known.into_iter().chain(snapshot.meta.last_log_id.map(Into::into)),
    )?;
    failpoint::reach("before-install").await?;
    let response = server.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
    failpoint::reach("after-install").await?;
    // The leader resumes sending entries after this response, so a node whose log hangs must not send it.
    server.log.sync().await?;
    server.encode(&wire::SnapshotResponse::from(response))
}

/// Sends a checkpoint to a member whose state is damaged.
async fn checkpoint(State(server): State<Server>, headers: HeaderMap) -> PeerResponse {
    let to = server.identity.check_member(&headers)?;
    let (vote, snapshot) = (server.take_checkpoint)().await?;
    tracing::info!(to, "sending a checkpoint to a member that asked for it");
    let size = size_header(&snapshot.snapshot)?;
    let index = snapshot.meta.last_log_id.map_or(0, |log_id| log_id.index);
    let transfer = Transfer::begin(&server.compaction, to, index);
    // No rests: that member counts for no majority meanwhile.
    let parts =
        parts(vote, snapshot, [].into(), server.snapshot_pace, |_| std::time::Duration::ZERO)?;
    let parts = parts.chain(futures::stream::once(async move {
        transfer.into_iter().for_each(Transfer::finish);
        Ok(Bytes::new())
    }));
    Ok((size, Body::from_stream(parts)).into_response())
}
