//! Apps, on a node in this process.

mod cache;

use kvdb_node::config::Options;
use kvdb_node::member::Environment;
use serde_json::{Value, json};

use crate::http::tests::{FORM, HttpLayer, Reply};

pub(crate) const OWNER: (&str, &str) = ("authorization", "Bearer s");

impl HttpLayer {
    /// Starts a node with the private bucket `b`.
    pub(crate) async fn private(environment: Environment) -> Self {
        let edge =
            HttpLayer::start_with(tempfile::tempdir().unwrap(), Options::default(), environment)
                .await;
        edge.bucket("id=b&secret_key=s&write_key=s&read_key=r").await;
        edge
    }

    /// Pushes an app whose `main` is this source, and which has the file `a.txt`.
    pub(crate) async fn push(&self, mut config: Value, source: &str) {
        config["main"] = "api".into();
        let files = json!({"a.txt": {"base64": "YWJj".repeat(500)}});
        let app = json!({"config": config, "scripts": {"api": {"source": source}}, "files": files});
        self.as_owner("PUT /-/buckets/b/app", &app.to_string()).await;
    }

    pub(crate) async fn as_owner(&self, line: &str, body: &str) -> Reply {
        let reply = self.send(line, &[OWNER], body).await;
        assert!(reply.status < 300, "{line}: {}", reply.brief());
        reply
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_browser_never_combines_two_versions_of_a_file() {
    let edge = HttpLayer::private(Environment::default()).await;
    let get = async |headers: &[_]| edge.send("GET /~b/a.txt", headers, "").await;
    edge.push(json!({"headers": {"/a.txt": {"x-note": "1"}}}), "").await;
    let before = get(&[]).await;
    assert_eq!(get(&[("if-none-match", before.header("etag"))]).await.status, 304);
    edge.push(json!({}), "").await;
    assert_eq!(get(&[("if-none-match", before.header("etag"))]).await.status, 200);

    let (plain, gzip) = (get(&[]).await, get(&[("accept-encoding", "gzip")]).await);
    for (tag, range, status) in [
        (&plain, "bytes=9-", 206),
        (&gzip, "bytes=9-", 200),
        (&plain, "bytes=0-9,1-9,2-9", 200),
        (&plain, "bytes=5000-,6000-", 416),
    ] {
        assert_eq!(
            get(&[("if-match", tag.header("etag")), ("range", range)]).await.status,
            status,
            "{range}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_has_the_headers_of_its_script_but_its_own_type() {
    let edge = HttpLayer::private(Environment::default()).await;
    for stream in ["kvdb.watch('a')", "kvdb.live()"] {
        edge.push(
            json!({}),
            &format!("kvdb.header.link = '</help>' kvdb.header.etag = 'x' {stream}"),
        )
        .await;
        let response = edge.respond("GET /~b/", &[("accept", "text/event-stream")], "").await;
        let headers = ["link", "etag", "content-type"]
            .map(|name| response.headers().get(name).map(|value| value.to_str().unwrap()));
        assert_eq!(headers, [Some("</help>"), None, Some("text/event-stream; charset=utf-8")]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_gets_the_raw_path() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.push(json!({}), "kvdb.print(kvdb.req.path, ' ', kvdb.req.raw_path)").await;
    assert_eq!(
        edge.request("POST /~b/%7Ekim/%c3%a9").await.brief(),
        "200 /~kim/%C3%A9 /%7Ekim/%c3%a9"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cron_step_beyond_its_field_is_rejected() {
    let edge = HttpLayer::private(Environment::default()).await;
    let config = json!({"jobs": {"j": {"script": "tick", "cron": "*/90 * * * *"}}});
    let push = json!({"config": config, "scripts": {"tick": {"source": ""}}, "files": {}});
    let pushed = edge.send("PUT /-/buckets/b/app", &[OWNER], &push.to_string()).await;
    assert!(pushed.status == 400 && pushed.body.contains("the step 90"), "{}", pushed.brief());
    edge.push(json!({}), "kvdb.schedule('api', nil, {id = 't', cron = '0 */48 * * *'})").await;
    assert_eq!(edge.request("POST /~b/").await.status, 500);
    assert!(edge.as_owner("GET /-/buckets/b/logs", "").await.body.contains("the step 48"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_presigned_url_has_the_token_of_temporary_credentials() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.as_owner("PUT /-/buckets/b/secrets/S", "made-up").await;
    let store = json!({"url": "http://127.0.0.1:1/b", "headers": {"X-Amz-Security-Token": "a+b"}, "s3": {"region": "r", "access_key": "a", "secret_key": "${S}"}});
    edge.push(
        json!({"endpoints": {"store": store}}),
        "kvdb.print(kvdb.presign('store', {key = 'k'}))",
    )
    .await;
    let url = edge.request("GET /~b/").await.body;
    assert!(url.contains("&X-Amz-Security-Token=a%2Bb&X-Amz-SignedHeaders"), "{url}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_keys_warns_of_old_values_that_still_work() {
    let edge = HttpLayer::private(Environment::default()).await;
    assert_eq!(
        edge.send("POST /-/buckets/b/rotate", &[OWNER, FORM], "replace=read&with=n&overlap=600")
            .await
            .status,
        200
    );
    for (form, warning) in [
        ("default_ttl=9", ""),
        ("read_key=n", "the read key is unchanged, so its previous values still work"),
        ("read_key=m", ""),
        ("secret_key=t", "the old secret key still works as the write key"),
    ] {
        let reply = edge.send("PATCH /b", &[OWNER, FORM], form).await;
        assert_eq!(
            (reply.status, reply.header("x-kvdb-warning").split(':').next()),
            (200, Some(warning))
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_with_a_role_can_keep_its_scope() {
    let edge = HttpLayer::private(Environment::default()).await;
    let created = edge
        .send(
            "POST /-/buckets/b/tokens",
            &[OWNER, FORM, ("accept", "application/json")],
            "name=ci&permissions=read,execute,logs",
        )
        .await;
    let created: Value = serde_json::from_str(&created.body).unwrap();
    edge.as_owner("PUT /b/scripts/s", "kvdb.scope.permissions = kvdb.scope.permissions").await;
    assert_eq!(
        edge.request(&format!(
            "POST /b/scripts/s?key={}",
            created["access_token"].as_str().unwrap()
        ))
        .await
        .brief(),
        "200 "
    );
}
