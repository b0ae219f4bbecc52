//! A simulation of one bucket's queue, in steps of a millisecond. It crosses kinds of callers with disturbances.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::*;
use crate::executor::Shedding;

const END: u64 = 40_000;
/// The executor rejects a single call that has queued this long.
const QUEUE_TIME_MAX: u64 = 10_000;
const NEVER: u64 = 1 << 40;

/// Callers of one kind. Times are in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Callers {
    class: Class,
    cost: u64,
    timeout: u64,
    /// True if a proxy keeps their departure from the node.
    is_hidden: bool,
    /// One comes at each multiple of this. With 0, there are `count` of them, who call again after each response.
    every: u64,
    count: usize,
    attempts: u32,
    period: (u64, u64),
}

fn patient(count: usize, cost: u64) -> Callers {
    let (class, period) = (Class::Single, (0, END));
    Callers { class, cost, timeout: NEVER, is_hidden: false, every: 0, count, attempts: 1, period }
}

fn stream(every: u64, cost: u64, timeout: u64) -> Callers {
    Callers { every, timeout, ..patient(0, cost) }
}

#[derive(Clone, Copy, Debug)]
struct Record {
    kind: usize,
    /// It becomes 0 once the caller has acted on the end.
    attempt: u32,
    arrived: u64,
    /// The time of the end, and whether the call was served, rejected (`Some(false)`) or timed out (`None`).
    end: Option<(u64, Option<bool>)>,
}

#[derive(Default)]
struct World {
    time: u64,
    calls: Vec<Record>,
    /// The numbers of the calls by the time at which they end or time out.
    ends: BTreeMap<u64, Vec<usize>>,
}

struct Call(Rc<RefCell<World>>, usize, Callers);

impl Call {
    fn end(&self, is_served: bool) {
        let World { time, calls, ends } = &mut *self.0.borrow_mut();
        if calls[self.1].end.is_none() {
            calls[self.1].end = Some((*time, Some(is_served)));
            ends.entry(*time + 1).or_default().push(self.1);
        }
    }
}

impl Waiter for Call {
    fn has_left(&self) -> bool {
        !self.2.is_hidden && self.0.borrow().calls[self.1].end.is_some()
    }

    fn shed(self) {
        self.end(false);
    }
}

struct Run {
    kinds: Vec<Callers>,
    calls: Vec<Record>,
    is_reported: bool,
}

/// Runs the callers against the real queue. The node does nothing during the pause.
fn simulate(kinds: &[Callers], pause: (u64, u64)) -> Run {
    let (start, world) = (Instant::now(), Rc::new(RefCell::new(World::default())));
    let at = |time| start + Duration::from_millis(time);
    let (mut order, shedding) = (BucketOrder::default(), Shedding::default());
    let mut running = None::<(Call, u64)>;
    let arrived = |call: &Call| world.borrow().calls[call.1].arrived;
    for time in 0..END {
        world.borrow_mut().time = time;
        let known = world.borrow().calls.len();
        arrivals(kinds, &mut world.borrow_mut());
        for number in known..world.borrow().calls.len() {
            let callers = kinds[world.borrow().calls[number].kind];
            order.push(Call(Rc::clone(&world), number, callers), callers.class, at(time));
        }
        if (pause.0..pause.1).contains(&time) {
            continue;
        }
        if let Some((call, _)) = running.take_if(|(_, end)| *end <= time) {
            if call.has_left() && call.2.class == Class::Single {
                order.singles.note_wasted(at(arrived(&call)), at(time));
            }
            call.end(true);
            order.end_turn(at(time));
        }
        if time % 1000 == 0 {
            order.singles.scan(at(time), &shedding);
            order.singles.shed(|call| time - arrived(call) > QUEUE_TIME_MAX);
        }
        while running.is_none()
            && let Some(call) = order.take(at(time), &shedding)
        {
            let end = time + call.2.cost;
            running = Some((call, end)).filter(|(call, _)| !call.has_left());
        }
    }
    let is_reported = shedding.last_backlog().or(shedding.last_rejection()).is_some();
    Run { kinds: kinds.to_vec(), calls: world.borrow().calls.clone(), is_reported }
}

