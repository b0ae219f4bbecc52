//! Many clients at once, and the outcome of every call: acknowledged, refused or unknown.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use tokio::task::JoinSet;

use crate::connections::Connections;
use crate::http::Outcome;

/// Maximum number of refusals of one client: a load with more cannot succeed.
const REFUSALS_MAX: u64 = 2000;
/// Pause of a client before it goes to another node, so that it does not spin on a dead one.
const PAUSE: Duration = Duration::from_millis(10);
/// Number of reasons that are kept for the failure message.
const REASONS_MAX: usize = 10;

/// One request, made from a number that no other request of the load has.
pub struct Request {
    /// The HTTP method.
    pub method: &'static str,
    /// Path and query.
    pub path: String,
    pub body: String,
}

/// The outcomes of all calls.
#[derive(Debug, Default)]
pub struct LoadResult {
    /// Numbers of the acknowledged requests, each with the answer's body.
    pub acked: Vec<(u64, String)>,
    /// Numbers of the requests whose outcome is unknown.
    pub unknown: Vec<u64>,
    /// Requests that were refused: nothing of them was written.
    pub refused: u64,
    /// Some of the reasons why calls were refused.
    pub reasons: Vec<String>,
    /// Some of the reasons why outcomes are unknown.
    pub unknown_reasons: Vec<String>,
    /// Time from the first call to the last answer.
    pub elapsed: Duration,
    /// Longest time in which no call was acknowledged.
    pub longest_gap: Duration,
    /// The end of that time, if there was any.
    pub longest_gap_end: Option<SystemTime>,
}

impl LoadResult {
    fn absorb(&mut self, other: LoadResult) {
        self.acked.extend(other.acked);
        self.unknown.extend(other.unknown);
        self.refused += other.refused;
        other.reasons.into_iter().for_each(|reason| note(&mut self.reasons, reason));
        let unknown = other.unknown_reasons.into_iter();
        unknown.for_each(|reason| note(&mut self.unknown_reasons, reason));
    }

    /// Asserts that calls were acknowledged at intervals shorter than `limit`.
    ///
    /// # Panics
    /// Otherwise, with the time to look for in the nodes' logs.
    #[track_caller]
    pub fn assert_gaps_below(&self, limit: Duration) {
        let end = self.longest_gap_end.expect("a call was acknowledged");
        let (gap, end) = (self.longest_gap, humantime::format_rfc3339_millis(end));
        assert!(gap < limit, "no call was acknowledged for {gap:?}, until {end}");
    }

    /// Acknowledged calls per second.
    pub fn throughput(&self) -> f64 {
        self.acked.len() as f64 / self.elapsed.as_secs_f64()
    }

    /// The answers' bodies as numbers, in order.
    ///
    /// # Panics
    /// When one is none.
    pub fn values(&self) -> Vec<u64> {
        let parse = |body: &str| {
            let value = body.trim().parse();
            value.unwrap_or_else(|_| panic!("an answer that is no number: {body:?}"))
        };
        let mut values: Vec<u64> = self.acked.iter().map(|(_, body)| parse(body)).collect();
        values.sort_unstable();
        values
    }
}

/// Keeps a reason if there are not many yet.
fn note(reasons: &mut Vec<String>, reason: String) {
    if reasons.len() < REASONS_MAX {
        reasons.push(reason);
    }
}

/// The times between acknowledged calls.
struct Gaps {
    last: Instant,
    longest: Duration,
    longest_end: Option<SystemTime>,
}

impl Gaps {
    fn note(&mut self) {
        let now = Instant::now();
        if now - self.last > self.longest {
            (self.longest, self.longest_end) = (now - self.last, Some(SystemTime::now()));
        }
        self.last = now;
    }
}

struct Shared {
    urls: Vec<String>,
    make: Box<dyn Fn(u64) -> Request + Send + Sync>,
    /// Calls that may still be begun; a refused one is given back.
    budget: AtomicI64,
    serial: AtomicU64,
    acked: AtomicU64,
    gaps: Mutex<Gaps>,
    stopped: AtomicBool,
    /// Pause of a client after each acknowledged call.
    think_ms: AtomicU64,
}

/// A load that runs until it is stopped, or until as many calls as were asked for are acknowledged.
pub struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<LoadResult>,
    started: Instant,
}

