//! Rows about live queries, all at the leader. Each fails unless every stream ends up with the final value.
//!
//! Query number N reads one key that sorts just after the load's key N: even ones get it, and odd ones list its prefix.

use std::time::{Duration, Instant};

use cluster_tests::http::Http;
use cluster_tests::launch::Launch;
use cluster_tests::wait::holds;
use serde_json::json;
use tokio::task::JoinSet;

use super::row::Measured;
use crate::clients::kvdb_http::VALUES;
use crate::clients::viewers::{View, Viewers};
use crate::clients::{Operation, key};
use crate::databases::kvdb::KvdbCluster;
use crate::databases::{DatabaseCluster as _, Dataset, READY, wait_for};
use crate::load::run_kvdb_load;
use crate::machine::resident_bytes;
use crate::settings::{CLIENTS, KEYS};
use crate::testbed::Testbed;

const QUERY: &str = "
kvdb.live()
if kvdb.var.list then
  kvdb.print(kvdb.list(kvdb.var.list, {limit = 10, values = true})[1][2])
else
  kvdb.print((kvdb.get(kvdb.var.get)))
end";
/// The value of each query's key when its streams open.
const FIRST: &str = "first";
const FANOUT_MS_MAX: f64 = 250.0;
const DISTINCT_MS_MAX: f64 = 100.0;
const IDLE_KIB_MAX: f64 = 48.0;

/// Streams, spread evenly over some queries.
#[derive(Clone, Copy)]
struct Audience {
    streams: usize,
    queries: usize,
}

/// An acknowledged write to a query's key.
struct Write {
    query: usize,
    value: String,
    revision: u64,
    due: Instant,
}

/// The figures of a series of writes.
struct Delivery {
    p99_ms: f64,
    reruns_per_write: f64,
}

/// A cluster of the row's own, so that other rows do not meet its keys, and its memory has no earlier use.
struct Stage {
    ours: KvdbCluster,
    url: String,
}

fn many(testbed: &Testbed) -> usize {
    testbed.settings.scaled(10_000, 1000)
}

fn prefix(query: usize) -> String {
    format!("{}:", key(query as u64))
}

fn key_of(query: usize) -> String {
    prefix(query) + "live"
}

fn path(query: usize) -> String {
    match query % 2 {
        0 => format!("/{VALUES}/scripts/query?get={}", key_of(query)),
        _ => format!("/{VALUES}/scripts/query?list={}", prefix(query)),
    }
}

impl Stage {
    fn start(testbed: &mut Testbed) -> Result<Self, String> {
        testbed.clear();
        let mut ours = testbed.start_kvdb("live", &Launch::of(3))?;
        let leader = ours.leader_id()?;
        testbed.runtime.block_on(ours.cluster.put_script(leader, VALUES, "query?readonly", QUERY));
        Ok(Stage { url: ours.cluster.url(leader).to_owned(), ours })
    }

