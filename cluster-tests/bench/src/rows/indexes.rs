//! Rows about indexes: pages of the RealWorld example, the cost for writes, ranks, and builds.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster_tests::cluster::CliOutput;
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::holds;
use kvdb::bench::http::{Answer, Connection, HttpClient, Request, RequestGenerator};
use serde_json::{Value, json};

use super::background::Background;
use super::row::Measured;
use crate::clients::RandomData;
use crate::clients::valkey::ValkeyScores;
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::KvdbCluster;
use crate::load::run_load;
use crate::progress::print_progress;
use crate::settings::{CLIENTS, KEYS};
use crate::stats::format_figure;
use crate::testbed::Testbed;

const AUTHORS: u64 = 100;
const SCORES: u64 = 1_000_000;
const SCORE: &str = "
kvdb.json.set(kvdb.var.player, {score = tonumber(kvdb.var.score)})
kvdb.print(kvdb.index('scores'):rank(kvdb.var.player))";

/// Requests that a function makes, and whose responses must contain a text.
struct Requests<F> {
    make: F,
    expected: String,
    random: RandomData,
}

impl<F: Fn(&mut RandomData, &mut Request)> RequestGenerator for Requests<F> {
    fn next_request(&mut self, _serial: u64, request: &mut Request) {
        (self.make)(&mut self.random, request);
    }

    fn check_answer(&mut self, answer: &Answer<'_>) -> Result<(), String> {
        answer.expect(200)?;
        let body = String::from_utf8_lossy(answer.body);
        holds(body.contains(&self.expected), || format!("{} is not in {body}", self.expected))
    }
}

fn rate(
    testbed: &mut Testbed,
    urls: &[String],
    expected: &str,
    make: impl Fn(&mut RandomData, &mut Request) + Copy + 'static,
) -> Result<f64, String> {
    let (plan, seed) = (testbed.settings.closed(CLIENTS), testbed.seed());
    let report = run_load(&plan, async |index| {
        let requests =
            Requests { make, expected: expected.to_owned(), random: RandomData::new(seed, index) };
        Ok(HttpClient::new(Connection::new(urls, index, &[]).await?, requests))
    });
    Ok(report?.per_second())
}

fn command(ours: &KvdbCluster, args: &[&str]) -> Result<(), String> {
    let output = CliOutput::of(ours.cluster.command(1).args(args).env("KVDB_KEY", "s"));
    holds(output.success, || format!("{args:?}: {}", output.stderr))
}

/// Creates a bucket with indexes, each given as the arguments of `kvdb index create`.
fn create(
    testbed: &Testbed,
    ours: &KvdbCluster,
    bucket: &str,
    indexes: &[&str],
) -> Result<(), String> {
    testbed.runtime.block_on(ours.cluster.create_bucket(1, bucket, "secret_key=s"));
    let create = |index: &&str| {
        command(
            ours,
            &["index", "create", bucket].into_iter().chain(index.split(' ')).collect::<Vec<_>>(),
        )
    };
    indexes.iter().try_for_each(create)
}

fn insert(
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

fn article(id: u64) -> (String, Value) {
    let (time, tags) = ("2026-01-01T00:00:00.000Z", [format!("tag{}", id % 50)]);
    let article = json!({
        "id": id, "author": id % AUTHORS, "title": format!("Article {id}"), "description": "About it", "body": "Text. ".repeat(40),
        "tagList": tags, "favoritesCount": 0, "createdAt": time, "updatedAt": time,
    });
    (format!("article:{id:019}"), article)
}

/// Compares a page of the example with many articles with its first page with 1,000.
fn page(testbed: &mut Testbed, is_deep: bool) -> Result<Measured, String> {
    let many = testbed.settings.scaled(1_000_000, 20_000);
    if testbed.articles.is_none() {
        testbed.clear();
        let mut ours = testbed.start_kvdb("articles", &Launch::of(3))?;
        let example = Scenario::checkout().join("deploy/examples/conduit").display().to_string();
        for (bucket, articles) in [("few", 1000), ("many", many)] {
            create(testbed, &ours, bucket, &[])?;
            command(&ours, &["push", bucket, &example, "--yes"])?;
            let user = |id| {
                (
                    format!("user:{id:019}"),
                    json!({"id": id, "username": format!("u{id}"), "email": format!("{id}@example.com")}),
                )
            };
            insert(testbed, &mut ours, bucket, 0..AUTHORS, user)?;
            insert(testbed, &mut ours, bucket, 0..articles, article)?;
        }
        ours.settle()?;
        testbed.articles = Some(ours);
    }
    let urls = testbed.articles.as_mut().ok_or("not loaded")?.leader_url()?;
    let page = |testbed: &mut Testbed, bucket: &'static str, count: u64, offset: u64| {
        rate(testbed, &urls, &format!("\"Article {}\"", count - 1 - offset), move |_, request| {
            request.path.push_str(&format!("/~{bucket}/api/articles?offset={offset}"));
        })
    };
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| page(testbed, "many", many, if is_deep { many / 2 } else { 0 }),
        |testbed| page(testbed, "few", 1000, 0),
    )?;
    Ok(Measured { rounds, note: format!("{} articles", format_figure(many as f64)) })
}

