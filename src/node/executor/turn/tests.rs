//! Parts of a turn, on the executor of a real node. Each test has a queue of its own, which no thread of the pool knows.

use kvdb_engine::eval::BucketRequest;
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::policy::{Credential, PolicyPatch};
use kvdb_engine::script::ScriptCall;
use kvdb_rows::kv::{BucketId, BucketName, ScriptName};
use tempfile::TempDir;
use tokio::sync::oneshot::{self, Receiver};
use tokio::time::timeout;

use super::*;
use crate::member::Node;

const SOON: Duration = Duration::from_secs(10);
const NEVER: Duration = Duration::from_secs(3600);

pub(super) async fn start() -> (Node, Arc<Executor>, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let node = crate::member::tests::start(&dir, 1).await.remove(0);
    let executor = Arc::clone(node.database().executor());
    (node, executor, dir)
}

fn name() -> BucketName {
    BucketName::parse("b").unwrap()
}

/// Queues the creation of the bucket, and schedules nothing.
fn queue_creation(queue: &BucketQueue) -> Receiver<CallResult> {
    let policy = PolicyPatch { secret_key: Some("s".to_owned()), ..PolicyPatch::default() };
    let (queued, response) = QueuedRequest::of(BucketRequest::CreateBucket(name(), policy.into()));
    queue.enqueue(queued).unwrap();
    response
}

fn call(script: &str) -> (QueuedRequest, Receiver<CallResult>) {
    let call =
        ScriptCall::new(ScriptName::parse(script).unwrap(), Default::default(), Default::default());
    QueuedRequest::of(BucketRequest::Run(call, Credential::NONE))
}

/// A turn that runs one request at a time, and sends its proposals only when it is told to.
struct ManualTurn {
    executor: Arc<Executor>,
    queue: Arc<BucketQueue>,
    proposals: Arc<TurnProposals>,
    snapshot: Option<TurnSnapshot>,
}

impl ManualTurn {
    fn new(executor: Arc<Executor>, bucket: BucketId) -> Self {
        let proposals = Arc::new(TurnProposals::new(&executor));
        ManualTurn {
            executor,
            queue: Arc::new(BucketQueue::new(bucket)),
            proposals,
            snapshot: None,
        }
    }

