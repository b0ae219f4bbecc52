//! Requests that wait for a lock or a job. `script::tests::builtin` has the rules of the modules.

use kvdb_node::config::Options;
use kvdb_node::member::Environment;
use serde_json::{Value, json};

use crate::features::apps::tests;
use crate::http::tests::{FORM, HttpLayer};

impl HttpLayer {
    async fn coordinate(&self, path: &str, key: &str, body: &str) -> (u16, Value) {
        let headers = [("authorization", "Bearer s"), ("idempotency-key", key)];
        let reply = self
            .send(&format!("POST /-/buckets/b/{path}"), &headers[..1 + key.len().min(1)], body)
            .await;
        (reply.brief()[..3].parse().unwrap(), serde_json::from_str(&reply.body).unwrap_or_default())
    }

    async fn places(&self) -> usize {
        self.as_owner("GET /b/?prefix=n@lock:", "").await.body.lines().count()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_wakes_the_next_in_line_and_those_who_follow_the_holder() {
    let edge = HttpLayer::private(Environment::default()).await;
    let first = edge.coordinate("locks/n/acquire?ttl=999", "", "one").await.1["token"].clone();
    for path in ["locks/n/acquire", "locks/n/acquire?wait=0.01"] {
        assert_eq!((edge.coordinate(path, "", "").await.0, edge.places().await), (409, 1));
    }
    let second = edge.coordinate("locks/n/join?ttl=999&wait=0.01", "", "two").await.1;
    assert_eq!(second["held"], false);
    let [renew, follow, release] = [
        format!("locks/n/renew?wait=60&token={}", second["token"]),
        format!("GET /-/buckets/b/locks/n?wait=60&after={first}"),
        format!("locks/n/release?token={first}"),
    ];
    let (renewed, holder, _) =
        tokio::join!(edge.coordinate(&renew, "", ""), edge.as_owner(&follow, ""), async {
            edge.as_owner("PUT /b/other", "").await;
            edge.coordinate(&release, "", "").await
        });
    assert_eq!(renewed.1["held"], true);
    assert_eq!(
        serde_json::from_str::<Value>(&holder.body).unwrap(),
        json!({"token": second["token"], "value": "two"})
    );
    assert_eq!(edge.request("GET /-/buckets/b/locks/n").await.status, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiry_grants_the_lock_and_a_replay_does_not_grant_a_lost_one() {
    let edge = HttpLayer::private(Environment::default()).await;
    let expired = || edge.coordinate("locks/n/acquire?ttl=1&wait=60", "first", "");
    assert_eq!(expired().await.1["held"], true);
    let next = || edge.coordinate("locks/n/acquire?ttl=999&wait=60", "next", "");
    let granted = next().await;
    assert_eq!((&granted.1["held"], edge.places().await), (&json!(true), 1));
    assert_eq!((next().await, expired().await.0), (granted, 409));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_waiting_take_gets_one_job_and_its_retry_the_same() {
    let edge = HttpLayer::private(Environment::default()).await;
    assert_eq!(edge.coordinate("queues/n/take?wait=0.01", "", "").await.0, 204);
    let take = |key| edge.coordinate("queues/n/take?wait=60", key, "");
    let (a, b, _) = tokio::join!(take("a"), take("b"), async {
        edge.coordinate("queues/n/push?delay=0.1", "", "\0").await;
        edge.coordinate("queues/n/push", "", "tëxt\n").await
    });
    assert_eq!(take("a").await, a);
    let (text, binary) = if a.1["payload"].is_string() { (a.1, b.1) } else { (b.1, a.1) };
    assert_eq!([&text["payload"], &binary["payload_base64"]], ["tëxt\n", "AA=="]);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_are_limited_like_watches() {
    let edge = HttpLayer::start(Options { watches_max: Some(1), ..Options::default() }).await;
    edge.bucket("id=b&secret_key=s").await;
    let _watch = edge.respond("GET /b/?watch&key=s", &[], "").await;
    assert_eq!(
        (edge.coordinate("locks/n/join?wait=1", "", "").await.0, edge.places().await),
        (503, 0)
    );
    assert_eq!(edge.coordinate("locks/n/join", "", "").await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_beyond_the_exact_integers_is_invalid() {
    let edge = HttpLayer::private(Environment::default()).await;
    for (token, status) in [((1_u64 << 53) - 1, 409), (1 << 53, 400), ((1 << 53) + 1, 400)] {
        let path = format!("locks/n/renew?token={token}");
        assert_eq!(edge.coordinate(&path, "", "").await.0, status, "{token}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_that_disconnects_does_not_block_the_line_for_its_ttl() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.coordinate("locks/n/acquire?ttl=999", "", "").await;
    assert_eq!(edge.coordinate("locks/n/acquire?ttl=0", "", "").await.0, 400);
    let until = async |places| {
        while edge.places().await != places {
            tokio::task::yield_now().await;
        }
    };
    for (key, is_during_write) in [("", true), ("", false), ("retried", false)] {
        let mut request = Box::pin(edge.coordinate("locks/n/acquire?ttl=999&wait=60", key, ""));
        if is_during_write {
            // The request starts its write, and never sees the response.
            assert!(futures::poll!(&mut request).is_pending());
            until(2).await;
        } else {
            tokio::select! {
                reply = &mut request => panic!("{reply:?}"),
                // The second request gives the first time to reach its wait.
                () = async { until(2).await; edge.as_owner("PUT /b/k", "").await; } => {}
            }
        }
        drop(request);
        tokio::time::timeout(std::time::Duration::from_secs(10), until(1 + key.len().min(1)))
            .await
            .unwrap();
    }
    edge.as_owner(
        "PUT /b/scripts/ttl",
        "kvdb.print(select(2, kvdb.get(kvdb.list('n@lock:')[2])).ttl <= 15)",
    )
    .await;
    assert_eq!(edge.as_owner("POST /b/scripts/ttl", "").await.body, "true");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_in_a_full_bucket_can_be_drained() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.as_owner(
        "PUT /b/scripts/take",
        "kvdb.strict() kvdb.print(require('@kvdb/queue').take('n').payload)",
    )
    .await;
    for payload in ["a", "b"] {
        edge.coordinate("queues/n/push", "", payload).await;
    }
    edge.send("PATCH /b", &[FORM, tests::OWNER], "max_bytes=1").await;
    assert_eq!(edge.coordinate("queues/n/push", "", "").await.0, 413);
    for _ in 0..2 {
        let job = edge.coordinate("queues/n/take", "", "").await.1;
        let path = format!("queues/n/nack?receipt={}", job["receipt"].as_str().unwrap());
        edge.coordinate(&path, "", "").await;
    }
    assert_eq!(edge.as_owner("POST /b/scripts/take", "").await.brief(), "200 a");
    for action in ["nack", "extend", "ack"] {
        let job = edge.coordinate("queues/n/take", "", "").await.1;
        let path =
            |action| format!("queues/n/{action}?receipt={}", job["receipt"].as_str().unwrap());
        assert_eq!(edge.coordinate(&path(action), "", "").await.0, 200, "{action}");
        if action == "extend" {
            edge.coordinate(&path("nack"), "", "").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denial_is_not_recorded() {
    let edge = HttpLayer::private(Environment::default()).await;
    let take = async |key| {
        edge.coordinate("limits/n?limit=1&per=3600", key, "").await.1["allowed"].clone()
    };
    assert_eq!(
        [take("first").await, take("first").await, take("second").await],
        [true, true, false]
    );
    edge.as_owner("DELETE /b/n@limit:3600000", "").await;
    assert_eq!(take("second").await, true);
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_are_reported_with_their_reasons() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.coordinate("locks/n/acquire?ttl=999", "", "").await;
    for (path, reason) in [
        ("locks/n/acquire?", "lock_held"),
        ("locks/n/acquire?wait=0.01", "lock_held"),
        ("locks/n/renew?token=1", "lock_lost"),
        ("queues/n/ack?receipt=1.1", "receipt_outdated"),
    ] {
        let (status, body) = edge.coordinate(&format!("{path}&format=json"), "", "").await;
        assert!(
            status == 409 && body.to_string().contains(&format!(r#""reason":"{reason}""#)),
            "{body}"
        );
    }
    for path in ["locks/NAME", "locks/NAME/line", "queues/NAME", "queues/NAME/dead"] {
        let request = format!("GET /-/buckets/b/{}", path.replace("NAME", &"n".repeat(129)));
        assert_eq!(edge.send(&request, &[tests::OWNER], "").await.status, 400, "{path}");
    }
    let reply = edge
        .send("POST /-/buckets/b/limits/n?limit=9&per=9", &[FORM, tests::OWNER], "cost=9")
        .await;
    assert!(reply.status == 400 && reply.body.contains("in the body, `cost`"), "{}", reply.brief());
    edge.as_owner("POST /-/buckets/b/limits/n?limit=9&per=9", "").await;
    assert_eq!(edge.coordinate("limits/n/reset?per=9", "", "").await.1, json!({"reset": true}));
}

#[tokio::test(flavor = "multi_thread")]
async fn other_traffic_does_not_throttle_a_renewal() {
    let edge =
        HttpLayer::start(Options { bucket_requests_per_second: Some(2), ..Options::default() })
            .await;
    edge.bucket("id=b&secret_key=s").await;
    let token = edge.coordinate("locks/n/acquire?ttl=999", "", "").await.1["token"].clone();
    while edge.request("GET /b/k").await.status != 429 {}
    for action in ["renew", "release"] {
        assert_eq!(
            edge.coordinate(&format!("locks/n/{action}?token={token}"), "", "").await.0,
            200
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_show_in_the_metrics_and_the_list_of_buckets() {
    let edge =
        HttpLayer::start(Options { admin_key: "s".parse().ok(), ..Options::default() }).await;
    edge.bucket("id=b&secret_key=s").await;
    edge.coordinate("queues/n/push?attempts=1", "", "").await;
    let job = edge.coordinate("queues/n/take", "", "").await.1;
    edge.coordinate(&format!("queues/n/nack?receipt={}", job["receipt"].as_str().unwrap()), "", "")
        .await;
    let metrics = edge.request("GET /metrics").await.body;
    assert!(
        metrics
            .lines()
            .any(|line| line.starts_with("kvdb_queue_dead_letters{") && line.ends_with("} 1"))
    );
    assert!(edge.as_owner("GET /-/buckets", "").await.body.contains(" dead_letters=1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_bucket_with_a_due_job_has_a_lag() {
    let edge = HttpLayer::start(Options::default()).await;
    edge.bucket("id=b&secret_key=s").await;
    edge.coordinate("queues/later/push?delay=600", "", "").await;
    let view = edge.node.database().state().view();
    let bucket =
        kvdb_rows::kv::store::bucket_id(&*view, &kvdb_rows::kv::BucketName::parse("b").unwrap())
            .unwrap()
            .unwrap();
    let first =
        kvdb_engine::features::coordination::queue_counts::first_due(&*view, bucket).unwrap();
    assert!(first > Some(edge.node.database().now_ms()));
    edge.coordinate("queues/now/push", "", "").await;
    let metrics = edge.request("GET /metrics").await.body;
    let lags: Vec<_> = metrics.lines().filter(|line| line.starts_with("kvdb_queue_")).collect();
    assert!(
        matches!(lags[..], [lag] if lag.starts_with("kvdb_queue_lag_seconds{bucket_number=")),
        "{lags:?}"
    );
}
