//! Matches the answers of a follower to the requests on its stream, where many are under way.
//!
//! **An old answer must not confirm a new read.** A linearizable read is confirmed by answers to requests
//! that were sent after the read arrived. But openraft counts an answer for every request that ends at the
//! log id that the answer names (`InflightAppendQueue::drain_acked`). A request that only brings news of a
//! commit ends at the same log id as the request before it. So the answer to the earlier request, sent long
//! ago by a follower that serves another leader by now, would also count for the later one, and confirm a
//! read that arrived in between. Two rules prevent that:
//!
//! - While such a request is under way, the answer to the one before it is dropped. The next answer says the
//!   same.
//! - While openraft works with an answer, no request is taken from it. So one always comes before the other.
//!
//! **An ended stream takes no more requests.** openraft makes the requests of all streams to a follower from
//! one state, and HTTP/2 may keep the body of a request for a while after nobody reads the answers. Such a
//! body must not take requests that the next stream needs.
//!
//! **No lock is held while openraft's code or a waker runs.** When a runtime shuts down, a waker drops the
//! task that it was to wake, and with it the values of this module, which need the lock.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use parking_lot::Mutex;

use crate::mutant::{self, Mutant};
use crate::raft::types::{LogId, TypeConfig};

/// A stream's requests without an answer, as both ends share them.
struct Pipeline(Mutex<State>);

#[derive(Default)]
struct State {
    unanswered: VecDeque<SentRequest>,
    openraft: Activity,
    /// Wakes the task that sends requests.
    request_waker: Option<Waker>,
    /// True if that task waits until openraft has finished with an answer.
    is_request_blocked: bool,
    /// Wakes the task that has an answer and waits until openraft has made a request.
    answer_waker: Option<Waker>,
    /// True once nobody reads the answers any more.
    has_ended: bool,
}

/// The current activity of openraft on this stream. It never makes a request while it works with an answer.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Activity {
    #[default]
    Idle,
    MakesRequest,
    HasAnswer,
}

struct SentRequest {
    at: Instant,
    /// The last entry that the follower has if it accepts the request.
    last: Option<LogId>,
}

/// Takes requests from openraft for a stream, and notes them.
pub(super) struct Requests<S> {
    /// `None` once the stream has ended: openraft's end may hold state that the next stream needs.
    input: Option<S>,
    pipeline: Arc<Pipeline>,
}

/// Checks the answers of a stream. The stream ends when this is dropped.
pub(super) struct Answers(Arc<Pipeline>);

/// Creates both ends of a stream.
pub(super) fn pipeline<S>(input: S) -> (Requests<S>, Answers) {
    let pipeline = Arc::new(Pipeline(Mutex::default()));
    (Requests { input: Some(input), pipeline: Arc::clone(&pipeline) }, Answers(pipeline))
}

impl Pipeline {
    /// Changes the state, and wakes a task if the change returns its waker, after the lock is released.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> (T, Option<Waker>)) -> T {
        let (value, waker) = change(&mut self.0.lock());
        if let Some(waker) = waker {
            waker.wake();
        }
        value
    }
}

impl State {
    /// Returns true if openraft may make a request now, and `None` if the stream has ended.
    fn begin_request(&mut self, context: &Context<'_>) -> Option<bool> {
        if self.has_ended {
            return None;
        }
        self.request_waker = Some(context.waker().clone());
        self.is_request_blocked = self.openraft == Activity::HasAnswer;
        if !self.is_request_blocked {
            self.openraft = Activity::MakesRequest;
        }
        Some(!self.is_request_blocked)
    }

    fn end_request(&mut self, sent: Option<SentRequest>) -> Option<Waker> {
        self.openraft = Activity::Idle;
        self.unanswered.extend(sent);
        self.answer_waker.take()
    }

