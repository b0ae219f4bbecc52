//! The workload `jobs`: each call schedules a timer, a job in a queue, and a send with a reply.
//!
//! Its effects come later than its calls, so it is not part of the history. At the end, the bucket and the receiver's record
//! are compared with the calls that were acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};

use serde_json::json;
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::history::{Finding, Verdict};
use crate::http::{Http, Reply};
use crate::lab::{HARNESS, Isolation};
use crate::receiver::{Received, Receiver};
use crate::wait::{self, holds};

/// The name of the workload and of its bucket.
pub const JOBS: &str = "jobs";
/// One call in eleven fails after it has scheduled its jobs, so 1,000 commit.
const CALLS: u64 = 1100;
const CALLERS: u64 = 4;
const QUEUES: u64 = 16;
const ATTEMPT: Duration = Duration::from_secs(3);
const SET_UP: Duration = Duration::from_secs(30);
/// A claim from a clock that was ahead can stay open for five minutes.
const DRAIN: Duration = Duration::from_secs(400);
/// A job that is due later than this was scheduled by a clock that was ahead.
const AHEAD_MS: u64 = 8000;

const API: &str = "
local n = kvdb.input({n = 'integer'}).n
if kvdb.get(`made:{n}`) then return end
local place, at = select(2, kvdb.incr('sequence')), kvdb.now() + n % 7 * 150
kvdb.set(`made:{n}`, place)
kvdb.schedule('timer', {n = n, at = at}, {at = at, id = `timer:{n}`, attempts = 1000})
kvdb.schedule('ordered', {kind = 'queued', n = n, place = place}, {queue = `q{place % 16}`, attempts = 1000})
kvdb.send('hook', {body = tostring(n)},
  {reply = 'ordered', args = {kind = 'reply', n = n, place = place}, queue = `s{place % 16}`, attempts = 1000})
if n % 11 == 0 then kvdb.respond(418) end";
const TIMER: &str = "
local args = kvdb.job.args
kvdb.incr(`timer:{args.n}`)
if kvdb.now() < args.at then kvdb.set(`early:{args.n}`, args.at - kvdb.now()) end
assert(args.n % 20 > 0 or kvdb.job.attempt > 1, 'the first attempt fails')";
const ORDERED: &str = "
local args, response = kvdb.job.args, kvdb.job.response
kvdb.incr(`{args.kind}:{args.n}`)
local last = `last:{args.kind}:{args.place % 16}`
if (tonumber((kvdb.get(last))) or 0) >= args.place then kvdb.set(`disorder:{args.n}`, args.kind) end
kvdb.set(last, args.place)
if response and response.body ~= tostring(args.n) then kvdb.set(`misdelivered:{args.n}`, response.status) end";

/// The workload while it runs.
pub(super) struct Jobs {
    receiver: Receiver,
    urls: Arc<Mutex<Vec<String>>>,
    callers: JoinSet<()>,
}

fn receiver_address(isolation: &Isolation) -> &'static str {
    if matches!(isolation, Isolation::Namespaces) { HARNESS } else { "127.0.0.1" }
}

/// The flags that the nodes need.
pub(super) fn flags(isolation: &Isolation) -> [String; 4] {
    ["--outbound-allow", receiver_address(isolation), "--bucket-jobs-per-second", "1000"]
        .map(str::to_owned)
}

impl Jobs {
    /// Pushes the app, and spreads the calls over `time`.
    pub(super) async fn start(
        cluster: &Cluster,
        node: u64,
        isolation: &Isolation,
        time: Duration,
    ) -> Result<Self, String> {
        let rule = |request: &Received| {
            Some(if request.repeats == 0 && request.body.ends_with("00") { 503 } else { 200 })
        };
        let receiver = Receiver::start(receiver_address(isolation), rule).await;
        cluster.create_bucket(node, JOBS, "secret_key=s&open_writes=true").await;
        let config =
            json!({"main": "api", "endpoints": {"hook": {"url": receiver.url, "timeout": 2}}});
        let scripts = json!({"api": {"source": API}, "timer": {"source": TIMER}, "ordered": {"source": ORDERED}});
        let app = json!({"config": config, "scripts": scripts, "files": {}}).to_string();
        let push = cluster.http.put(cluster.at(node, "/-/buckets/jobs/app"), app).bearer("s");
        wait::try_until(SET_UP, async || {
            succeeded(push.clone().send().await.map_err(|failure| failure.reason)?)
        })
        .await?;
        let mut jobs = Jobs { receiver, urls: Arc::default(), callers: JoinSet::new() };
        jobs.set_nodes(cluster);
        for first in 1..=CALLERS {
            jobs.callers.spawn(call(cluster.http.clone(), Arc::clone(&jobs.urls), first, time));
        }
        Ok(jobs)
    }

    pub(super) fn set_nodes(&self, cluster: &Cluster) {
        *self.urls.lock().expect("no holder panics") = cluster.urls(&cluster.ids());
    }

