//! The answers to many calls of one caller, in the order of the calls.
//!
//! Each call has a slot in the queue before it runs. Its answer waits there until all answers before it have been taken.
//!
//! A *refusal* says that this node does not lead. The caller then sends that call and all behind it to another node. So no
//! call behind a refusal begins, and the refusal is taken only when it is certain that none of them has run. One may have:
//! a call that only read is confirmed while later ones are committed.
//!
//! A queue that holds too many bytes refuses its next call in the same way ([`ResponseQueue::was_full`]). Its caller
//! submits that call and the later ones again once it has room, so the size of responses is bounded without knowing it in
//! advance.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use kvdb_engine::eval::CallResult;
use kvdb_rows::error::{Error, Failure};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// No call begins while its queue holds more bytes of responses than this.
const BYTES_MAX: usize = 4 << 20;

/// The answers that one caller waits for. Once it is dropped, its calls that have not begun never run.
#[derive(Debug, Default)]
pub struct ResponseQueue(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    slots: Mutex<Slots>,
    /// Notified when the first answer may be ready.
    is_ready: Notify,
    /// The number of the first slot whose call may not begin any more.
    closed_from: AtomicU64,
    /// Bytes of the responses of calls that have run, until the caller releases them.
    bytes: AtomicUsize,
    was_full: AtomicBool,
}

impl Default for Shared {
    fn default() -> Self {
        let closed_from = AtomicU64::new(u64::MAX);
        Shared {
            slots: Mutex::default(),
            is_ready: Notify::new(),
            closed_from,
            bytes: AtomicUsize::new(0),
            was_full: AtomicBool::new(false),
        }
    }
}

/// Returns true if the answer says that this call and all behind it must go to another node.
pub fn is_rejection(result: &CallResult) -> bool {
    result.as_ref().is_err_and(|failure| {
        matches!(failure.error, Error::NotLeader { .. } | Error::NoLeader(_) | Error::AskAnother(_))
    })
}

#[derive(Debug, Default)]
struct Slots {
    /// The number of the first slot.
    first: u64,
    /// The answers from there on; `None` while a call has none.
    responses: VecDeque<Option<CallResult>>,
}

impl Slots {
    /// Prepares a refusal at the front to be taken. Returns false while a call behind it has no answer.
    fn settle_rejection(&mut self) -> bool {
        if self.responses.iter().any(Option::is_none) {
            return false;
        }
        let may_have_run = |result: &CallResult| {
            !is_rejection(result)
                && !matches!(
                    result,
                    Err(Failure {
                        error: Error::Invalid(_)
                            | Error::IndexRejected { .. }
                            | Error::TriggerRejected { .. }
                            | Error::InvalidQuery(_),
                        ..
                    })
                )
        };
        let last = self.responses.iter().rposition(|result| result.iter().any(may_have_run));
        let overtaken = self.responses.iter_mut().take(last.unwrap_or(0)).flatten();
        for result in overtaken.filter(|result| is_rejection(result)) {
            let text = "the leader changed during this call, which wrote nothing: send it again";
            *result = Err(Error::Overloaded(text.to_owned()).into());
        }
        true
    }
}

impl ResponseQueue {
    /// Adds a slot for the next call.
    pub(super) fn add(&self) -> Slot {
        let mut slots = self.0.slots.lock();
        slots.responses.push_back(None);
        let number = slots.first + slots.responses.len() as u64 - 1;
        Slot { queue: Arc::clone(&self.0), number, is_answered: false }
    }

    /// Answers the next call at once: it does not run.
    pub fn push(&self, result: CallResult) {
        self.add().respond(result);
    }

    /// Takes the answers at the front that are ready. A refusal is the last one.
    pub fn take_ready(&self, taken: &mut Vec<CallResult>) {
        let mut slots = self.0.slots.lock();
        while let Some(Some(result)) = slots.responses.front() {
            if is_rejection(result) && !slots.settle_rejection() {
                return;
            }
            taken.extend(slots.responses.pop_front().flatten());
            slots.first += 1;
            if taken.last().is_some_and(is_rejection) {
                return;
            }
        }
    }

    /// Stops counting a response that was taken.
    pub fn release(&self, result: &CallResult) {
        self.0.bytes.fetch_sub(size(result), Ordering::Relaxed);
    }

    /// Returns true if a call was refused for the size of the responses before it.
    pub fn was_full(&self) -> bool {
        self.0.was_full.load(Ordering::Relaxed)
    }

    /// Waits until an answer may be ready.
    pub async fn ready(&self) {
        self.0.is_ready.notified().await;
    }

    /// Returns true once this node has refused a call because it does not lead. No later one runs here: the order would
    /// be lost.
    pub fn is_closed(&self) -> bool {
        self.0.closed_from.load(Ordering::Relaxed) < u64::MAX
    }
}

fn size(result: &CallResult) -> usize {
    result.as_ref().map_or(0, |response| response.body.len())
}

