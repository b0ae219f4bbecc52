//! A request on its way through the executor.

use std::time::{Duration, Instant};

use kvdb_engine::eval::{CallResult, Output, Request, StepResult};
use kvdb_engine::operations::idempotency::IdempotencyKey;
use kvdb_rows::error::{Error, Failure, Result};
use tokio::sync::{oneshot, watch};

use super::response_queue::Slot;
use super::suspended::open_sends::Counted;
use super::trace::{Stage, Trace};
use super::waiting::{Class, Waiter};
use super::{Admitted, shedding};

/// The way of an answer to its caller.
pub(super) enum Reply {
    /// The caller made one call.
    Single(oneshot::Sender<CallResult>),
    /// The caller made many, and hears of them in their order.
    InOrder(Slot),
    /// The caller is the leader itself. It gets the result of the last run.
    Step(oneshot::Sender<Result<StepResult>>, StepResult),
    /// The caller has its answer already.
    Given,
}

impl Reply {
    /// Returns true if nobody waits for the answer.
    pub(super) fn is_closed(&self) -> bool {
        match self {
            Reply::Single(caller) => caller.is_closed(),
            Reply::InOrder(slot) => slot.is_closed(),
            Reply::Step(caller, _) => caller.is_closed(),
            Reply::Given => true,
        }
    }

    /// Returns true if the client of a single call has gone without a response.
    pub(super) fn has_left(&self) -> bool {
        matches!(self, Reply::Single(caller) if caller.is_closed())
    }

    /// Waits until the caller of a single call has gone.
    pub(super) async fn closed(&mut self) {
        match self {
            Reply::Single(caller) => caller.closed().await,
            _ => std::future::pending().await,
        }
    }

    /// Returns true if somebody waits for the response, and has room for it.
    pub(super) fn may_begin(&self) -> bool {
        match self {
            Reply::InOrder(slot) => slot.may_begin(),
            _ => !self.is_closed(),
        }
    }

    /// Takes note of a run: keeps the result of a step, or counts a response against the budget of its batch.
    pub(super) fn note_run(&mut self, output: &Output, step: StepResult) {
        match (self, output) {
            (Reply::Step(_, last), _) => *last = step,
            (Reply::InOrder(slot), Output::Wrote(_, result) | Output::Read(result)) => {
                slot.count(result);
            }
            _ => {}
        }
    }

    fn send(self, result: CallResult) {
        // An error means that the caller has gone.
        match self {
            Reply::Single(caller) => drop(caller.send(result)),
            Reply::InOrder(slot) => slot.respond(result),
            Reply::Step(caller, step) => {
                drop(caller.send(result.map(|_| step).map_err(|failure| failure.error)));
            }
            Reply::Given => {}
        }
    }
}

/// A request with its place in the queue, and the way back to its caller.
pub(super) struct QueuedRequest {
    /// It is boxed because it moves many times.
    pub(super) request: Box<Request>,
    /// The number of its last run among those of its bucket.
    pub(super) run: u64,
    /// The second of the executor's time in which it came.
    pub(super) since: u32,
    pub(super) arrived: Instant,
    /// The start of its last run.
    pub(super) begun: Instant,
    /// True until its rows have been loaded once. Until then, its runs stop at a miss.
    pub(super) may_prefetch: bool,
    /// Set from its first `kvdb.fetch` on.
    pub(super) fetching: Option<Box<Fetching>>,
    /// Notes when the request reaches each stage, if its caller asked for that.
    pub(super) trace: Option<Trace>,
    pub(super) reply: Reply,
    pub(super) _admitted: Admitted,
}

/// The state of a call that uses `kvdb.fetch`.
pub(super) struct Fetching {
    pub(super) _counted: Counted,
    /// The time that it has spent between its runs.
    pub(super) waited: Duration,
    /// Other attempts with its idempotency key wait until this is dropped.
    pub(super) claim: Option<watch::Sender<()>>,
}

impl QueuedRequest {
    pub(super) fn new(request: Request, since: u32, reply: Reply, _admitted: Admitted) -> Self {
        let arrived = Instant::now();
        QueuedRequest {
            may_prefetch: request.is_routine(),
            request: Box::new(request),
            run: 0,
            since,
            arrived,
            begun: arrived,
            fetching: None,
            trace: None,
            reply,
            _admitted,
        }
    }

    /// Makes a request, and the channel on which its response comes.
    #[cfg(test)]
    pub(super) fn of(
        kind: kvdb_engine::eval::BucketRequest,
    ) -> (Self, oneshot::Receiver<CallResult>) {
        let (reply, response) = oneshot::channel();
        let request = Request::new(kind, None, 0, Default::default);
        (Self::new(request, 0, Reply::Single(reply), Admitted(Default::default())), response)
    }