pub(super) fn first_page(testbed: &mut Testbed) -> Result<Measured, String> {
    page(testbed, false)
}

pub(super) fn deep_page(testbed: &mut Testbed) -> Result<Measured, String> {
    page(testbed, true)
}

/// Replaces records, each time with new values in the fields `a`, `b` and `c`.
fn put_rate(testbed: &mut Testbed, urls: &[String], bucket: &'static str) -> Result<f64, String> {
    rate(testbed, urls, "", move |random, request| {
        let [a, b, c] = [(); 3].map(|()| random.below(SCORES));
        request.method = "PUT";
        request.path.push_str(&format!("/{bucket}/r:{}", random.below(KEYS)));
        request.body.extend_from_slice(
            format!(r#"{{"a":{a},"b":{b},"c":{c},"text":"{}"}}"#, random.value_of(200)).as_bytes(),
        );
    })
}

pub(super) fn write(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    let mut ours = testbed.start_kvdb("indexed", &Launch::of(3))?;
    create(
        testbed,
        &ours,
        "indexed",
        &["a a --prefix r:", "b b --prefix r:", "c c a --prefix r:"],
    )?;
    create(testbed, &ours, "plain", &[])?;
    let urls = ours.leader_url()?;
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| put_rate(testbed, &urls, "indexed"),
        |testbed| put_rate(testbed, &urls, "plain"),
    )?;
    command(&ours, &["index", "verify", "indexed", "c"])?;
    Ok(rounds.into())
}

pub(super) fn rank(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    let mut ours = testbed.start_kvdb("scores", &Launch::of(3))?;
    create(testbed, &ours, "game", &["scores score --prefix p: --counted"])?;
    testbed.runtime.block_on(ours.cluster.put_script_as(
        1,
        "game",
        "score?run_as=owner",
        SCORE,
        Some("s"),
    ));
    let (urls, valkey) = (ours.leader_url()?, testbed.valkey()?.address().to_owned());
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| {
            rate(testbed, &urls, "", |random, request| {
                request.method = "POST";
                request.path.push_str(&format!(
                    "/game/scripts/score?player=p:{}&score={}",
                    random.below(KEYS),
                    random.below(SCORES)
                ));
            })
        },
        |testbed| {
            let (plan, seed) = (testbed.settings.closed(CLIENTS), testbed.seed());
            let connect = async |index| {
                ValkeyScores::connect(&valkey, KEYS, SCORES, RandomData::new(seed, index)).await
            };
            Ok(run_load(&plan, connect)?.per_second())
        },
    )?;
    command(&ours, &["index", "verify", "game", "scores"])?;
    Ok(rounds.into())
}

pub(super) fn build(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    let (mut ours, records) =
        (testbed.start_kvdb("build", &Launch::of(3))?, testbed.settings.scaled(300_000, 20_000));
    create(testbed, &ours, "plain", &[])?;
    insert(testbed, &mut ours, "plain", 0..records, article)?;
    let begun = Instant::now();
    command(
        &ours,
        &["index", "create", "plain", "i", "author", "--prefix", "article:", "--counted"],
    )?;
    let idle = records as f64 / begun.elapsed().as_secs_f64();
    let urls = ours.leader_url()?;
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| {
            let at = urls.clone();
            let builds = Background::start(async move |stop| {
                let mut connection = Connection::new(&at, 0, &[]).await?;
                let request = |method, path: &str| Request {
                    method,
                    path: format!("/-/buckets/plain/indexes/{path}?key=s"),
                    ..Request::default()
                };
                while !stop.load(Ordering::Relaxed) {
                    if !String::from_utf8_lossy(connection.call(&request("GET", "")).await?.body)
                        .contains("building")
                    {
                        connection.call(&request("POST", "i")).await?.expect(200)?;
                    }
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                Ok(0)
            });
            let rate = put_rate(testbed, &urls, "plain");
            builds.stop()?;
            // The other side must not meet the rest of this work.
            command(&ours, &["index", "rebuild", "plain", "i"])?;
            ours.settle()?;
            rate
        },
        |testbed| put_rate(testbed, &urls, "plain"),
    )?;
    Ok(Measured {
        rounds,
        note: format!("without clients, a build takes {} records a second", format_figure(idle)),
    })
}
