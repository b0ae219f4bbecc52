//! Sends Raft's messages to one member, over HTTP/2.
//!
//! Entries flow on one stream that stays open (`/raft/stream`): requests go out in order, answers come back
//! in order, and many are under way. openraft opens a new stream when one ends. Heartbeats have a stream of
//! their own.
//!
//! openraft allows a heartbeat interval for an append, which a busy disk easily exceeds. If that limit held,
//! nothing would be committed while followers are slow. So the time limits here are our own.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use kvdb_rows::encoding;
use kvdb_rows::version::FLOOR;
use openraft::errors::{ReplicationClosed, StreamingError};
use openraft::network::{Backoff, RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::Instant;

use super::commit_delay::CommitDelay;
use super::heartbeat::{Heartbeats, heartbeats};
use super::pipeline::{APPEND_TIMEOUT, pipeline};
use super::rpc_error::{RpcError, check_accepted, interrupted, unreachable};
use super::server::{INVENTORY, TERM};
use super::snapshot;
use super::traffic::Traffic;
use crate::peer::NodeId;
use crate::peer::{Connector, Frames, HELLO, frame, version_over};
use crate::raft::compaction::{Compaction, Transfer};
use crate::raft::election::{Candidacy, Quiet};
use crate::raft::types::{Snapshot, TypeConfig, Vote};
use crate::raft::wire;
use crate::storage::{Checkpoint, Pace, TableId};

/// Maximum time for a vote or a transfer, which wait for the member's disk.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for which the news of a commit waits for entries to travel with. Watches and stale reads on
/// followers are late by up to this.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(5);
/// Pause between attempts to reach a member that is down.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The body of the answers to a stream.
type ResponseBody = Pin<Box<dyn Stream<Item = reqwest::Result<Bytes>> + Send + Sync>>;

/// Shared by all clients of this node.
#[derive(Clone)]
pub(in crate::raft) struct Context {
    pub(in crate::raft) connector: Arc<Connector>,
    /// The connections for heartbeats, votes and pings, on which no large message delays them.
    pub(in crate::raft) control: reqwest::Client,
    pub(in crate::raft) candidacy: Arc<Candidacy>,
    pub(in crate::raft) quiet: Quiet,
    /// The speed at which snapshots are sent.
    pub(in crate::raft) snapshot_pace: Pace,
    /// Keeps the log while a snapshot is sent.
    pub(in crate::raft) compaction: Arc<Compaction>,
    /// True while the state is damaged, and sent to nobody.
    pub(in crate::raft) keeps_state_back: Arc<AtomicBool>,
    /// Counts what is sent.
    pub(in crate::raft) traffic: Arc<Traffic>,
    /// The index of the log's last entry.
    pub(in crate::raft) appended: watch::Receiver<u64>,
}

impl Context {
    /// Asks a member for its term.
    pub(in crate::raft) async fn term_of(
        self,
        id: NodeId,
        instance: String,
        time: Duration,
    ) -> Option<u64> {
        let request = self.connector.post(&self.control, id, &instance, TERM).await.ok()?;
        self.traffic.count(0);
        let response = self.connector.link.send(request.timeout(time)).await.ok()?;
        let (status, body) = (response.status(), response.bytes().await.ok()?);
        encoding::decode("term", &body).ok().filter(|_| status.is_success())
    }

    /// Makes the smallest request that every release answers, and returns the member's version.
    pub(in crate::raft) async fn ping(
        &self,
        id: NodeId,
        instance: &str,
    ) -> kvdb_rows::error::Result<u32> {
        let request = self.connector.post(&self.control, id, instance, HELLO).await?;
        version_over(&*self.connector.link, request, &format!("node {id}")).await
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Entries,
    Heartbeats,
    Snapshots,
}

/// Sends messages to one member.
pub(crate) struct PeerClient {
    context: Context,
    connection: reqwest::Client,
    purpose: Purpose,
    target: NodeId,
    /// The member's data directory.
    instance: String,
    /// The open stream of heartbeats, while none is under way.
    heartbeats: Option<Heartbeats<RpcError>>,
    /// The time at which the member last refused a stream of entries.
    refused_at: Option<Instant>,
}

impl PeerClient {
    pub(super) fn new(
        context: Context,
        connection: reqwest::Client,
        purpose: Purpose,
        target: NodeId,
        instance: String,
    ) -> Self {
        let (heartbeats, refused_at) = (None, None);
        PeerClient { context, connection, purpose, target, instance, heartbeats, refused_at }
    }

    async fn post(&self, path: &str) -> std::result::Result<reqwest::RequestBuilder, RpcError> {
        let connector = &self.context.connector;
        let request = connector.post(&self.connection, self.target, &self.instance, path).await;
        request.map_err(unreachable)
    }

    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        path: &str,
        request: &Q,
    ) -> std::result::Result<A, RpcError> {
        self.spare_old_cluster().await?;
        let body = encoding::encode(request).map_err(unreachable)?;
        self.context.traffic.count(body.len());
        let Context { connector, control, .. } = &self.context;
        let request = connector.post(control, self.target, &self.instance, path).await;
        let request = request.map_err(unreachable)?.timeout(CALL_TIMEOUT).body(body);
        let response = check_accepted(connector.link.send(request).await)?;
        let bytes = response.bytes().await.map_err(interrupted)?;
        encoding::decode("peer answer", &bytes).map_err(unreachable)
    }

    /// Fails if the member's binary is older than the cluster's version: it would acknowledge entries that it cannot
    /// apply, and stop. Returns the cluster's version.
    async fn check_version(&self) -> std::result::Result<u32, RpcError> {
        let identity = &self.context.connector.identity;
        let cluster = identity.cluster_version();
        let version = self.context.ping(self.target, &self.instance).await.map_err(unreachable)?;
        identity
            .check_recent(format_args!("node {}", self.target), version)
            .map_err(unreachable)?;
        Ok(cluster)
    }

    /// The same, but only while the cluster is below the floor. Its other members may then be old nodes, which would elect this
    /// one, or keep it in office, and get no entries from it. Later, votes and heartbeats do without this round trip.
    async fn spare_old_cluster(&self) -> std::result::Result<(), RpcError> {
        if self.context.connector.identity.cluster_version() < FLOOR {
            self.check_version().await?;
        }
        Ok(())
    }

    /// Requests the table files of a checkpoint that the member has already. It reads them first, so this has no time limit.
    async fn inventory(
        &self,
        checkpoint: &Checkpoint,
    ) -> std::result::Result<BTreeSet<TableId>, RpcError> {
        let sizes = snapshot::table_sizes(checkpoint).and_then(|sizes| encoding::encode(&sizes));
        let body = sizes.map_err(unreachable)?;
        let response =
            self.context.connector.link.send(self.post(INVENTORY).await?.body(body)).await;
        let bytes = check_accepted(response)?.bytes().await.map_err(interrupted)?;
        encoding::decode("inventory", &bytes).map_err(unreachable)
    }

    /// Opens a stream, and returns the body of its answers. When a CA is taken away, it takes no more requests, and the next
    /// one has another connection.
    async fn open_stream<S>(&mut self, requests: S) -> std::result::Result<ResponseBody, RpcError>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let traffic = Arc::clone(&self.context.traffic);
        let frames = requests.map(move |request| {
            let frame = frame(&wire::AppendEntriesRequest::from(request));
            frame.inspect(|frame| traffic.count(frame.len())).map_err(std::io::Error::other)
        });
        let connector = &self.context.connector;
        let frames = frames.take_until(connector.ca_removed());
        let ca_removed = connector.ca_removed();
        // The member answers what it has got, and ends the stream. One that does not is cut off.
        let over = ca_removed.then(|()| tokio::time::sleep(APPEND_TIMEOUT));
        let request = self.post("/raft/stream").await?;
        let response = connector.link.send(request.body(reqwest::Body::wrap_stream(frames)));
        match tokio::time::timeout(APPEND_TIMEOUT, response).await {
            Ok(response) => {
                let body = check_accepted(response)?.bytes_stream();
                Ok(Box::pin(body.take_until(over)))
            }
            Err(_) => {
                // A proxy can keep a dead connection open, and the pool would use it again.
                if self.purpose == Purpose::Entries {
                    self.connection = connector.bulk_client().map_err(unreachable)?;
                }
                Err(unreachable("no stream response"))
            }
        }
    }

    /// Sends a heartbeat on the open stream, or on a new one.
    async fn send_heartbeat(
        &mut self,
        heartbeat: AppendEntriesRequest<TypeConfig>,
    ) -> std::result::Result<AppendResult<TypeConfig>, RpcError> {
        // If the old stream has ended, that does not mean that the follower is down now: a new one will show.
        if let Some(mut stream) = self.heartbeats.take()
            && let Some(Ok(answer)) = stream.send(heartbeat.clone()).await
        {
            self.heartbeats = Some(stream);
            return Ok(answer);
        }
        self.spare_old_cluster().await?;
        let (requests, sender) = heartbeats(heartbeat);
        let body = self.open_stream(requests).await?;
        let answers = Frames::<_, wire::StreamAppendResult>::new("heartbeat answer", body);
        let answers = answers.map(|answer| answer.map(Into::into).map_err(interrupted));
        let mut stream = Heartbeats::new(sender, answers);
        let answer = stream.response().await;
        let answer = answer.unwrap_or_else(|| Err(interrupted("a stream of heartbeats ended")))?;
        self.heartbeats = Some(stream);
        Ok(answer)
    }

    /// Waits after a refused stream before the next attempt. openraft's own pause works only within an open
    /// stream.
    async fn pause_after_rejection(&mut self) {
        if let Some(refused_at) = self.refused_at.take() {
            tokio::time::sleep(RETRY_PAUSE.saturating_sub(refused_at.elapsed())).await;
        }
    }
}

