//! The same caller's retry gets the recorded response, and another caller never does.

use serde_json::json;

use super::*;
use crate::features::apps::tests;

const KEY: (&str, &str) = ("idempotency-key", "k");

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_may_differ_in_any_header_that_the_call_has_not_read() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.push(
        json!({}),
        "local function user(req) return req.headers['x-' .. 'user'] end
        if kvdb.req.path == '/debug' then kvdb.respond(200, kvdb.req.headers) end
        kvdb.print(user(kvdb.req), select(2, kvdb.incr('orders')))",
    )
    .await;
    let post = async |user, attempt| {
        edge.send(
            "POST /~b/",
            &[KEY, JSON, ("x-user", user), ("x-envoy-attempt-count", attempt)],
            "",
        )
        .await
    };
    assert_eq!([post("kim", "1").await.brief(), post("kim", "2").await.brief()], ["200 kim1"; 2]);
    let other = post("ann", "1").await;
    assert!(
        other.status == 422 && other.body.contains(r#""reason":"headers_differ""#),
        "{}",
        other.body
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fresh_signature_is_checked_by_the_script_and_applies_nothing() {
    let edge = HttpLayer::private(Environment::default()).await;
    let source = "local h, path = kvdb.req.headers, kvdb.req.path
        local user, signature = h['webhook-signature']:match('(%a+),(.*)')
        local is_known = path == '/reads-first' and kvdb.get(path)
        local expected = kvdb.hmac(user, h['webhook-timestamp'] .. kvdb.req.body)
        if signature ~= expected then kvdb.get('failures') kvdb.abort(400, 'no') end
        if is_known then kvdb.abort(409, 'paid') end
        if path == '/skips' and kvdb.get(path) then return kvdb.print('seen') end
        if path == '/rejects' and kvdb.get(path) then kvdb.abort(409, 'paid') end
        if path == '/fails' then kvdb.strict() kvdb.set('once', 1, {if_absent = true}) end
        if path == '/fetches' and kvdb.get(path) then kvdb.fetch('p', {}) kvdb.abort(401, 'sent') end
        local _, count = kvdb.incr(path)
        kvdb.print(if path == '/counts' then count else 'ok')";
    edge.push(json!({"endpoints": {"p": {"url": "http://127.0.0.1:1"}}}), source).await;
    for (path, expected) in [
        ("skips", ["200 ok", "200 seen"]),
        ("same", ["200 ok"; 2]),
        ("counts", ["200 1", "200 "]),
        ("rejects", ["200 ok", "200 "]),
        ("reads-first", ["200 ok", "200 "]),
        ("fails", ["200 ok", "200 "]),
        ("fetches", ["200 ok", "200 "]),
    ] {
        let post = async |user: &str, time: &str, signed: &str| {
            let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, user.as_bytes());
            let mac = hex::encode(ring::hmac::sign(&key, format!("{time}{signed}").as_bytes()));
            let signature = format!("{user},{mac}");
            let headers = [
                ("idempotency-key", path),
                ("webhook-timestamp", time),
                ("webhook-signature", &signature),
            ];
            edge.send(&format!("POST /~b/{path}"), &headers, "event").await
        };
        let (first, retry) = (post("a", "1", "event").await, post("a", "2", "event").await);
        assert_eq!([first.brief(), retry.brief()], expected, "{path}");
        assert_eq!(retry.header("idempotency-replayed"), "true");
        assert_eq!(
            [post("a", "3", "forged").await.status, post("b", "3", "event").await.status],
            [400, 422]
        );
        assert_eq!(post("a", "1", "event").await.brief(), first.brief());
        assert_eq!(edge.as_owner(&format!("GET /b/%2F{path}"), "").await.body, "1");
    }
}

/// An expression, and a request in which `@` stands for what it reads: the path, a header and the body.
pub(crate) const INPUTS: &[(&str, &str, (&str, &str), &str)] = &[
    ("kvdb.req.path", "@", JSON, ""),
    ("kvdb.req.query", "?@", JSON, ""),
    ("kvdb.var.a", "?a=@", JSON, ""),
    ("kvdb.values('a')[1]", "?a=@&a=last", JSON, ""),
    ("kvdb.req.headers['x-user']", "", ("x-user", "@"), ""),
    ("kvdb.req.headers.authorization", "", ("authorization", "@"), ""),
    ("kvdb.req.headers['x-forwarded-for']", "", ("x-forwarded-for", "@"), ""),
    ("kvdb.req.headers['x-signature']", "", ("x-signature", "@"), ""),
    ("table.clone(kvdb.req.headers)['x-real-ip']", "", ("x-real-ip", "@"), ""),
    ("kvdb.json.encode(kvdb.req.headers)", "", ("x-user", "@"), ""),
    ("kvdb.req.cookies.id", "", ("cookie", "__Host-id=@"), ""),
    ("kvdb.req.body", "", JSON, "@"),
    ("kvdb.req.json[1]", "", JSON, r#"["@"]"#),
    ("kvdb.var.a", "", FORM, "a=@"),
    (
        "kvdb.files('f')[1].name",
        "",
        ("content-type", "multipart/form-data; boundary=b"),
        "--b\r\nContent-Disposition: form-data; name=f; filename=@\r\n\r\n1\r\n--b--",
    ),
];

/// Starts a node whose app is bound to `app.test`, because only there does it get cookies.
pub(crate) async fn on_host() -> HttpLayer {
    let options = Options { admin_key: Some("s".parse().unwrap()), ..Options::default() };
    let edge = HttpLayer::start(options).await;
    assert_eq!(edge.send("POST /", &[FORM, tests::OWNER], "id=b&secret_key=s").await.status, 201);
    edge.push(json!({}), "").await;
    edge.as_owner("PUT /-/hosts/app.test", r#"{"bucket":"b"}"#).await;
    edge
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_that_differ_in_one_input_share_no_replay() {
    let edge = on_host().await;
    for (number, (read, path, (name, value), body)) in INPUTS.iter().enumerate() {
        edge.push(json!({}), &format!("kvdb.incr('n') kvdb.print({read})")).await;
        for user in ["kim", "ann", "kim"] {
            let [path, value, body] = [path, value, body].map(|text| text.replace('@', user));
            let headers =
                [("host", "app.test"), ("idempotency-key", &number.to_string()), (name, &value)];
            let reply = edge.send(&format!("POST /{path}"), &headers, &body).await;
            assert_eq!(reply.body.contains("kim"), user == "kim", "{read}: {}", reply.brief());
        }
    }
    assert_eq!(edge.as_owner("GET /b/n", "").await.body, INPUTS.len().to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn viewers_that_differ_in_one_input_share_no_live_run() {
    let edge = on_host().await;
    let others = [
        ("kvdb.req.raw_path", "%7@", JSON, ["e", "E"]),
        ("kvdb.req.base", "", ("host", "app.test:@"), ["81", "82"]),
        ("kvdb.var.remote_addr", "", JSON, ["192.0.2.1", "192.0.2.2"]),
    ];
    let inputs = INPUTS
        .iter()
        .filter(|input| input.3.is_empty())
        .map(|&(read, path, header, _)| (read, path, header, ["kim", "ann"]));
    for (read, path, (name, value), users) in inputs.chain(others) {
        edge.push(json!({}), &format!("kvdb.live() kvdb.print(kvdb.get('k'), {read})")).await;
        edge.as_owner("PUT /b/k", "old").await;
        let mut streams = Vec::new();
        for user in users {
            let request = http::Request::get(format!("/{}", path.replace('@', user)))
                .header("accept", "text/event-stream");
            let request = request
                .header(name, value.replace('@', user))
                .header("host", "app.test")
                .body(Body::empty())
                .unwrap();
            let response = edge
                .service
                .clone()
                .respond(request, Origin { remote_addr: user.into(), hops: 0, connection: None })
                .await;
            streams.push(response.into_body().into_data_stream());
        }
        edge.as_owner("PUT /b/k", "new").await;
        for (user, mut stream) in users.into_iter().zip(streams) {
            let mut text = String::new();
            while !text.contains("new") {
                text = String::from_utf8_lossy(
                    &futures::StreamExt::next(&mut stream).await.expect(read).unwrap(),
                )
                .into_owned();
            }
            assert!(text.split_once("new").unwrap().1.contains(user), "{read}: {text}");
        }
    }
}
