//! Lets many callers share one question and its answer.
//!
//! All callers that arrive while a question is under way share the next one. So a busy leader asks its
//! majority once for all reads that arrived meanwhile, and a busy follower asks its leader once. etcd does
//! the same in its loop of linearizable reads. After a question that callers have shared, the requests that have
//! arrived get their turn first, so that they share the next one too. A caller that is alone does not wait.
//!
//! Across regions, waiting for the previous answer would add up to a round trip. Questions then overlap, at a fixed spacing.
//!
//! A caller never gets the answer to a question that was asked before it arrived: for a read index, such an
//! answer could miss a write that the caller knows of.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use kvdb_rows::error::{Error, Result};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// If the current question is older than this, the next caller asks again for all that wait: the node that
/// was asked may be dead.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(100);

/// Callers that share the answers to one question. Cheap to clone.
#[derive(Clone)]
pub struct SharedQuery<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    /// The time of the last question, while one is under way.
    asked: Option<Instant>,
    /// The time after which the next question starts, even without an answer to the last.
    spacing: Option<Duration>,
    /// The callers that wait for the next question.
    waiting: Vec<oneshot::Sender<Result<T>>>,
}

impl<T> Default for SharedQuery<T> {
    fn default() -> Self {
        SharedQuery(Arc::new(Mutex::new(State { asked: None, spacing: None, waiting: Vec::new() })))
    }
}

