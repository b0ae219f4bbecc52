//! Rows about the reads of an app: an empty handler, and the RealWorld example.

use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use serde_json::{Value, json};

use super::records::{AUTHORS, article, command, create, insert, rate};
use super::row::Measured;
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::node_sqlite::NodeSqlite;
use crate::stats::format_figure;
use crate::testbed::Testbed;

/// The articles of the bucket `few`.
const FEW: u64 = 1000;
/// About the size of the response for one article.
const ARTICLE_BYTES: usize = 550;

fn user(id: u64) -> (String, Value) {
    let user =
        json!({"id": id, "username": format!("u{id}"), "email": format!("{id}@example.com")});
    (format!("user:{id:019}"), user)
}

fn deploy(
    testbed: &Testbed,
    ours: &mut KvdbCluster,
    bucket: &str,
    articles: u64,
) -> Result<(), String> {
    let example = Scenario::checkout().join("deploy/examples/conduit").display().to_string();
    create(testbed, ours, bucket, &[])?;
    command(ours, &["push", bucket, &example, "--yes"])?;
    insert(testbed, ours, bucket, 0..AUTHORS, user)?;
    insert(testbed, ours, bucket, 0..articles, article)
}

/// Starts three nodes with the example in `few`, an empty handler in `empty`, and keys of two sizes in `keys`.
fn start(testbed: &mut Testbed) -> Result<(KvdbCluster, Vec<String>), String> {
    testbed.clear();
    let mut ours = testbed.start_kvdb("conduit", &Launch::of(3))?;
    deploy(testbed, &mut ours, "few", FEW)?;
    ["keys", "empty"].iter().try_for_each(|bucket| create(testbed, &ours, bucket, &[]))?;
    for (prefix, bytes) in [("small", 1), ("large", ARTICLE_BYTES)] {
        insert(testbed, &mut ours, "keys", 0..FEW, |id| {
            (format!("{prefix}-{id}"), "x".repeat(bytes).into())
        })?;
    }
    let source = "kvdb.serve({['GET /:id'] = function() end})";
    let app =
        json!({"config": {"main": "api"}, "scripts": {"api": {"source": source}}, "files": {}});
    let push = ours.cluster.http.put(ours.cluster.at(1, "/-/buckets/empty/app"), app.to_string());
    testbed.runtime.block_on(push.bearer("s").expect(200));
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

fn against_keys(testbed: &mut Testbed, app: Reads, keys: &'static str) -> Result<Measured, String> {
    let (_ours, urls) = start(testbed)?;
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| read(testbed, &urls, app),
        |testbed| read(testbed, &urls, (keys, "x")),
    )?;
    Ok(rounds.into())
}

pub(super) fn empty_handler(testbed: &mut Testbed) -> Result<Measured, String> {
    against_keys(testbed, ("/~empty/", ""), "/keys/small-")
}

pub(super) fn article_against_key(testbed: &mut Testbed) -> Result<Measured, String> {
    against_keys(testbed, ARTICLE, "/keys/large-")
}

fn against_node(testbed: &mut Testbed, reads: Reads) -> Result<Measured, String> {
    let (_ours, urls) = start(testbed)?;
    let all = |count, record: fn(u64) -> (String, Value)| -> Value {
        (0..count).map(|id| record(id).1).collect()
    };
    let records = json!({"users": all(AUTHORS, user), "articles": all(FEW, article)});
    let node = NodeSqlite::start(&testbed.run_dir.create("node")?, &records)?;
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

/// Compares a page of the example with many articles with its first page with 1,000.
fn page(testbed: &mut Testbed, is_deep: bool) -> Result<Measured, String> {
    let many = testbed.settings.scaled(1_000_000, 20_000);
    if testbed.articles.is_none() {
        let (mut ours, _) = start(testbed)?;
        deploy(testbed, &mut ours, "many", many)?;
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
        |testbed| page(testbed, "few", FEW, 0),
    )?;
    Ok(Measured { rounds, note: format!("{} articles", format_figure(many as f64)) })
}

pub(super) fn first_page(testbed: &mut Testbed) -> Result<Measured, String> {
    page(testbed, false)
}

pub(super) fn deep_page(testbed: &mut Testbed) -> Result<Measured, String> {
    page(testbed, true)
}