/// Takes the victory out of a later vote for this node itself. Only a node that has started from an old copy hears of one, and
/// openraft would lead that term again without an election. It must win a new term instead, which reveals its lost entries.
fn unconfirmed(mut later: Vote, own: NodeId) -> Vote {
    later.committed &= later.leader_id.voted_for != own;
    later
}

fn without_own_victory(
    response: AppendResult<TypeConfig>,
    own: NodeId,
) -> AppendResult<TypeConfig> {
    match response {
        Err(AppendError::HigherVote(later)) => {
            Err(AppendError::HigherVote(unconfirmed(later, own)))
        }
        response => response,
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = Arc<Checkpoint>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> std::result::Result<AppendResult<TypeConfig>, RpcError> {
        if self.context.quiet.is_on() {
            return Err(unreachable("this leader has no quorum, and lets the others elect"));
        }
        // openraft waits for a heartbeat's response indefinitely.
        let response = tokio::time::timeout(APPEND_TIMEOUT, self.send_heartbeat(request)).await;
        let response = response.map_err(|_| unreachable("a heartbeat is overdue"))??;
        Ok(without_own_victory(response, self.context.connector.identity.node_id))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        std::result::Result<
            BoxStream<'s, std::result::Result<AppendResult<TypeConfig>, RpcError>>,
            RpcError,
        >,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            if self.purpose == Purpose::Heartbeats {
                let state = (self, input, option);
                let answers = futures::stream::unfold(state, |(client, mut input, option)| async {
                    let answer = client.append_entries(input.next().await?, option.clone()).await;
                    Some((answer, (client, input, option)))
                });
                return Ok(answers.boxed());
            }
            self.pause_after_rejection().await;
            let appended = self.context.appended.clone();
            let (requests, in_flight) =
                pipeline(CommitDelay::new(input, appended, COMMIT_DELAY_MAX));
            let opened = match self.check_version().await {
                Ok(version) => {
                    // Once the cluster's version is raised, the member is asked again: its binary may be another one now.
                    let identity = Arc::clone(&self.context.connector.identity);
                    let goes_on =
                        move |_: &_| std::future::ready(identity.cluster_version() == version);
                    self.open_stream(requests.take_while(goes_on)).await
                }
                Err(error) => Err(error),
            };
            match opened {
                Ok(body) => {
                    let own = self.context.connector.identity.node_id;
                    let responses = in_flight.responses(body);
                    Ok(responses.map_ok(move |response| without_own_victory(response, own)).boxed())
                }
                Err(error) => {
                    self.refused_at = Some(Instant::now());
                    Err(error)
                }
            }
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> std::result::Result<VoteResponse<TypeConfig>, RpcError> {
        let request = wire::VoteRequest::from(request);
        let _asked = self.context.candidacy.request(self.target);
        let answer: wire::VoteResponse = self.call("/raft/vote", &request).await?;
        Ok(answer.into())
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> std::result::Result<VoteResponse<TypeConfig>, RpcError> {
        let request = wire::VoteRequest::from(request);
        let (sent, is_voting) = (Instant::now(), self.context.candidacy.awaits(self.target));
        let mut answer: wire::VoteResponse = self.call("/raft/pre-vote", &request).await?;
        answer.granted &=
            !is_voting && !self.context.candidacy.must_wait(request.vote.term, sent.elapsed());
        Ok(answer.into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<Arc<Checkpoint>>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> std::result::Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let ca_removed = self.context.connector.ca_removed();
        let send = async {
            self.check_version().await?;
            let pace = self.context.snapshot_pace;
            if self.context.keeps_state_back.load(Ordering::Relaxed) {
                return Err(unreachable("the state of this node is corrupt, and not sent"));
            }
            let index = snapshot.meta.last_log_id.map_or(0, |log_id| log_id.index);
            let transfer = Transfer::begin(&self.context.compaction, self.target, index);
            let transfer =
                transfer.ok_or_else(|| interrupted("the log after the snapshot is purged"))?;
            let inventory = self.inventory(&snapshot.snapshot).await?;
            let size = snapshot::size_header(&snapshot.snapshot).map_err(unreachable)?;
            let checkpoint = Arc::clone(&snapshot.snapshot);
            let parts = snapshot::parts(vote, snapshot, inventory, pace, transfer.rests())
                .map_err(unreachable)?;
            let body = reqwest::Body::wrap_stream(parts);
            let request = self.post("/raft/snapshot").await?.headers(size).body(body);
            let response = match self.context.connector.link.send(request).await {
                // The receiver has found it corrupt.
                Ok(response) if response.status() == http::StatusCode::BAD_REQUEST => {
                    let why = format!(
                        "node {} rejected it: {}",
                        self.target,
                        response.text().await.unwrap_or_default()
                    );
                    checkpoint.note_damage(&why);
                    return Err(unreachable(why));
                }
                response => check_accepted(response)?,
            };
            let bytes = response.bytes().await.map_err(interrupted)?;
            let answer: wire::SnapshotResponse =
                encoding::decode("snapshot answer", &bytes).map_err(unreachable)?;
            transfer.finish();
            let mut answer = SnapshotResponse::from(answer);
            if answer.vote > vote {
                answer.vote = unconfirmed(answer.vote, self.context.connector.identity.node_id);
            }
            Ok(answer)
        };
        tokio::select! {
            answer = send => answer.map_err(|error: RpcError| error.into()),
            closed = cancel => Err(StreamingError::Closed(closed)),
            () = ca_removed => Err(interrupted("a CA was taken away").into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> std::result::Result<openraft::raft::TransferLeaderResponse<TypeConfig>, RpcError> {
        let request = wire::TransferLeaderRequest::from(request);
        self.context.candidacy.note_handover(Some(request.from.term + 1));
        let answer = self.call("/raft/transfer", &request).await;
        if self.target == request.to
            && !matches!(answer, Ok(wire::TransferLeaderResponse::Accepted))
        {
            self.context.candidacy.note_handover(None);
        }
        Ok(answer?.into())
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_PAUSE)))
    }
}
