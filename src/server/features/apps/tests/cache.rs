//! A cached response always equals that of a new run.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use kvdb_engine::clock::{Clock, ClockAndRandom, ClockSource};
use kvdb_node::member::Environment;
use serde_json::json;

use crate::http::tests::{HttpLayer, JSON, Reply, retries};

/// The body, and `hit` or `miss`.
fn shown(reply: &Reply) -> String {
    format!(
        "{} {}",
        reply.body,
        reply.header("server-timing").split('"').nth(1).unwrap_or("uncached")
    )
}

impl HttpLayer {
    async fn page(&self) -> String {
        shown(&self.request("GET /~b/page").await)
    }

    async fn push_cached(&self, source: &str) {
        self.push(json!({"cache": {"/page": {}}}), source).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_stays_until_something_that_it_has_read_changes() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.as_owner("PUT /b/scripts/module", "return 'm'").await;
    edge.as_owner("PUT /-/buckets/b/secrets/S", "secret").await;
    edge.push_cached("kvdb.print(require('module'), #kvdb.secret('S'), kvdb.get('k') or '-', unpack((kvdb.list('p', {limit = 2}))))").await;
    assert_eq!(
        [edge.page().await, edge.page().await, edge.page().await],
        ["m6- miss", "m6- miss", "m6- hit"]
    );
    for (write, body, expected) in [
        ("PUT /b/other", "", "m6- hit"),
        ("PUT /b/k", "", "m6 miss"),
        ("PUT /b/k", "v", "m6v miss"),
        ("PUT /b/p2", "", "m6vp2 miss"),
        ("PUT /b/p3", "", "m6vp2p3 miss"),
        ("PUT /b/p1", "", "m6vp1p2 miss"),
        ("PUT /b/p9", "", "m6vp1p2 hit"),
        ("DELETE /b/p2", "", "m6vp1p3 miss"),
        ("PUT /b/scripts/module", "return 'n'", "n6vp1p3 miss"),
        ("PUT /-/buckets/b/secrets/S", "another", "n7vp1p3 miss"),
        ("PUT /b/scripts/api", "kvdb.print('new')", "new miss"),
    ] {
        let (written, read) =
            (edge.as_owner(write, body).await, edge.request("GET /~b/page").await);
        assert_eq!(
            (&*shown(&read), read.header("x-kvdb-revision")),
            (expected, written.header("x-kvdb-revision")),
            "{write}"
        );
    }
    assert_eq!(shown(&edge.request("GET /~b/pages").await), "new uncached");
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_that_differ_in_one_input_share_no_response() {
    let edge = retries::on_host().await;
    for (read, path, (name, value), body) in retries::INPUTS {
        let rule = if *name == "cookie" {
            json!({"cookies": ["id"]})
        } else {
            json!({"headers": [name.to_uppercase()]})
        };
        edge.push(json!({"cache": {"/": rule}}), &format!("kvdb.print({read})")).await;
        for (number, user) in ["kim", "kim", "ann", "kim"].into_iter().enumerate() {
            let [path, value, body] = [path, value, body].map(|text| text.replace('@', user));
            let headers =
                [("host", "app.test"), (name, &value), ("cookie", &format!("visit={number}"))];
            let reply = shown(&edge.send(&format!("GET /{path}"), &headers, &body).await);
            assert!(
                reply.contains(user) && (number < 3 || reply.ends_with("hit") == body.is_empty()),
                "{read}: {reply}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_handler_fails_if_it_reads_what_is_not_listed() {
    let edge = HttpLayer::private(Environment::default()).await;
    for (input, name) in [("headers.accept", "`accept`"), ("cookies.id", "cookie `id`")] {
        edge.push_cached(&format!("kvdb.print(kvdb.req.{input})")).await;
        assert_eq!(edge.send("GET /~b/page", &[JSON], "").await.status, 500, "{input}");
        assert!(edge.as_owner("GET /-/buckets/b/logs", "").await.body.contains(name), "{input}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_says_once_why_a_handler_is_not_cached() {
    let edge = HttpLayer::private(Environment::default()).await;
    for (source, outcome, warning) in [
        ("kvdb.live()", " miss", "a live query"),
        ("kvdb.now()", " miss", "in milliseconds"),
        ("kvdb.uuid()", " miss", "a random value"),
        ("kvdb.log('x')", " miss", "logs a line"),
        ("for i = 1, 3000 do kvdb.get(i) end", " miss", "too much data"),
    ] {
        edge.push_cached(source).await;
        for expected in [" miss", " miss", outcome] {
            assert_eq!(shown(&edge.send("GET /~b/page", &[JSON], "").await), expected, "{source}");
        }
        assert_eq!(
            edge.as_owner("GET /-/buckets/b/logs", "").await.body.matches(warning).count(),
            1,
            "{source}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_reads_count_once_and_the_longest_scan_is_validated() {
    let edge = HttpLayer::private(Environment::default()).await;
    for key in 1..=4 {
        edge.as_owner(&format!("PUT /b/p{key}"), "").await;
    }
    let source = "for _, limit in {1, 9, 1} do
        for i = 1, 1500 do kvdb.get(i) end
        kvdb.print(#kvdb.list('p', {limit = limit}))
    end";
    edge.push_cached(source).await;
    drop([edge.page().await, edge.page().await]);
    assert_eq!(edge.page().await, "141 hit");
    edge.as_owner("PUT /b/p5", "").await;
    assert_eq!(edge.page().await, "151 miss");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_with_a_cookie_is_never_stored() {
    let edge = retries::on_host().await;
    edge.push_cached("kvdb.cookie('a', 'b')").await;
    for _ in 0..3 {
        assert_eq!(shown(&edge.send("GET /page", &[("host", "app.test")], "").await), " miss");
    }
}

#[derive(Clone)]
struct Paused(Arc<AtomicI64>);

impl ClockSource for Paused {
    fn wall_ms(&self) -> i64 {
        1_900_000_000_000 + self.monotonic_ms()
    }

    fn monotonic_ms(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_ends_in_the_millisecond_in_which_a_new_run_would_differ() {
    let time = Paused(Arc::default());
    let edge = HttpLayer::private(Environment {
        clock: Arc::new(ClockAndRandom::new(Clock::new(time.clone()))),
        ..Environment::default()
    })
    .await;
    let token =
        "kvdb.jwt.sign({nbf = 1900000013, exp = 1900000020}, {algorithm = 'HS256', key = 'k'})";
    let verify = format!(
        "kvdb.jwt.verify({token}, {{algorithm = 'HS256', key = 'k', issuer = false, audience = false, leeway = 2}}) ~= nil"
    );
    for (read, changes_at, before, after) in [
        ("os.time() % 10", 1000, "0", "1"),
        ("select(2, kvdb.get('k')).ttl", 2000, "3", "2"),
        ("#kvdb.list('k')", 5000, "1", "0"),
        ("kvdb.get('k') ~= nil", 8000, "true", "false"),
        (&verify, 11_000, "false", "true"),
        (&verify, 22_000, "true", "false"),
    ] {
        edge.as_owner("PUT /b/k?ttl=3", "").await;
        edge.push_cached(&format!("kvdb.print({read})")).await;
        time.0.fetch_add(300, Ordering::Relaxed);
        drop([edge.page().await, edge.page().await]);
        time.0.store(changes_at - 1, Ordering::Relaxed);
        assert_eq!(edge.page().await, format!("{before} hit"), "{read}");
        time.0.store(changes_at, Ordering::Relaxed);
        assert_eq!(edge.page().await, format!("{after} miss"), "{read}");
    }
}
