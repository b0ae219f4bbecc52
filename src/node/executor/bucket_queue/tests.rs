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
    let (requests, responses): (Vec<_>, Vec<_>) = (0..commands).map(|_| queued()).unzip();
    let scheduled: Vec<_> = requests.into_iter().map(|queued| enqueue(&queue, queued)).collect();
    assert_eq!(scheduled.iter().filter(|scheduled| **scheduled).count(), 1);
    (0..commands).for_each(|seq| run(&queue, seq));
    (queue, responses)
}

const AGAIN: NextStep = NextStep { schedule: true, pause: false, remove: false };
const AGAIN_LATER: NextStep = NextStep { pause: true, ..AGAIN };
const NOTHING: NextStep = NextStep { schedule: false, pause: false, remove: false };

#[test]
fn a_refusal_during_the_turn_leads_to_a_pause() {
    let (queue, _responses) = in_flight(1);
    assert_eq!(settle(&queue, 0, rejected()), NOTHING);
    assert_eq!(queue.end_turn(), AGAIN_LATER);
    run(&queue, 1);
    assert_eq!(queue.end_turn(), NOTHING, "the pause is over");
}

#[test]
fn a_request_without_an_outcome_is_answered_after_some_time_and_does_not_run_later() {
    let (queue, mut responses) = in_flight(1);
    let ((old, mut old_response), (new, mut new_response)) = (queued(), queued());
    assert!(!enqueue(&queue, old) && !enqueue(&queue, QueuedRequest { since: 5, ..new }));
    queue.give_up(5, "too long");
    for response in [&mut responses[0], &mut old_response] {
        let failure = response.try_recv().unwrap().unwrap_err();
        assert_eq!(failure.error, Error::Unknown("too long".to_owned()));
    }
    assert!(new_response.try_recv().is_err());
    settle(&queue, 0, ProposalOutcome::Conflict);
    queue.end_turn();
    assert!(matches!(take(&queue, |queued| queued.since == 5), Taken::Request(..)));
}

#[test]
fn a_refusal_leads_to_a_pause_whatever_the_other_outcomes_are() {
    let (queue, _responses) = in_flight(2);
    assert_eq!(queue.end_turn(), NOTHING);
    assert_eq!(settle(&queue, 0, rejected()), NOTHING);
    assert_eq!(settle(&queue, 1, ProposalOutcome::Conflict), AGAIN_LATER);
}

#[test]
fn the_second_conflict_in_a_row_leads_to_a_pause_and_the_first_does_not() {
    let (queue, _responses) = in_flight(1);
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
    let ((mut first, _response), (next, _other)) = (queued(), queued());
    first.request.seed = 1;
    assert!(enqueue(&queue, next) && !enqueue(&queue, first));
    assert!(matches!(take(&queue, |queued| queued.request.seed != 1), Taken::NotAccepted));
    assert!(matches!(take(&queue, |queued| queued.request.seed == 1), Taken::Request(..)));
}

#[test]
fn a_request_waits_for_no_commit_until_the_limit_of_those_in_flight() {
    for (commands, is_scheduled) in [(1, true), (100, true), (IN_FLIGHT_MAX as u64, false)] {
        let ((queue, _responses), (next, _response)) = (in_flight(commands), queued());
        assert_eq!((queue.end_turn(), enqueue(&queue, next)), (NOTHING, is_scheduled));
    }
}

#[test]
fn failed_requests_run_again_in_their_order() {
    let queue = BucketQueue::new(BucketId(1));
    let numbered = |seed| {
        let (mut queued, response) = queued();
        queued.request.seed = seed;
        (queued, response)
    };
    let (mut requests, _responses): (VecDeque<_>, Vec<_>) = (0..3).map(numbered).unzip();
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
    use kvdb_engine::features::coordination::{Action, Call};
    let queue = BucketQueue::new(BucketId(1));
    let fill = |action| {
        let request = BucketRequest::Coordinate(
            Call { action, arguments: Vec::new() },
            kvdb_engine::policy::Credential::NONE,
        );
        let requests = std::iter::repeat(request).map(QueuedRequest::of);
        Vec::from_iter(
            requests.map_while(|(queued, caller)| queue.enqueue(queued).ok().map(|_| caller)),
        )
    };
    assert_eq!(
        [Action::Push, Action::Renew].map(fill).map(|filled| filled.len()),
        [QUEUE_REQUESTS_MAX, QUEUE_RESERVE]
    );
}

/// A client's single call, which has this number as its seed.
fn call(number: u64) -> (QueuedRequest, Receiver<CallResult>) {
    use kvdb_engine::features::coordination::{Action, Call};
    let call = Call { action: Action::Push, arguments: Vec::new() };
    let (mut queued, response) =
        QueuedRequest::of(BucketRequest::Coordinate(call, kvdb_engine::policy::Credential::NONE));
    queued.request.seed = number;
    (queued, response)
}

fn next(queue: &BucketQueue) -> (QueuedRequest, Overlay) {
    let Taken::Request(queued, overlay) = take(queue, |_| true) else { panic!("no request") };
    (queued, overlay)
}

