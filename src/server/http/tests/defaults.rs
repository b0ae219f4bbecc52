//! An omission grants no right and destroys nothing.

use serde_json::{Value, json};

use super::*;
use crate::http::endpoints::model::Runs;
use crate::http::request::names::Others;

const OWNER: (&str, &str) = ("authorization", "Bearer s");
const ADMIN: (&str, &str) = ("authorization", "Bearer A");
const JSON_BODY: (&str, &str) = ("content-type", "application/json");

fn with_admin() -> Options {
    Options { admin_key: Some("A".parse().unwrap()), ..Options::default() }
}

/// A key in a policy: absent, empty, null, or set.
fn forms(key: &str) -> [Option<Value>; 4] {
    [None, Some(json!("")), Some(Value::Null), Some(json!(key))]
}

fn is_set(key: &Option<Value>) -> bool {
    key.as_ref().and_then(Value::as_str).is_some_and(|key| !key.is_empty())
}

/// The write key and the read key.
type Keys = [Option<Value>; 2];

/// Every combination of those keys and their two flags.
fn combinations() -> Vec<(Keys, [Option<bool>; 2])> {
    let flags = [None, Some(true), Some(false)];
    let keys =
        forms("w").into_iter().flat_map(|write| forms("r").map(|read| [write.clone(), read]));
    keys.flat_map(|keys| {
        flags.into_iter().flat_map(move |writes| flags.map(|reads| (keys.clone(), [writes, reads])))
    })
    .collect()
}

fn policy(
    id: &str,
    secret: &Option<Value>,
    [write, read]: &[Option<Value>; 2],
    [writes, reads]: [Option<bool>; 2],
) -> String {
    let fields = [
        ("id", Some(json!(id))),
        ("secret_key", secret.clone()),
        ("write_key", write.clone()),
        ("read_key", read.clone()),
        ("open_writes", writes.map(Value::from)),
        ("open_reads", reads.map(Value::from)),
    ];
    fields
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect::<Value>()
        .to_string()
}

