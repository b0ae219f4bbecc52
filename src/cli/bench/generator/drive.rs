//! Runs clients: each is a task, and all run on the calling thread.
//!
//! A call needs neither a timer nor a lock. One slow timer for each client checks whether its call takes too
//! long. In an open loop, a second thread wakes the client whose call is due; it sleeps nearly all the time.
//! tokio's timers would not do: their resolution is a millisecond, which is as long as a call.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::plan::{CALL_MAX, Client, Plan, StreamClient};
use super::report::{Progress, Report};
use super::schedule::{OpenLoop, Schedule};
use super::tally::Tally;

/// Time between two checks whether a call takes too long.
const TIMEOUT_CHECK: Duration = Duration::from_secs(1);
/// Time between two progress reports.
const PROGRESS_PERIOD: Duration = Duration::from_secs(1);
/// Pause of a client after a failed call: else it would call a dead node as fast as it can.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(10);

/// State that the clients of a run share.
struct Run {
    schedule: Schedule,
    tally: RefCell<Tally>,
    /// One for each client of an open loop; notified when its next call is due.
    due_signals: Arc<[Notify]>,
}

/// Connects the clients and runs them on this thread until the plan is over. Must not be called on a thread
/// of a tokio runtime.
pub fn run<C: Client + 'static>(
    plan: &Plan,
    connect: impl AsyncFn(usize) -> Result<C, String>,
    progress: impl FnMut(Progress),
) -> Result<Report, String> {
    run_with(plan, connect, make_calls, progress)
}

/// The same for clients that each have up to `in_flight` calls under way. It needs a plan without a rate.
pub fn run_streams<C: StreamClient + 'static>(
    plan: &Plan,
    in_flight: usize,
    connect: impl AsyncFn(usize) -> Result<C, String>,
    progress: impl FnMut(Progress),
) -> Result<Report, String> {
    run_with(
        plan,
        connect,
        |client, serial, run| keep_window(client, serial, run, in_flight),
        progress,
    )
}

fn run_with<C, T: Future<Output = ()> + 'static>(
    plan: &Plan,
    connect: impl AsyncFn(usize) -> Result<C, String>,
    make_calls: impl Fn(C, u64, Rc<Run>) -> T,
    progress: impl FnMut(Progress),
) -> Result<Report, String> {
    plan.check()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("the runtime: {error}"))?;
    LocalSet::new().block_on(&runtime, drive(plan, connect, make_calls, progress))
}

async fn drive<C, T: Future<Output = ()> + 'static>(
    plan: &Plan,
    connect: impl AsyncFn(usize) -> Result<C, String>,
    make_calls: impl Fn(C, u64, Rc<Run>) -> T,
    progress: impl FnMut(Progress),
) -> Result<Report, String> {
    let mut clients = Vec::with_capacity(plan.clients);
    for index in 0..plan.clients {
        clients.push(connect(index).await?);
    }
    let schedule = Schedule::new(plan, Instant::now());
    let due_signals: Arc<[Notify]> = clients.iter().map(|_| Notify::new()).collect();
    let tally = RefCell::new(Tally::new(schedule));
    let run = Rc::new(Run { schedule, tally, due_signals: due_signals.clone() });
    let mut tasks = JoinSet::new();
    for (serial, client) in (0..).zip(clients) {
        tasks.spawn_local(make_calls(client, serial, run.clone()));
    }
    let signals = schedule
        .open
        .map(|open| std::thread::spawn(move || signal_due_calls(&schedule, open, &due_signals)));
    wait(&mut tasks, &run, progress).await?;
    // This thread ends with the last due call, which is before the clients end.
    signals.map(std::thread::JoinHandle::join);
    let run = Rc::into_inner(run).ok_or("a client outlived its run")?;
    Ok(run.tally.into_inner().finish())
}

