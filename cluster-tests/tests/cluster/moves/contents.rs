//! All that a bucket has arrives unchanged, and its old address keeps working.

use futures::StreamExt;
use serde_json::json;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use super::*;

const MAIN: &str = "kvdb.serve({
  ['GET /live'] = function() kvdb.live() kvdb.print((kvdb.get('n'))) end,
  ['POST /echo'] = function() kvdb.cookie('id', 'x') kvdb.print(kvdb.req.base, ' ', kvdb.req.cookies.id, ' ', kvdb.var.remote_addr) end,
})";

/// Gives `shop` an app with a host, an index and a job that runs every second.
async fn push_app(side: &Side) {
    let scripts = json!({"api": {"source": MAIN}, "tick": {"source": "kvdb.incr('ticks')"}});
    let app = json!({"config": {"main": "api"}, "scripts": scripts, "files": {"a.txt": {"base64": "YWJj"}}});
    side.call("PUT /-/buckets/shop/app").body(app.to_string()).expect(200).await;
    side.call("PUT /-/buckets/shop/jobs/tick")
        .body(r#"{"script":"tick","every":1}"#)
        .must(TIMEOUT)
        .await;
    side.ok("host add shop.test shop");
    side.ok("index create shop mail email --prefix user: --unique");
    side.call("PUT /shop/user:1").body(r#"{"email":"kim"}"#).expect(200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_arrives_with_its_versions_credentials_retries_and_work() {
    let scenario = Scenario::begin("move-contents");
    let (old, new) = (
        Side::start(&scenario, "old", Launch::of(3)).await,
        Side::start(&scenario, "new", Launch::of(1)).await,
    );
    // The bucket's number and revision differ from those that it gets at the target.
    for number in 0..30 {
        old.cluster.create_bucket(old.node, &format!("other-{number}"), "").await;
    }
    old.create_shop();
    push_app(&old).await;
    let tokens = ["token create shop read", "token create shop read --name kim"]
        .map(|line| old.ok(line).stdout);
    old.ok("bucket rotate shop read --to r2");
    let increment =
        |side: &Side| side.call("PATCH /shop/n").header("idempotency-key", "once").body("+1");
    increment(&old).expect(200).await;
    let outdated = old.call("PUT /shop/k").body("first").expect(200).await;
    old.call("PUT /shop/k?ttl=999").body("second").expect(200).await;
    let stored = old.call("GET /shop/k").expect(200).await;
    let lock =
        old.call("POST /-/buckets/shop/locks/l/acquire?ttl=999").expect(200).await.json()["token"]
            .as_u64()
            .unwrap();
    old.call("PUT /shop/brief?ttl=3").body("").expect(200).await;

    old.fails(&format!("bucket move shop --to {}", new.urls()), "--yes");
    old.fails(&move_to(&old, ""), "the cluster that has the bucket");
    old.ok(&move_to(&new, ""));
    assert!(old.call("PUT /shop/k").expect(421).await.text().contains(&new.urls()));
    for credential in [tokens[0].trim(), tokens[1].trim(), "r", "r2"] {
        let read = new.anonymous("GET /shop/k").bearer(credential).expect(200).await;
        assert_eq!(
            ["etag", "x-kvdb-expires-at"].map(|name| read.header(name).unwrap()),
            ["etag", "x-kvdb-expires-at"].map(|name| stored.header(name).unwrap())
        );
    }
    assert_eq!(increment(&new).expect(200).await.text(), "1");
    new.call("PUT /shop/k").header("if-match", outdated.header("etag").unwrap()).expect(412).await;
    new.call("PUT /shop/user:2").body(r#"{"email":"kim"}"#).expect(409).await;
    assert_eq!(
        new.anonymous("GET /a.txt").header("host", "shop.test").expect(200).await.text(),
        "abc"
    );
    new.call(&format!("GET /shop/?watch&since={}", revision(&stored))).expect(410).await;
    new.call(&format!("POST /-/buckets/shop/locks/l/release?token={lock}")).expect(200).await;
    assert!(
        new.call("POST /-/buckets/shop/locks/l/acquire").expect(200).await.json()["token"]
            .as_u64()
            .unwrap()
            > lock
    );
    new.call("DELETE /shop/ticks").must(TIMEOUT).await;
    new.until("GET /shop/ticks", "2").await;
    new.until("GET /shop/brief", "no such key").await;

    old.ok(&move_to(&new, "--finish"));
    assert!(old.ok("bucket list shop").stdout.contains("keys=0"));
    old.fails("bucket create --id shop", "exists");
    new.ok(&move_to(&old, ""));
    assert_eq!(increment(&old).expect(200).await.text(), "1");
    old.anonymous("GET /shop/k").bearer(tokens[0].trim()).expect(200).await;
    old.cluster.agree().await;

    // At the second cluster, the bucket was ahead of the log.
    let last = revision(&stored);
    new.fails("bucket move shop --forget --yes", "only one whose move is finished");
    new.ok(&move_to(&old, "--finish"));
    new.ok("bucket move shop --forget --yes");
    new.create_shop();
    assert!(revision(&new.call("PUT /shop/k").expect(200).await) > last);
    old.fails(&move_to(&new, ""), "the target has another bucket");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_address_forwards_calls_pages_and_streams() {
    let scenario = Scenario::begin("move-forward");
    let (old, mut new) = (
        Side::start(&scenario, "old", Launch::of(1)).await,
        Side::start(&scenario, "new", Launch::of(3)).await,
    );
    old.create_shop();
    push_app(&old).await;
    old.call("PUT /shop/scripts/add")
        .body("kvdb.print(select(2, kvdb.incr('n')))")
        .must(TIMEOUT)
        .await;
    // A follower first, which would redirect a script call.
    let (leader, followers) = (new.cluster.leader().await, new.cluster.followers().await);
    let urls = new.cluster.urls(&[followers[0], leader]).join(",");
    old.ok(&format!("bucket move shop --yes --forward --to {urls}"));

    assert_eq!(old.call("POST /shop/scripts/add").expect(200).await.text(), "1");
    let echo = old
        .anonymous("POST /echo")
        .header("host", "shop.test")
        .header("cookie", "__Host-id=kim")
        .header("x-forwarded-for", "192.0.2.7");
    let echo = echo.expect(200).await;
    assert_eq!(
        (&*echo.text(), echo.header("set-cookie").is_some()),
        ("http://shop.test kim 192.0.2.7", true)
    );
    old.call("PUT /shop/large").body(vec![7; 1 << 20]).expect(200).await;
    assert_eq!(
        old.call("HEAD /shop/large").expect(200).await.header("content-length"),
        Some("1048576")
    );
    for credential in [ADMIN_KEY, old.ok("cluster token create monitor --name kim").stdout.trim()] {
        old.anonymous("GET /-/buckets/shop/scheduler").bearer(credential).expect(421).await;
    }
    let token = old
        .call("POST /shop/tokens/")
        .header("content-type", "application/x-www-form-urlencoded")
        .body("permissions=read")
        .expect(200)
        .await
        .text();
    old.anonymous(&format!("GET /shop/n?{}", token.trim())).expect(200).await;

    let mut request =
        old.cluster.at(1, "/~shop/live").replace("http", "ws").into_client_request().unwrap();
    request.headers_mut().insert("sec-websocket-protocol", "kvdb.live".parse().unwrap());
    let connection =
        tokio::net::TcpStream::connect(request.uri().authority().unwrap().as_str()).await.unwrap();
    let (mut socket, _) = tokio_tungstenite::client_async(request, connection).await.unwrap();
    for expected in ["1", "2"] {
        let message = tokio::time::timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap();
        assert!(message.to_text().unwrap().contains(&format!("\"{expected}\"")), "{message}");
        old.call("POST /shop/scripts/add").expect(200).await;
    }
    new.cluster.kill(followers[0]);
    // A pooled connection to the killed node may break one read.
    old.until("GET /shop/n", "3").await;
    assert_eq!(old.call("POST /shop/scripts/add").expect(200).await.text(), "4");
    let metrics = old.anonymous("GET /metrics").expect(200).await.text();
    assert!(metrics.contains("kvdb_moved_requests_total{bucket_number="), "{metrics}");
    old.ok(&format!("bucket move shop --no-forward --to {urls}"));
    old.call("GET /shop/n").expect(421).await;
}
