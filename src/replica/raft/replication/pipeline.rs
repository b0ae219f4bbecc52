//! A stream of appends to one follower, with many requests in flight.
//!
//! The timeout counts from the previous response and grows with the request's size. So a thin link, where requests queue
//! for a long time, keeps its stream as long as it makes progress.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use kvdb_rows::failpoint;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::mpsc;

use super::rpc_error::{RpcError, interrupted, unreachable};
use crate::peer::Frames;
use crate::raft::types::{TypeConfig, entry_bytes};
use crate::raft::wire;

/// Maximum time for a follower to store entries that it has received.
pub(super) const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest link on which a large request does not time out.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// Maximum requests without a response. Beyond it, new entries collect into larger requests, which a slow follower needs.
const IN_FLIGHT_MAX: usize = 256;
/// With more requests in flight, the next one collects entries for [`SPACING`]. A request for each write would fill the window early
/// in a long round trip: at 200 ms, that adds 60 ms to the 99th percentile of 4,000 writes a second.
const UNSPACED_MAX: usize = IN_FLIGHT_MAX / 4;
const SPACING: Duration = Duration::from_millis(2);

type Request = AppendEntriesRequest<TypeConfig>;

/// The timeouts of the requests in flight, oldest first.
pub(super) struct InFlight(mpsc::Receiver<Duration>);

/// Tracks the requests that are taken from `input`. They end when [`InFlight`] is dropped.
pub(super) fn pipeline(
    input: impl Stream<Item = Request> + Send + Unpin,
) -> (impl Stream<Item = Request> + Send + Unpin, InFlight) {
    let (sent, in_flight) = mpsc::channel(IN_FLIGHT_MAX);
    let requests = stream::unfold((input, sent), |(mut input, sent)| async move {
        if IN_FLIGHT_MAX - sent.capacity() > UNSPACED_MAX {
            tokio::time::sleep(SPACING).await;
        }
        let slot = sent.reserve_owned().await.ok()?;
        let request = input.next().await?;
        let bytes = request.entries.iter().map(entry_bytes).sum::<usize>() as u64;
        let sent = slot.send(APPEND_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN));
        Some((request, (input, sent)))
    });
    (Box::pin(requests.fuse()), InFlight(in_flight))
}

impl InFlight {
    /// Reads the responses, and ends with an error if one is overdue. An idle stream stays open.
    pub(super) fn responses<E: Display>(
        self,
        body: impl Stream<Item = Result<Bytes, E>> + Send + Unpin,
    ) -> impl Stream<Item = Result<AppendResult<TypeConfig>, RpcError>> + Send {
        let frames = Frames::<_, wire::StreamAppendResult>::new("append response", body);
        stream::try_unfold((frames, self.0), |(mut frames, mut timeouts)| async move {
            let frame = tokio::select! {
                biased;
                timeout = timeouts.recv() => {
                    let frame = tokio::time::timeout(timeout.unwrap_or(APPEND_TIMEOUT), frames.next());
                    frame.await.map_err(|_| unreachable("an append is overdue"))?
                }
                // Usually the end of an idle stream. A response gets here only if it overtook the branch above.
                frame = frames.next() => frame.inspect(|_| _ = timeouts.try_recv()),
            };
            let Some(response) = frame.transpose().map_err(interrupted)? else { return Ok(None) };
            failpoint::reach("append-response").await.map_err(interrupted)?;
            Ok(Some((response.into(), (frames, timeouts))))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::frame;
    use crate::raft::testing::append;
    use crate::raft::types::EntryPayload;

    /// Sends three requests of a size at once to a follower that needs so many seconds for each. Returns which responses
    /// are successes, and whether the stream is open an hour later.
    async fn send(bytes: usize, seconds: u64) -> (Vec<bool>, bool) {
        let mut request = append(0, 1);
        request.entries[0].payload = EntryPayload::Normal(vec![0; bytes].into());
        let (mut requests, in_flight) = pipeline(stream::repeat(request));
        assert_eq!(requests.by_ref().take(3).count().await, 3);
        let body = stream::iter(0..3).then(|_| async {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            frame(&wire::StreamAppendResult::Matching(None))
        });
        let responses = in_flight.responses(body.chain(stream::pending()).boxed());
        let mut responses =
            Box::pin(responses.take_until(tokio::time::sleep(Duration::from_secs(3600))));
        let began = tokio::time::Instant::now();
        let results = responses.by_ref().map(|response| response.is_ok()).collect().await;
        (results, began.elapsed().as_secs() >= 3600)
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_times_out_only_without_progress() {
        assert_eq!(send(100, 4).await, (vec![true; 3], true));
        assert_eq!(send(100, 6).await, (vec![false], false));
        assert_eq!(send(8 << 20, 60).await, (vec![true; 3], true));
    }

    #[tokio::test(start_paused = true)]
    async fn only_requests_behind_many_others_are_spaced_so_that_the_window_lasts_a_long_round_trip()
     {
        let (mut requests, _in_flight) = pipeline(stream::repeat(append(0, 1)));
        let began = tokio::time::Instant::now();
        requests.by_ref().take(UNSPACED_MAX).count().await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        requests.by_ref().take(IN_FLIGHT_MAX - UNSPACED_MAX).count().await;
        assert!((300..600).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn requests_in_flight_are_limited_and_end_with_their_reader() {
        let (mut requests, in_flight) = pipeline(stream::repeat(append(0, 1)));
        assert_eq!(requests.by_ref().take(IN_FLIGHT_MAX).count().await, IN_FLIGHT_MAX);
        assert!(tokio::time::timeout(APPEND_TIMEOUT, requests.next()).await.is_err());
        drop(in_flight);
        assert!(requests.next().await.is_none());
    }
}