fn can_run(queue: &BucketQueue) -> bool {
    !matches!(take(queue, |_| false), Taken::Nothing)
}

const APPLIED: ProposalOutcome = ProposalOutcome::Applied { revision: 9 };

#[test]
fn a_call_that_has_read_a_proposed_write_is_confirmed_only_once_that_is_applied() {
    for outcome in
        [APPLIED, ProposalOutcome::Conflict, rejected(), ProposalOutcome::Unknown(String::new())]
    {
        let ((queue, _responses), (reader, mut response)) = (in_flight(1), call(1));
        enqueue(&queue, reader);
        let (reader, overlay) = next(&queue);
        assert!(queue.hold_response(reader, Ok(Response::text("")), overlay).is_none());
        let (mut committed, mut confirmed) = (queue.committed(), Vec::new());
        assert!(committed.try_recv().is_err());
        queue.settle(id(0), outcome.clone(), |unconfirmed| confirmed.push(unconfirmed));
        let is_applied = outcome == APPLIED;
        assert!(response.try_recv().is_err(), "it needs a read index, or another run");
        assert_eq!(
            (confirmed.len(), committed.try_recv().is_ok()),
            (is_applied.into(), is_applied)
        );
        assert_eq!(
            queue.committed().try_recv().is_ok(),
            is_applied,
            "a blocked queue confirms nothing"
        );
        assert_eq!(queue.end_turn().schedule, !is_applied);
    }
}

#[test]
fn a_response_gets_the_revision_of_its_command_unless_it_is_a_replay() {
    let response = |idempotency_replayed| {
        Ok(Response { revision: 2, idempotency_replayed, ..Response::text("") })
    };
    assert_eq!(
        [false, true].map(|is_replay| at_revision(response(is_replay), 9).unwrap().revision),
        [9, 2]
    );
}

/// Runs a call that writes nothing, on an overlay with one more command. Returns the head that the call has found.
fn extend_overlay(queue: &BucketQueue, term: u64, meanwhile: impl FnOnce()) -> Option<CommandId> {
    let (queued, _response) = call(0);
    enqueue(queue, queued);
    let Taken::Request(_, mut overlay) =
        queue.take(term, Instant::now(), &Shedding::default(), |_| true)
    else {
        return None;
    };
    let head = overlay.head();
    overlay.push(id(head.seq + 1), 0, [], Default::default());
    meanwhile();
    queue.return_overlay(overlay);
    Some(head)
}

#[test]
fn an_overlay_lasts_for_its_term_and_no_call_of_the_next_runs_on_commands_without_an_outcome() {
    let ((queue, _responses), none) = (in_flight(1), CommandId::default());
    assert_eq!([(); 2].map(|()| extend_overlay(&queue, TERM, || ())), [Some(none), Some(id(1))]);
    assert_eq!(extend_overlay(&queue, TERM + 1, || ()), None);
    settle(&queue, 0, APPLIED);
    queue.end_turn();
    assert_eq!(
        [(); 2].map(|()| extend_overlay(&queue, TERM + 1, || ())),
        [Some(none), Some(id(1))]
    );
    assert_eq!(extend_overlay(&queue, TERM + 2, || ()), Some(none));
}

#[test]
fn an_overlay_is_dropped_with_a_command_that_is_lost_during_a_run() {
    let (queue, _responses) = in_flight(1);
    extend_overlay(&queue, TERM, || _ = settle(&queue, 0, ProposalOutcome::Conflict));
    queue.end_turn();
    assert_eq!(next(&queue).1.head(), CommandId::default());
}

#[test]
fn a_call_is_given_up_after_many_conflicts() {
    let (queue, mut responses) = in_flight(1);
    for attempt in 1..u64::from(ATTEMPTS_MAX) {
        settle(&queue, attempt - 1, ProposalOutcome::Conflict);
        queue.end_turn();
        run(&queue, attempt);
    }
    settle(&queue, u64::from(ATTEMPTS_MAX) - 1, ProposalOutcome::Conflict);
    assert!(matches!(
        responses[0].try_recv(),
        Ok(Err(Failure { error: Error::Overloaded(_), .. }))
    ));
}

#[test]
fn only_calls_of_which_nothing_is_proposed_are_rejected() {
    let not_leader = Error::NotLeader { leader: None };
    for is_late in [false, true] {
        let ((queue, mut responses), (waiting, mut response)) = (in_flight(2), call(1));
        settle(&queue, 0, rejected());
        enqueue(&queue, waiting);
        assert_eq!((queue.load(), queue.is_empty()), (2, false));
        queue.shed(&Shedding::default(), |_| is_late);
        queue.reject_waiting();
        assert_eq!(response.try_recv().unwrap().unwrap_err().error == not_leader, !is_late);
        // Maintenance is urgent, so the later request has run first.
        assert_eq!(responses[1].try_recv().unwrap().unwrap_err().error, not_leader);
        assert!(responses[0].try_recv().is_err());
        assert_eq!(queue.load(), 1);
        settle(&queue, 1, APPLIED);
        assert_eq!((queue.load(), queue.is_empty()), (0, true));
    }
}

