//! Rows about the reads of the RealWorld example.

use std::fs;
use std::path::Path;

use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::holds;
use kvdb::cli::bench::generator::http::Request;
use serde_json::{Value, json};

use super::records::{AUTHORS, article, command, create, insert, rate, rate_with_cache};
use super::row::{Measured, Row};
use crate::clients::RandomData;
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::node_sqlite::NodeSqlite;
use crate::load::{beside, load_paths};
use crate::stats::{Direction, format_figure};
use crate::testbed::Testbed;

/// The articles of the bucket `few`.
const FEW: u64 = 1000;
/// The setting of the bucket `cached`.
const CACHE: &str = "[cache.\"/api/articles\"]\nheaders = [\"authorization\"]\n";
/// Writes per second to that bucket, beside the cached page.
const UNRELATED_WRITES: f64 = 500.0;
/// The cached page must hit at least this often for each other response.
const HITS_PER_MISS_MIN: u64 = 19;

fn user(id: u64) -> (String, Value) {
    let user =
        json!({"id": id, "username": format!("u{id}"), "email": format!("{id}@example.com")});
    (format!("user:{id:019}"), user)
}

/// Removes the `cache` tables from an `app.toml`.
fn without_cache(config: &str) -> String {
    let mut is_cache = false;
    let kept = config.lines().filter(|line| {
        if line.starts_with('[') {
            is_cache = line.starts_with("[cache.") || line.starts_with("[cache]");
        }
        !is_cache
    });
    kept.flat_map(|line| [line, "\n"]).collect()
}

fn copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    fs::read_dir(from)?.try_for_each(|entry| {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() { copy_dir(&from, &to) } else { fs::copy(from, to).map(drop) }
    })
}

/// Pushes the example, with `cache` in place of its own cache settings, and loads its records.
fn deploy(
    testbed: &Testbed,
    ours: &mut KvdbCluster,
    bucket: &str,
    articles: u64,
    cache: &str,
) -> Result<(), String> {
    let example = testbed.run_dir.create("example")?;
    let config = example.join("app.toml");
    copy_dir(&Scenario::checkout().join("deploy/examples/conduit"), &example)
        .and_then(|()| fs::write(&config, without_cache(&fs::read_to_string(&config)?) + cache))
        .map_err(|e| format!("copying the example: {e}"))?;
    create(testbed, ours, bucket, &[])?;
    // Its records are loaded without a key.
    command(ours, &["bucket", "change", bucket, "--open-writes"])?;
    command(ours, &["push", bucket, &example.display().to_string(), "--yes"])?;
    insert(testbed, ours, bucket, 0..AUTHORS, user)?;
    insert(testbed, ours, bucket, 0..articles, article)
}

/// Starts three nodes with the example in `few`.
fn start(testbed: &mut Testbed) -> Result<(KvdbCluster, Vec<String>), String> {
    testbed.clear();
    let mut ours = testbed.start_kvdb("conduit", &Launch::of(3))?;
    deploy(testbed, &mut ours, "few", FEW, "")?;
    let urls = ours.leader_url()?;
    Ok((ours, urls))
}

/// Requests for a path with a random number at its end, and a text that each response must contain.
type Reads = (&'static str, &'static str);

const ARTICLE: Reads = ("/~few/api/articles/article-", "\"body\":\"Text. ");
const PAGE: Reads = ("/~few/api/articles?request=", "\"Article 980\"");

fn read(testbed: &mut Testbed, urls: &[String], (path, expected): Reads) -> Result<f64, String> {
    rate(testbed, urls, expected, move |random, request| {
        request.path.push_str(&format!("{path}{}", random.pair(FEW).0));
    })
}

fn start_node(testbed: &Testbed) -> Result<NodeSqlite, String> {
    let all = |count, record: fn(u64) -> (String, Value)| -> Value {
        (0..count).map(|id| record(id).1).collect()
    };
    let records = json!({"users": all(AUTHORS, user), "articles": all(FEW, article)});
    NodeSqlite::start(&testbed.run_dir.create("node")?, &records)
}