impl<T: Clone + Send + 'static> SharedQuery<T> {
    /// Returns the answer to a question that is asked after this call. All callers must pass the same
    /// question, because any of them may be the one that asks; only that one clones the context. The others still
    /// get their answer if a caller stops waiting.
    pub async fn request<C, F, A>(&self, context: &C, question: F) -> Result<T>
    where
        C: Clone + Send + 'static,
        F: Fn(C) -> A + Send + 'static,
        A: Future<Output = Result<T>> + Send + 'static,
    {
        let (sender, answer) = oneshot::channel();
        if self.join(sender) {
            let context = context.clone();
            tokio::spawn(self.clone().run(move || question(context.clone())));
        }
        answer
            .await
            .unwrap_or_else(|_| Err(Error::NoLeader("the node is shutting down".to_owned())))
    }

    /// Lets questions overlap, or with `None` makes each wait for the previous one.
    pub fn set_spacing(&self, spacing: Option<Duration>) {
        self.state().spacing = spacing;
    }

    pub(super) fn overlaps(&self) -> bool {
        self.state().spacing.is_some()
    }

    /// Adds a caller to the next question. Returns true if this caller must start to ask.
    fn join(&self, sender: oneshot::Sender<Result<T>>) -> bool {
        let mut state = self.state();
        state.waiting.push(sender);
        let must_ask = state.asked.is_none_or(|asked| asked.elapsed() > ANSWER_TIMEOUT);
        if must_ask {
            state.asked = Some(Instant::now());
        }
        must_ask
    }

    /// Asks for the waiting callers, until none waits.
    async fn run<F, A>(self, question: F)
    where
        F: Fn() -> A,
        A: Future<Output = Result<T>> + Send + 'static,
    {
        while let Some(callers) = self.next_callers() {
            let (asked, is_shared, spacing) = (question(), callers.len() > 1, self.state().spacing);
            // An error means that the caller has stopped waiting.
            let answered = asked.map(|answer| {
                callers.into_iter().for_each(|caller| _ = caller.send(answer.clone()))
            });
            match spacing {
                Some(spacing) => _ = tokio::time::timeout(spacing, tokio::spawn(answered)).await,
                None => answered.await,
            }
            if is_shared {
                // Comes back once all tasks that are ready have run.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Takes the callers that wait. If there are none, the next caller must start to ask.
    fn next_callers(&self) -> Option<Vec<oneshot::Sender<Result<T>>>> {
        let mut state = self.state();
        state.waiting.retain(|caller| !caller.is_closed());
        if state.waiting.is_empty() {
            // Even if an older question still hangs: the next caller must not wait for it.
            state.asked = None;
            return None;
        }
        state.asked = Some(Instant::now());
        Some(std::mem::take(&mut state.waiting))
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;
    use futures::future::{BoxFuture, join_all};
    use tokio::sync::Semaphore;
    use tokio::task::yield_now;

    use super::*;

    /// Answers each question with its number, once there is a permit for it.
    struct Answerer {
        asked: AtomicUsize,
        permits: Semaphore,
    }

    impl Answerer {
        fn new() -> Arc<Self> {
            Arc::new(Answerer { asked: AtomicUsize::new(0), permits: Semaphore::new(0) })
        }

        fn question(
            self: &Arc<Self>,
        ) -> impl Fn(()) -> BoxFuture<'static, Result<usize>> + Send + 'static {
            let answerer = Arc::clone(self);
            move |()| {
                let answerer = Arc::clone(&answerer);
                Box::pin(async move {
                    let number = answerer.asked.fetch_add(1, Ordering::Relaxed) + 1;
                    answerer.permits.acquire().await.unwrap().forget();
                    Ok(number)
                })
            }
        }

        fn requested(&self) -> usize {
            self.asked.load(Ordering::Relaxed)
        }
    }

    /// Starts callers, and returns once they wait.
    async fn callers(
        query: &SharedQuery<usize>,
        answerer: &Arc<Answerer>,
        count: usize,
    ) -> Vec<tokio::task::JoinHandle<Result<usize>>> {
        let one = || {
            let (query, question) = (query.clone(), answerer.question());
            tokio::spawn(async move { query.request(&(), question).await })
        };
        let callers = (0..count).map(|_| one()).collect();
        for _ in 0..100 {
            yield_now().await;
        }
        callers
    }

    async fn responses(callers: Vec<tokio::task::JoinHandle<Result<usize>>>) -> Vec<usize> {
        join_all(callers).await.into_iter().map(|answer| answer.unwrap().unwrap()).collect()
    }

    #[tokio::test]
    async fn callers_that_arrive_meanwhile_share_the_next_question() {
        let (query, answerer) = (SharedQuery::default(), Answerer::new());
        let under_way = callers(&query, &answerer, 1).await;
        let late = callers(&query, &answerer, 50).await;
        assert_eq!(answerer.requested(), 1, "the first question is not for later callers");
        answerer.permits.add_permits(1);
        assert_eq!(responses(under_way).await, [1]);
        answerer.permits.add_permits(1);
        assert_eq!(responses(late).await, [2; 50]);
        answerer.permits.add_permits(1);
        assert_eq!(query.request(&(), answerer.question()).await, Ok(3), "a new question");
    }

    #[tokio::test]
    async fn callers_that_stop_waiting_do_not_affect_the_others() {
        let (query, answerer) = (SharedQuery::default(), Answerer::new());
        let first = callers(&query, &answerer, 1).await;
        let stays = callers(&query, &answerer, 1).await;
        // The caller that started to ask and one that waits both stop.
        first.iter().for_each(tokio::task::JoinHandle::abort);
        let mut gone = Box::pin(query.request(&(), answerer.question()));
        assert!(gone.as_mut().now_or_never().is_none());
        drop(gone);
        answerer.permits.add_permits(2);
        assert_eq!(responses(stays).await, [2]);
        // No question was asked for the callers that had stopped.
        assert_eq!((answerer.requested(), query.state().asked), (2, None));
    }

    #[tokio::test]
    async fn new_callers_ask_again_if_a_question_hangs() {
        let (query, answerer) = (SharedQuery::default(), Answerer::new());
        callers(&query, &answerer, 3).await;
        assert_eq!(answerer.requested(), 1);
        let long_ago = Instant::now().checked_sub(2 * ANSWER_TIMEOUT);
        query.state().asked = long_ago;
        callers(&query, &answerer, 2).await;
        assert_eq!(answerer.requested(), 2, "one question for all that wait");
    }

    #[tokio::test]
    async fn all_callers_get_an_error() {
        let query = SharedQuery::<usize>::default();
        let refused = |()| async { Err(Error::NoLeader("an election".to_owned())) };
        let all = join_all((0..9).map(|_| query.request(&(), refused))).await;
        assert!(all.iter().all(|answer| *answer == Err(Error::NoLeader("an election".to_owned()))));
    }

    #[tokio::test(start_paused = true)]
    async fn an_overlapping_question_starts_soon_after_its_caller_and_never_before() {
        let (query, ms) = (SharedQuery::default(), Duration::from_millis);
        query.set_spacing(Some(ms(6)));
        let question = move |()| async move {
            (Ok(tokio::time::Instant::now()), tokio::time::sleep(ms(100)).await).0
        };
        let call = async |delay| {
            tokio::time::sleep(ms(delay)).await;
            let arrived = tokio::time::Instant::now();
            let asked = query.request(&(), question).await.unwrap();
            assert!(
                asked >= arrived && arrived.elapsed() <= ms(106),
                "{delay}: {:?}",
                arrived.elapsed()
            );
            asked
        };
        let mut asked = futures::future::join_all((0..300).map(call)).await;
        asked.dedup();
        assert!(asked.len() <= 52, "{} questions", asked.len());
    }
}
