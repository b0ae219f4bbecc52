//! Every known clock event with its outcome, on simulated clocks.

use std::sync::Arc;

use kvdb_engine::clock::{Clock, ClockSource, Comparison};
use parking_lot::Mutex;

use self::Outcome::{Doubted, Followed};
use self::Step::{Pause, Run, Set, Suspend};
use super::*;

const SECOND: i64 = 1000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const WEEK: i64 = 7 * DAY;
const YEARS: i64 = 1825 * DAY;
const START: i64 = 1_800_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Followed,
    Doubted,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The nodes run for this long.
    Run(i64),
    /// The machines sleep, which their boot clocks measure.
    Suspend(i64),
    /// Virtual machines stand still, and so do their boot clocks.
    Pause(i64, Outcome),
    /// The wall clocks are set this far ahead of the true time.
    Set(i64, Outcome),
}

/// A name; the newest write before the start and the clock at the start, both relative to the true time; and what happens then.
type Event = (&'static str, Option<i64>, i64, &'static [Step]);

/// The nodes follow each right step, and doubt each wrong one.
#[rustfmt::skip]
const DECIDED: &[Event] = &[
    ("a short suspension", Some(0), 0, &[Suspend(8 * HOUR)]),
    ("a long suspension", Some(0), 0, &[Suspend(10 * DAY)]),
    ("a pause of a week", Some(0), 0, &[Pause(WEEK, Followed)]),
    ("a boot a week ahead", Some(WEEK), WEEK, &[Set(0, Followed)]),
    ("a boot years behind", Some(0), -YEARS, &[Set(0, Followed)]),
    ("a boot ahead", Some(0), 400 * DAY, &[Set(0, Followed)]),
    ("a boot ahead, corrected late in the hour", Some(0), 400 * DAY, &[Run(59 * MINUTE), Set(0, Followed)]),
    ("an empty node boots ahead", None, 400 * DAY, &[Set(0, Followed)]),
    ("a boot before the last write, after a long time off", Some(-60 * DAY), -90 * DAY, &[Set(0, Followed)]),
    ("a wrong step forwards", Some(0), 0, &[Set(YEARS, Doubted)]),
    ("one after a boot a minute behind", Some(0), -MINUTE, &[Set(400 * DAY, Doubted)]),
    ("one after a boot a week behind", Some(0), -WEEK, &[Set(400 * DAY, Doubted)]),
    ("one after a clock that was two minutes fast", Some(2 * MINUTE), 0, &[Set(400 * DAY, Doubted)]),
    ("one after a corrected boot", Some(0), -YEARS, &[Set(0, Followed), Set(400 * DAY, Doubted)]),
    ("one after a suspension", Some(0), 0, &[Suspend(DAY), Set(400 * DAY, Doubted)]),
    ("one on an empty node", None, 0, &[Set(400 * DAY, Doubted)]),
    ("one after the first hour", Some(0), 0, &[Run(HOUR), Set(10 * DAY, Doubted)]),
    ("one towards a bucket that is ahead", Some(400 * DAY), 0, &[Set(300 * DAY, Doubted)]),
    ("one past that bucket, after the first hour", Some(400 * DAY), 0, &[Run(HOUR), Set(YEARS, Doubted)]),
    ("a wrong step back", Some(0), 0, &[Set(-4000 * DAY, Doubted)]),
    ("one after a day off", Some(-DAY), 0, &[Set(-30 * DAY, Doubted)]),
    ("one after 20 days off", Some(-20 * DAY), 0, &[Set(-30 * DAY, Doubted)]),
    ("one after a long uptime", Some(0), 0, &[Run(400 * DAY), Set(-30 * DAY, Doubted)]),
    ("one, and then one forwards", Some(0), 0, &[Set(-30 * DAY, Doubted), Set(400 * DAY, Doubted)]),
];