impl HttpLayer {
    /// Whether a caller without a credential can write, and read.
    async fn anonymous_rights(&self, bucket: &str) -> [bool; 2] {
        let write = self.send(&format!("PUT /{bucket}/k"), &[], "v").await.status;
        let read = self.request(&format!("GET /{bucket}/absent")).await.status;
        assert!([200, 403].contains(&write) && [404, 403].contains(&read), "{write} {read}");
        [write == 200, read == 404]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_bucket_is_open_only_without_keys_or_on_request() {
    let (edge, mut number) = (HttpLayer::start(Options::default()).await, 0);
    for secret in forms("s") {
        for (keys, flags) in combinations() {
            number += 1;
            let (id, [has_write, has_read]) = (format!("b{number}"), keys.each_ref().map(is_set));
            let writes = flags[0] == Some(true);
            let reads = flags[1].unwrap_or(writes && !has_read);
            let is_contradiction = (writes && has_write) || (reads && has_read);
            let expected = match &secret {
                // Asking only for open reads must not open writes too.
                None if keys == [None, None] && flags == [None, Some(true)] => None,
                None if keys == [None, None] && !flags.contains(&Some(false)) => Some([true, true]),
                _ if is_contradiction => None,
                None => ((writes || has_write) && (reads || has_read)).then_some([writes, reads]),
                Some(_) => is_set(&secret).then_some([writes, reads]),
            };
            let body = policy(&id, &secret, &keys, flags);
            let made = edge.send("POST /", &[JSON_BODY], &body).await;
            assert_eq!(
                made.status,
                if expected.is_some() { 201 } else { 400 },
                "{body}: {}",
                made.body
            );
            if let Some(expected) = expected {
                assert_eq!(edge.anonymous_rights(&id).await, expected, "{body}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_opens_a_bucket_only_on_request() {
    let (edge, mut number) = (HttpLayer::start(Options::default()).await, 0);
    for (start, had_keys) in [("", false), ("&write_key=W&read_key=R", true)] {
        for (keys, flags) in combinations() {
            number += 1;
            let id = format!("b{number}");
            edge.bucket(&format!("id={id}&secret_key=s{start}")).await;
            let is_valid = |(key, flag): (&Option<Value>, Option<bool>)| match key {
                None => !had_keys || flag != Some(true),
                _ if is_set(key) => flag != Some(true),
                _ => flag.is_some(),
            };
            let is_valid = keys.iter().zip(flags).all(is_valid);
            let writes = is_valid && flags[0] == Some(true);
            let reads = is_valid && flags[1].unwrap_or(writes && !had_keys && keys[1].is_none());
            let body = policy(&id, &None, &keys, flags);
            let changed = edge.send(&format!("PATCH /{id}"), &[OWNER, JSON_BODY], &body).await;
            assert_eq!(
                changed.status,
                if is_valid { 200 } else { 400 },
                "{start} {body}: {}",
                changed.body
            );
            assert_eq!(edge.anonymous_rights(&id).await, [writes, reads], "{start} {body}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_and_a_policy_that_is_sent_back_change_no_right() {
    let edge = HttpLayer::start(Options::default()).await;
    for (flags, rights) in
        [("", [false, false]), ("&open_reads=1", [false, true]), ("&open_writes=1", [true, true])]
    {
        edge.bucket(&format!("id=b&secret_key=s{flags}")).await;
        for strict in [true, false] {
            edge.push(json!({"strict": strict}), "kvdb.print('app')").await;
            let read = edge.as_owner("GET /b?policy", "").await.body;
            assert_eq!(edge.send("PATCH /b", &[OWNER, JSON_BODY], &read).await.brief(), "200 ");
            assert_eq!(edge.anonymous_rights("b").await, rights);
            assert_eq!(edge.request("GET /~b/").await.body, "app");
        }
        edge.as_owner("DELETE /b/?confirm=b", "").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admin_finds_open_buckets_and_closes_a_keyless_one() {
    let edge = HttpLayer::start(with_admin()).await;
    for form in [
        "id=a",
        "id=b&secret_key=s",
        "id=c&secret_key=s&open_reads=1",
        "id=d&secret_key=s&read_key=r&open_writes=1",
    ] {
        edge.bucket(form).await;
    }
    let open = async || {
        let lines = edge.send("GET /-/buckets?open", &[ADMIN], "").await.body;
        Vec::from_iter(
            lines
                .lines()
                .map(|line| format!("{} {}", &line[..1], line.rsplit(' ').next().unwrap())),
        )
    };
    assert_eq!(open().await, ["a open=read,write", "c open=read", "d open=write"]);
    assert_eq!(edge.send("PATCH /a", &[FORM], "secret_key=s").await.status, 403);
    assert_eq!(edge.send("PATCH /a", &[FORM, ADMIN], "secret_key=s").await.status, 200);
    assert_eq!(edge.send("PATCH /c", &[FORM, OWNER], "open_reads=false").await.status, 200);
    assert_eq!(open().await, ["d open=write"]);
    assert_eq!(edge.anonymous_rights("a").await, [false, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disabled_bucket_serves_only_its_owner() {
    let edge = HttpLayer::start(Options::default()).await;
    edge.bucket("id=b&secret_key=s&write_key=w").await;
    edge.push(json!({}), "kvdb.print('app')").await;
    edge.as_owner("PUT /b/scripts/open?run_as=owner", "kvdb.print('script')").await;
    let calls = ["GET /~b/", "POST /~b/", "GET /b/scripts/open", "PUT /b/k?key=w"];
    for (form, status) in [("disabled=true", 403), ("max_keys=9", 403), ("disabled=false", 200)] {
        assert_eq!(edge.send("PATCH /b", &[OWNER, FORM], form).await.status, 200);
        for call in calls {
            assert_eq!(edge.request(call).await.status, status, "{form}: {call}");
        }
        assert_eq!(edge.as_owner("GET /b/scripts/open", "").await.body, "script");
        let opened = edge.send("PATCH /b", &[OWNER, FORM], "read_key=r").await;
        assert_eq!(opened.status, if status == 403 { 400 } else { 200 }, "{form}");
    }
    assert_eq!(edge.anonymous_rights("b").await, [false, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_local_request_to_a_local_node_creates_a_bucket_without_the_admin_key() {
    let local = || Options { create_buckets: Some(CreateBuckets::Local), ..with_admin() };
    let create = async |edge: &HttpLayer, peer: &str, header: (&str, &str)| {
        let request =
            http::Request::post("/").header(header.0, header.1).body(Body::empty()).unwrap();
        let origin = Origin { remote_addr: peer.into(), hops: 0, connection: None };
        edge.service.clone().respond(request, origin).await.status().as_u16()
    };
    let edge = HttpLayer::start(local()).await;
    for (header, status) in [
        (("host", "localhost:7400"), 201),
        (("host", "[::1]:7400"), 201),
        (("origin", "http://127.0.0.1:5173"), 201),
        (("host", "rebound.example:7400"), 403),
        (("origin", "https://other.example"), 403),
        (("origin", "http://localhost.other.example"), 403),
        (("origin", "null"), 403),
        (("forwarded", "for=192.0.2.7"), 403),
        (("x-forwarded-for", "127.0.0.1"), 403),
    ] {
        assert_eq!(create(&edge, "127.0.0.1", header).await, status, "{header:?}");
    }
    assert_eq!(create(&edge, "192.0.2.7", ("host", "localhost")).await, 403);
    for (form, status) in
        [("id=b", 400), ("id=b&open_writes=true", 201), ("id=c&secret_key=s", 201), ("", 201)]
    {
        assert_eq!(edge.send("POST /", &[FORM, ADMIN], form).await.status, status, "{form}");
    }
    let proxied =
        HttpLayer::start(Options { trusted_proxies: Some("10.0.0.1".parse().unwrap()), ..local() })
            .await;
    assert_eq!(create(&proxied, "127.0.0.1", ("host", "localhost")).await, 403);
    assert_eq!(create(&proxied, "127.0.0.1", ADMIN).await, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_rejects_unknown_names_but_not_cache_busters() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.as_owner("PUT /b/k", "1").await;
    let before = edge.as_owner("GET /b?policy", "").await.body;
    for (line, body, hint) in [
        ("PUT /b/k?ifeq=old", "2", "If-Match"),
        ("PATCH /b/k?max=5", "1", "`ttl`"),
        ("DELETE /b/k?x", "", "%3F"),
        ("DELETE /b/k", "ifeq=other", "in the body"),
        ("POST /b", r#"{"txn":[{"delete":"k"}],"compare":[]}"#, "`txn`"),
        ("POST /b/tokens/", "scope=user:1:&permissions=read", "prefix"),
        ("POST /-/buckets/b/tokens", "name=n&scope=user:1:&permissions=read", "prefix"),
        ("PATCH /b", "quota=5", "max_keys"),
        ("PATCH /b?strict", "", "in the body"),
        ("POST /", "owner=kim", "secret_key"),
        ("PUT /b/scripts/s?owner", "kvdb.say(1)", "run_as"),
        ("POST /-/buckets/b/queues/q/push?priority=1", "job", "delay"),
    ] {
        let rejected = edge.send(line, &[OWNER, FORM], body).await;
        assert!(
            rejected.status == 400 && rejected.body.contains(hint),
            "{line}: {}",
            rejected.brief()
        );
        assert_eq!(rejected.header("x-kvdb-applied"), "no");
    }
    assert_eq!(edge.as_owner("GET /b?policy", "").await.body, before);
    for query in
        ["_=1", "_t=1", "t=1", "utm_source=x", "1700000000", "0.25", "dry_run=false", "format=json"]
    {
        edge.as_owner(&format!("PUT /b/k?{query}"), "1").await;
    }
    edge.as_owner("GET /b/?ifeq=1", "").await;
    edge.as_owner("PUT /b/scripts/s", "kvdb.set('k', kvdb.var.ifeq)").await;
    edge.as_owner("POST /b/scripts/s?ifeq=1", "").await;
}

#[test]
fn no_endpoint_that_writes_ignores_a_parameter() {
    let request = http::Request::post("/?restriction=1").body(()).unwrap();
    let head =
        crate::http::request::head::RequestHead::new(request.into_parts().0, Origin::default());
    let writes = crate::http::endpoints::all()
        .filter(|endpoint| endpoint.may_write() && endpoint.runs != Runs::Replica);
    let (scripts, others): (Vec<_>, Vec<_>) =
        writes.partition(|endpoint| endpoint.others == Others::Passed);
    assert!(
        others.len() > 40 && scripts.iter().all(|endpoint| endpoint.path.contains("/scripts/"))
    );
    for endpoint in others {
        assert!(endpoint.check_query(&head).is_err(), "{}", endpoint.id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_endpoint_ignores_a_field_of_its_body_and_its_schema_says_so() {
    let edge =
        HttpLayer::start(Options { admin_key: "s".parse().ok(), ..Options::default() }).await;
    let created = edge.send("POST /", &[OWNER, FORM], "id=b&secret_key=s&signing_key=g").await;
    assert_eq!(created.status, 201);
    let document: Value =
        serde_json::from_str(&edge.request("GET /-/openapi.json").await.body).unwrap();
    let (mut checked, mut wrong, mut sparing) = (0, Vec::new(), Vec::new());
    for endpoint in crate::http::endpoints::all() {
        let schemas =
            endpoint.body.iter().map(|media| &document["components"]["schemas"][media.schema.0]);
        for schema in schemas.filter(|schema| schema.get("properties").is_some()) {
            let path = endpoint.path.replace("{bucket}", "b").replace("{host}", "a.example");
            let line = format!("{} {}", endpoint.method, path.replace(['{', '}'], ""));
            let reply =
                edge.send(&line, &[OWNER, JSON_BODY], r#"{"restriction":1,"txn":[]}"#).await;
            let is_rejected = reply.status == 400 && reply.body.contains("`restriction`");
            if !is_rejected || schema["additionalProperties"] != false {
                wrong.push(format!("{line}: {}", reply.brief()));
            }
            // The second field keeps the request from being applied.
            let commented = r#"{"_comment":1,"restriction":1,"txn":[]}"#;
            if !edge.send(&line, &[OWNER, JSON_BODY], commented).await.body.contains("`_comment`") {
                sparing.push(line);
            }
            checked += 1;
        }
    }
    assert!(checked > 20 && wrong.is_empty(), "{checked} bodies: {wrong:#?}");
    sparing.sort_unstable();
    sparing.dedup();
    let documented = [
        "PATCH /b",
        "POST /",
        "POST /-/buckets/b/rotate",
        "POST /-/buckets/b/tokens",
        "POST /-/tokens",
        "POST /b",
        "POST /b/tokens/",
    ];
    assert_eq!(sparing, documented);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_url_that_lacks_its_last_part_deletes_nothing() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.as_owner("PUT /b/k", "1").await;
    edge.push(json!({}), "").await;
    let before = edge.as_owner("GET /b?policy", "").await.body;
    let deletions =
        crate::http::endpoints::all().filter(|endpoint| endpoint.method == http::Method::DELETE);
    let truncated = deletions.map(|endpoint| {
        endpoint.path.replace("{bucket}", "b").split('{').next().unwrap().to_owned()
    });
    let others =
        ["/b", "/b/?confirm=", "/b/?confirm=c", "/-/buckets/b/keys?prefix="].map(str::to_owned);
    for path in truncated.filter(|path| path.ends_with('/')).chain(others) {
        let reply = edge.send(&format!("DELETE {path}"), &[OWNER], "").await;
        assert!(reply.status >= 400, "{path}: {}", reply.brief());
        assert_eq!(edge.as_owner("GET /b?policy", "").await.body, before, "{path}");
    }
    edge.as_owner("DELETE /b/?confirm=b", "").await;
    assert_eq!(edge.request("GET /b/k").await.body, "no such bucket: b\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_from_values_and_scripts_are_sandboxed() {
    let edge = HttpLayer::start(Options::default()).await;
    edge.bucket("id=b").await;
    let source = "kvdb.header['content-type'] = kvdb.var.type kvdb.print('<p>')";
    edge.send("PUT /b/scripts/s", &[], source).await;
    for (kind, policy) in [("text/html", "sandbox allow-scripts allow-forms"), ("image/png", "")] {
        edge.send("PUT /b/k", &[("content-type", kind)], "<p>").await;
        for line in ["GET /b/k".to_owned(), format!("GET /b/scripts/s?type={kind}")] {
            assert_eq!(
                edge.request(&line).await.header("content-security-policy"),
                policy,
                "{line}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_changes_no_expiry_unless_it_says_so() {
    let edge = HttpLayer::private(Environment::default()).await;
    for (number, (default_ttl, ttl, write, state)) in [
        (0, 600, "kvdb.set(key, 2)", "failed"),
        (0, 600, "kvdb.json.set(key, {})", "failed"),
        (60, 0, "kvdb.set(key, 2)", "failed"),
        (0, 0, "kvdb.set(key, 2)", "done"),
        (0, 600, "kvdb.set(key, 2, {keep_ttl = true})", "done"),
        (0, 600, "kvdb.incr(key)", "done"),
        (60, 0, "kvdb.set(key, 2, {ttl = 0}) kvdb.set('new', 1)", "done"),
    ]
    .into_iter()
    .enumerate()
    {
        edge.send("PATCH /b", &[OWNER, FORM], &format!("default_ttl={default_ttl}")).await;
        edge.as_owner(&format!("PUT /b/k{number}?ttl={ttl}"), "1").await;
        let expiry = async || {
            edge.as_owner(&format!("GET /b/k{number}"), "")
                .await
                .header("x-kvdb-expires-at")
                .to_owned()
        };
        let (before, path) = (expiry().await, format!("/-/buckets/b/migrations/m{number}"));
        edge.as_owner(
            &format!("PUT /b/scripts/m{number}"),
            &format!("local key = kvdb.var.key {write}"),
        )
        .await;
        let start = json!({"prefix": format!("k{number}")}).to_string();
        let mut migration =
            edge.send(&format!("PUT {path}"), &[OWNER, JSON_BODY], &start).await.body;
        while migration.contains("running") {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            migration = edge.as_owner(&format!("GET {path}"), "").await.body;
        }
        assert!(migration.contains(&format!(r#""state":"{state}""#)), "{write}: {migration}");
        assert_eq!(expiry().await, before, "{write}");
    }
}
