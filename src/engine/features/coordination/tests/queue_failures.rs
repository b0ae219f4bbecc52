//! The table of failures in the reference of work queues: what becomes of each job, and how long the good ones wait.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{leader, strict_leader};
use crate::eval::tests::Leader;
use crate::features::coordination::Action::{Ack, Cancel, Nack, Push, Redrive, Take};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Consumer {
    /// It takes one job, and is called four times a second.
    Script,
    /// It takes up to ten jobs, and is called once a second.
    Batch,
    /// It runs eight jobs at a time, each for a second, by the rules of the clients' `work`.
    Worker,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Outage,
    BadJobs,
    CrashingJob,
    Restart,
}

/// Calls a script that takes up to `max` jobs. Returns their payloads, or `None` if it has failed.
fn consume(leader: &mut Leader, max: usize, is_down: bool) -> Option<Vec<Value>> {
    let source = format!(
        "local done = kvdb.json.array()
        for _ = 1, {max} do
            local job = queue.take('q')
            if not job then break end
            assert(not {is_down} and job.payload ~= 'bad')
            if job.payload == 'crash' then print(string.rep('x', 2^24)) end
            table.insert(done, queue.ack('q', job.receipt))
        end
        kvdb.respond(200, done)"
    );
    leader.lua(&source).as_array().cloned()
}

/// Runs a worker for a second. `held` is a job that it has taken, and must run alone.
fn work(leader: &mut Leader, held: &mut Option<Value>, fault: Option<Fault>) -> Vec<Value> {
    let mut jobs = Vec::new();
    while held.is_none() && jobs.len() < 8 {
        match leader.coordinate(Take, "ttl=2") {
            job if !job.is_object() => break,
            job if job.get("alone").unwrap_or(&job["lease_ended"]) == true => *held = Some(job),
            job => jobs.push(job),
        }
    }
    if jobs.is_empty() {
        jobs.extend(held.take());
    }
    if fault == Some(Fault::Restart) || jobs.iter().any(|job| job["payload"] == "crash") {
        *held = None;
        return Vec::new();
    }
    jobs.retain(|job| {
        let is_done = fault != Some(Fault::Outage) && job["payload"] != "bad";
        let delay = format!("delay={}", 5 << (job["attempt"].as_u64().unwrap() - 1));
        assert_eq!(leader.settle(if is_done { Ack } else { Nack }, job, &delay), json!({}));
        is_done
    });
    jobs.iter().map(|job| job["payload"].clone()).collect()
}

/// Pushes a good job every second, and meets a fault from the fifth on. Returns the numbers of good jobs that were not done
/// exactly once, of jobs that stay and of dead letters; and the longest wait of a good job apart from the outage.
fn simulate(mut leader: Leader, consumer: Consumer, fault: Fault) -> ([u64; 3], u64) {
    let (mut held, mut open, mut longest) = (None, 0, 0);
    let during = 5..if fault == Fault::Outage { 25 } else { 6 };
    for second in 0..80_u64 {
        if fault == Fault::BadJobs && second % 10 == 5 && second < 60 {
            leader.coordinate(Push, "payload=bad&attempts=2");
        } else if fault == Fault::CrashingJob && second == 5 {
            leader.coordinate(Push, "payload=crash");
        }
        for _ in 0..if second == 5 { 6 } else { u64::from(second < 70) } {
            leader.coordinate(Push, &format!("payload={second}"));
            open += 1;
        }
        let now = during.contains(&second).then_some(fault);
        let is_down = now == Some(Fault::Outage);
        let done = match consumer {
            Consumer::Worker => work(&mut leader, &mut held, now),
            // The leader fails before the call is committed.
            _ if now == Some(Fault::Restart) => {
                let before = leader.store.clone();
                consume(&mut leader, 10, false);
                (leader.store, leader.vm, leader.overlays) = (before, None, BTreeMap::new());
                Vec::new()
            }
            Consumer::Batch => consume(&mut leader, 10, is_down).unwrap_or_default(),
            Consumer::Script => {
                (0..4).filter_map(|_| consume(&mut leader, 1, is_down)).flatten().collect()
            }
        };
        for pushed in done.iter().map(|payload| payload.as_str().unwrap().parse().unwrap()) {
            let is_spared = fault == Fault::Outage && during.contains(&pushed);
            longest = longest.max(second - if is_spared { during.end } else { pushed });
            open -= 1;
        }
        leader.now += 1000;
    }
    let [due, delayed, leased, dead] = leader.counts();
    let failing = leader.stats.job_failing_since(&leader.store, leader.bucket);
    assert_eq!(
        failing,
        (due + delayed > 0).then_some(leader.now - 75_000),
        "{consumer:?}, {fault:?}"
    );
    ([open, due + delayed + leased, dead], longest)
}

#[test]
fn after_a_short_outage_all_jobs_are_due_and_after_a_long_one_within_a_minute() {
    for (max, step_ms, wait_ms) in [(1, 100, 0), (10, 100, 0), (1, 30_000, 60_000)] {
        let mut leader = leader();
        leader.lua("for n = 1, 10 do queue.push('q', tostring(n), {attempts = 1}) end");
        for _ in 0..100 {
            leader.now += step_ms;
            assert!(consume(&mut leader, max, true).is_none());
        }
        leader.now += wait_ms;
        assert_eq!(leader.counts(), [10, 0, 0, 0]);
    }
}

