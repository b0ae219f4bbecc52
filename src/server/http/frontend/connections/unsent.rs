//! Notices an HTTP/2 connection whose client takes nothing of an answer.
//!
//! In HTTP/2 a client says for each answer how many bytes it takes. If it says nothing, nothing is written, so no
//! write waits for too long, and the answer would stay in memory for as long as the connection lasts. Therefore
//! answers are handed over in small pieces, and a connection is noticed if it keeps one for [`UNSENT_TIME`].
//!
//! Each piece holds the token of the round in which it was handed over. A round is over once nobody else holds its
//! token: that costs less than a list of pieces.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;

/// Maximum time for which a client may take nothing of an answer; it ends with a round.
pub(super) const UNSENT_TIME: Duration = Duration::from_secs(30);
/// Rounds in that time.
const ROUNDS: u32 = 3;
/// Maximum size of a piece: that of an HTTP/2 frame.
const PIECE_BYTES: usize = 16 << 10;

/// The pieces that a connection has not sent yet.
#[derive(Clone, Default)]
pub(super) struct Unsent {
    /// The token of this round.
    round: Arc<Mutex<Arc<()>>>,
}

impl Unsent {
    /// Hands an answer over in pieces that are noticed.
    pub(super) fn watch(&self, response: Response) -> Response {
        let unsent = self.clone();
        response.map(|body| Body::new(WatchedBody { body, rest: Bytes::new(), unsent }))
    }

    /// Waits until a piece has not been sent for this time, or a round longer.
    pub(super) async fn stalled(&self, time: Duration) {
        let mut rounds = VecDeque::new();
        loop {
            tokio::time::sleep(time / ROUNDS).await;
            rounds.push_back(std::mem::take(&mut *self.round.lock()));
            if rounds.len() > ROUNDS as usize
                && rounds.pop_front().is_some_and(|round| Arc::strong_count(&round) > 1)
            {
                return;
            }
        }
    }

    fn chunk(&self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Chunk { bytes, _round: self.round.lock().clone() })
    }
}

struct Chunk {
    bytes: Bytes,
    _round: Arc<()>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

struct WatchedBody {
    body: Body,
    /// Bytes of the last frame that are still to be handed over.
    rest: Bytes,
    unsent: Unsent,
}

impl http_body::Body for WatchedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(bytes) => self.rest = bytes,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }
        let length = self.rest.len().min(PIECE_BYTES);
        let piece = self.rest.split_to(length);
        Poll::Ready(Some(Ok(Frame::data(self.unsent.chunk(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    /// Asked for before the first frame only.
    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    const TIME: Duration = Duration::from_millis(30);

    mod ci {
        use super::*;

        mod alone {
            use super::*;

            #[tokio::test]
            async fn a_piece_that_is_kept_is_noticed() {
                let unsent = Unsent::default();
                let text = vec![b'x'; 2 * PIECE_BYTES + 1];
                let mut body = unsent.watch(Response::new(Body::from(text.clone()))).into_body();
                assert_eq!(http_body::Body::size_hint(&body).exact(), Some(text.len() as u64));
                let stalled = || tokio::time::timeout(10 * TIME, unsent.stalled(TIME));
                let mut sent = Vec::new();
                while let Some(frame) = body.frame().await {
                    let piece = frame.unwrap().into_data().unwrap();
                    sent.extend_from_slice(&piece);
                    assert!(stalled().await.is_ok(), "it is kept");
                    drop(piece);
                    assert!(stalled().await.is_err());
                }
                assert_eq!(sent, text);
            }
        }
    }
}
