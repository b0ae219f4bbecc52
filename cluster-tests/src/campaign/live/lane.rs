//! A lane: the only writer of some keys, and the viewers of the queries on them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use fastrand::Rng;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::model::{self, Kind, NONE, Query, Response, State};
use super::viewer::{self, View, Viewer};
use super::{LIVE, Shared, lock};
use crate::http::Reply;
use crate::wait::holds;

const ATTEMPT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(10);
/// The TTL of a lease.
const LEASE: Duration = Duration::from_secs(1);
/// Further viewers of one query. With more viewers than nodes, some share their runs.
const CROWD: usize = 5;
/// Time within which a stream must catch up in a history without faults.
const LAG_MAX: Duration = Duration::from_secs(5);
/// Under faults, silence proves nothing, but a heartbeat this long after a write does. It was in transit for at most 5 s,
/// and a node that lags for 5 s must end its streams. The rest is margin.
const HEARTBEAT_LAG_MAX: Duration = Duration::from_secs(15);
/// After a clock fault, a node may notice an expiry only at its periodic run.
const PERIODIC_RUN: Duration = Duration::from_secs(30);

/// How long a round waits for its viewers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    /// Not at all, so that writes continue during faults.
    Never,
    /// Until each stream is current or has ended.
    OpenStreams,
    /// Until each viewer is current, if necessary by reconnecting.
    AllViewers,
}

pub(super) struct Lane {
    number: u64,
    shared: Arc<Shared>,
    rng: Rng,
    queries: Vec<Query>,
    viewers: Vec<Arc<Viewer>>,
    tasks: JoinSet<()>,
    /// The state after each write, by its revision.
    states: BTreeMap<u64, State>,
    /// A lease is renewed only after its viewers had to see it expire.
    has_lease: bool,
}

impl Lane {
    pub(super) fn start(number: u64, shared: &Arc<Shared>, mut rng: Rng) -> Result<Self, String> {
        let (queries, client) = (Query::draw_all(number, &mut rng), viewer::client()?);
        let popular = queries.iter().filter(|query| query.kind != Kind::Slow).collect::<Vec<_>>();
        let crowd = rng.choice(popular).into_iter().cycle().take(CROWD);
        let viewer = |&query: &Query| Arc::new(Viewer { query, view: Mutex::default() });
        let viewers: Vec<_> = queries.iter().chain(crowd).map(viewer).collect();
        let run = |viewer| Viewer::run(viewer, client.clone(), Arc::clone(shared));
        let tasks = viewers.iter().cloned().map(run).collect();
        let (shared, states) = (Arc::clone(shared), BTreeMap::new());
        Ok(Lane { number, shared, rng, queries, viewers, tasks, states, has_lease: false })
    }

    /// Runs rounds until the workload is over, and then judges all responses.
    pub(super) async fn run(mut self, wait: Wait) {
        let outcome = self.run_rounds(wait).await;
        self.tasks.shutdown().await;
        let mut responses = lock(&self.shared.responses).clone();
        responses.retain(|(query, _)| query.lane == self.number);
        if let Err(what) = model::judge(&self.states, &responses).and(outcome) {
            self.shared.report(what);
        }
    }

    async fn run_rounds(&mut self, wait: Wait) -> Result<(), String> {
        while !self.shared.is_over.load(Ordering::Relaxed) {
            for _ in 0..self.rng.u8(1..=3) {
                self.write().await;
            }
            // Not every query: that would be most of the load, and the model predicts the others.
            let sample = self.rng.choice(self.queries.iter().copied());
            self.settle(|query| query.kind == Kind::Lease || Some(query) == sample, wait).await?;
            sleep(Duration::from_millis(self.rng.u64(20..120))).await;
        }
        self.settle(|_| true, Wait::AllViewers).await
    }

    fn latest(&self) -> (u64, State) {
        let latest = self.states.last_key_value();
        latest.map(|(revision, state)| (*revision, state.clone())).unwrap_or_default()
    }

    /// Commits one transaction, and learns its revision whatever happens to the requests.
    ///
    /// Each transaction checks and replaces the lane's key `step`. So only one attempt can commit, and that key's version is
    /// then its revision.
    async fn write(&mut self) {
        let ((previous, mut state), lane) = (self.latest(), self.number);
        let step = format!("step:{lane}");
        let mut operations = vec![
            json!({"check": step, "version": (previous > 0).then_some(previous)}),
            json!({"set": step, "value": ""}),
        ];
        operations.extend((0..self.rng.u8(1..=2)).map(|_| state.change(lane, &mut self.rng)));
        if !std::mem::replace(&mut self.has_lease, true) {
            operations.push(state.renew_lease(lane));
        }
        let (http, body) = (&self.shared.http, json!({"txn": operations}).to_string());
        let revision = loop {
            let url = format!("{}/{LIVE}", self.shared.any_url());
            let revision = match http.post(&url, body.clone()).timeout(ATTEMPT).send().await {
                Ok(reply) if reply.status == 200 => number(&reply, "x-kvdb-revision"),
                Ok(reply) if reply.status == 409 => {
                    let reply = http.get(format!("{url}/{step}")).timeout(ATTEMPT).send().await;
                    reply.ok().and_then(|reply| number(&reply, "etag"))
                }
                _ => None,
            };
            match revision.filter(|revision| *revision > previous) {
                Some(revision) => break revision,
                None => sleep(5 * POLL).await,
            }
        };
        self.states.insert(revision, state);
        self.shared.acknowledged.fetch_max(revision, Ordering::Relaxed);
    }

