//! The order and the outcomes of a bucket's requests.

use kvdb_engine::eval::{BucketRequest, Maintenance};
use tokio::sync::oneshot::Receiver;

use super::*;

const TERM: u64 = 7;

fn queued() -> (QueuedRequest, Receiver<CallResult>) {
    QueuedRequest::of(BucketRequest::Maintenance(Maintenance::Sweep { rows: 1 }))
}

/// Queues a request; returns true if the queue must be scheduled.
fn enqueue(queue: &BucketQueue, queued: QueuedRequest) -> bool {
    match queue.enqueue(queued).unwrap() {
        Enqueued::Waits { schedule } => schedule,
        Enqueued::Removed(_) => panic!("removed"),
    }
}

fn id(seq: u64) -> CommandId {
    CommandId { term: TERM, seq }
}

fn take(queue: &BucketQueue, accepts: impl Fn(&QueuedRequest) -> bool) -> Taken {
    queue.take(TERM, Instant::now(), &Shedding::default(), accepts)
}

/// Takes the next request and puts its command in flight.
fn run(queue: &BucketQueue, seq: u64) {
    let Taken::Request(queued, overlay) = take(queue, |_| true) else { panic!("no request") };
    queue.put_in_flight(queued, Ok(Response::text("")), overlay, id(seq), 1).unwrap();
}

fn settle(queue: &BucketQueue, seq: u64, outcome: ProposalOutcome) -> NextStep {
    queue.settle(id(seq), outcome, |_| panic!("no queued only read"))
}

fn rejected() -> ProposalOutcome {
    ProposalOutcome::Refused(Error::NotLeader { leader: None })
}

/// A queue in the middle of a turn, with this many commands in flight, numbered from 0.
fn in_flight(commands: u64) -> (BucketQueue, Vec<Receiver<CallResult>>) {
    let queue = BucketQueue::new(BucketId(1));
    let (requests, answers): (Vec<_>, Vec<_>) = (0..commands).map(|_| queued()).unzip();
    let scheduled: Vec<_> = requests.into_iter().map(|queued| enqueue(&queue, queued)).collect();
    assert_eq!(scheduled.iter().filter(|scheduled| **scheduled).count(), 1);
    (0..commands).for_each(|seq| run(&queue, seq));
    (queue, answers)
}

const AGAIN: NextStep = NextStep { schedule: true, pause: false, remove: false };
const AGAIN_LATER: NextStep = NextStep { pause: true, ..AGAIN };
const NOTHING: NextStep = NextStep { schedule: false, pause: false, remove: false };

#[test]
fn a_refusal_during_the_turn_leads_to_a_pause() {
    let (queue, _answers) = in_flight(1);
    assert_eq!(settle(&queue, 0, rejected()), NOTHING);
    assert_eq!(queue.end_turn(), AGAIN_LATER);
    run(&queue, 1);
    assert_eq!(queue.end_turn(), NOTHING, "the pause is over");
}

#[test]
fn a_request_without_an_outcome_is_answered_after_some_time_and_does_not_run_later() {
    let (queue, mut answers) = in_flight(1);
    let ((old, mut old_answer), (new, mut new_answer)) = (queued(), queued());
    assert!(!enqueue(&queue, old) && !enqueue(&queue, QueuedRequest { since: 5, ..new }));
    queue.give_up(5, "too long");
    for answer in [&mut answers[0], &mut old_answer] {
        let failure = answer.try_recv().unwrap().unwrap_err();
        assert_eq!(failure.error, Error::Unknown("too long".to_owned()));
    }
    assert!(new_answer.try_recv().is_err());
    settle(&queue, 0, ProposalOutcome::Conflict);
    queue.end_turn();
    assert!(matches!(take(&queue, |queued| queued.since == 5), Taken::Request(..)));
}

#[test]
fn a_refusal_leads_to_a_pause_whatever_the_other_outcomes_are() {
    let (queue, _answers) = in_flight(2);
    assert_eq!(queue.end_turn(), NOTHING);
    assert_eq!(settle(&queue, 0, rejected()), NOTHING);
    assert_eq!(settle(&queue, 1, ProposalOutcome::Conflict), AGAIN_LATER);
}

#[test]
fn the_second_conflict_in_a_row_leads_to_a_pause_and_the_first_does_not() {
    let (queue, _answers) = in_flight(1);
    assert_eq!(queue.end_turn(), NOTHING);
    assert_eq!(settle(&queue, 0, ProposalOutcome::Conflict), AGAIN);
    run(&queue, 1);
    assert_eq!(queue.end_turn(), NOTHING);
    assert_eq!(settle(&queue, 1, ProposalOutcome::Conflict), AGAIN_LATER);
    run(&queue, 2);
    assert_eq!(queue.end_turn(), NOTHING);
    let remove = NextStep { remove: true, ..NOTHING };
    assert_eq!(settle(&queue, 2, ProposalOutcome::Applied { revision: 3 }), remove);
}

#[test]
fn a_request_that_a_thread_does_not_accept_stays_first() {
    let queue = BucketQueue::new(BucketId(1));
    let ((mut first, _answer), (next, _other)) = (queued(), queued());
    first.request.seed = 1;
    assert!(enqueue(&queue, next) && !enqueue(&queue, first));
    assert!(matches!(take(&queue, |queued| queued.request.seed != 1), Taken::NotAccepted));
    assert!(matches!(take(&queue, |queued| queued.request.seed == 1), Taken::Request(..)));
}

#[test]
fn a_request_waits_for_no_commit_until_the_limit_of_those_in_flight() {
    for (commands, is_scheduled) in [(1, true), (100, true), (IN_FLIGHT_MAX as u64, false)] {
        let ((queue, _answers), (next, _answer)) = (in_flight(commands), queued());
        assert_eq!((queue.end_turn(), enqueue(&queue, next)), (NOTHING, is_scheduled));
    }
}

#[test]
fn failed_requests_run_again_in_their_order() {
    let queue = BucketQueue::new(BucketId(1));
    let numbered = |seed| {
        let (mut queued, answer) = queued();
        queued.request.seed = seed;
        (queued, answer)
    };
    let (mut requests, _answers): (VecDeque<_>, Vec<_>) = (0..3).map(numbered).unzip();
    queue.enqueue_many(&mut requests);
    (0..2).for_each(|seq| run(&queue, seq));
    let Taken::Request(last, overlay) = take(&queue, |_| true) else { panic!("no request") };
    settle(&queue, 0, rejected());
    assert_eq!(queue.put_in_flight(last, Ok(Response::text("")), overlay, id(2), 1), None);
    settle(&queue, 1, rejected());
    queue.end_turn();
    for seed in 0..3 {
        assert!(
            matches!(take(&queue, |queued| queued.request.seed == seed), Taken::Request(..)),
            "{seed}"
        );
    }
}

#[test]
fn a_full_queue_keeps_a_reserve_for_leases() {
    use kvdb_core::kv::coordination::{Action, Call};
    let queue = BucketQueue::new(BucketId(1));
    let fill = |action| {
        let request = BucketRequest::Coordinate(
            Call { action, arguments: Vec::new() },
            kvdb_core::kv::Credential::NONE,
        );
        let requests = std::iter::repeat(request).map(QueuedRequest::of);
        Vec::from_iter(
            requests.map_while(|(queued, caller)| queue.enqueue(queued).ok().map(|_| caller)),
        )
    };
    assert_eq!(
        [Action::Push, Action::Renew].map(fill).map(|own| own.len()),
        [QUEUE_REQUESTS_MAX, QUEUE_RESERVE]
    );
}