/// No node can tell one of these from the named event above, so it gets that event's outcome, which is the wrong one here.
#[rustfmt::skip]
const TWINS: &[(Event, &str)] = &[
    (("a wrong step of a week", Some(0), 0, &[Set(WEEK, Followed)]), "a pause of a week"),
    (("a wrong step of a week back", Some(0), 0, &[Set(-WEEK, Followed)]), "a boot a week ahead"),
    (("a long pause", Some(0), 0, &[Run(HOUR), Pause(10 * DAY, Doubted)]), "one after the first hour"),
    (("an empty node boots behind", None, -400 * DAY, &[Set(0, Doubted)]), "one on an empty node"),
    (("a wrong step back on an empty node", None, 0, &[Set(-400 * DAY, Followed)]), "an empty node boots ahead"),
    (("a wrong step back, within the time off", Some(-400 * DAY), 0, &[Set(-400 * DAY, Followed)]), "a boot ahead"),
    (("a wrong step to a bucket that is ahead", Some(YEARS), 0, &[Set(YEARS, Followed)]), "a boot years behind"),
    (("a boot at the time of the last shutdown", Some(-YEARS), -YEARS, &[Set(0, Doubted)]), "a wrong step forwards"),
    (("a second boot ahead", Some(4000 * DAY), 4000 * DAY, &[Set(0, Doubted)]), "a wrong step back"),
    (("a late correction", Some(30 * DAY), 30 * DAY, &[Run(400 * DAY), Set(0, Doubted)]), "one after a long uptime"),
];

/// The wall clock and the boot clock of all machines.
#[derive(Clone)]
struct Machines(Arc<Mutex<(i64, i64)>>);

impl ClockSource for Machines {
    fn wall_ms(&self) -> i64 {
        self.0.lock().0
    }

    fn monotonic_ms(&self) -> i64 {
        self.0.lock().1
    }
}

struct Cluster {
    machines: Machines,
    nodes: Vec<(Clock, LargeSteps)>,
    true_time: i64,
    newest_write: Option<i64>,
}

impl Cluster {
    fn start(size: usize, true_time: i64, newest_write: Option<i64>, ahead: i64) -> Self {
        let machines = Machines(Arc::new(Mutex::new((true_time + ahead, 0))));
        let node = |_| (Clock::new(machines.clone()), LargeSteps::default());
        Cluster { nodes: (0..size).map(node).collect(), machines, true_time, newest_write }
    }

    fn of((_, newest_write, ahead, _): Event, size: usize) -> Self {
        Cluster::start(size, START, newest_write.map(|write| START + write), ahead)
    }

    /// Lets each node compare its clock with the others', as it does every second.
    fn round(&mut self) {
        let (voters, newest_write) = (self.nodes.len(), self.newest_write);
        for id in 0..voters {
            let mut others = Vec::from_iter(self.nodes.iter().map(|(clock, _)| clock.read().0));
            let (own, running_ms) = (others.remove(id), self.machines.monotonic_ms());
            let bound_ms = 5 * SECOND;
            let compared =
                Comparison { own, votes: true, others: &others, voters, bound_ms }.result();
            let (clock, steps) = &mut self.nodes[id];
            let doubt = steps.doubt(Readings { own, running_ms, newest_write }, compared);
            if doubt.is_none() && compared.follow {
                clock.follow();
                steps.note_followed();
            }
        }
    }

    /// Takes a step, and checks its outcome.
    fn take(&mut self, step: Step, what: &str) {
        let (before, (wall, boot)) = (self.time(what), *self.machines.0.lock());
        let (passed, clocks, expected) = match step {
            Run(time) | Suspend(time) => (time, (wall + time, boot + time), before + time),
            Pause(time, Followed) => (time, (wall + time, boot), wall + time),
            Pause(time, Doubted) => (time, (wall + time, boot), before),
            Set(ahead, Followed) => (0, (self.true_time + ahead, boot), self.true_time + ahead),
            Set(ahead, Doubted) => (0, (self.true_time + ahead, boot), before),
        };
        self.true_time += passed;
        *self.machines.0.lock() = clocks;
        if matches!(step, Suspend(_)) {
            assert_eq!(self.time(what), expected, "{what}: the first request after {step:?}");
        }
        self.round();
        assert_eq!(self.time(what), expected, "{what}: {step:?}");
    }

    /// The time on which all nodes agree.
    fn time(&self, what: &str) -> i64 {
        let times = Vec::from_iter(self.nodes.iter().map(|(clock, _)| clock.read().0.time));
        assert!(times.iter().all(|time| *time == times[0]), "{what}: {times:?}");
        times[0]
    }
}