fn against_node(testbed: &mut Testbed, reads: Reads) -> Result<Measured, String> {
    let (_ours, urls) = start(testbed)?;
    let node = start_node(testbed)?;
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| read(testbed, &urls, reads),
        |testbed| read(testbed, &[node.url().to_owned()], reads),
    )?;
    Ok(rounds.into())
}

pub(super) fn article_against_node(testbed: &mut Testbed) -> Result<Measured, String> {
    against_node(testbed, ARTICLE)
}

pub(super) fn page_against_node(testbed: &mut Testbed) -> Result<Measured, String> {
    against_node(testbed, PAGE)
}

pub(super) const CACHED_PAGE: Row = Row {
    name: "page-cached",
    what: "the same page from the response cache, beside 500 unrelated writes a second to its bucket",
    peer: "Node with SQLite, which has no cache and gets no writes",
    unit: "1/s",
    direction: Direction::AtLeast,
    target: 3.0,
    measure: cached_page,
};

fn cached_page(testbed: &mut Testbed) -> Result<Measured, String> {
    const PATH: &str = "/~cached/api/articles";
    let (mut ours, urls) = start(testbed)?;
    deploy(testbed, &mut ours, "cached", FEW, CACHE)?;
    let (node, plan) = (start_node(testbed)?, testbed.settings.open(UNRELATED_WRITES));
    // A response is stored at its second request.
    (0..2).try_for_each(|_| ours.call("GET", PATH).map(drop))?;
    let keys: Vec<_> = (0..FEW).map(|id| format!("/cached/unrelated:{id}")).collect();
    let page = |_: &mut RandomData, request: &mut Request| request.path.push_str(PATH);
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| {
            let writes = || load_paths(&plan, &urls, "PUT", &keys);
            let (_, (rate, cache)) =
                beside(writes, || rate_with_cache(testbed, &urls, PAGE.1, page))?;
            let hits_min = HITS_PER_MISS_MIN * (cache.misses.get() + cache.uncached.get());
            holds(cache.hits.get() >= hits_min, || format!("too few hits: {cache:?}"))?;
            Ok(rate)
        },
        |testbed| rate(testbed, &[node.url().to_owned()], PAGE.1, page),
    )?;
    Ok(rounds.into())
}

pub(super) const CACHE_MISS: Row = Row {
    name: "cache-miss",
    what: "one article on a cached route, with requests that never repeat",
    peer: "KVdb: the same route uncached",
    target: 0.95,
    measure: cache_miss,
    ..CACHED_PAGE
};

fn cache_miss(testbed: &mut Testbed) -> Result<Measured, String> {
    let (mut ours, urls) = start(testbed)?;
    deploy(testbed, &mut ours, "cached", FEW, CACHE)?;
    let unique = |bucket: &'static str| {
        move |random: &mut RandomData, request: &mut Request| {
            let (id, once) = (random.below(FEW), random.uuid());
            request.path.push_str(&format!("/~{bucket}/api/articles/article-{id}?request={once}"));
        }
    };
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| {
            let (rate, cache) = rate_with_cache(testbed, &urls, ARTICLE.1, unique("cached"))?;
            let others = cache.hits.get() + cache.uncached.get();
            holds(others == 0, || format!("not only misses: {cache:?}"))?;
            Ok(rate)
        },
        |testbed| rate(testbed, &urls, ARTICLE.1, unique("few")),
    )?;
    Ok(rounds.into())
}

/// Compares a page of the example with many articles with its first page with 1,000.
pub(super) fn deep_page(testbed: &mut Testbed) -> Result<Measured, String> {
    let many = testbed.settings.scaled(1_000_000, 20_000);
    let (mut ours, _) = start(testbed)?;
    deploy(testbed, &mut ours, "many", many, "")?;
    ours.settle()?;
    let urls = ours.leader_url()?;
    let page = |testbed: &mut Testbed, bucket: &'static str, count: u64, offset: u64| {
        rate(testbed, &urls, &format!("\"Article {}\"", count - 1 - offset), move |_, request| {
            request.path.push_str(&format!("/~{bucket}/api/articles?offset={offset}"));
        })
    };
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| page(testbed, "many", many, many / 2),
        |testbed| page(testbed, "few", FEW, 0),
    )?;
    Ok(Measured { rounds, note: format!("{} articles", format_figure(many as f64)) })
}
