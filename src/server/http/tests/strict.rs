//! The rules of a strict bucket for requests and policies.

use serde_json::json;

use super::*;

const OWNER: (&str, &str) = ("authorization", "Bearer s");

impl HttpLayer {
    async fn change_policy(&self, form: &str) -> u16 {
        self.send("PATCH /b", &[OWNER, FORM], form).await.status
    }

    async fn is_strict(&self) -> bool {
        self.as_owner("GET /b?policy", "").await.body.contains(r#""strict":true"#)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_undoes_only_its_own_setting() {
    let edge = HttpLayer::private(Environment::default()).await;
    for by_owner in [false, true] {
        assert_eq!(edge.change_policy(&format!("strict={by_owner}")).await, 200);
        for by_app in [false, true, true, false] {
            edge.push(json!({"strict": by_app}), "").await;
            assert_eq!(edge.is_strict().await, by_owner || by_app);
            assert_eq!(
                edge.as_owner("GET /-/buckets/b/app", "").await.body.contains("strict"),
                by_app
            );
        }
    }
    assert_eq!(edge.change_policy("strict=false").await, 200);
    edge.push(json!({"strict": true}), "").await;
    assert_eq!(edge.change_policy("strict=true").await, 200);
    edge.push(json!({}), "").await;
    assert!(edge.is_strict().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_path_fails_for_each_input_that_it_lacks() {
    let edge = HttpLayer::private(Environment::default()).await;
    let cache = json!({"/": {"headers": ["x-lang"], "cookies": ["sid"]}});
    for (read, name) in [
        ("var.remote_addr", "remote_addr"),
        ("req.headers['x-tenant']", "x-tenant"),
        ("req.cookies.theme", "theme"),
    ] {
        edge.push(json!({"cache": cache}), &format!("kvdb.print(kvdb.{read})")).await;
        assert_eq!(edge.request(&format!("GET /~b/{name}")).await.status, 500, "{read}");
        assert!(edge.as_owner("GET /-/buckets/b/logs", "").await.body.contains(name));
    }
    edge.push(
        json!({"cache": cache}),
        "kvdb.print(kvdb.req.headers['x-lang'], kvdb.req.cookies.sid)",
    )
    .await;
    assert_eq!(edge.request("GET /~b/").await.body, "nilnil");
    edge.push(
        json!({"cache": cache}),
        "local h = kvdb.req.headers pairs(h) kvdb.json.encode(h) kvdb.print(h.tenant)",
    )
    .await;
    assert_eq!(edge.request("GET /~b/").await.status, 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn masking_a_secret_keeps_the_status() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.as_owner("PUT /-/buckets/b/secrets/S", "on").await;
    edge.push(
        json!({"strict": true}),
        "kvdb.secret('S') kvdb.set('k', 1) kvdb.set('k', 2, {if_absent = true})",
    )
    .await;
    for line in ["POST /~b/", "POST /b/scripts/api"] {
        let reply = edge.send(line, &[OWNER], "").await;
        assert!(reply.status == 412 && !reply.body.contains("version"), "{}", reply.brief());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_warns_and_a_stream_is_never_cacheable() {
    let edge = HttpLayer::private(Environment::default()).await;
    let uploaded = edge.as_owner("PUT /b/scripts/s", "local memo = 1\nkvdb.say(mem)").await;
    assert_eq!(
        uploaded.header("x-kvdb-warning"),
        "line 2: `mem` is not defined: did you mean `memo`?"
    );
    for stream in ["kvdb.live()", "kvdb.watch('k')"] {
        edge.push(
            json!({}),
            &format!("kvdb.header['cache-control'] = 'public, max-age=600' {stream}"),
        )
        .await;
        let response = edge.respond("GET /~b/", &[("accept", "text/event-stream")], "").await;
        assert_eq!(response.headers()["cache-control"], "no-store", "{stream}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiry_changes_without_its_value() {
    let edge = HttpLayer::private(Environment::default()).await;
    let expire = async |fields: &str| {
        edge.send("POST /b", &[OWNER], &format!(r#"{{"txn":[{{"expire":"k"{fields}}}]}}"#)).await
    };
    assert!(expire(r#","ttl":5"#).await.body.contains(r#"{"ok":false}"#));
    edge.send("PUT /b/k?ttl=600.5", &[OWNER, ("content-type", "image/png")], "v").await;
    assert_eq!(expire("").await.status, 400);
    let at = (kvdb_engine::clock::wall_ms() + 3_600_000).to_string();
    for (fields, expiry) in
        [(format!(r#","expires_at":{at}"#), &*at), (r#","ttl":0"#.to_owned(), "")]
    {
        assert!(expire(&fields).await.body.contains(r#""ok":true"#));
        let read = edge.as_owner("GET /b/k", "").await;
        assert_eq!(
            (&*read.body, read.header("content-type"), read.header("x-kvdb-expires-at")),
            ("v", "image/png", expiry)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_and_a_push_reject_a_source_that_an_import_and_a_rollback_restore() {
    let edge = HttpLayer::private(Environment::default()).await;
    let source = "local limit = 9223372036854775807";
    let push = json!({"scripts": {"s": {"source": source}}, "files": {}}).to_string();
    for (line, body) in [("PUT /b/scripts/s", source), ("PUT /-/buckets/b/app", &push)] {
        let reply = edge.send(line, &[OWNER], body).await;
        assert!(reply.status == 400 && reply.body.contains("`s` line 1"), "{}", reply.brief());
    }
    edge.as_owner("PUT /b/scripts/vendor/s", source).await;
    let imported = edge
        .send(
            "PUT /b/scripts/s",
            &[OWNER, ("content-type", kvdb_engine::api::EXPORTED_SOURCE)],
            source,
        )
        .await;
    edge.as_owner("PUT /b/scripts/s", "return").await;
    edge.as_owner(&format!("POST /b/scripts/s?rollback={}", imported.body), "").await;
    assert_eq!(edge.as_owner("GET /b/scripts/s?source", "").await.body, source);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_status_after_output_is_not_applied_and_not_recorded() {
    let edge = HttpLayer::private(Environment::default()).await;
    let source = "kvdb.incr('n') kvdb.say('text') kvdb.exit(tonumber(kvdb.get('status') or 409))";
    edge.as_owner("PUT /b/scripts/s", source).await;
    assert!(
        edge.as_owner("POST /b/scripts/", r#"{"run":"s"}"#)
            .await
            .body
            .contains(r#""applied":"no""#)
    );
    for (applied, count) in [("no", 404), ("yes", 200)] {
        let reply = edge.send("POST /b/scripts/s", &[OWNER, ("idempotency-key", "once")], "").await;
        assert_eq!((&*reply.brief(), reply.header("x-kvdb-applied")), ("200 text\n", applied));
        assert_eq!(edge.send("GET /b/n", &[OWNER], "").await.status, count);
        edge.as_owner("PUT /b/status", "200").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_a_key_fails_while_a_longer_name_exists() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.push(json!({}), "kvdb.watch(kvdb.key('cart', kvdb.var.user))").await;
    for key in ["cart:ann", "cart:ann:1", "cart:anna:1", "cart:bo", "cart:bo:1", "cart:kim2"] {
        edge.as_owner(&format!("PUT /b/{key}"), "1").await;
    }
    for (user, status) in [("ann", 500), ("kim", 500), ("bo", 200)] {
        let response = edge
            .respond(&format!("GET /~b/?user={user}"), &[("accept", "text/event-stream")], "")
            .await;
        assert_eq!(response.status(), status, "{user}");
    }
}
