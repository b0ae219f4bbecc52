//! One client: it calls, pauses, and calls again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::sync::watch;

use super::request::request;
use super::{Generator, PlannedCall, UNEXPECTED, app, lines, response};
use crate::connections::{Connections, Request};
use crate::history::{Micros, Operation, Outcome};
use crate::http::{Failure, Reply};

/// Timeout of a connection: behind a cut, nobody answers.
const CONNECT: Duration = Duration::from_secs(1);
/// The timeout of a call with its redirects is this many times that of one request.
const CALL_TIMEOUTS: u32 = 3;
/// Pause of a client that was refused: this, and up to as much again.
const REFUSED_PAUSE: Duration = Duration::from_millis(30);
/// Maximum time that a client is behind its schedule: it catches up no more than this.
const BEHIND_MAX: Duration = Duration::from_millis(500);
/// Maximum time that a client repeats a request until the outcome is known.
const DEFINITE: Duration = Duration::from_secs(30);
/// The longest pause between two calls, in average pauses.
const PAUSES_MAX: f64 = 5.0;
/// Maximum number of calls to one node before a client draws another.
const STAY_MAX: u32 = 20;

/// A node: its id and client URL.
pub type Node = (u64, String);

/// State that all clients share.
pub(super) struct Shared {
    /// The start of the run: times are counted from here.
    pub(super) start: Instant,
    /// A client's pause on average, in seconds.
    pub(super) pause: f64,
    pub(super) nodes: watch::Receiver<Vec<Node>>,
    pub(super) stop: watch::Receiver<bool>,
    pub(super) ops_max: usize,
    pub(super) timeout: Duration,
    pub(super) done: AtomicU64,
}

impl Shared {
    /// The time since the start of the run.
    pub(super) fn now(&self) -> Micros {
        Micros::try_from(self.start.elapsed().as_micros()).unwrap_or(Micros::MAX)
    }

    /// The nodes that clients may call now.
    pub(super) fn nodes(&self) -> Vec<Node> {
        self.nodes.borrow().clone()
    }

    /// Returns true if all clients are to stop.
    pub(super) fn is_over(&self) -> bool {
        *self.stop.borrow()
    }

    /// Returns true if a client may begin one more operation. Each has its own share, so a workload that a busy machine
    /// slows down does not lose its operations to the others.
    pub(super) fn takes_one(&self, position: Position, calls: u64) -> bool {
        !self.is_over() && calls * position.of + position.number < self.ops_max as u64
    }

    /// Counts an operation that was answered.
    pub(super) fn count_done(&self) {
        self.done.fetch_add(1, Ordering::Relaxed);
    }

    /// The pause of a client before its next call: random, with the plan's average.
    pub(super) fn draw_pause(&self, timing: &mut Rng) -> Duration {
        let pauses = -(1.0 - timing.f64()).ln();
        Duration::from_secs_f64(pauses.min(PAUSES_MAX) * self.pause)
    }

    /// Waits until this time, or until all clients are to stop.
    pub(super) async fn rest(&self, until: Instant) {
        let mut stop = self.stop.clone();
        tokio::select! {
            () = tokio::time::sleep_until(until.into()) => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
    }
}

/// The position of a client among all clients of a run.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub(super) number: u64,
    pub(super) of: u64,
}

/// The clients in one position, one after the other: an unknown outcome ends a client.
pub(super) struct Client {
    shared: Arc<Shared>,
    position: Position,
    workload: String,
    generator: Box<dyn Generator>,
    /// The source of random times and nodes.
    timing: Rng,
    connections: Connections,
    /// The current node, and the number of calls before another one is drawn.
    node: Option<(Node, u32)>,
    /// Calls so far.
    calls: u64,
    /// Number of earlier clients in this position.
    life: u64,
    record: Vec<Operation>,
}

impl Client {
    pub(super) fn new(
        shared: Arc<Shared>,
        position: Position,
        workload: &str,
        generator: Box<dyn Generator>,
        timing: Rng,
    ) -> Self {
        Client {
            connections: Connections::with_timeouts(CONNECT, shared.timeout),
            shared,
            position,
            workload: workload.to_owned(),
            generator,
            timing,
            node: None,
            calls: 0,
            life: 0,
            record: Vec::new(),
        }
    }

