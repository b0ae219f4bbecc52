//! The follower's end of a stream.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::BoxError;
use bytes::Bytes;
use futures::{StreamExt, stream};
use kvdb_rows::encoding::encode_with_length;
use kvdb_rows::error::{Error, Result};
use parking_lot::Mutex;
use reqwest::{Body, Client};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::message::{Downstream, FORWARD_STREAM, Request, Response, Upstream};
use crate::peer::connector::Connector;
use crate::peer::forward::{FORWARD_TIMEOUT, Forwarded, outcome_unknown};
use crate::peer::frame::Frames;
use crate::peer::member::{MemberInfo, NodeId};

/// Time for which a stream takes requests.
const LIFETIME: Duration = Duration::from_secs(1);
/// A request with a larger body travels singly, so that it delays no other.
const BODY_BYTES_MAX: usize = 64 << 10;
/// Maximum requests without a response on a stream, and bytes that it has yet to send. More travel singly.
const WAITING_MAX: usize = 10_000;
const UNSENT_BYTES_MAX: usize = 4 << 20;

/// Opens streams to the leader as they are needed.
pub(in crate::peer) struct ForwardStreams {
    connector: Arc<Connector>,
    client: Client,
    newest: Mutex<Option<Arc<Link>>>,
}

/// One stream.
struct Link {
    leader: NodeId,
    begun: Instant,
    state: Mutex<State>,
    has_unsent: Notify,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Opening,
    Open,
    Closed,
}

#[derive(Default)]
struct State {
    phase: Phase,
    next_id: u64,
    /// The connection has taken the requests with lower numbers.
    sent_below: u64,
    unsent: Vec<u8>,
    waiting: HashMap<u64, oneshot::Sender<Result<Response>>>,
}

/// A request on a stream. Dropping it cancels the request.
pub(in crate::peer) struct Pending {
    link: Arc<Link>,
    id: u64,
    response: oneshot::Receiver<Result<Response>>,
}

impl ForwardStreams {
    pub(in crate::peer) fn new(connector: Arc<Connector>, client: Client) -> Self {
        ForwardStreams { connector, client, newest: Mutex::default() }
    }

    /// Queues a request for the leader. `None` means that no stream took it: the caller sends it singly.
    pub(in crate::peer) fn send(
        &self,
        leader: &MemberInfo,
        request: &Forwarded,
    ) -> Option<Pending> {
        if request.body.len() > BODY_BYTES_MAX {
            return None;
        }
        let (link, request) = (self.link(leader), Request::pack(request));
        let mut state = link.state.lock();
        let is_full = state.waiting.len() >= WAITING_MAX || state.unsent.len() >= UNSENT_BYTES_MAX;
        if state.phase != Phase::Open || is_full {
            return None;
        }
        let (id, (respond, response)) = (state.next_id, oneshot::channel());
        link.queue(&mut state, &Upstream::Request(id, request))?;
        state.next_id += 1;
        state.waiting.insert(id, respond);
        drop(state);
        Some(Pending { link, id, response })
    }

    /// Returns the current stream to a leader. One that failed is replaced only after its lifetime.
    fn link(&self, leader: &MemberInfo) -> Arc<Link> {
        let mut newest = self.newest.lock();
        if let Some(link) = newest.as_ref().filter(|own| own.leader == leader.id && !own.is_old()) {
            return Arc::clone(link);
        }
        let (state, has_unsent) = Default::default();
        let link = Arc::new(Link { leader: leader.id, begun: Instant::now(), state, has_unsent });
        let (connector, client) = (Arc::clone(&self.connector), self.client.clone());
        let (running, instance) = (Arc::clone(&link), leader.peer.instance.clone());
        tokio::spawn(async move {
            let exchange = running.exchange(&connector, &client, &instance);
            let ended = timeout(LIFETIME + FORWARD_TIMEOUT, exchange).await;
            if let Err(error) = ended.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                tracing::debug!(leader = running.leader, %error, "a forward stream failed");
            }
            running.close();
        });
        Arc::clone(newest.insert(link))
    }
}