    fn run_next(&mut self) {
        let ManualTurn { executor, queue, proposals, snapshot } = self;
        let term = executor.ready.borrow().unwrap();
        let Taken::Request(queued, overlay) =
            queue.take(term, Instant::now(), &executor.shedding, |_| true)
        else {
            panic!("no request")
        };
        let lane = Rc::new(Cell::new(Lane::Fast));
        Turn { executor, queue, vm: &mut None, lane, proposals }
            .run_request(term, queued, overlay, snapshot);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_turn_of_the_directory_sees_a_deletion_that_was_applied_during_it() {
    let (node, executor, _dir) = start().await;
    let mut turn = ManualTurn::new(executor, DIRECTORY);
    for _ in 0..2 {
        let response = queue_creation(&turn.queue);
        turn.run_next();
        turn.proposals.send();
        timeout(SOON, response).await.unwrap().unwrap().unwrap();
        let delete = BucketRequest::Operation(Operation::DeleteBucket, Credential::new("s"), None);
        node.database().execute(&name(), delete, None).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_that_a_proposed_write_has_caused_waits_for_its_commit() {
    let (_node, executor, _dir) = start().await;
    let mut turn = ManualTurn::new(executor, DIRECTORY);
    let [_first, mut second] = [(); 2].map(|()| queue_creation(&turn.queue));
    (0..2).for_each(|_| turn.run_next());
    assert!(second.try_recv().is_err());
    turn.proposals.send();
    assert!(matches!(
        timeout(SOON, second).await.unwrap().unwrap().unwrap_err().error,
        Error::Conflict(_)
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_stops_at_a_miss_only_until_it_has_been_prefetched() {
    use crate::member::tests::set;

    let (node, executor, _dir) = start().await;
    node.database().create_bucket(name(), PolicyPatch::default(), None).await.unwrap();
    // Each value has a block of its own.
    let write = |number| set(&format!("k{number}"), &"x".repeat(9000));
    for number in 0..9 {
        node.database().execute(&name(), write(number), None).await.unwrap();
    }
    executor.state.make_cold().unwrap();
    let mut turn = ManualTurn::new(executor, node.database().bucket_id(&name()).await.unwrap());
    for (number, may_prefetch) in [(3, false), (6, true)] {
        let (queued, response) = QueuedRequest::of(write(number));
        turn.queue.enqueue(QueuedRequest { may_prefetch, ..queued }).unwrap();
        turn.run_next();
        turn.proposals.send();
        // Nothing runs the second request again, because this turn keeps the queue.
        let time = if may_prefetch { Duration::from_millis(200) } else { SOON };
        assert_eq!(timeout(time, response).await.is_err(), may_prefetch);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_that_asks_for_a_turn_gets_it_after_its_pause() {
    let (_node, executor, _dir) = start().await;
    for pause in [false, true] {
        let queue = Arc::new(BucketQueue::new(DIRECTORY));
        let (response, begun) = (queue_creation(&queue), Instant::now());
        executor.take_next_step(queue, &NextStep { schedule: true, pause, remove: false });
        assert_eq!(
            timeout(SOON, response).await.unwrap().unwrap().is_ok(),
            !pause,
            "the name is taken by then"
        );
        assert!(!pause || begun.elapsed() >= REFUSED_PAUSE);
    }
}

/// Holds a proposal, as a turn does after a write.
fn hold(proposals: &TurnProposals) -> Receiver<ProposalOutcome> {
    let (sender, outcome) = oneshot::channel();
    let payload = encoding::encode(&Command::nothing()).unwrap().into();
    proposals.push(Proposal { payload, done: Box::new(|outcome| _ = sender.send(outcome)) });
    outcome
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_that_never_ends_holds_back_the_writes_of_its_own_bucket_only_and_only_for_its_patience()
 {
    let (_node, executor, _dir) = start().await;
    let proposals = Arc::new(TurnProposals::new(&executor));
    // Each round needs a new timer.
    for patience in [Duration::ZERO, Duration::from_millis(30)] {
        let (outcome, begun) = (hold(&proposals), Instant::now());
        proposals.begin_run(patience);
        timeout(SOON, outcome).await.unwrap().unwrap();
        assert!(begun.elapsed() >= patience);
    }
    // A neighbour's turn has not ended until its writes are sent, and neither has one that wrote nothing.
    for has_written in [true, false] {
        let (neighbour, outcome) =
            (Arc::new(BucketQueue::new(BucketId(99))), has_written.then(|| hold(&proposals)));
        let response = queue_creation(&neighbour);
        assert!(!proposals.has_earlier_turns());
        proposals.end_later(neighbour);
        assert!(proposals.has_earlier_turns());
        proposals.begin_run(NEVER);
        assert!(
            timeout(SOON, response).await.unwrap().is_ok(),
            "the neighbour has had its next turn"
        );
        if let Some(outcome) = outcome {
            timeout(SOON, outcome).await.unwrap().unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_script_belongs_to_the_slow_lane_until_it_has_been_quick_there() {
    let (_node, executor, _dir) = start().await;
    let (queue, proposals) =
        (Arc::new(BucketQueue::new(BucketId(99))), Arc::new(TurnProposals::new(&executor)));
    executor.slow_scripts.note(queue.bucket, "long", NEVER);
    let call = |script| call(script).0;
    for (lane, expected) in [(Lane::Fast, [false, true]), (Lane::Slow, [true, false])] {
        let own_lane = Rc::new(Cell::new(lane));
        let turn = Turn {
            executor: &executor,
            queue: &queue,
            vm: &mut None,
            lane: own_lane,
            proposals: &proposals,
        };
        assert_eq!(["long", "short"].map(|script| turn.is_for_this_lane(&call(script))), expected);
        // A quick run makes a script lose its mark, if it has left the fast lane.
        executor.slow_scripts.note(queue.bucket, "marked", 2 * executor.settings.slow_after);
        let stopwatch = Stopwatch::start(&proposals, &turn.lane, Duration::ZERO);
        (0..9).for_each(|_| turn.note_time(&call("marked"), &stopwatch));
        assert_eq!(executor.slow_scripts.contains(queue.bucket, "marked"), lane == Lane::Fast);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_of_the_other_lane_is_passed_on_or_rejected_but_never_left_behind() {
    let (_node, real, _dir) = start().await;
    // The lane, the script, and true if the slow lane is full; then the end of the turn, and true if the call is rejected.
    for (lane, script, is_full, ended, is_rejected) in [
        (Lane::Fast, "long", false, Ended::HandedOver, false),
        (Lane::Fast, "long", true, Ended::Here, true),
        (Lane::Slow, "short", false, Ended::Here, false),
        (Lane::Slow, "short", true, Ended::Here, false),
    ] {
        let (executor, _) =
            model::without_threads(&real, Arc::clone(&real.state), real.ready.clone());
        let (queue, (queued, mut response)) =
            (Arc::new(BucketQueue::new(BucketId(99))), call(script));
        executor.slow_scripts.note(queue.bucket, "long", NEVER);
        while is_full && executor.pool.hand_over(Arc::new(BucketQueue::new(BucketId(1)))).is_ok() {}
        queue.enqueue(queued).unwrap();
        let (lane, proposals) =
            (Rc::new(Cell::new(lane)), &Arc::new(TurnProposals::new(&executor)));
        assert_eq!(
            Turn { executor: &executor, queue: &queue, vm: &mut None, lane, proposals }.run(),
            ended
        );
        let error = response.try_recv().ok().map(|result| result.unwrap_err().error);
        assert_eq!(
            error.map(|error| matches!(error, Error::Overloaded(_))),
            is_rejected.then_some(true)
        );
        assert!(ended == Ended::HandedOver || queue.end_turn().schedule != is_rejected);
    }
}