    /// The sum of the series whose names begin with `name`.
    fn metric(&self, name: &str) -> Result<f64, String> {
        let text = self.ours.get(&format!("{}/metrics", self.url), READY)?;
        let values = text.lines().filter(|line| line.starts_with(name));
        let values = values.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|sum, value| sum + value).ok_or_else(|| format!("no metric {name}"))
    }

    fn reruns(&self) -> Result<f64, String> {
        self.metric("kvdb_live_reruns_total{")
    }

    /// Sets the keys of the first queries.
    fn set_all(&self, testbed: &Testbed, queries: usize, value: &str) {
        let sets: Vec<_> =
            (0..queries).map(|query| json!({"set": key_of(query), "value": value})).collect();
        for part in sets.chunks(1000) {
            let (url, body) = (format!("{}/{VALUES}", self.url), json!({"txn": part}).to_string());
            testbed.runtime.block_on(self.ours.cluster.http.post(url, body).must(READY));
        }
    }

    /// Opens the streams, and waits for the run with which each query records what it reads.
    fn open(&self, testbed: &Testbed, audience: Audience) -> Result<Viewers, String> {
        let (Audience { streams, queries }, before) = (audience, self.reruns()?);
        let paths = (0..streams).map(|stream| path(stream % queries));
        let viewers = testbed.runtime.block_on(Viewers::open(&self.url, paths))?;
        wait_for("the first runs", READY, || {
            let runs = self.reruns()? - before;
            holds(runs >= queries as f64, || format!("{runs} of {queries}"))?;
            viewers.show(|_| FIRST)
        })?;
        Ok(viewers)
    }

    /// Waits until each stream shows its value, closes them, and waits until the node has noticed.
    fn close<'v>(
        &self,
        testbed: &Testbed,
        viewers: Viewers,
        value: impl Fn(usize) -> &'v str,
    ) -> Result<Vec<View>, String> {
        let shown = wait_for("the final values", READY, || viewers.show(&value));
        let views = testbed.runtime.block_on(viewers.close());
        wait_for("the queries to end", READY, || {
            let open = self.metric("kvdb_live_queries ")?;
            holds(open == 0.0, || format!("{open} are open"))
        })?;
        views.and_then(|views| shown.map(|()| views))
    }

    /// Measures something beside idle queries, and then proves that they were alive.
    fn beside_idle(
        &self,
        testbed: &mut Testbed,
        measure: impl FnOnce(&mut Testbed) -> Result<f64, String>,
    ) -> Result<f64, String> {
        let queries = many(testbed);
        let viewers = self.open(testbed, Audience { streams: queries, queries })?;
        let before = self.reruns()?;
        let figure = measure(testbed);
        let reruns = self.reruns()? - before;
        self.set_all(testbed, queries, "last");
        self.close(testbed, viewers, |_| "last")?;
        self.set_all(testbed, queries, FIRST);
        holds(reruns == 0.0, || format!("{reruns} reruns of queries whose keys nobody wrote"))?;
        figure
    }

    /// Writes to the queries' keys in turn, at a fixed rate.
    fn deliver(
        &self,
        testbed: &Testbed,
        audience: Audience,
        per_second: f64,
    ) -> Result<Delivery, String> {
        let queries = audience.queries;
        self.set_all(testbed, queries, FIRST);
        let viewers = self.open(testbed, audience)?;
        let before = self.reruns()?;
        let count = (testbed.settings.duration.as_secs_f64() * per_second).ceil() as usize;
        // Not the runtime of the viewers, behind which the writes would wait.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let writing = write_on_time(&self.url, queries, count, per_second);
        let mut writes = runtime.map_err(|error| error.to_string())?.block_on(writing);
        writes.sort_by_key(|write| (write.query, write.revision));
        let writes_of = |stream: usize| {
            let end = |query| writes.partition_point(|write| write.query < query);
            writes.get(end(stream % queries)..end(stream % queries + 1)).unwrap_or_default()
        };
        let last = |stream| writes_of(stream).last().map_or(FIRST, |write| &write.value);
        let views = self.close(testbed, viewers, last)?;
        let delays = views.iter().enumerate().flat_map(|(stream, view)| {
            writes_of(stream).iter().map(|write| delay(&view.events, write))
        });
        let mut delays =
            delays.collect::<Option<Vec<_>>>().ok_or("an event's revision is too low")?;
        let rank = delays.len() * 99 / 100;
        Ok(Delivery {
            p99_ms: delays.select_nth_unstable(rank).1.as_secs_f64() * 1e3,
            reruns_per_write: (self.reruns()? - before) / count as f64,
        })
    }
}

/// The time until the first event that includes a write. A skipped version thus counts until the next one arrives.
fn delay(events: &[(u64, Instant)], write: &Write) -> Option<Duration> {
    let (_, arrived) = events.iter().find(|(revision, _)| *revision >= write.revision)?;
    Some(*arrived - write.due)
}

