//! All clients of a run.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::client::{Client, Node, Position, Shared};
use super::{ClientSlot, NAMES, generator};
use crate::history::Operation;

/// The settings of the clients.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The workloads, each with clients of its own.
    pub workloads: Vec<String>,
    /// Clients of each workload.
    pub clients: usize,
    /// Operations per second, of all clients together.
    pub rate: f64,
    /// The seed of the clients.
    pub seed: u64,
    /// Maximum number of operations, of all clients together. Each has an equal share.
    pub ops_max: usize,
    /// Timeout of one request. Its outcome is then unknown.
    pub timeout: Duration,
}

impl Plan {
    /// Returns `Ok` if the plan can be carried out, else the reason.
    pub fn check(&self) -> Result<(), String> {
        if let Some(name) = self.workloads.iter().find(|name| !NAMES.contains(&name.as_str())) {
            return Err(format!("no workload `{name}`: choose from {}", NAMES.join(", ")));
        }
        if self.workloads.is_empty() || self.clients == 0 {
            return Err("a plan has at least one workload and one client".to_owned());
        }
        if !(self.rate.is_finite() && self.rate > 0.0) {
            return Err(format!("{} operations per second cannot be done", self.rate));
        }
        Ok(())
    }
}

/// Running clients. Dropping it ends them and loses their operations.
pub struct Clients {
    shared: Arc<Shared>,
    nodes: watch::Sender<Vec<Node>>,
    stop: watch::Sender<bool>,
    clients: JoinSet<Vec<Operation>>,
}