/// Lets callers time out and arrive.
fn arrivals(kinds: &[Callers], World { time, calls, ends }: &mut World) {
    let (time, mut new) = (*time, Vec::new());
    for number in ends.remove(&time).unwrap_or_default() {
        let call = &mut calls[number];
        let (_, served) = *call.end.get_or_insert((time, None));
        match std::mem::replace(&mut call.attempt, 0) {
            0 => {}
            done if served != Some(true) && done < kinds[call.kind].attempts => {
                new.push((call.kind, done + 1))
            }
            _ if kinds[call.kind].every == 0 => new.push((call.kind, 1)),
            _ => {}
        }
    }
    for (kind, callers) in kinds.iter().enumerate() {
        let count = match callers.every {
            0 => callers.count * usize::from(time == callers.period.0),
            every => usize::from(time % every == 0),
        };
        new.extend(vec![(kind, 1); count]);
    }
    for (kind, attempt) in new {
        if (kinds[kind].period.0..kinds[kind].period.1).contains(&time) {
            ends.entry(time + kinds[kind].timeout).or_default().push(calls.len());
            calls.push(Record { kind, attempt, arrived: time, end: None });
        }
    }
}

impl Run {
    /// The part of the time from the tenth second on that served callers who were still there.
    fn useful(&self) -> f64 {
        let served =
            self.calls.iter().filter(|call| matches!(call.end, Some((10_000.., Some(true)))));
        served.map(|call| self.kinds[call.kind].cost).sum::<u64>() as f64 / (END - 10_000) as f64
    }

    fn of(&self, kind: usize) -> impl Iterator<Item = &Record> {
        self.calls.iter().filter(move |call| call.kind == kind)
    }

    /// The times at which calls of a kind were rejected or timed out.
    fn failures(&self, kind: usize) -> Vec<u64> {
        let ends = self.of(kind).filter_map(|call| call.end);
        ends.filter(|(_, served)| *served != Some(true)).map(|(time, _)| time).collect()
    }

    fn longest_wait(&self, kind: usize) -> u64 {
        self.of(kind).map(|call| call.end.map_or(END, |end| end.0) - call.arrived).max().unwrap()
    }
}

const NO_PAUSE: (u64, u64) = (0, 0);

/// Events that are no lasting overload, with the pause of the node in each.
fn disturbances() -> Vec<(Vec<Callers>, (u64, u64))> {
    let briefly = |callers| Callers { period: (5000, 7000), ..callers };
    vec![
        (vec![], NO_PAUSE),
        (vec![briefly(stream(10, 25, 500))], NO_PAUSE),
        (vec![briefly(stream(1, 25, 50))], NO_PAUSE),
        (vec![briefly(Callers { attempts: 3, ..stream(20, 25, 300) })], NO_PAUSE),
        (vec![briefly(Callers { is_hidden: true, ..stream(25, 25, 500) })], NO_PAUSE),
        (vec![Callers { period: (0, 8000), ..stream(50, 1, 1000) }], (5000, 7000)),
        (vec![stream(500, 25, 200)], NO_PAUSE),
        (vec![stream(100, 1, 200)], NO_PAUSE),
        (vec![stream(1000, 300, 200)], NO_PAUSE),
    ]
}

#[test]
fn no_disturbance_fails_or_starves_a_patient_caller() {
    let batch = Callers { class: Class::Line(1), ..patient(500, 25) };
    let burst = Callers { period: (4000, 4001), ..patient(100, 25) };
    for others in [
        vec![patient(2, 25)],
        vec![patient(32, 25)],
        vec![patient(160, 25)],
        vec![burst],
        vec![stream(200, 1, NEVER), batch],
    ] {
        let calm = simulate(&others, NO_PAUSE).longest_wait(0);
        for (disturbance, pause) in disturbances() {
            let run = simulate(&[&others[..], &disturbance].concat(), pause);
            let (failures, wait) = (run.failures(0), run.longest_wait(0));
            assert!(
                failures.is_empty() && wait < calm + calm / 2 + 3000,
                "{:?}: {failures:?}, {wait} ms",
                run.kinds
            );
        }
    }
}