impl Load {
    /// Starts clients, spread over the nodes. Each has one call in flight and goes to the next node when
    /// its own does not serve.
    pub fn start(
        urls: Vec<String>,
        clients: usize,
        calls: i64,
        make: impl Fn(u64) -> Request + Send + Sync + 'static,
    ) -> Self {
        let shared = Arc::new(Shared {
            urls,
            make: Box::new(make),
            budget: AtomicI64::new(calls),
            serial: AtomicU64::new(0),
            acked: AtomicU64::new(0),
            gaps: Mutex::new(Gaps {
                last: Instant::now(),
                longest: Duration::ZERO,
                longest_end: None,
            }),
            stopped: AtomicBool::new(false),
            think_ms: AtomicU64::new(0),
        });
        let mut tasks = JoinSet::new();
        for client in 0..clients {
            tasks.spawn(Arc::clone(&shared).client(client));
        }
        Load { shared, clients: tasks, started: Instant::now() }
    }

    /// Makes each client pause after an acknowledged call. Otherwise the load takes all processor time.
    #[must_use]
    pub fn with_think_time(self, milliseconds: u64) -> Self {
        self.shared.think_ms.store(milliseconds, Ordering::Relaxed);
        self
    }

    /// Calls acknowledged so far.
    pub fn acked(&self) -> u64 {
        self.shared.acked.load(Ordering::Relaxed)
    }

    /// Waits until as many more calls are acknowledged.
    ///
    /// # Panics
    /// When that takes longer than the limit.
    pub async fn more_acked(&self, calls: u64, limit: Duration) {
        let goal = self.acked() + calls;
        crate::wait::until(&format!("{calls} more acknowledged calls"), limit, async || {
            let acked = self.acked();
            crate::wait::holds(acked >= goal, || format!("{acked} of {goal}"))
        })
        .await;
    }

    /// Begins no more calls, and waits for the answers to those begun.
    pub async fn stop(self) -> LoadResult {
        self.shared.stopped.store(true, Ordering::Relaxed);
        self.finish().await
    }

    /// Waits until all calls are done.
    ///
    /// # Panics
    /// When a client did.
    pub async fn finish(mut self) -> LoadResult {
        let mut account = LoadResult::default();
        while let Some(done) = self.clients.join_next().await {
            account.absorb(done.expect("a client does not panic"));
        }
        account.elapsed = self.started.elapsed();
        let gaps = self.shared.gaps.lock().expect("no client panics");
        (account.longest_gap, account.longest_gap_end) = (gaps.longest, gaps.longest_end);
        account.acked.sort_unstable();
        account
    }
}

impl Shared {
    /// Takes one call from the budget, if there is one.
    fn takes_one(&self) -> bool {
        if self.stopped.load(Ordering::Relaxed) {
            return false;
        }
        let taken = self.budget.fetch_sub(1, Ordering::Relaxed) > 0;
        if !taken {
            self.budget.fetch_add(1, Ordering::Relaxed);
        }
        taken
    }

    async fn client(self: Arc<Self>, client: usize) -> LoadResult {
        let (mut connections, mut account) = (Connections::default(), LoadResult::default());
        let mut urls = self.urls.iter().cycle().skip(client % self.urls.len());
        let mut url = urls.next().expect("a load has nodes");
        while self.takes_one() {
            let serial = self.serial.fetch_add(1, Ordering::Relaxed);
            let Request { method, path, body } = (self.make)(serial);
            match Outcome::of(connections.call(method, url, &path, &body).await) {
                Outcome::Done(reply) => {
                    self.acked.fetch_add(1, Ordering::Relaxed);
                    self.gaps.lock().expect("no client panics").note();
                    account.acked.push((serial, reply.text()));
                    if let pause @ 1.. = self.think_ms.load(Ordering::Relaxed) {
                        tokio::time::sleep(Duration::from_millis(pause)).await;
                    }
                    continue;
                }
                Outcome::Refused(reason) => {
                    // A call that is always refused would be sent without end.
                    assert!(account.refused < REFUSALS_MAX, "refused again and again: {reason}");
                    self.budget.fetch_add(1, Ordering::Relaxed);
                    account.refused += 1;
                    note(&mut account.reasons, reason);
                }
                Outcome::Unknown(reason) => {
                    account.unknown.push(serial);
                    note(&mut account.unknown_reasons, reason);
                }
            }
            url = urls.next().expect("a cycle does not end");
            tokio::time::sleep(PAUSE).await;
        }
        account
    }
}
