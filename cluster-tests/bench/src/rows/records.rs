//! Buckets of JSON records, and load on them.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use cluster_tests::cluster::CliOutput;
use cluster_tests::wait::holds;
use kvdb::cli::bench::generator::http::{
    Connection, HttpClient, Request, RequestGenerator, Response,
};
use serde_json::{Value, json};

use crate::clients::RandomData;
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::KvdbCluster;
use crate::load::run_load;
use crate::progress::print_progress;
use crate::settings::CLIENTS;
use crate::testbed::Testbed;

pub(super) const AUTHORS: u64 = 100;

/// Counts of responses, by what they say about the response cache.
#[derive(Debug, Default)]
pub(super) struct CacheUse {
    pub(super) hits: Cell<u64>,
    pub(super) misses: Cell<u64>,
    pub(super) uncached: Cell<u64>,
}

/// Requests that a function makes, and whose responses must contain a text.
struct Requests<F> {
    make: F,
    expected: String,
    random: RandomData,
    cache: Rc<CacheUse>,
}

impl<F: Fn(&mut RandomData, &mut Request)> RequestGenerator for Requests<F> {
    fn next_request(&mut self, _serial: u64, request: &mut Request) {
        (self.make)(&mut self.random, request);
    }

    fn check_response(&mut self, answer: &Response<'_>) -> Result<(), String> {
        answer.expect(200)?;
        let count = match answer.header("server-timing") {
            Some(timing) if timing.contains(r#"cache;desc="hit""#) => &self.cache.hits,
            Some(timing) if timing.contains(r#"cache;desc="miss""#) => &self.cache.misses,
            _ => &self.cache.uncached,
        };
        count.set(count.get() + 1);
        let body = String::from_utf8_lossy(answer.body);
        holds(body.contains(&self.expected), || format!("{} is not in {body}", self.expected))
    }
}

/// Returns the requests per second, none of which may use the response cache.
pub(super) fn rate(
    testbed: &mut Testbed,
    urls: &[String],
    expected: &str,
    make: impl Fn(&mut RandomData, &mut Request) + Copy + 'static,
) -> Result<f64, String> {
    let (rate, cache) = rate_with_cache(testbed, urls, expected, make)?;
    holds(cache.hits.get() + cache.misses.get() == 0, || {
        format!("the route is cached: {cache:?}")
    })?;
    Ok(rate)
}

pub(super) fn rate_with_cache(
    testbed: &mut Testbed,
    urls: &[String],
    expected: &str,
    make: impl Fn(&mut RandomData, &mut Request) + Copy + 'static,
) -> Result<(f64, Rc<CacheUse>), String> {
    let cache = Rc::<CacheUse>::default();
    let (plan, seed) = (testbed.settings.closed(CLIENTS), testbed.seed());
    let report = run_load(&plan, async |index| {
        let requests = Requests {
            make,
            expected: expected.to_owned(),
            random: RandomData::new(seed, index),
            cache: cache.clone(),
        };
        Ok(HttpClient::new(Connection::new(urls, index, &[]).await?, requests))
    });
    Ok((report?.per_second(), cache))
}

pub(super) fn command(ours: &KvdbCluster, args: &[&str]) -> Result<(), String> {
    let output = CliOutput::of(ours.cluster.command(1).args(args).env("KVDB_KEY", "s"));
    holds(output.success, || format!("{args:?}: {}", output.stderr))
}

/// Creates a bucket with indexes, each given as the arguments of `kvdb index create`.
pub(super) fn create(
    testbed: &Testbed,
    ours: &KvdbCluster,
    bucket: &str,
    indexes: &[&str],
) -> Result<(), String> {
    testbed.runtime.block_on(ours.cluster.create_bucket(
        1,
        bucket,
        "secret_key=s&open_writes=true",
    ));
    let create = |index: &&str| {
        command(
            ours,
            &["index", "create", bucket].into_iter().chain(index.split(' ')).collect::<Vec<_>>(),
        )
    };
    indexes.iter().try_for_each(create)
}

pub(super) fn insert(
    testbed: &Testbed,
    ours: &mut KvdbCluster,
    bucket: &str,
    numbers: Range<u64>,
    record: impl Fn(u64) -> (String, Value),
) -> Result<(), String> {
    print_progress(&format!("   writing {} records to {bucket}", numbers.end - numbers.start));
    let url = format!("{}/{bucket}", ours.leader_url()?.concat());
    for first in numbers.clone().step_by(1000) {
        let records = (first..numbers.end.min(first + 1000)).map(&record);
        let sets: Vec<_> =
            records.map(|(key, value)| json!({"set": key, "value": value.to_string()})).collect();
        let call = ours
            .cluster
            .http
            .post(&url, json!({"txn": sets}).to_string())
            .header("content-type", "application/json");
        testbed.runtime.block_on(call.must(Duration::from_secs(60)));
    }
    Ok(())
}

pub(super) fn article(id: u64) -> (String, Value) {
    let (time, tags) = ("2026-01-01T00:00:00.000Z", [format!("tag{}", id % 50)]);
    let article = json!({
        "id": id, "author": id % AUTHORS, "title": format!("Article {id}"), "description": "About it", "body": "Text. ".repeat(40),
        "tagList": tags, "favoritesCount": 0, "createdAt": time, "updatedAt": time,
    });
    (format!("article:{id:019}"), article)
}