#[test]
fn a_call_whose_client_has_left_never_runs() {
    let (queue, (gone, response), (stays, _response)) =
        (BucketQueue::new(BucketId(1)), call(1), call(2));
    enqueue(&queue, gone);
    enqueue(&queue, stays);
    drop(response);
    assert_eq!(next(&queue).0.request.seed, 2);
}

#[test]
fn clients_that_have_left_make_room_in_a_full_queue_and_batches_leave_some_to_single_calls() {
    let queue = BucketQueue::new(BucketId(1));
    let (mut lines, responses): (VecDeque<_>, Vec<_>) =
        (0..QUEUE_REQUESTS_MAX as u64).map(call).unzip();
    queue.enqueue_many(&mut lines);
    assert_eq!(lines.len(), SINGLES_RESERVE);
    drop(responses);
    lines.into_iter().for_each(|line| _ = enqueue(&queue, line));
    assert_eq!(queue.load(), QUEUE_REQUESTS_MAX);
    enqueue(&queue, call(0).0);
    assert_eq!(queue.load(), 1);
}

#[test]
fn the_bytes_in_flight_are_limited_until_their_commands_have_an_outcome() {
    let (queue, mut responses) = (BucketQueue::new(BucketId(1)), Vec::new());
    for (queued, response) in (0..3).map(call) {
        enqueue(&queue, queued);
        responses.push(response);
    }
    for (seq, bytes) in [(0, (32 << 20) - 1), (1, 1)] {
        let (queued, overlay) = next(&queue);
        let is_first = queue.put_in_flight(queued, Ok(Response::text("")), overlay, id(seq), bytes);
        assert_eq!(is_first, Some(seq == 0));
    }
    assert!(!can_run(&queue));
    settle(&queue, 1, APPLIED);
    assert!(can_run(&queue));
}

#[test]
fn fewer_commands_fly_only_while_commits_are_slow_and_single_callers_leave() {
    let many = IN_FLIGHT_THROTTLED as u64;
    for (commands, is_slow, leaver, runs) in [
        (many, true, Some(call(0)), false),
        (many - 1, true, Some(call(0)), true),
        (many, false, Some(call(0)), true),
        (many, true, Some(queued()), true),
        (many, true, None, true),
    ] {
        let (queue, _responses) = in_flight(commands);
        let leaves = leaver.is_some();
        let (last, response) = leaver.unwrap_or_else(|| call(0));
        enqueue(&queue, last);
        run(&queue, commands);
        let _stays = (!leaves).then_some(response);
        settle(&queue, commands, APPLIED);
        // A start in the future stays recent, however busy the machine is.
        let begun = if is_slow {
            Instant::now() - 2 * SLOW_COMMIT
        } else {
            Instant::now() + 99 * SLOW_COMMIT
        };
        queue.inner.lock().in_flight[0].queued.begun = begun;
        let (waiting, _response) = call(1);
        enqueue(&queue, waiting);
        assert_eq!(can_run(&queue), runs, "{commands} {is_slow} {leaves}");
    }
}

#[test]
fn calls_whose_rows_are_loaded_go_first_in_the_order_of_their_loading() {
    let queue = BucketQueue::new(BucketId(1));
    let (mut calls, _responses): (VecDeque<_>, Vec<_>) =
        (0..LOADING_MAX as u64 + 1).map(call).unzip();
    queue.enqueue_many(&mut calls);
    for number in 0..LOADING_MAX as u64 {
        let copies = queue.suspend(next(&queue).0, LOADING_MAX);
        assert_eq!(Vec::from_iter(copies.iter().map(|copy| copy.seed)), [number]);
    }
    assert!(!can_run(&queue) && !queue.end_turn().schedule);
    let ((mut urgent, _response), run_of) = (queued(), |seed: u64| seed + 1);
    urgent.request.seed = 1000;
    enqueue(&queue, urgent);
    assert_eq!([5, 2, 7].map(|seed| queue.resume(run_of(seed), false)), [true, false, false]);
    assert_eq!([(); 5].map(|()| next(&queue).0.request.seed), [5, 2, 7, 1000, LOADING_MAX as u64]);
}

#[test]
fn a_request_that_returns_from_the_disk_gets_its_turn_at_once_or_with_the_next_outcome() {
    let applied = ProposalOutcome::Applied { revision: 1 };
    for outcome in [applied, ProposalOutcome::Conflict, ProposalOutcome::Unknown(String::new())] {
        for may_wait in [false, true] {
            let ((queue, _responses), (missing, _response)) = (in_flight(1), queued());
            enqueue(&queue, missing);
            let (missing, _) = next(&queue);
            let run = missing.run;
            queue.suspend(missing, 1);
            assert_eq!(queue.end_turn(), NOTHING);
            assert_eq!(queue.resume(run, !may_wait), !may_wait);
            assert_eq!(settle(&queue, 0, outcome.clone()).schedule, may_wait, "{outcome:?}");
        }
    }
}