    /// Returns true if a password hash was computed for this request, or a response fetched.
    pub(super) fn is_resumed(&self) -> bool {
        self.request.script().is_some_and(|call| !call.resumed.is_empty())
            || self.fetching.is_some()
            || self.request.idempotency_key.as_ref().is_some_and(IdempotencyKey::is_hardened)
    }

    /// Returns true if a request of `kvdb.fetch` may have left. The call must then finish, even without its caller: the
    /// receiver may have spent a one-time code.
    pub(super) fn has_fetched(&self) -> bool {
        self.request.script().is_some_and(|call| !call.resumed.fetched.is_empty())
    }

    pub(super) fn class(&self) -> Class {
        match &self.reply {
            Reply::InOrder(slot) => Class::Line(slot.batch()),
            // The leader's jobs wait like one more batch, so that slow ones delay no lease renewal.
            Reply::Step(..) => Class::Line(0),
            _ if !self.request.is_routine() || self.request.keeps_lease() || self.is_resumed() => {
                Class::Exempt
            }
            _ => Class::Single,
        }
    }

    /// The name under which it is known as slow. The writes without a script share one, for the triggers of their bucket.
    pub(super) fn slow_name(&self) -> Option<&str> {
        self.request
            .script()
            .map(|call| call.name.as_str())
            .or_else(|| self.request.may_only_trigger().then_some(""))
    }

    pub(super) fn is_line(&self) -> bool {
        matches!(self.reply, Reply::InOrder(_))
    }

    /// Returns true if its caller has gone, and it has had no effect.
    pub(super) fn is_abandoned(&self) -> bool {
        self.reply.is_closed() && !self.has_fetched()
    }

    pub(super) fn reach(&self, stage: Stage) {
        self.trace.iter().for_each(|trace| trace.reach(stage));
    }

    pub(super) fn respond(self, mut result: CallResult) {
        self.reach(Stage::Committed);
        // A node passes such a call on to the next leader, which would fetch again without the client's knowledge.
        if self.has_fetched()
            && let Err(Failure {
                error: error @ (Error::NotLeader { .. } | Error::NoLeader(_)),
                ..
            }) = &mut result
        {
            let why = "the leader changed after `kvdb.fetch`; nothing was written, and a retry fetches again";
            *error = Error::Overloaded(why.to_owned());
        }
        self.reply.send(result);
    }

    /// Answers a request that came before a time, although its outcome is not known. If it has not begun, it never runs. A
    /// caller of many calls looks at the time itself.
    pub(super) fn give_up(&mut self, before: u32, why: &str) {
        if self.since < before && !self.is_line() {
            let reply = std::mem::replace(&mut self.reply, Reply::Given);
            reply.send(Err(Error::Unknown(why.to_owned()).into()));
        }
    }

    /// Answers that this node does not lead, and that nothing was proposed: the caller may ask the new leader.
    pub(super) fn reject_not_leader(self) {
        self.respond(Err(Error::NotLeader { leader: None }.into()));
    }
}

impl Waiter for QueuedRequest {
    fn has_left(&self) -> bool {
        self.reply.has_left()
    }

    fn shed(self) {
        self.respond(Err(shedding::rejection().into()));
    }
}

/// An answer that depends on applied state only, and still lacks its read index.
pub(super) struct Unconfirmed {
    pub(super) term: u64,
    pub(super) queued: QueuedRequest,
    pub(super) result: CallResult,
}

