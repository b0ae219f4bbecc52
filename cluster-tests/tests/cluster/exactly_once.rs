//! `Idempotency-Key`: a call takes effect once and always has the same answer, however often it is repeated
//! and whichever node dies meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cluster_tests::cluster::Cluster;
use cluster_tests::connections::{Connections, Request};
use cluster_tests::http::Reply;
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::sized;
use cluster_tests::wait::{self, holds};
use tokio::sync::watch;
use tokio::task::JoinSet;

const ADD: &str = r#"
local err, value = kvdb.incr("count", 1)
if err then
  kvdb.abort(400, err)
end
kvdb.print(value)
"#;

const CALLS: u64 = 1_000;
const CLIENTS: usize = 32;
/// Seed of moments, nodes and pauses, unless `SEED` is in the environment.
const SEED: u64 = 20_261_124;
/// Calls that may begin beyond a moment before its leader is dead and back, and the distance of two moments:
/// each kill shall meet clients at work.
const AHEAD: u64 = 48;
/// Timeout of one attempt.
const ATTEMPT: Duration = Duration::from_secs(4);
const CONNECT: Duration = Duration::from_secs(1);
/// Maximum time of a call without a definite answer.
const DEFINITE: Duration = Duration::from_secs(60);
/// Pause of a client after an attempt without an answer.
const PAUSE_MS: std::ops::Range<u64> = 10..60;

/// A call by its number: half of them are `PATCH`, half are a script's.
fn request(serial: u64) -> Request {
    let (method, path, body) = match serial % 2 {
        0 => ("PATCH", "/once/count".to_owned(), "+1"),
        _ => ("POST", format!("/once/scripts/add?call={serial}"), ""),
    };
    let headers = vec![
        ("authorization", "Bearer owner".to_owned()),
        ("idempotency-key", format!("call-{serial}")),
    ];
    Request { method, path, headers, body: body.to_owned() }
}

/// The parts of an answer that must be the same for every repetition.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Response {
    status: u16,
    body: Vec<u8>,
    revision: Option<String>,
    etag: Option<String>,
}

impl Response {
    fn of(reply: &Reply) -> Self {
        let header = |name| reply.header(name).map(str::to_owned);
        let (revision, etag) = (header("x-kvdb-revision"), header("etag"));
        Response { status: reply.status, body: reply.body.clone(), revision, etag }
    }
}

/// The definite answer of a call.
struct Answered {
    serial: u64,
    response: Response,
    replayed: bool,
    /// Attempts before it that had no definite answer.
    silent: u64,
    /// The node that answered, as an index.
    node: usize,
}

fn is_replayed(reply: &Reply) -> bool {
    reply.header("idempotency-replayed") == Some("true")
}

/// State that all clients share.
struct Shared {
    urls: Vec<String>,
    next: AtomicU64,
    /// Calls that may be begun so far.
    gate: watch::Receiver<u64>,
    answered: watch::Sender<u64>,
}

impl Shared {
    async fn client(self: Arc<Self>, mut random: fastrand::Rng) -> Vec<Answered> {
        let (mut connections, mut all) = (Connections::with_timeouts(CONNECT, ATTEMPT), Vec::new());
        let mut gate = self.gate.clone();
        loop {
            let serial = self.next.fetch_add(1, Ordering::Relaxed);
            if serial >= CALLS {
                return all;
            }
            gate.wait_for(|open| serial < *open).await.unwrap();
            all.push(self.until_definite(&mut connections, serial, &mut random).await);
            self.answered.send_modify(|answered| *answered += 1);
        }
    }

    /// Repeats a call at random nodes until it has a definite answer.
    async fn until_definite(
        &self,
        connections: &mut Connections,
        serial: u64,
        random: &mut fastrand::Rng,
    ) -> Answered {
        let (began, mut silent) = (Instant::now(), 0);
        loop {
            let node = random.usize(..self.urls.len());
            let url = self.urls.get(node).unwrap();
            let reason = match connections.send(url, request(serial)).await {
                Ok(reply) if reply.status == 200 => {
                    let (response, replayed) = (Response::of(&reply), is_replayed(&reply));
                    return Answered { serial, response, replayed, silent, node };
                }
                Ok(reply) if reply.status == 503 => reply.to_string(),
                Ok(reply) => panic!("call {serial} is answered {reply}"),
                Err(failure) => failure.reason,
            };
            silent += 1;
            let open = began.elapsed();
            assert!(open < DEFINITE, "call {serial}: nothing definite in {open:?}; last: {reason}");
            tokio::time::sleep(Duration::from_millis(random.u64(PAUSE_MS))).await;
        }
    }
}

/// The numbers of answers after which a leader is killed.
fn moments(rng: &mut fastrand::Rng) -> Vec<u64> {
    let mut moments = BTreeSet::new();
    while moments.len() < sized(4, 10) {
        let moment = rng.u64(10..CALLS - AHEAD);
        if moments.iter().all(|other: &u64| other.abs_diff(moment) >= AHEAD) {
            moments.insert(moment);
        }
    }
    moments.into_iter().collect()
}