    /// Waits for the remaining calls and jobs on a healed cluster, and judges them.
    pub(super) async fn finish(mut self, cluster: &Cluster) -> Verdict {
        self.set_nodes(cluster);
        let finding = match self.drain(cluster).await {
            Ok((keys, forced)) => judge(&keys, &forced, &self.receiver.requests("")),
            Err(why) => Err(format!("jobs are left: {why}")),
        };
        let finding = finding.map_or_else(
            |what| Finding::Violated { what, operations: Vec::new() },
            |()| Finding::Holds,
        );
        Verdict {
            checker: JOBS.to_owned(),
            workload: JOBS.to_owned(),
            checked: 3 * committed().count(),
            finding,
        }
    }

    /// Returns the keys of the bucket, and the jobs that were run before their time.
    async fn drain(
        &mut self,
        cluster: &Cluster,
    ) -> Result<(BTreeMap<String, String>, BTreeSet<String>), String> {
        tokio::time::timeout(DRAIN, std::mem::take(&mut self.callers).join_all())
            .await
            .map_err(|_| "the calls do not end")?;
        let (node, mut forced) =
            (*cluster.ids().first().ok_or("no node is left")?, BTreeSet::new());
        let send = async |method: &str, path: &str| {
            cluster
                .http
                .call(method, cluster.at(node, path))
                .bearer("s")
                .send()
                .await
                .map_err(|failure| failure.reason)
        };
        wait::try_until(DRAIN, async || {
            let list = succeeded(send("GET", "/-/buckets/jobs/jobs/?format=json").await?)?.json();
            let (list, now) = (
                list.as_array().ok_or("no list")?,
                UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
            );
            let is_ahead = |job: &&serde_json::Value| {
                job["state"] != "queued" && job["next"].as_u64() > Some(now + AHEAD_MS)
            };
            for id in list.iter().filter(is_ahead).filter_map(|job| job["id"].as_str()) {
                forced.insert(id.to_owned());
                send("POST", &format!("/-/buckets/jobs/jobs/{id}")).await?;
            }
            holds(list.is_empty(), || {
                format!(
                    "{}, such as {:?}",
                    list.len(),
                    list.iter().find(|job| job["state"] != "queued")
                )
            })
        })
        .await?;
        let keys = wait::try_until(SET_UP, async || succeeded(send("GET", "/jobs/?values").await?))
            .await?
            .text();
        Ok((
            keys.lines()
                .filter_map(|line| line.split_once('='))
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
            forced,
        ))
    }
}

fn succeeded(reply: Reply) -> Result<Reply, String> {
    holds(reply.status == 200, || reply.to_string()).map(|()| reply)
}

fn committed() -> impl Iterator<Item = u64> {
    (1..=CALLS).filter(|n| n % 11 > 0)
}

/// Repeats each call until it has an outcome. The script ignores a repetition.
async fn call(http: Http, urls: Arc<Mutex<Vec<String>>>, first: u64, time: Duration) {
    let begun = Instant::now();
    for n in (first..=CALLS).step_by(CALLERS as usize) {
        tokio::time::sleep_until((begun + time.mul_f64(n as f64 / CALLS as f64)).into()).await;
        loop {
            let url = fastrand::choice(urls.lock().expect("no holder panics").iter())
                .cloned()
                .unwrap_or_default();
            let reply = http.post(format!("{url}/~jobs/?n={n}"), "").timeout(ATTEMPT).send().await;
            if reply.is_ok_and(|reply| matches!(reply.status, 200..300 | 418)) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn judge(
    keys: &BTreeMap<String, String>,
    forced: &BTreeSet<String>,
    requests: &[Received],
) -> Result<(), String> {
    let mut places = BTreeMap::new();
    for n in 1..=CALLS {
        let value = |kind: &str| keys.get(&format!("{kind}:{n}")).map(String::as_str);
        let is_committed = n % 11 > 0;
        holds(value("made").is_some() == is_committed, || {
            format!("call {n} has the place {:?}", value("made"))
        })?;
        for kind in ["timer", "queued", "reply"] {
            holds(value(kind) == is_committed.then_some("1"), || {
                format!("`{kind}` of call {n} committed {} times", value(kind).unwrap_or("0"))
            })?;
        }
        for kind in ["early", "disorder", "misdelivered"] {
            let is_excused = kind == "early" && forced.contains(&format!("timer:{n}"));
            holds(value(kind).is_none() || is_excused, || {
                format!("call {n}: {kind} {:?}", value(kind))
            })?;
        }
        places.extend(
            value("made")
                .and_then(|place| place.parse::<u64>().ok())
                .map(|place| (n.to_string(), place)),
        );
    }
    let (mut first_keys, mut last_places) = (BTreeMap::new(), BTreeMap::new());
    for request in requests {
        let (n, key) = (&request.body, request.header("idempotency-key"));
        let place = *places.get(n).ok_or(format!("call {n} has sent without a commit"))?;
        let is_first = !first_keys.contains_key(n);
        holds(*first_keys.entry(n).or_insert(key) == key, || {
            format!("call {n} has sent with two idempotency keys")
        })?;
        let is_in_order = !is_first || last_places.insert(place % QUEUES, place) < Some(place);
        holds(is_in_order, || format!("the request of call {n} was overtaken in its queue"))?;
    }
    holds(first_keys.len() == places.len(), || {
        format!("{} of {} requests arrived", first_keys.len(), places.len())
    })
}
