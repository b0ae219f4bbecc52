//! Retention and limits of idempotency records, and the removal of expired rows.

use std::time::Duration;

use kvdb_rows::kv::{BucketName, Counts, store};

use super::*;

const TTL: &str = "x-kvdb-idempotency-ttl";

fn counts(edge: &HttpLayer, bucket: &str) -> Counts {
    let view = edge.node.database().state().view();
    let id = store::bucket_id(&*view, &BucketName::parse(bucket).unwrap()).unwrap().unwrap();
    store::meta(&*view, id).unwrap().unwrap().counts
}

async fn until(edge: &HttpLayer, bucket: &str, holds: impl Fn(Counts) -> bool) {
    let reached = async {
        while !holds(counts(edge, bucket)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let reached = tokio::time::timeout(Duration::from_secs(20), reached).await;
    assert!(reached.is_ok(), "{:?}", counts(edge, bucket));
}

async fn add(edge: &HttpLayer, key: &str, ttl: &str) -> Reply {
    edge.send("PATCH /b/n", &[("idempotency-key", key), (TTL, ttl)], "+1").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_bucket_keeps_its_records_and_has_room_when_a_short_one_expires() {
    let edge =
        HttpLayer::start(Options { idempotency_records_max: Some(2), ..Options::default() }).await;
    edge.bucket("id=b").await;
    assert_eq!(add(&edge, "long", "600").await.brief(), "200 1");
    assert_eq!(add(&edge, "short", "1").await.brief(), "200 2");
    until(&edge, "b", |counts| counts.idempotency_records == 1).await;
    let line = r#"{"incr":"n","idempotency_key":"line"}"#;
    let batch = edge.send("POST /b/scripts/", &[(TTL, "1")], line).await;
    assert!(batch.body.contains(r#""value":3"#), "{}", batch.body);
    until(&edge, "b", |counts| counts.idempotency_records == 1).await;

    assert_eq!(add(&edge, "short", "600").await.brief(), "200 4", "its record has expired");
    let full = add(&edge, "third", "600").await;
    assert!(
        full.status == 429 && full.body.contains("--idempotency-records-max 2"),
        "{}",
        full.body
    );
    assert_eq!(add(&edge, "long", "1").await.brief(), "200 1", "a retry may ask for another time");
    assert_eq!(edge.request("GET /b/n").await.brief(), "200 4");
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_are_replayed_once_the_leader_filters_its_lookups() {
    let edge = HttpLayer::start(Options::default()).await;
    edge.bucket("id=b").await;
    for calls in [1200, 2400, 2400] {
        let line = |number| format!("{{\"incr\":\"n\",\"idempotency_key\":\"{number}\"}}\n");
        edge.send("POST /b/scripts/", &[], &(0..calls).map(line).collect::<String>()).await;
        assert_eq!(edge.request("GET /b/n").await.brief(), format!("200 {calls}"));
        until(&edge, "b", |_| !edge.node.database().state().needs_filter()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_limited_in_bytes() {
    let edge =
        HttpLayer::start(Options { idempotency_bytes_max: Some(1024), ..Options::default() }).await;
    edge.bucket("id=b").await;
    let key = |number: u32| format!("{number:0250}");
    for number in 1..=4 {
        assert_eq!(add(&edge, &key(number), "600").await.brief(), format!("200 {number}"));
    }
    let full = add(&edge, &key(5), "600").await;
    assert!(
        full.status == 429 && full.body.contains("--idempotency-bytes-max 1024"),
        "{}",
        full.body
    );
    assert_eq!(add(&edge, &key(1), "600").await.brief(), "200 1");
    assert_eq!(edge.request("GET /b/n").await.brief(), "200 4");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retention_that_the_node_would_not_keep_is_rejected() {
    let edge =
        HttpLayer::start(Options { idempotency_seconds: Some(60), ..Options::default() }).await;
    edge.bucket("id=b").await;
    for ttl in ["61", "0", "-1", "1m", ""] {
        let rejected = add(&edge, "k", ttl).await;
        assert!(
            rejected.status == 400 && rejected.body.contains("1 to 60"),
            "{ttl}: {}",
            rejected.body
        );
    }
    assert_eq!(add(&edge, "k", "60").await.brief(), "200 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_defaults_hold_a_day_of_a_thousand_writes_a_second() {
    let edge = HttpLayer::start(Options::default()).await;
    edge.bucket("id=b").await;
    let source = "kvdb.incr('n') kvdb.print(string.rep('x', 200))";
    assert_eq!(edge.send("PUT /b/scripts/s", &[], source).await.status, 200);
    let uuid = ("idempotency-key", "6f1c1a52-8f0e-4c57-9d0b-1f4f0c6a7e11");
    assert_eq!(edge.send("POST /b/scripts/s", &[uuid], "").await.status, 200);
    let (config, record) = (Config::from(Options::default()), counts(&edge, "b").idempotency_bytes);
    let records = 1000 * config.idempotency_seconds;
    assert!(record > 200 && records * record < config.idempotency_bytes_max, "{record} bytes");
    assert!(records < config.idempotency_records_max);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_round_of_sweeps_removes_any_backlog_and_leaves_the_totals_right() {
    let rarely = Options { task_intervals: Some("expiry=1h".to_owned()), ..Options::default() };
    let edge = HttpLayer::start(rarely.clone()).await;
    edge.bucket("id=b").await;
    let source = "for n = 1, 4000 do kvdb.set(kvdb.var.p .. n, n, {ttl = 1}) end";
    assert_eq!(edge.send("PUT /b/scripts/fill", &[], source).await.status, 200);
    for prefix in ["a", "b", "c", "d"] {
        assert_eq!(edge.request(&format!("POST /b/scripts/fill?p={prefix}")).await.status, 200);
    }
    assert_eq!(edge.send("PUT /b/later?ttl=600", &[], "v").await.status, 200);
    while edge.request("GET /b/d4000").await.status == 200 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // A new leader knows of no write.
    let edge = edge.restart(rarely).await;
    until(&edge, "b", |counts| (counts.keys, counts.expiring) == (1, 1)).await;
    store::verify(&*edge.node.database().state().view()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_expiry_of_a_bucket_gets_its_sweep() {
    let often = Options { task_intervals: Some("expiry=20ms".to_owned()), ..Options::default() };
    let edge = HttpLayer::start(often).await;
    edge.bucket("id=b").await;
    for (key, ttl) in [("late", 600), ("second", 2), ("first", 1)] {
        assert_eq!(edge.send(&format!("PUT /b/{key}?ttl={ttl}"), &[], "v").await.status, 200);
    }
    until(&edge, "b", |counts| counts.keys == 1).await;
}