/// These callers leave if they are set aside, which must not keep the queue in that order.
#[test]
fn callers_whose_timeout_just_suffices_recover_from_any_disturbance_that_ends() {
    let tight = Callers { timeout: 1000, ..patient(32, 25) };
    let overload = Callers { period: (0, 7000), ..stream(8, 25, 1000) };
    let ending = disturbances().into_iter().filter(|(disturbances, _)| {
        disturbances.iter().all(|disturbance| disturbance.period.1 < END)
    });
    for (disturbance, pause) in ending.chain([(vec![overload], NO_PAUSE)]) {
        let run = simulate(&[&[tight][..], &disturbance].concat(), pause);
        assert!(
            run.failures(0).iter().all(|time| *time < 14_000),
            "{disturbance:?}: {:?}",
            run.failures(0).last()
        );
    }
}

#[test]
fn a_lasting_overload_is_rejected_quickly_and_ends_with_its_callers() {
    let overload = Callers { period: (0, 20_000), ..stream(10, 30, 1000) };
    let run =
        simulate(&[overload, Callers { period: (23_000, 23_001), ..patient(300, 30) }], NO_PAUSE);
    let quick =
        |call: &&Record| matches!(call.end, Some((end, Some(false))) if end - call.arrived < 500);
    assert!(run.of(0).filter(quick).count() * 3 > run.failures(0).len() && run.is_reported);
    assert_eq!(run.failures(1), [0; 0]);
}

/// Their calls cannot be told from those of patient callers, so health must tell.
#[test]
fn hidden_departures_are_reported_and_a_short_queue_is_not() {
    let hidden = Callers { is_hidden: true, period: (0, 15_000), ..stream(10, 30, 1000) };
    let run =
        simulate(&[hidden, Callers { period: (27_000, END), ..stream(50, 30, 1000) }], NO_PAUSE);
    assert!(run.is_reported && run.failures(1).is_empty());
    assert!(!simulate(&[patient(32, 25), stream(500, 25, 200)], NO_PAUSE).is_reported);
}

#[test]
fn batches_keep_their_order_and_share_the_time_with_everybody() {
    let batch = |number, count| Callers { class: Class::Line(number), ..patient(count, 25) };
    let renewals = Callers { class: Class::Exempt, ..stream(500, 1, NEVER) };
    let run = simulate(&[batch(1, 1024), batch(2, 1), renewals, stream(3, 1, NEVER)], NO_PAUSE);
    let ends: Vec<_> = run.of(0).map_while(|call| call.end).map(|(time, _)| time).collect();
    assert!(ends.is_sorted() && ends.len() > 400, "{}", ends.len());
    assert!((1..4).all(|kind| run.longest_wait(kind) < 200));
    let run = simulate(&[batch(1, 1024), renewals, patient(200, 25)], NO_PAUSE);
    assert!(run.of(0).filter(|call| call.end.is_some()).count() > 750 && run.longest_wait(1) < 100);
}

mod ci {
    use super::*;

    #[test]
    fn most_of_the_capacity_stays_useful_under_overload() {
        for (cost, timeout) in [(30, 1000), (30, 300), (30, 5000), (300, 1000), (1500, 5000)] {
            for tenths in [12, 20, 30, 50] {
                let load = stream(cost * 10 / tenths, cost, timeout);
                let hasty =
                    Callers { timeout: (timeout / 5).max(2 * cost), every: load.every * 2, ..load };
                let batch = Callers { class: Class::Line(1), ..patient(100, cost) };
                for kinds in [
                    vec![load],
                    vec![Callers { attempts: 3, ..load }],
                    vec![load, patient(2, cost)],
                    vec![load, hasty],
                    vec![load, batch],
                ] {
                    let run = simulate(&kinds, (3000, 4000));
                    // Each alarm wastes about one call, which is much if it takes a third of the timeout.
                    let least = if cost * 10 > timeout { 0.6 } else { 0.89 };
                    assert!(run.useful() > least, "{:.2}: {kinds:?}", run.useful());
                }
            }
        }
    }
}