impl Drop for ResponseQueue {
    fn drop(&mut self) {
        self.0.closed_from.store(0, Ordering::Relaxed);
    }
}

/// The slot of one call's answer.
#[derive(Debug)]
pub(super) struct Slot {
    queue: Arc<Shared>,
    number: u64,
    is_answered: bool,
}

impl Slot {
    /// A number that the calls of one caller share, and that is never 0.
    pub(super) fn batch(&self) -> usize {
        Arc::as_ptr(&self.queue).addr()
    }

    /// Returns true if the call may not begin: its caller has gone, or an earlier call was refused.
    pub(super) fn is_closed(&self) -> bool {
        self.number >= self.queue.closed_from.load(Ordering::Relaxed)
    }

    /// Returns true if the call may begin now. Otherwise it must be refused.
    pub(super) fn may_begin(&self) -> bool {
        if self.is_closed() {
            return false;
        }
        let is_full = self.queue.bytes.load(Ordering::Relaxed) > BYTES_MAX;
        if is_full {
            self.queue.was_full.store(true, Ordering::Relaxed);
        }
        !is_full
    }

    /// Counts the response of a run, which waits for its commit. A repeated run counts again.
    pub(super) fn count(&self, result: &CallResult) {
        self.queue.bytes.fetch_add(size(result), Ordering::Relaxed);
    }

    pub(super) fn respond(mut self, result: CallResult) {
        self.put(result);
    }

    fn put(&mut self, result: CallResult) {
        self.is_answered = true;
        if is_rejection(&result) {
            self.queue.closed_from.fetch_min(self.number, Ordering::Relaxed);
        }
        let mut slots = self.queue.slots.lock();
        let index = usize::try_from(self.number - slots.first).unwrap_or(usize::MAX);
        if let Some(slot) = slots.responses.get_mut(index) {
            *slot = Some(result);
        }
        drop(slots);
        if index == 0 || self.is_closed() {
            self.queue.is_ready.notify_one();
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if !self.is_answered {
            self.put(Err(Error::Unknown("the call was dropped".to_owned()).into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use kvdb_engine::values::response::Response;

    use super::*;

    fn taken(queue: &ResponseQueue) -> Vec<String> {
        let mut taken = Vec::new();
        queue.take_ready(&mut taken);
        let shown = |result: CallResult| match result {
            Ok(response) => String::from_utf8(response.body.to_vec()).unwrap(),
            Err(failure) => failure.error.to_string(),
        };
        taken.into_iter().map(shown).collect()
    }

    #[tokio::test]
    async fn answers_are_taken_in_the_order_of_the_calls() {
        let queue = ResponseQueue::default();
        let [first, second, third] = [queue.add(), queue.add(), queue.add()];
        second.respond(Ok(Response::text("2")));
        assert!(taken(&queue).is_empty());
        first.respond(Ok(Response::text("1")));
        queue.ready().await;
        assert_eq!(taken(&queue), ["1", "2"]);
        queue.push(Ok(Response::text("4")));
        assert!(taken(&queue).is_empty());
        drop(third);
        queue.ready().await;
        let taken = taken(&queue);
        assert!(taken[0].contains("the call was dropped") && taken[1] == "4", "{taken:?}");
    }

    #[test]
    fn no_call_begins_after_a_refusal_or_without_its_caller() {
        let queue = ResponseQueue::default();
        let [first, second] = [queue.add(), queue.add()];
        assert!(!second.is_closed());
        first.respond(Err(Error::NotLeader { leader: None }.into()));
        assert!(second.is_closed() && queue.is_closed());

        let gone = ResponseQueue::default();
        let slot = gone.add();
        drop(gone);
        assert!(slot.is_closed());
    }

    fn rejection() -> CallResult {
        Err(Error::NotLeader { leader: None }.into())
    }

    /// The caller would send the write again.
    #[test]
    fn a_call_is_not_refused_if_one_behind_it_has_run() {
        for outcome in [Ok(Response::text("")), Err(Error::Unknown(String::new()).into())] {
            let (queue, mut taken) = (ResponseQueue::default(), Vec::new());
            let (read, write) = (queue.add(), queue.add());
            read.respond(rejection());
            queue.push(rejection());
            queue.push(rejection());
            queue.take_ready(&mut taken);
            assert!(taken.is_empty(), "the outcome of the write is not known");
            write.respond(outcome.clone());
            queue.take_ready(&mut taken);
            assert!(matches!(taken[0], Err(Failure { error: Error::Overloaded(_), .. })));
            assert_eq!(taken[1..], [outcome, rejection()]);
        }
    }

    #[test]
    fn calls_before_a_refusal_still_run() {
        let queue = ResponseQueue::default();
        let before = queue.add();
        queue.push(Err(Error::NoLeader("this node stops".to_owned()).into()));
        assert!(!before.is_closed() && queue.add().is_closed());
    }
}