/// Lets all clients work while leaders die, and returns every answer in the calls' order.
async fn run(
    scenario: &Scenario,
    cluster: &mut Cluster,
    moments: &[u64],
    rng: &mut fastrand::Rng,
) -> Vec<Answered> {
    let (open, gate) = watch::channel(0);
    let (answered, mut seen) = watch::channel(0);
    let urls = cluster.urls(&cluster.ids());
    let shared = Arc::new(Shared { urls, next: AtomicU64::new(0), gate, answered });
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        clients.spawn(Arc::clone(&shared).client(rng.fork()));
    }
    let mut all = Vec::new();
    for moment in moments {
        let leader = cluster.leader().await;
        open.send_modify(|open| *open = (*open).max(moment + AHEAD));
        tokio::select! {
            met = tokio::time::timeout(DEFINITE, seen.wait_for(|seen| seen >= moment)) => {
                met.unwrap_or_else(|_| panic!("{moment} calls were not answered")).unwrap();
            }
            // No client is done before all moments are over, unless it has panicked.
            Some(done) = clients.join_next() => all.extend(done.unwrap()),
        }
        cluster.kill(leader);
        // The node is back before the others have missed it, or once another one leads.
        let next = if rng.bool() { Some(another_leads(cluster, leader).await) } else { None };
        let then = next.map_or("back at once".to_owned(), |next| format!("{next} leads"));
        scenario.say(&format!("   after {moment} answers: kill -9 of {leader}, {then}"));
        cluster.restart(leader);
        cluster.ready().await;
    }
    open.send_modify(|open| *open = CALLS);
    while let Some(done) = clients.join_next().await {
        all.extend(done.unwrap());
    }
    all.sort_by_key(|call| call.serial);
    all
}

async fn another_leads(cluster: &mut Cluster, old: u64) -> u64 {
    wait::until("another leader", Duration::from_secs(15), async || {
        let leader = cluster.try_leader().await?;
        holds(leader != old, || format!("the nodes still name {old}")).map(|()| leader)
    })
    .await
}

/// Each call has its own number and its own revision, and the counter is their count.
async fn check_sums(scenario: &Scenario, cluster: &Cluster, answered: &[Answered]) {
    scenario.phase("exact, and every answer distinct");
    let (silent, replayed) =
        (answered.iter().filter(|c| c.silent > 0), answered.iter().filter(|c| c.replayed));
    scenario.figure("calls that were asked more than once", silent.count());
    scenario.figure("calls whose first answer was lost", replayed.clone().count());
    assert!(
        answered.iter().any(|call| call.silent > 0),
        "no call was ever without an answer: the kills met nobody"
    );
    let number = |call: &Answered| {
        let text = String::from_utf8_lossy(&call.response.body).into_owned();
        text.trim().parse::<u64>().unwrap_or_else(|_| panic!("no number: {text:?}"))
    };
    let numbers: BTreeSet<u64> = answered.iter().map(number).collect();
    assert!(numbers == (1..=CALLS).collect(), "the answers are not 1 to {CALLS}, each once");
    let revisions: BTreeSet<_> =
        answered.iter().map(|call| call.response.revision.clone()).collect();
    assert_eq!(revisions.len(), answered.len(), "two calls have one revision");
    check_count(cluster).await;
}

async fn check_count(cluster: &Cluster) {
    for id in cluster.ids() {
        let call = cluster.http.get(cluster.at(id, "/once/count")).bearer("owner");
        assert_eq!(call.expect(200).await.text(), CALLS.to_string(), "read on node {id}");
    }
}

/// Repeats a call at a node: the answer must be the same, and must say that it is a repetition.
async fn retry(cluster: &Cluster, id: u64, call: &Answered) {
    let url = cluster.url(id);
    let reply = Connections::with_timeouts(CONNECT, ATTEMPT).send(url, request(call.serial)).await;
    let reply = reply.unwrap_or_else(|failure| panic!("{}", failure.reason));
    assert_eq!(Response::of(&reply), call.response, "call {} once more, on node {id}", call.serial);
    assert!(is_replayed(&reply), "call {} once more, on node {id}: {reply}", call.serial);
}

mod ci {
    use super::*;

    mod sized {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_thousand_increments_are_a_thousand_whoever_dies() {
            let scenario = Scenario::begin("exactly-once");
            let seed = std::env::var("SEED").map_or(SEED, |seed| seed.parse().unwrap());
            let mut rng = fastrand::Rng::with_seed(seed);
            scenario.phase("start three nodes");
            let mut cluster = Launch::of(3).start(&scenario).await;
            let leader = cluster.leader().await;
            cluster.create_bucket(leader, "once", "secret_key=owner&write_key=writer").await;
            cluster.put_script_as(leader, "once", "add", ADD, Some("owner")).await;

            let moments = moments(&mut rng);
            scenario.phase(&format!(
                "1,000 increments; seed {seed}, leaders are killed after {moments:?}"
            ));
            let answered = run(&scenario, &mut cluster, &moments, &mut rng).await;
            check_sums(&scenario, &cluster, &answered).await;

            scenario.phase("calls once more, by another node");
            for call in answered.iter().step_by(sized(11, 1)) {
                let node = (call.node + 1) % cluster.ids().len();
                retry(&cluster, *cluster.ids().get(node).unwrap(), call).await;
            }
            check_count(&cluster).await;

            scenario.phase("kill -9 of all nodes; the answers are still there");
            let all = cluster.ids();
            cluster.kill_all(&all);
            all.iter().for_each(|id| cluster.restart(*id));
            cluster.ready().await;
            for call in answered.iter().step_by(sized(29, 7)) {
                let id = rng.choice(&all).unwrap();
                retry(&cluster, *id, call).await;
            }
            check_count(&cluster).await;
            cluster.agree().await;
        }
    }
}