    /// Calls until it is to stop or all operations have begun. Returns the operations.
    pub(super) async fn run(mut self) -> Vec<Operation> {
        let mut due = Instant::now();
        loop {
            due += self.shared.draw_pause(&mut self.timing);
            if let Some(earliest) = Instant::now().checked_sub(BEHIND_MAX) {
                due = due.max(earliest);
            }
            self.shared.rest(due).await;
            if self.generator.changes_nodes() {
                self.node = None;
            }
            let Some(node) = self.choose() else {
                // No node can be asked now.
                self.shared.rest(Instant::now() + REFUSED_PAUSE).await;
                if self.shared.is_over() {
                    return self.record;
                }
                continue;
            };
            if !self.shared.takes_one(self.position, self.calls) {
                return self.record;
            }
            self.run_call(node).await;
        }
    }

    /// The node of the next call: the current one, or another after a while.
    fn choose(&mut self) -> Option<Node> {
        let nodes = self.shared.nodes();
        if let Some((node, stay)) = &mut self.node
            && *stay > 0
            && nodes.contains(node)
        {
            *stay -= 1;
            return Some(node.clone());
        }
        let drawn = self.timing.choice(nodes)?;
        self.node = Some((drawn.clone(), self.timing.u32(..STAY_MAX)));
        Some(drawn)
    }

    /// Runs one operation. Its number depends on the position and the number of earlier calls.
    async fn run_call(&mut self, (node, url): Node) {
        let id = self.calls * self.position.of + self.position.number + 1;
        self.calls += 1;
        let planned = self.generator.next(id);
        let request = request(&self.workload, id, &planned);
        let number = lines::number(id, &planned.action);
        let request = lines::perhaps(&self.workload, number, request);
        let began = self.shared.now();
        let outcome = match planned.idempotent {
            true => self.until_definite(&planned, url, &request).await,
            false => response::outcome(&planned.action, self.send(&url, request).await),
        };
        let ended = self.shared.now();
        self.generator.observe(&planned.action, &outcome);
        let client = self.position.of * self.life + self.position.number;
        let refused = matches!(outcome, Outcome::Refused { .. });
        match outcome {
            Outcome::Done { .. } => self.shared.count_done(),
            Outcome::Refused { .. } => self.node = None,
            Outcome::Unknown { .. } => self.replace_client(),
        }
        let (workload, action) = (self.workload.clone(), planned.action);
        self.record.push(Operation { id, workload, client, node, action, began, ended, outcome });
        if refused {
            let pause = REFUSED_PAUSE.mul_f64(1.0 + self.timing.f64());
            self.shared.rest(Instant::now() + pause).await;
        }
    }

    /// Repeats a request at any node until it is done: an `Idempotency-Key` makes one call of many attempts.
    /// A refusal is about its own attempt only, not about earlier ones.
    async fn until_definite(
        &mut self,
        planned: &PlannedCall,
        mut url: String,
        request: &Request,
    ) -> Outcome {
        let give_up = Instant::now() + DEFINITE;
        let mut unknown = None;
        loop {
            let outcome =
                response::outcome(&planned.action, self.send(&url, request.clone()).await);
            let unexpected = |reason: &str| reason.starts_with(UNEXPECTED);
            match &outcome {
                Outcome::Done { .. } => return outcome,
                Outcome::Unknown { reason, .. } if unexpected(reason) => return outcome,
                Outcome::Unknown { .. } => unknown = Some(outcome),
                Outcome::Refused { .. } if Instant::now() >= give_up => {
                    return unknown.unwrap_or(outcome);
                }
                Outcome::Refused { .. } => {}
            }
            if Instant::now() >= give_up
                && let Some(unknown) = unknown
            {
                return unknown;
            }
            tokio::time::sleep(REFUSED_PAUSE.mul_f64(1.0 + self.timing.f64())).await;
            self.node = None;
            if let Some((_, other)) = self.choose() {
                url = other;
            }
        }
    }

    /// Starts a new client in this position.
    fn replace_client(&mut self) {
        self.life += 1;
        self.connections = Connections::with_timeouts(CONNECT, self.shared.timeout);
        self.node = None;
    }

    async fn send(&mut self, url: &str, request: Request) -> Result<Reply, Failure> {
        let sent = self.connections.send(url, request.clone());
        let limit = self.shared.timeout * CALL_TIMEOUTS;
        match tokio::time::timeout(limit, sent).await {
            Ok(reply) => lines::last_response(&request, app::reply(&request, reply?)),
            Err(_) => Err(Failure { sent: true, reason: format!("no end within {limit:?}") }),
        }
    }
}