    /// Repeats a GET until a node responds.
    async fn get(&self, query: Query) -> Result<Response, String> {
        loop {
            let call = self.shared.http.get(self.shared.any_url() + &query.path());
            let call =
                query.headers().iter().fold(call, |call, (name, value)| call.header(name, value));
            // A fault can add a node, which redirects the call until it has replicated the script.
            let call = if self.shared.has_faults { call.follow() } else { call };
            if let Ok(reply) = call.timeout(ATTEMPT).send().await
                && let revision = number(&reply, "x-kvdb-revision")
                && let Some(response) =
                    viewer::classify(query, reply.status, revision, &reply.text())
                        .map_err(|what| format!("a GET of {query:?}: {what}"))?
            {
                lock(&self.shared.responses).push((query, response.clone()));
                return Ok(response);
            }
            sleep(5 * POLL).await;
        }
    }

    /// Waits until the viewers have the current responses: from a GET where `is_fetched`, else from the model.
    async fn settle(
        &mut self,
        is_fetched: impl Fn(Query) -> bool,
        wait: Wait,
    ) -> Result<(), String> {
        let ((revision, state), mut targets) = (self.latest(), Vec::new());
        for &query in &self.queries {
            let target = if is_fetched(query) {
                self.get(query).await?
            } else {
                Response { revision, body: state.body(query.kind) }
            };
            if query.kind == Kind::Lease {
                self.has_lease = target.body.as_deref() != Some(NONE);
            }
            targets.push((query, target));
        }
        let since = Instant::now();
        for (query, target) in targets.iter().filter(|_| wait != Wait::Never) {
            for viewer in self.viewers.iter().filter(|viewer| viewer.query == *query) {
                self.wait_for(viewer, target, since, wait).await?;
            }
        }
        Ok(())
    }

    async fn wait_for(
        &self,
        viewer: &Viewer,
        target: &Response,
        since: Instant,
        wait: Wait,
    ) -> Result<(), String> {
        while lock(&self.shared.violation).is_none() {
            let view = lock(&viewer.view).clone();
            if is_current(&view, target) || (view.open_at.is_none() && wait == Wait::OpenStreams) {
                break;
            }
            // A lease can come and go between two runs, which leaves the stream's response unchanged and right.
            let shows_none = |response: &Response| response.body.as_deref() == Some(NONE);
            if viewer.query.kind == Kind::Lease
                && view.last.as_ref().is_some_and(shows_none)
                && since.elapsed() > LEASE
                && shows_none(&self.get(viewer.query).await?)
            {
                break;
            }
            let is_overdue = if self.shared.has_faults {
                has_late_heartbeat(&view, viewer.query.kind, since)
            } else {
                since.elapsed() > LAG_MAX
            };
            holds(!is_overdue, || {
                let (query, body) = (viewer.query, model::describe(target.body.as_deref()));
                let (revision, waited) = (target.revision, since.elapsed());
                format!(
                    "{query:?} has {body} at revision {revision}, but {waited:.0?} later: {view:?}"
                )
            })?;
            sleep(POLL).await;
        }
        Ok(())
    }
}

fn number(reply: &Reply, header: &str) -> Option<u64> {
    reply.header(header)?.trim_matches('"').parse().ok()
}

/// A later response may differ from the target, because a lease can expire at any time. The model judges it.
fn is_current(view: &View, target: &Response) -> bool {
    view.last
        .as_ref()
        .is_some_and(|last| last.body == target.body || last.revision >= target.revision)
}

fn has_late_heartbeat(view: &View, kind: Kind, since: Instant) -> bool {
    let extra = if kind == Kind::Lease { PERIODIC_RUN } else { Duration::ZERO };
    view.heartbeat.is_some_and(|arrived| arrived > since + HEARTBEAT_LAG_MAX + extra)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn under_faults_only_a_late_heartbeat_proves_a_missed_change() {
        let since = Instant::now();
        let is_late = |kind, seconds: Option<u64>| {
            let heartbeat = seconds.map(|seconds| since + Duration::from_secs(seconds));
            has_late_heartbeat(&View { heartbeat, ..View::default() }, kind, since)
        };
        assert!(!is_late(Kind::Slow, None) && !is_late(Kind::Slow, Some(10)));
        assert!(is_late(Kind::Slow, Some(20)));
        assert!(!is_late(Kind::Lease, Some(40)) && is_late(Kind::Lease, Some(50)));
    }
}