impl Clients {
    /// Starts clients that call these nodes. Times are counted from `start`.
    ///
    /// # Panics
    /// If the plan cannot be carried out: see [`Plan::check`].
    pub fn start(plan: &Plan, nodes: Vec<Node>, start: Instant) -> Self {
        plan.check().unwrap_or_else(|reason| panic!("{reason}"));
        let slots = plan.workloads.len() * plan.clients;
        let (nodes, nodes_seen) = watch::channel(nodes);
        let (stop, stop_seen) = watch::channel(false);
        let shared = Arc::new(Shared {
            start,
            pause: slots as f64 / plan.rate,
            nodes: nodes_seen,
            stop: stop_seen,
            ops_max: plan.ops_max,
            timeout: plan.timeout,
            done: AtomicU64::new(0),
        });
        let mut clients = JoinSet::new();
        let each = plan.workloads.iter().flat_map(|name| (0..plan.clients).map(move |i| (name, i)));
        for (number, (workload, index)) in each.enumerate() {
            let position = Position { number: number as u64, of: slots as u64 };
            let seed = plan.seed ^ (position.number + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            let rng = Rng::with_seed(seed);
            let slot = ClientSlot { index: index as u64, count: plan.clients as u64, rng };
            let generator = generator(workload, slot).expect("the plan was checked");
            let timing = Rng::with_seed(seed.rotate_left(32));
            let client = Client::new(Arc::clone(&shared), position, workload, generator, timing);
            clients.spawn(client.run());
        }
        Clients { shared, nodes, stop, clients }
    }

    /// Replaces the nodes that clients may call; clients leave a node that is no longer among them.
    pub fn set_nodes(&self, nodes: Vec<Node>) {
        self.nodes.send_replace(nodes);
    }

    /// The number of operations that were answered so far.
    pub fn done(&self) -> u64 {
        self.shared.done.load(Ordering::Relaxed)
    }

    /// Begins no more operations, waits for those under way, each of which has a limit, and returns
    /// all, in the order in which they began.
    ///
    /// # Panics
    /// When a client did.
    pub async fn stop(self) -> Vec<Operation> {
        self.stop.send_replace(true);
        self.finish().await
    }

    /// Waits until as many operations as the plan has are answered, and returns all.
    ///
    /// # Panics
    /// When a client did.
    pub async fn finish(mut self) -> Vec<Operation> {
        let mut operations = Vec::new();
        while let Some(record) = self.clients.join_next().await {
            operations.extend(record.expect("a client does not panic"));
        }
        operations.sort_by_key(|operation| (operation.began, operation.id));
        operations
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Mutex;

    use super::*;
    use crate::fake_node::{FakeNode, response};
    use crate::history::{Action, Outcome};
    use crate::wait::{self, holds};

    fn plan(ops_max: usize) -> Plan {
        let timeout = Duration::from_secs(10);
        Plan { workloads: vec!["set".into()], clients: 2, rate: 2000.0, seed: 7, ops_max, timeout }
    }

    fn put_or_get(request: &str) -> String {
        match request.starts_with("PUT") {
            true => response(200, &[("x-kvdb-applied", "yes"), ("x-kvdb-revision", "3")], ""),
            false => response(200, &[("etag", "\"2\""), ("x-kvdb-revision", "3")], "v"),
        }
    }

    fn actions(operations: &[Operation]) -> Vec<(u64, Action)> {
        let mut all: Vec<_> = operations.iter().map(|o| (o.id, o.action.clone())).collect();
        all.sort_by_key(|(id, _)| *id);
        all
    }

    #[tokio::test]
    async fn all_is_recorded_and_the_seed_decides() {
        let fake = FakeNode::start(put_or_get).await;
        let run = async || {
            let clients = Clients::start(&plan(60), vec![(4, fake.url.clone())], Instant::now());
            clients.finish().await
        };
        let (first, second) = (run().await, run().await);
        assert_eq!(first.len(), 60);
        let ids: BTreeSet<u64> = first.iter().map(|operation| operation.id).collect();
        assert_eq!(ids.len(), 60, "ids are unique");
        for operation in &first {
            assert!(matches!(operation.outcome, Outcome::Done { revision: Some(3), .. }));
            assert!(operation.began < operation.ended, "{operation:?}");
            assert_eq!((operation.node, operation.workload.as_str()), (4, "set"));
        }
        assert!(first.is_sorted_by_key(|operation| operation.began));
        // The progress of a client depends on time; its requests do not.
        let common = |operations: &[Operation]| -> Vec<_> {
            actions(operations).into_iter().filter(|(id, _)| *id <= 20).collect()
        };
        assert_eq!(common(&first), common(&second));
    }

    #[tokio::test]
    async fn a_client_that_does_not_know_is_not_used_again() {
        let unknown = |_: &str| response(503, &[("x-kvdb-applied", "unknown")], "");
        let fake = FakeNode::start(unknown).await;
        let clients = Clients::start(&plan(20), vec![(1, fake.url.clone())], Instant::now());
        let operations = clients.finish().await;
        assert!(operations.iter().all(|o| matches!(o.outcome, Outcome::Unknown { .. })));
        let clients: BTreeSet<u64> = operations.iter().map(|o| o.client).collect();
        assert_eq!(clients.len(), 20, "a client each");
        assert_eq!(fake.connections(), 20, "a connection each");
    }

    /// The outcomes of a few operations at a node.
    async fn outcomes(url: String) -> Vec<Outcome> {
        let clients = Clients::start(&plan(6), vec![(1, url)], Instant::now());
        let operations = clients.finish().await;
        assert_eq!(operations.len(), 6);
        operations.into_iter().map(|operation| operation.outcome).collect()
    }

    #[tokio::test]
    async fn what_was_sent_and_not_answered_is_unknown() {
        let fake = FakeNode::start(|_| String::new()).await;
        let outcomes = outcomes(fake.url.clone()).await;
        assert!(outcomes.iter().all(|o| matches!(o, Outcome::Unknown { .. })), "{outcomes:?}");
        assert_eq!(fake.requests(), 6, "nothing is sent twice");
    }

    #[tokio::test]
    async fn what_was_never_sent_is_refused() {
        let nobody = format!("http://127.0.0.1:{}", crate::location::free_port());
        let outcomes = outcomes(nobody.clone()).await;
        assert!(outcomes.iter().all(|o| matches!(o, Outcome::Refused { .. })), "{outcomes:?}");
        // A node redirects before it does anything.
        let to_nobody = format!("{nobody}/x");
        let fake = FakeNode::start(move |_| response(307, &[("location", &to_nobody)], "")).await;
        let outcomes = self::outcomes(fake.url.clone()).await;
        assert!(outcomes.iter().all(|o| matches!(o, Outcome::Refused { .. })), "{outcomes:?}");
    }

    #[tokio::test]
    async fn redirects_are_followed() {
        let leader = FakeNode::start(put_or_get).await;
        let url = leader.url.clone();
        let follower = FakeNode::start(move |request| {
            let path = request.split(' ').nth(1).unwrap_or_default();
            response(307, &[("location", &format!("{url}{path}"))], "")
        })
        .await;
        let outcomes = outcomes(follower.url.clone()).await;
        assert!(outcomes.iter().all(|o| matches!(o, Outcome::Done { .. })), "{outcomes:?}");
        assert_eq!((follower.requests(), leader.requests()), (6, 6));
    }

    /// Number of attempts with each `Idempotency-Key`.
    type Attempts = Arc<Mutex<BTreeMap<String, u32>>>;

    /// Answers the third attempt of each call; the outcome of the first is unknown, the second is refused.
    fn third_time(attempts: Attempts) -> impl Fn(&str) -> String + Send + Sync {
        move |request| {
            let key = request.lines().find_map(|line| line.strip_prefix("idempotency-key: "));
            let Some(key) = key else { return response(200, &[("etag", "\"2\"")], "7") };
            let mut attempts = attempts.lock().unwrap();
            let attempt = attempts.entry(key.to_owned()).or_default();
            *attempt += 1;
            let told = [("x-kvdb-applied", "yes"), ("x-kvdb-revision", "3")];
            let again = [("idempotency-replayed", "true"), ("x-kvdb-applied", "yes")];
            match *attempt {
                1 => String::new(),
                2 => response(503, &[("x-kvdb-applied", "no")], ""),
                3 => response(200, &told, "7"),
                _ => response(200, &again, "7"),
            }
        }
    }

    #[tokio::test]
    async fn what_has_a_key_is_asked_until_it_is_told() {
        let attempts = Attempts::default();
        let fake = FakeNode::start(third_time(Arc::clone(&attempts))).await;
        let plan = Plan { workloads: vec!["idempotent".into()], ..plan(40) };
        let clients = Clients::start(&plan, vec![(1, fake.url.clone())], Instant::now());
        let operations = clients.finish().await;
        let done = |o: &Operation| matches!(o.outcome, Outcome::Done { .. });
        assert!(operations.iter().all(done), "{operations:#?}");
        let adds = operations.iter().filter(|o| matches!(o.action, Action::Add { .. }));
        let attempts = attempts.lock().unwrap();
        assert_eq!(adds.clone().count(), attempts.len(), "one key for each");
        for add in adds {
            let attempts = attempts.get(&format!("op-{}", add.id)).unwrap();
            assert!(*attempts >= 3, "{add:?}: {attempts}");
        }
        let again = operations.iter().filter(|o| matches!(o.action, Action::Repeat { .. }));
        assert_eq!(attempts.values().sum::<u32>() as usize, 3 * attempts.len() + again.count());
    }

    #[tokio::test]
    async fn clients_leave_nodes_that_are_gone() {
        let (old, new) = (FakeNode::start(put_or_get).await, FakeNode::start(put_or_get).await);
        let clients = Clients::start(&plan(usize::MAX), vec![(1, old.url.clone())], Instant::now());
        let limit = Duration::from_secs(10);
        wait::until("calls", limit, async || holds(clients.done() > 10, String::new)).await;
        clients.set_nodes(vec![(2, new.url.clone())]);
        let swapped = clients.shared.now();
        wait::until("more calls", limit, async || holds(new.requests() > 10, String::new)).await;
        let operations = clients.stop().await;
        let late = operations.iter().filter(|o| o.began > swapped && o.node == 1);
        // One call of each client may have been on its way.
        assert!(late.count() <= 2);
    }

    #[test]
    fn plans_that_cannot_be_done() {
        assert_eq!(plan(1).check(), Ok(()));
        assert!(Plan { workloads: vec!["nonsense".into()], ..plan(1) }.check().is_err());
        assert!(Plan { workloads: Vec::new(), ..plan(1) }.check().is_err());
        assert!(Plan { clients: 0, ..plan(1) }.check().is_err());
        assert!(Plan { rate: 0.0, ..plan(1) }.check().is_err());
        assert!(Plan { rate: f64::NAN, ..plan(1) }.check().is_err());
    }
}