/// Waits until all clients have ended, and reports progress meanwhile.
async fn wait(
    tasks: &mut JoinSet<()>,
    run: &Run,
    mut progress: impl FnMut(Progress),
) -> Result<(), String> {
    let mut tick = slow_tick(PROGRESS_PERIOD);
    loop {
        tokio::select! {
            ended = tasks.join_next() => match ended {
                None => return Ok(()),
                Some(ended) => ended.map_err(|error| format!("a client ended early: {error}"))?,
            },
            _ = tick.tick() => progress(run.tally.borrow().progress()),
        }
    }
}

/// Notifies the client of each call when the call is due.
fn signal_due_calls(schedule: &Schedule, open: OpenLoop, due_signals: &[Notify]) {
    for serial in 0..open.total {
        let wait = schedule.due(&open, serial).saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            std::thread::sleep(wait);
        }
        if let Some(due_signal) = due_signals.get(schedule.client(serial)) {
            due_signal.notify_one();
        }
    }
}

/// Makes the calls of one client, starting with this serial number.
async fn make_calls(mut client: impl Client, mut serial: u64, run: Rc<Run>) {
    let mut timeout_check = slow_tick(TIMEOUT_CHECK);
    while let Some(due) = run.next_call(serial).await {
        match call(&mut client, serial, &mut timeout_check, CALL_MAX).await {
            Ok(()) => run.tally.borrow_mut().done(due, Instant::now()),
            Err(why) => {
                run.tally.borrow_mut().failed(due, why);
                tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
        serial = run.schedule.next(serial);
    }
}

/// Keeps `in_flight` calls of one client under way until the run is over, then waits for the last answers.
async fn keep_window(
    mut client: impl StreamClient,
    mut serial: u64,
    run: Rc<Run>,
    in_flight: usize,
) {
    let (mut begun, mut outcomes) = (VecDeque::with_capacity(in_flight), Vec::new());
    loop {
        let now = Instant::now();
        while begun.len() < in_flight && now < run.schedule.end {
            client.begin(serial);
            begun.push_back(now);
            serial = run.schedule.next(serial);
        }
        if begun.is_empty() {
            return;
        }
        let answered = tokio::time::timeout(CALL_MAX, client.responses(&mut outcomes)).await;
        let answered = answered.unwrap_or_else(|_| Err(format!("no response in {CALL_MAX:?}")));
        run.count(&mut begun, &mut outcomes, answered.as_ref().err());
        if answered.is_err() {
            tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
        }
    }
}

/// Makes a call, which fails if it takes longer than `most`; this is noticed up to one tick later.
async fn call(
    client: &mut impl Client,
    serial: u64,
    timeout_check: &mut Interval,
    most: Duration,
) -> Result<(), String> {
    let begun = Instant::now();
    let mut call = std::pin::pin!(client.call(serial));
    loop {
        tokio::select! {
            biased;
            result = &mut call => return result,
            _ = timeout_check.tick() => {
                if begun.elapsed() > most {
                    return Err(format!("no response in {most:?}"));
                }
            }
        }
    }
}

impl Run {
    /// Counts the outcomes of the oldest calls under way. After a failure of the stream, all others have failed, too.
    fn count(
        &self,
        begun: &mut VecDeque<Instant>,
        outcomes: &mut Vec<Result<(), String>>,
        failure: Option<&String>,
    ) {
        let (now, mut tally) = (Instant::now(), self.tally.borrow_mut());
        let answered = outcomes.len().min(begun.len());
        for (begun, outcome) in begun.drain(..answered).zip(outcomes.drain(..)) {
            match outcome {
                Ok(()) => tally.done(begun, now),
                Err(why) => tally.failed(begun, why),
            }
        }
        if let Some(why) = failure {
            begun.drain(..).for_each(|begun| tally.failed(begun, why.clone()));
        }
    }

    /// Waits until the next call is due and returns that time, or `None` when the run is over.
    async fn next_call(&self, serial: u64) -> Option<Instant> {
        let now = Instant::now();
        let Some(open) = &self.schedule.open else {
            return (now < self.schedule.end).then_some(now);
        };
        if now >= self.schedule.end {
            let missed = self.schedule.remaining(open, serial);
            self.tally.borrow_mut().missed(missed);
            return None;
        }
        if serial >= open.total {
            return None;
        }
        let due = self.schedule.due(open, serial);
        let due_signal = self.due_signals.get(self.schedule.client(serial))?;
        // Notifications may be left from calls that this client made late.
        while Instant::now() < due {
            due_signal.notified().await;
        }
        Some(due)
    }
}

/// Returns a timer that skips missed ticks.
fn slow_tick(period: Duration) -> Interval {
    let mut tick = interval(period);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::bench::generator::Pace;

    /// Runs a closure for each call.
    struct Fake<F>(F);

    impl<F: AsyncFnMut(u64) -> Result<(), String>> Client for Fake<F> {
        async fn call(&mut self, serial: u64) -> Result<(), String> {
            (self.0)(serial).await
        }
    }

    const MS: Duration = Duration::from_millis(1);

    fn plan(clients: usize, pace: Pace, warmup: u32, duration: u32) -> Plan {
        Plan { clients, pace, warmup: MS * warmup, duration: MS * duration }
    }

    fn go(plan: &Plan, call: impl AsyncFn(u64) -> Result<(), String> + 'static) -> Report {
        let call = Rc::new(call);
        let connect = async |_| {
            let call = call.clone();
            Ok(Fake(async move |serial| call(serial).await))
        };
        run(plan, connect, |_| ()).unwrap()
    }

    #[test]
    fn warmup_is_not_counted() {
        let calls = Rc::new(RefCell::new(0));
        let counter = calls.clone();
        let pace = Pace::Open { per_second: 100.0 };
        let report = go(&plan(2, pace, 400, 100), async move |serial| {
            *counter.borrow_mut() += 1;
            if serial < 40 { Err("cold".to_owned()) } else { Ok(()) }
        });
        assert_eq!(report.done + report.missed, 10);
        assert_eq!((report.failed, report.first_failure), (0, None));
        assert!(*calls.borrow() >= 20, "{}", calls.borrow());
    }

    #[test]
    fn failures_are_counted_and_the_client_goes_on() {
        let report = go(&plan(1, Pace::Closed, 0, 300), async |serial| {
            tokio::task::yield_now().await;
            if serial < 2 { Err(format!("no {serial}")) } else { Ok(()) }
        });
        assert_eq!((report.failed, report.first_failure.as_deref()), (2, Some("no 0")));
        assert!(report.done > 0);
        assert_eq!(report.latency.len(), report.done);
    }

    #[tokio::test]
    async fn a_call_that_takes_too_long_fails_and_the_next_is_made() {
        let mut client =
            Fake(async |serial| if serial == 0 { std::future::pending().await } else { Ok(()) });
        let mut timeout_check = slow_tick(MS);
        let why = call(&mut client, 0, &mut timeout_check, MS * 20).await.unwrap_err();
        assert_eq!(why, "no response in 20ms");
        assert_eq!(call(&mut client, 1, &mut timeout_check, MS * 20).await, Ok(()));
    }

    #[test]
    fn progress_is_reported_and_invalid_plans_are_refused() {
        let mut told = Vec::new();
        let connect = async |_| Ok(Fake(async |_| std::future::ready(Ok(())).await));
        let paced = plan(1, Pace::Open { per_second: 50.0 }, 0, 100);
        let report = run(&paced, connect, |progress| told.push(progress)).unwrap();
        assert!(told.iter().all(|progress| progress.done <= report.done), "{told:?}");
        assert!(!told.is_empty());
        for wrong in [
            plan(0, Pace::Closed, 0, 1),
            plan(1, Pace::Closed, 0, 0),
            plan(1, Pace::Open { per_second: 0.0 }, 0, 1),
            plan(1, Pace::Open { per_second: f64::NAN }, 0, 1),
        ] {
            run(&wrong, connect, |_| ()).unwrap_err();
        }
    }

    #[test]
    fn a_client_that_cannot_connect_ends_the_run() {
        struct Never;
        impl Client for Never {
            async fn call(&mut self, _serial: u64) -> Result<(), String> {
                Ok(())
            }
        }
        let connect = async |index| if index == 1 { Err("refused".to_owned()) } else { Ok(Never) };
        let result = run(&plan(2, Pace::Closed, 0, 100), connect, |_| ());
        assert_eq!(result.unwrap_err(), "refused");
    }

    mod ci {
        use super::*;

        mod alone {
            use super::*;

            #[test]
            fn client_of_a_closed_loop_makes_one_call_at_a_time() {
                let serials = Rc::new(RefCell::new(Vec::new()));
                let seen = serials.clone();
                let report = go(&plan(3, Pace::Closed, 0, 200), async move |serial| {
                    seen.borrow_mut().push(serial);
                    tokio::time::sleep(MS * 5).await;
                    Ok(())
                });
                let mut serials = serials.take();
                assert_eq!(report.done, serials.len() as u64);
                assert_eq!((report.failed, report.missed), (0, 0));
                assert_eq!(report.latency.len(), report.done);
                assert!(report.quantile_ms(0.0) >= 4.9, "{}", report.quantile_ms(0.0));
                // Three clients, none faster than its calls.
                assert!((3..=3 * 41).contains(&report.done), "{}", report.done);
                assert!(report.elapsed >= MS * 150, "{:?}", report.elapsed);
                serials.sort_unstable();
                serials.dedup();
                assert_eq!(report.done, serials.len() as u64);
                assert_eq!(u64::from(report.timeline.iter().sum::<u32>()), report.done);
            }

            #[test]
            fn pause_delays_all_calls_that_are_due_meanwhile() {
                // One client with 200 calls per second, one of which takes half a second: a hundred others were due.
                let pace = Pace::Open { per_second: 200.0 };
                let report = go(&plan(1, pace, 0, 1500), async |serial| {
                    if serial == 20 {
                        tokio::time::sleep(MS * 500).await;
                    }
                    Ok(())
                });
                assert_eq!(report.done + report.missed, 300);
                let late = report.latency.count_between(250_000, 10_000_000);
                // Calls 20 to 70 waited for more than half of the pause; on a slow machine there are more.
                assert!(late >= 50, "{late}");
                assert!(report.longest_gap.0 >= MS * 490, "{:?}", report.longest_gap);
            }

            #[test]
            fn calls_of_an_open_loop_are_spread_over_clients_and_time() {
                let serials = Rc::new(RefCell::new(Vec::new()));
                let seen = serials.clone();
                let begun = Instant::now();
                let pace = Pace::Open { per_second: 100.0 };
                let report = go(&plan(4, pace, 0, 300), async move |serial| {
                    // No call begins early.
                    assert!(begun.elapsed() >= MS * 10 * u32::try_from(serial).unwrap());
                    seen.borrow_mut().push(serial);
                    Ok(())
                });
                assert_eq!(report.done + report.missed, 30);
                assert_eq!(report.done, serials.borrow().len() as u64);
                assert!(report.done > 4, "{}", report.done);
            }

            #[test]
            fn calls_that_were_due_but_not_made_are_missed() {
                // The calls of each of two clients take a fifth of the run, so 100 are too many.
                let pace = Pace::Open { per_second: 200.0 };
                let report = go(&plan(2, pace, 0, 500), async |_| {
                    tokio::time::sleep(MS * 100).await;
                    Ok(())
                });
                assert_eq!(report.done + report.missed, 100);
                assert!((2..=10).contains(&report.done), "{}", report.done);
            }
        }
    }
}