    /// Returns true if openraft may have the answer. Waits while openraft makes a request.
    fn begin_answer(
        &mut self,
        answer: &StreamAppendResult<TypeConfig>,
        context: &Context<'_>,
    ) -> Poll<bool> {
        if self.openraft == Activity::MakesRequest {
            self.answer_waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        self.unanswered.pop_front();
        let next = answer.as_ref().ok().zip(self.unanswered.front());
        let counts_once = next.is_none_or(|(matching, next)| *matching < next.last)
            || mutant::is(Mutant::OldResponseConfirms);
        if counts_once {
            self.openraft = Activity::HasAnswer;
        }
        Poll::Ready(counts_once)
    }

    fn end_answer(&mut self) -> Option<Waker> {
        if self.openraft == Activity::HasAnswer {
            self.openraft = Activity::Idle;
        }
        let was_blocked = std::mem::take(&mut self.is_request_blocked);
        if was_blocked { self.request_waker.take() } else { None }
    }
}

impl<S> Stream for Requests<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    type Item = AppendEntriesRequest<TypeConfig>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Requests { input, pipeline } = self.get_mut();
        let may_request = pipeline.change(|state| (state.begin_request(context), None));
        let (Some(may_request), Some(stream)) = (may_request, input.as_mut()) else {
            *input = None;
            return Poll::Ready(None);
        };
        if !may_request {
            return Poll::Pending;
        }
        let polled = stream.poll_next_unpin(context);
        let sent = match &polled {
            Poll::Ready(Some(request)) => {
                let last = request.entries.last().map(|entry| entry.log_id);
                Some(SentRequest { at: Instant::now(), last: last.or(request.prev_log_id) })
            }
            _ => None,
        };
        pipeline.change(|state| ((), state.end_request(sent)));
        polled
    }
}