impl Unconfirmed {
    /// Sends the answer if the read index succeeded in the term in which the request ran. Only then was this node the
    /// one leader all the time.
    pub(super) fn release(self, confirmed: &Result<u64>) {
        match confirmed {
            Ok(term) if *term == self.term => self.queued.respond(self.result),
            Ok(_) => self.queued.reject_not_leader(),
            Err(error) => self.queued.respond(Err(error.clone().into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use kvdb_engine::eval::{BucketRequest, Maintenance};
    use kvdb_engine::features::coordination::{Action, Call};
    use kvdb_engine::policy::Credential;
    use kvdb_engine::script::ScriptCall;
    use kvdb_engine::script::suspension::password::HashCost;
    use kvdb_engine::values::response::Response;
    use kvdb_rows::kv::{BucketId, ScriptName};

    use super::*;
    use crate::executor::ResponseQueue;
    use crate::executor::suspended::open_sends::OpenSends;

    fn script() -> QueuedRequest {
        let call = ScriptCall::new(
            ScriptName::parse("s").unwrap(),
            Default::default(),
            Default::default(),
        );
        QueuedRequest::of(BucketRequest::Run(call, Credential::NONE)).0
    }

    fn coordinate(action: Action) -> (QueuedRequest, oneshot::Receiver<CallResult>) {
        QueuedRequest::of(BucketRequest::Coordinate(
            Call { action, arguments: Vec::new() },
            Credential::NONE,
        ))
    }

    fn not_leader() -> Error {
        Error::NotLeader { leader: None }
    }

    #[test]
    fn a_read_is_released_only_by_a_read_index_of_the_term_in_which_it_ran() {
        let cut_off = Error::NoLeader("no quorum".to_owned());
        for (confirmed, expected) in
            [(Ok(7), Ok(200)), (Ok(8), Err(not_leader())), (Err(cut_off.clone()), Err(cut_off))]
        {
            let (queued, mut result) = coordinate(Action::Push);
            Unconfirmed { term: 7, queued, result: Ok(Response::text("")) }.release(&confirmed);
            let result = result.try_recv().unwrap();
            assert_eq!(
                result.map(|response| response.status).map_err(|failure| failure.error),
                expected
            );
        }
    }

    #[test]
    fn only_new_routine_calls_may_be_rejected_under_overload() {
        let mut hashed = script();
        hashed.request.idempotency_key = IdempotencyKey::new(b"k", [0; 32], &Credential::NONE).ok();
        hashed.request.compute_hashes(None, HashCost::Lowest).unwrap();
        let _counted = OpenSends::default().begin(BucketId(1)).unwrap();
        let fetching = Some(Box::new(Fetching { _counted, waited: Duration::ZERO, claim: None }));
        let maintenance = QueuedRequest::of(BucketRequest::Maintenance(Maintenance::ResetTime)).0;
        for exempt in [
            hashed,
            QueuedRequest { fetching, ..script() },
            coordinate(Action::Renew).0,
            maintenance,
        ] {
            assert_eq!(exempt.class(), Class::Exempt);
        }
        assert_eq!([script().class(), coordinate(Action::Push).0.class()], [Class::Single; 2]);
        let (batch, step) =
            (ResponseQueue::default(), Reply::Step(oneshot::channel().0, StepResult::Skipped));
        let line = QueuedRequest { reply: Reply::InOrder(batch.add()), ..script() };
        assert!(matches!(line.class(), Class::Line(1..)));
        assert_eq!(QueuedRequest { reply: step, ..script() }.class(), Class::Line(0));
    }

    #[test]
    fn a_caller_that_leaves_is_noticed() {
        let (mut queued, response) = coordinate(Action::Push);
        let signs = |queued: &mut QueuedRequest| {
            let is_closed = queued.reply.closed().now_or_never().is_some();
            [is_closed, Waiter::has_left(queued), queued.is_abandoned(), !queued.reply.may_begin()]
        };
        assert_eq!(signs(&mut queued), [false; 4]);
        drop(response);
        assert_eq!(signs(&mut queued), [true; 4]);
    }

    #[test]
    fn a_step_gets_the_result_of_its_last_run() {
        let (caller, mut result) = oneshot::channel();
        let mut reply = Reply::Step(caller, StepResult::Skipped);
        reply.note_run(&Output::Read(Ok(Response::default())), StepResult::More);
        reply.send(Ok(Response::default()));
        assert_eq!(result.try_recv(), Ok(Ok(StepResult::More)));
    }

    #[test]
    fn no_line_begins_behind_responses_that_fill_the_memory_of_its_batch() {
        let batch = ResponseQueue::default();
        let [mut first, second] = [(); 2].map(|()| Reply::InOrder(batch.add()));
        assert!(second.may_begin());
        first.note_run(&Output::Read(Ok(Response::text("x".repeat(5 << 20)))), StepResult::Skipped);
        assert!(!second.may_begin());
    }

    #[test]
    fn a_line_is_never_given_up_because_its_batch_looks_at_the_time() {
        let batch = ResponseQueue::default();
        let mut line = QueuedRequest { reply: Reply::InOrder(batch.add()), ..script() };
        line.give_up(1, "too long");
        assert!(line.is_line());
    }

    #[test]
    fn a_script_is_known_as_slow_by_its_name() {
        let trigger = QueuedRequest::of(BucketRequest::Maintenance(Maintenance::ResetTime)).0;
        let requests = [script(), trigger, coordinate(Action::Push).0];
        assert_eq!(requests.each_ref().map(QueuedRequest::slow_name), [Some("s"), Some(""), None]);
    }
}