impl Link {
    fn is_old(&self) -> bool {
        self.begun.elapsed() >= LIFETIME
    }

    fn queue(&self, state: &mut State, message: &Upstream) -> Option<()> {
        let frame = encode_with_length(message).ok()?;
        if state.unsent.is_empty() {
            self.has_unsent.notify_one();
        }
        state.unsent.extend_from_slice(&frame);
        Some(())
    }

    /// Opens the stream, and passes responses on until it ends or fails.
    async fn exchange(
        self: &Arc<Self>,
        connector: &Connector,
        client: &Client,
        instance: &str,
    ) -> std::result::Result<(), BoxError> {
        let request = connector.post(client, self.leader, instance, FORWARD_STREAM).await?;
        let batches = stream::unfold(Arc::clone(self), |link| async move {
            Some((Ok::<_, Infallible>(link.next_batch().await?), link))
        });
        let response = request.body(Body::wrap_stream(batches)).send().await?;
        if !response.status().is_success() {
            return Err(format!("status {}", response.status()).into());
        }
        self.open();
        let mut responses =
            Frames::<_, Downstream>::new("forwarded response", response.bytes_stream());
        while let Some(frame) = responses.next().await {
            let (id, response) = frame?;
            let respond = self.state.lock().waiting.remove(&id);
            if let Some(respond) = respond {
                let _ = respond.send(response.ok_or_else(outcome_unknown));
            }
        }
        Ok(())
    }

    fn open(&self) {
        let mut state = self.state.lock();
        if state.phase == Phase::Opening {
            state.phase = Phase::Open;
        }
    }

    /// Waits for frames to send; `None` ends the stream.
    async fn next_batch(&self) -> Option<Bytes> {
        loop {
            let _ = timeout(LIFETIME, self.has_unsent.notified()).await;
            // Other requests that are ready join the batch meanwhile.
            tokio::task::yield_now().await;
            let mut state = self.state.lock();
            if !state.unsent.is_empty() {
                state.sent_below = state.next_id;
                return Some(std::mem::take(&mut state.unsent).into());
            }
            if state.phase == Phase::Closed || (self.is_old() && state.waiting.is_empty()) {
                state.phase = Phase::Closed;
                return None;
            }
        }
    }

    fn close(&self) {
        let closed = State { phase: Phase::Closed, ..State::default() };
        let State { sent_below, waiting, .. } = std::mem::replace(&mut *self.state.lock(), closed);
        self.has_unsent.notify_one();
        for (id, respond) in waiting {
            let _ = respond.send(Err(match id < sent_below {
                true => outcome_unknown(),
                false => Error::NoLeader("the leader is not reachable".to_owned()),
            }));
        }
    }
}

impl Pending {
    /// Waits for the response. [`Error::NoLeader`] means that the request was never sent.
    pub(in crate::peer) async fn response(mut self) -> Result<http::Response<Bytes>> {
        let response = (&mut self.response).await.map_err(|_| outcome_unknown())??;
        response.unpack().ok_or_else(outcome_unknown)
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if self.response.is_terminated() {
            return;
        }
        let mut state = self.link.state.lock();
        if state.waiting.remove(&self.id).is_some() {
            self.link.queue(&mut state, &Upstream::Cancel(self.id));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_request_that_was_never_sent_may_be_retried() {
        let (state, has_unsent) = Default::default();
        let link = Link { leader: 1, begun: Instant::now(), state, has_unsent };
        let queue = || {
            let (mut state, (respond, response)) = (link.state.lock(), oneshot::channel());
            let id = state.next_id;
            link.queue(&mut state, &Upstream::Cancel(id)).unwrap();
            state.next_id += 1;
            state.waiting.insert(id, respond);
            response
        };
        let sent = queue();
        link.next_batch().await.unwrap();
        let unsent = queue();
        link.close();
        assert!(matches!(sent.await, Ok(Err(Error::Unknown(_)))));
        assert!(matches!(unsent.await, Ok(Err(Error::NoLeader(_)))));
        assert_eq!(link.next_batch().await, None);
    }
}