/// Writes whether or not earlier writes have their response.
async fn write_on_time(url: &str, queries: usize, count: usize, per_second: f64) -> Vec<Write> {
    let (http, mut puts) = (Http::default(), JoinSet::new());
    let begun = Instant::now();
    for number in 0..count {
        let due = begun + Duration::from_secs_f64(number as f64 / per_second);
        let (query, value) = (number % queries, number.to_string());
        let put = http.put(format!("{url}/{VALUES}/{}", key_of(query)), value.clone());
        tokio::time::sleep_until(due.into()).await;
        puts.spawn(async move {
            let reply = put.expect(200).await;
            let revision = reply.header("x-kvdb-revision").and_then(|text| text.parse().ok());
            Write { query, value, revision: revision.unwrap_or(u64::MAX), due }
        });
    }
    puts.join_all().await
}

pub(super) fn untouched(testbed: &mut Testbed) -> Result<Measured, String> {
    let mut stage = Stage::start(testbed)?;
    stage.ours.insert(&Dataset::values(VALUES, 0..KEYS))?;
    stage.set_all(testbed, many(testbed), FIRST);
    let (plan, urls) = (testbed.settings.closed(CLIENTS), [stage.url.clone()]);
    let puts = |testbed: &mut Testbed| {
        Ok(run_kvdb_load(&plan, &urls, testbed.seed(), Operation::Put(KEYS))?.per_second())
    };
    let followed = |testbed: &mut Testbed| stage.beside_idle(testbed, puts);
    Ok(testbed.measure_rounds(testbed.settings.rounds, followed, puts)?.into())
}

/// Compares a figure of [`Stage::deliver`] with its budget.
fn delivery(
    testbed: &mut Testbed,
    (audience, per_second): (Audience, f64),
    figure: fn(Delivery) -> f64,
    budget: f64,
) -> Result<Measured, String> {
    let stage = Stage::start(testbed)?;
    let ours = |testbed: &mut Testbed| stage.deliver(testbed, audience, per_second).map(figure);
    Ok(testbed.measure_rounds(testbed.settings.rounds, ours, |_| Ok(budget))?.into())
}

/// Many viewers of one query, and its writes per second.
fn crowd(testbed: &Testbed) -> (Audience, f64) {
    (Audience { streams: many(testbed), queries: 1 }, 10.0)
}

pub(super) fn fanout(testbed: &mut Testbed) -> Result<Measured, String> {
    delivery(testbed, crowd(testbed), |delivery| delivery.p99_ms, FANOUT_MS_MAX)
}

pub(super) fn reruns(testbed: &mut Testbed) -> Result<Measured, String> {
    delivery(testbed, crowd(testbed), |delivery| delivery.reruns_per_write, 1.0)
}

pub(super) fn distinct(testbed: &mut Testbed) -> Result<Measured, String> {
    let load = (Audience { streams: 1000, queries: 1000 }, 500.0);
    delivery(testbed, load, |delivery| delivery.p99_ms, DISTINCT_MS_MAX)
}

pub(super) fn memory(testbed: &mut Testbed) -> Result<Measured, String> {
    let (mut stage, streams) = (Stage::start(testbed)?, many(testbed));
    let leader = stage.ours.leader_id()?;
    let pid = stage.ours.cluster.process(leader).pid();
    stage.set_all(testbed, streams, FIRST);
    // Taken once: a repeated round would find freed memory to reuse.
    let before = resident_bytes(pid);
    let grown = |_: &mut Testbed| Ok((resident_bytes(pid) - before) / 1024.0 / streams as f64);
    let kibibytes = |testbed: &mut Testbed| stage.beside_idle(testbed, grown);
    Ok(testbed.measure_rounds(1, kibibytes, |_| Ok(IDLE_KIB_MAX))?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_version_is_delivered_with_the_next_event() {
        let (due, ms) = (Instant::now(), Duration::from_millis);
        let events = [(5, due + ms(10)), (8, due + ms(300))];
        let delay =
            |revision| delay(&events, &Write { query: 0, value: String::new(), revision, due });
        assert_eq!([5, 6, 8, 9].map(delay), [Some(ms(10)), Some(ms(300)), Some(ms(300)), None]);
    }
}