impl Answers {
    /// Accepts an answer. Returns false if openraft must not get it, because it would also count for a later
    /// request. After true, [`Answers::done`] must follow once openraft has finished with the answer.
    pub(super) async fn accept(&self, answer: &StreamAppendResult<TypeConfig>) -> bool {
        let accept = |context: &mut Context<'_>| {
            self.0.change(|state| (state.begin_answer(answer, context), None))
        };
        futures::future::poll_fn(accept).await
    }

    /// openraft has finished with its last answer.
    pub(super) fn done(&self) {
        self.0.change(|state| ((), state.end_answer()));
    }

    /// Returns the time since the oldest unanswered request was sent.
    pub(super) fn oldest_wait(&self) -> Duration {
        let age = |state: &State| state.unanswered.front().map(|sent| sent.at.elapsed());
        self.0.change(|state| (age(state), None)).unwrap_or_default()
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        self.0.change(|state| {
            state.has_ended = true;
            ((), state.request_waker.take())
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::channel::mpsc::{UnboundedSender, unbounded};
    use openraft::raft::StreamAppendError;

    use super::*;
    use crate::raft::testing::append;
    use crate::raft::types::{self, Vote};

    type Request = AppendEntriesRequest<TypeConfig>;

    fn log_id(index: u64) -> LogId {
        types::log_id(1, index)
    }

    fn matching(index: u64) -> StreamAppendResult<TypeConfig> {
        Ok(Some(log_id(index)))
    }

    /// A stream with openraft's end of the requests.
    struct Ends {
        openraft: UnboundedSender<Request>,
        requests: Requests<futures::channel::mpsc::UnboundedReceiver<Request>>,
        answers: Answers,
    }

    impl Ends {
        fn new() -> Self {
            let (openraft, input) = unbounded();
            let (requests, answers) = pipeline(input);
            Ends { openraft, requests, answers }
        }

        /// openraft has a request with the entries after `prev` up to `last`.
        fn make(&self, prev: u64, last: u64) {
            self.openraft.unbounded_send(append(prev, last)).unwrap();
        }

        /// Returns true if a request is sent now.
        fn sends(&mut self) -> bool {
            self.requests.next().now_or_never().is_some_and(|request| request.is_some())
        }

        fn sent(&mut self, requests: &[(u64, u64)]) {
            for (prev, last) in requests {
                self.make(*prev, *last);
                assert!(self.sends());
            }
        }

        /// Returns true if openraft gets an answer. It finishes with it at once.
        fn is_passed(&self, answer: &StreamAppendResult<TypeConfig>) -> bool {
            let passed = self.answers.accept(answer).now_or_never().unwrap();
            self.answers.done();
            passed
        }
    }

    #[test]
    fn answer_does_not_count_for_a_later_request() {
        let mut ends = Ends::new();
        ends.sent(&[(0, 10), (10, 10), (10, 10), (10, 20), (20, 30)]);
        assert!(!ends.is_passed(&matching(10)), "it would also count for the news of a commit");
        assert!(!ends.is_passed(&matching(10)));
        assert!(ends.is_passed(&matching(10)));
        assert!(ends.is_passed(&matching(20)));
        assert!(ends.is_passed(&matching(30)));
        // A partial success, and refusals.
        ends.sent(&[(30, 40), (40, 40)]);
        assert!(ends.is_passed(&matching(35)));
        assert!(ends.is_passed(&Err(StreamAppendError::Conflict(log_id(40)))));
        ends.sent(&[(40, 50), (50, 50)]);
        let higher = Vote::new_committed(2, 2);
        assert!(ends.is_passed(&Err(StreamAppendError::HigherVote(higher))));
    }

    #[test]
    fn no_request_is_sent_while_openraft_has_an_answer() {
        let mut ends = Ends::new();
        ends.sent(&[(0, 10)]);
        assert_eq!(ends.answers.accept(&matching(10)).now_or_never(), Some(true));
        ends.make(10, 10);
        assert!(!ends.sends(), "it would count as answered");
        ends.answers.done();
        assert!(ends.sends());
        assert!(ends.answers.oldest_wait() > Duration::ZERO);
        assert!(ends.is_passed(&matching(10)));
        assert_eq!(ends.answers.oldest_wait(), Duration::ZERO);
    }

    /// Only once the request is known can the answer be checked against it.
    #[test]
    fn answer_waits_while_openraft_makes_a_request() {
        let mut ends = Ends::new();
        ends.sent(&[(0, 10)]);
        ends.make(10, 10);
        let Ends { requests: Requests { input, pipeline }, answers, .. } = ends;
        let mut input = input.unwrap();
        let answer = matching(10);
        let mut accepted = Box::pin(answers.accept(&answer));
        let slow = futures::stream::poll_fn(|context| {
            assert!((&mut accepted).now_or_never().is_none());
            input.poll_next_unpin(context)
        });
        let mut requests = Requests { input: Some(slow), pipeline };
        assert!(requests.next().now_or_never().is_some());
        drop(requests);
        assert_eq!(accepted.now_or_never(), Some(false));
    }

    #[tokio::test]
    async fn waiting_sender_is_woken() {
        let mut ends = Ends::new();
        ends.sent(&[(0, 10)]);
        assert!(ends.answers.accept(&matching(10)).await);
        ends.make(10, 20);
        let Ends { openraft: _openraft, mut requests, answers } = ends;
        let waiting = tokio::spawn(async move {
            let first = requests.next().await.is_some();
            (first, requests.next().await.is_none())
        });
        tokio::task::yield_now().await;
        answers.done();
        tokio::task::yield_now().await;
        // It is also woken when nobody reads the answers any more.
        drop(answers);
        assert_eq!(waiting.await.unwrap(), (true, true));
    }

    #[test]
    fn ended_stream_releases_openrafts_end() {
        let mut ends = Ends::new();
        ends.sent(&[(0, 10)]);
        assert!(!ends.sends());
        drop(ends.answers);
        assert!(ends.requests.next().now_or_never().unwrap().is_none());
        assert!(ends.openraft.is_closed());
    }
}