#[test]
fn bad_jobs_in_an_idle_queue_are_not_retried_at_every_poll() {
    for (jobs, after_seconds, failures_max) in [(1, 0, 12), (3, 63, 3)] {
        let mut leader = leader();
        (0..jobs).for_each(|_| _ = leader.coordinate(Push, "payload=bad&attempts=2"));
        let mut fails = |_: &u32| {
            leader.now += 1000;
            consume(&mut leader, 1, false).is_none()
        };
        assert_eq!((0..after_seconds).filter(&mut fails).count(), after_seconds as usize);
        let failures = (0..60).filter(fails).count();
        assert!((1..=failures_max).contains(&failures), "{jobs} jobs: {failures}");
    }
}

#[test]
fn a_push_replaces_a_job_that_has_failed_for_all_its_attempts() {
    for (payload, dead) in [("new", 1), ("old", 0)] {
        let mut leader = leader();
        leader.coordinate(Push, "id=k&attempts=2&payload=old");
        let push = format!("id=k&payload={payload}");
        for is_duplicate in [true, false] {
            assert!(consume(&mut leader, 1, true).is_none());
            assert_eq!(leader.coordinate(Push, &push)["duplicate"], is_duplicate);
        }
        assert_eq!(leader.coordinate(Push, &push)["duplicate"], true);
        assert_eq!(leader.counts(), [1, 0, 0, dead]);
        assert_eq!(consume(&mut leader, 10, false).unwrap(), [payload]);
        if dead > 0 {
            assert_eq!(leader.dead()[0]["error"], "replaced by a push");
            assert_eq!(leader.coordinate(Redrive, ""), json!({"redriven": 0, "replaced": 1}));
            assert_eq!(leader.coordinate(Redrive, "id=k"), json!({"redriven": 1}));
            assert_eq!(consume(&mut leader, 10, false).unwrap(), ["old"]);
        }
        assert_eq!(leader.read().counts().keys, 0);
    }
}

#[test]
fn a_redrive_finds_the_failed_jobs_behind_more_than_a_batch_of_replaced_ones() {
    let mut leader = leader();
    for time in 0..=600 {
        leader.coordinate(Push, &format!("id=a&attempts=1&payload={time}"));
        assert!(consume(&mut leader, 1, true).is_none());
    }
    assert_eq!(leader.coordinate(Cancel, "id=a"), json!({"cancelled": true}));
    leader.coordinate(Push, "id=b&attempts=1&payload=failed");
    let job = leader.coordinate(Take, "");
    // A worker's error is only text.
    leader.settle(Nack, &job, "error=replaced by a push");
    assert_eq!(leader.coordinate(Redrive, ""), json!({"redriven": 1, "replaced": 600}));
    assert_eq!(consume(&mut leader, 10, false).unwrap(), ["failed"]);
}

#[test]
fn a_job_runs_alone_after_three_ended_leases_or_on_its_last_attempt() {
    for (attempts, expected) in [(2, "-y"), (3, "-ny"), (5, "-nnyy")] {
        for backoff in [0, 1] {
            let mut leader = leader();
            leader.coordinate(Push, &format!("attempts={attempts}&backoff={backoff}"));
            let takes = (0..30).map(|_| {
                leader.now += 1000;
                leader.coordinate(Take, "ttl=1")
            });
            let mark =
                |job: Value| job["alone"].as_bool().map_or('-', |is| if is { 'y' } else { 'n' });
            assert_eq!(takes.filter(Value::is_object).map(mark).collect::<String>(), expected);
        }
    }
}

#[test]
fn a_crashing_job_does_not_use_up_the_attempts_of_its_neighbour() {
    for attempts in 2..=6 {
        let (mut leader, mut held) = (leader(), None);
        leader.coordinate(Push, "payload=crash");
        leader.coordinate(Push, &format!("payload=good&attempts={attempts}"));
        let done = (0..30).flat_map(|_| {
            leader.now += 1000;
            work(&mut leader, &mut held, None)
        });
        assert_eq!(Vec::from_iter(done), ["good"], "{attempts}");
        assert_eq!(leader.counts(), [0, 0, 0, 1]);
    }
}

mod ci {
    use super::*;

    #[test]
    fn no_fault_of_any_consumer_loses_a_good_job_or_delays_it_for_long() {
        use Consumer::*;
        use Fault::*;
        let mut wrong = Vec::new();
        for (consumer, fault, stay, dead, wait_max) in [
            (Script, Outage, 0, 0, 6),
            (Script, BadJobs, 6, 0, 1),
            (Script, CrashingJob, 1, 0, 1),
            (Script, Restart, 0, 0, 2),
            (Batch, Outage, 0, 0, 2),
            (Batch, BadJobs, 6, 0, 3),
            (Batch, CrashingJob, 1, 0, 2),
            (Batch, Restart, 0, 0, 1),
            (Worker, Outage, 0, 0, 19),
            (Worker, BadJobs, 0, 6, 0),
            // Three leases of 2 s end, and then the six neighbours run one at a time.
            (Worker, CrashingJob, 0, 1, 12),
            (Worker, Restart, 0, 0, 2),
        ] {
            let (jobs, wait) = simulate(leader(), consumer, fault);
            if jobs != [0, stay, dead] || wait > wait_max {
                wrong.push(format!("{consumer:?}, {fault:?}: {jobs:?}, {wait} s"));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
        // If every failure uses an attempt, the same outage makes dead letters.
        let ([undone, _, dead], _) = simulate(strict_leader(), Script, Outage);
        assert!(dead > 0 && undone == dead);
    }
}
