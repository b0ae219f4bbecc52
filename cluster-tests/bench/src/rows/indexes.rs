//! Rows about indexes: the cost for writes, ranks, and builds.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster_tests::launch::Launch;
use kvdb::cli::bench::generator::http::{Connection, Request};

use super::background::Background;
use super::records::{article, command, create, insert, rate};
use super::row::Measured;
use crate::clients::RandomData;
use crate::clients::valkey::ValkeyScores;
use crate::databases::DatabaseCluster as _;
use crate::load::run_load;
use crate::progress::print_progress;
use crate::settings::{CLIENTS, KEYS};
use crate::stats::format_figure;
use crate::testbed::Testbed;

const SCORES: u64 = 1_000_000;
const SCORE: &str = "
kvdb.json.set(kvdb.var.player, {score = tonumber(kvdb.var.score)})
kvdb.print(kvdb.index('scores'):rank(kvdb.var.player))";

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
    let (urls, plan) = (ours.leader_url()?, testbed.settings.closed(CLIENTS));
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
            testbed.best_of_valkey(|valkey, seed| {
                let connect = async |index| {
                    ValkeyScores::connect(
                        valkey.address(),
                        KEYS,
                        SCORES,
                        RandomData::new(seed, index),
                    )
                    .await
                };
                Ok(run_load(&plan, connect)?.per_second())
            })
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
    let idle = format_figure(records as f64 / begun.elapsed().as_secs_f64());
    print_progress(&format!("   without clients, the build indexed {idle} records a second"));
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
    Ok(rounds.into())
}
