use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use proptest::prelude::*;

use super::*;

const START: i64 = 1_700_000_000_000;
const HOUR: i64 = 3_600_000;

/// Two clocks that a test moves.
#[derive(Clone, Default)]
struct Hands(Arc<(AtomicI64, AtomicI64)>);

impl Hands {
    fn clock() -> (Self, Clock) {
        let hands = Hands::default();
        hands.step(START);
        let clock = Clock::new(hands.clone());
        (hands, clock)
    }

    /// Time passes.
    fn pass(&self, ms: i64) {
        self.0.0.fetch_add(ms, Ordering::Relaxed);
        self.0.1.fetch_add(ms, Ordering::Relaxed);
    }

    /// Somebody sets the wall clock.
    fn step(&self, ms: i64) {
        self.0.0.fetch_add(ms, Ordering::Relaxed);
    }
}

impl ClockSource for Hands {
    fn wall_ms(&self) -> i64 {
        self.0.0.load(Ordering::Relaxed)
    }

    fn monotonic_ms(&self) -> i64 {
        self.0.1.load(Ordering::Relaxed)
    }
}

fn since_start(clock: &Clock) -> i64 {
    i64::try_from(clock.now_ms()).unwrap() - START
}

#[test]
fn small_differences_are_followed_and_time_stands_still_meanwhile() {
    let (hands, clock) = Hands::clock();
    hands.pass(1000);
    hands.step(STEP_MS - 1);
    assert_eq!(since_start(&clock), 1000 + STEP_MS - 1, "ahead, at once");
    hands.step(1 - STEP_MS);
    assert_eq!(since_start(&clock), 1000 + STEP_MS - 1, "back: it stands still");
    hands.pass(STEP_MS);
    assert_eq!(since_start(&clock), 1000 + STEP_MS, "and is the wall clock's again");
}

#[test]
fn a_step_is_followed_when_told_and_not_before() {
    for step in [STEP_MS, HOUR, -STEP_MS, -HOUR] {
        let (hands, clock) = Hands::clock();
        hands.step(step);
        hands.pass(10);
        assert_eq!(since_start(&clock), 10, "{step}");
        assert!(clock.read().0.stepped(), "{step}");
        clock.follow();
        assert_eq!(since_start(&clock), 10 + step, "{step}");
        hands.pass(5);
        assert_eq!(since_start(&clock), 15 + step, "{step}: goes on from there");
        assert!(!clock.read().0.stepped(), "{step}");
    }
}

#[test]
fn a_wall_clock_that_comes_back_was_never_away() {
    let (hands, clock) = Hands::clock();
    hands.step(HOUR);
    hands.pass(1000);
    assert_eq!(since_start(&clock), 1000);
    hands.step(-HOUR);
    assert_eq!(since_start(&clock), 1000);
    hands.step(100);
    assert_eq!(since_start(&clock), 1100, "and is followed as before");
}

#[test]
fn a_machine_in_1970_has_a_time_too() {
    let hands = Hands::default();
    let clock = Clock::new(hands.clone());
    hands.step(-10);
    assert_eq!(clock.now_ms(), 0);
}

#[derive(Clone, Debug)]
enum Event {
    Pass(i64),
    Step(i64),
    Read,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        (0..2_000_i64).prop_map(Event::Pass),
        (-STEP_MS * 3..STEP_MS * 3).prop_map(Event::Step),
        (-HOUR..HOUR).prop_map(Event::Step),
        Just(Event::Read),
    ];
    proptest::collection::vec(event, 0..60)
}

proptest! {
    #[test]
    fn time_never_goes_back_and_never_steps(events in events()) {
        let (hands, clock) = Hands::clock();
        let (mut last, mut passed) = (clock.read().0.time, 0);
        for event in events {
            match event {
                Event::Pass(ms) => {
                    hands.pass(ms);
                    passed += ms;
                }
                Event::Step(ms) => hands.step(ms),
                Event::Read => {
                    let time = clock.read().0.time;
                    prop_assert!(time >= last, "{last} then {time}");
                    prop_assert!(time - last < passed + STEP_MS, "{last}, {passed} later {time}");
                    (last, passed) = (time, 0);
                }
            }
        }
    }

    #[test]
    fn a_slewed_clock_is_followed(slews in proptest::collection::vec(-400..400_i64, 1..50)) {
        let (hands, clock) = Hands::clock();
        for slew in slews {
            hands.step(slew);
            hands.pass(1000);
            prop_assert_eq!(clock.read().0.time, hands.wall_ms());
        }
    }
}

#[test]
fn distances_do_not_age() {
    let clocks = Clocks { time: START, wall: START + 7 };
    let later = Clocks { time: START + 900, wall: START + 907 };
    assert_eq!(clocks.from(100), later.from(1000));
}