fn all_events() -> impl Iterator<Item = Event> {
    DECIDED.iter().copied().chain(TWINS.iter().map(|(event, _)| *event))
}

fn play(event: Event, size: usize) -> Cluster {
    let mut cluster = Cluster::of(event, size);
    event.3.iter().for_each(|step| cluster.take(*step, event.0));
    cluster
}

#[test]
fn each_event_has_its_outcome_and_a_doubt_lasts_for_an_hour() {
    for (event, size) in all_events().flat_map(|event| [(event, 1), (event, 3)]) {
        let mut cluster = play(event, size);
        cluster.take(Run(HOUR - 1), event.0);
        let (wall, boot) = *cluster.machines.0.lock();
        *cluster.machines.0.lock() = (wall + 1, boot + 1);
        cluster.round();
        assert_eq!(cluster.time(event.0), wall + 1, "{}", event.0);
    }
}

#[test]
fn the_outcome_is_wrong_only_for_an_event_that_looks_like_another() {
    let is_right = |(.., steps): Event| {
        steps.iter().all(|step| match *step {
            Set(ahead, outcome) => (ahead == 0) == (outcome == Followed),
            Pause(_, outcome) => outcome == Followed,
            Run(_) | Suspend(_) => true,
        })
    };
    // A node does not know the true time, so it sees only distances from its clock at the start.
    let seen = |event: Event| {
        let (start, (wall, boot)) = (event.2, *play(event, 1).machines.0.lock());
        (event.1.map(|write| write - start), wall - START - start, boot)
    };
    assert!(DECIDED.iter().copied().all(is_right));
    for (event, name) in TWINS {
        let twin = DECIDED.iter().find(|decided| decided.0 == *name).unwrap();
        assert!(!is_right(*event), "{}", event.0);
        assert_eq!(seen(*event), seen(*twin), "{}", event.0);
    }
}

/// If the nodes' time is the true one throughout, nothing expires early and nothing revives.
#[test]
fn a_mix_of_events_never_moves_the_time_away_from_the_true_one() {
    for seed in 0..500 {
        let (random, what) = (&mut fastrand::Rng::with_seed(seed), &format!("seed {seed}"));
        let size = [1, 3][random.usize(..2)];
        let far =
            |random: &mut fastrand::Rng| random.i64(WEEK + DAY..YEARS) * [-1, 1][random.usize(..2)];
        let mut cluster = Cluster::start(size, START, Some(START), 0);
        for _ in 0..20 {
            match random.u8(..5) {
                0 => cluster.take(Run(random.i64(0..2 * HOUR)), what),
                1 => cluster.take(Suspend(random.i64(0..YEARS)), what),
                2 => cluster.take(Pause(random.i64(SECOND..WEEK / 32), Followed), what),
                3 => {
                    let (write, off) = (cluster.true_time, random.i64(0..HOUR));
                    let ahead = [random.i64(-HOUR..-SECOND), far(random)][random.usize(..2)];
                    cluster = Cluster::start(size, write + off, Some(write), ahead);
                    cluster.take(Run(random.i64(0..HOUR)), what);
                    cluster.take(Set(0, Followed), what);
                }
                _ => {
                    // Further than all the pauses, or it would look like the correction of a boot ahead.
                    for _ in 0..random.u8(1..4) {
                        cluster.take(Set(far(random) * 2, Doubted), what);
                        cluster.take(Run(random.i64(0..HOUR / 3)), what);
                    }
                    cluster.take(Set(0, Followed), what);
                }
            }
            assert_eq!(cluster.time(what), cluster.true_time, "{what}");
        }
    }
}

#[test]
fn only_a_step_that_was_not_followed_counts_as_corrected() {
    let compared = ComparisonResult { follow: true, ..ComparisonResult::default() };
    let readings =
        |wall| Readings { own: Clocks { time: 0, wall }, running_ms: 0, newest_write: None };
    for is_followed in [false, true] {
        let mut steps = LargeSteps::default();
        steps.doubt(readings(30 * DAY), compared).unwrap().is_recorded = true;
        if is_followed {
            steps.note_followed();
        }
        assert!(steps.doubt(readings(0), compared).is_none());
        assert_eq!([steps.take_correction(), steps.take_correction()], [!is_followed, false]);
    }
}
