//! The stream of heartbeats to a follower. It stays open, on a connection of its own.
//!
//! openraft gives each heartbeat as a stream of a single request. A read index is a heartbeat to each
//! follower, so a busy leader sends thousands a second, and an HTTP request for each would cost more than the
//! rest of a read. Also, a follower checks whether its leader is dead when a stream ends
//! (`election::EarlyElection`), and must not do so after each heartbeat.
//!
//! One heartbeat is in flight at a time. After a timeout the stream is dropped, so that a late response cannot
//! be taken for the next heartbeat's.

use std::pin::Pin;

use futures::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::raft::types::TypeConfig;

type Request = AppendEntriesRequest<TypeConfig>;
type HeartbeatResponse = AppendResult<TypeConfig>;

/// An open stream of heartbeats.
pub(super) struct Heartbeats<E> {
    requests: mpsc::Sender<Request>,
    answers: Pin<Box<dyn Stream<Item = Result<HeartbeatResponse, E>> + Send + Sync>>,
}

/// Creates the requests of a stream, with the first heartbeat in it, and the sender for the next ones. To
/// open the stream first and send then would take one more round trip.
pub(super) fn heartbeats(first: Request) -> (ReceiverStream<Request>, mpsc::Sender<Request>) {
    let (sender, requests) = mpsc::channel(1);
    // The new channel has room for one.
    let _ = sender.try_send(first);
    (ReceiverStream::new(requests), sender)
}

impl<E> Heartbeats<E> {
    pub(super) fn new(
        requests: mpsc::Sender<Request>,
        answers: impl Stream<Item = Result<HeartbeatResponse, E>> + Send + Sync + 'static,
    ) -> Self {
        Heartbeats { requests, answers: Box::pin(answers) }
    }

    /// Sends a heartbeat and waits for its answer. Returns `None` if the stream has ended.
    pub(super) async fn send(
        &mut self,
        heartbeat: Request,
    ) -> Option<Result<HeartbeatResponse, E>> {
        self.requests.send(heartbeat).await.ok()?;
        self.response().await
    }

    /// Waits for the answer to the last heartbeat. Returns `None` if the stream has ended.
    pub(super) async fn response(&mut self) -> Option<Result<HeartbeatResponse, E>> {
        self.answers.next().await
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::FutureExt;

    use super::*;
    use crate::raft::testing::append;
    use crate::raft::types::log_id;

    /// A follower that answers each heartbeat with the index that it names.
    fn follower(
        requests: ReceiverStream<Request>,
    ) -> impl Stream<Item = Result<HeartbeatResponse, Infallible>> {
        requests.map(|heartbeat| Ok(Ok(heartbeat.prev_log_id)))
    }

    #[tokio::test]
    async fn one_stream_serves_many_heartbeats() {
        let (requests, sender) = heartbeats(append(1, 1));
        let mut stream = Heartbeats::new(sender, follower(requests));
        assert_eq!(stream.response().await, Some(Ok(Ok(Some(log_id(1, 1))))));
        for index in 2..100 {
            let answer = stream.send(append(index, index)).await;
            assert_eq!(answer, Some(Ok(Ok(Some(log_id(1, index))))));
        }
    }

    #[test]
    fn ended_stream_returns_none() {
        let (requests, sender) = heartbeats(append(1, 1));
        let mut stream = Heartbeats::new(sender, follower(requests).take(1));
        assert!(stream.response().now_or_never().unwrap().is_some());
        assert_eq!(stream.send(append(2, 2)).now_or_never(), Some(None));
    }
}
