//! A script that lists token names admits the same callers in every way of calling, and in every kind of copy.

use serde_json::json;

use super::*;

async fn push(side: &Side, names: &[&str]) {
    let app = json!({
        "config": {"callable": {"add": {"tokens": names}, "show": {"tokens": names, "readonly": true}, "closed": {"tokens": []}}},
        "scripts": {
            "add": {"source": "kvdb.print(kvdb.incr('n'))"},
            "show": {"source": "kvdb.live() kvdb.print(assert(kvdb.get('n')))"},
            "closed": {"source": "kvdb.print(1)"},
        },
        "files": {},
    });
    side.call("PUT /-/buckets/shop/app").body(app.to_string()).expect(200).await;
}

fn token(side: &Side, arguments: &str) -> String {
    side.ok(&format!("token create {arguments}")).stdout.trim().to_owned()
}

async fn call(way: &str, scripts: &str, key: &str) -> reqwest::Response {
    let http = reqwest::Client::builder()
        .no_proxy()
        .tls_backend_preconfigured(cluster_tests::tls::config(None))
        .timeout(TIMEOUT)
        .build()
        .unwrap();
    let url = |path: &str| {
        format!("{scripts}{path}{}{key}", if key.is_empty() { "" } else { "access_token=" })
    };
    let request = match way {
        "GET" => http.get(url("add?")),
        "POST" => http.post(url("add?")),
        _ if way.starts_with("retry") => {
            http.post(url("add?")).header("idempotency-key", format!("{way}-{key:.12}"))
        }
        "batch" => http.post(url("?")).body(r#"{"run":"add"}"#),
        "stale" => http.get(url("show?consistency=stale&")),
        "live" => http.get(url("show?")).header("accept", "text/event-stream;kvdb=live"),
        script => http.get(url(&format!("{script}?"))),
    };
    request.send().await.unwrap()
}

async fn check(side: &Side, bucket: &str) {
    let own = |arguments: &str| token(side, &format!("{bucket} {arguments}"));
    let (revoked, listed) =
        (own("execute --name checkout"), own("execute --name checkout --prefix elsewhere:"));
    side.ok(&format!("token revoke {bucket} {}", revoked.split('.').next().unwrap()));
    let callers = [
        ("owner", "s".to_owned(), 200),
        ("listed", listed.clone(), 200),
        ("unlisted", own("execute,read,write --name checkout2"), 403),
        ("limited", own("execute:other --name checkout"), 403),
        ("signed", own("execute,read,write"), 403),
        ("write key", "w".to_owned(), 403),
        ("read key", "r".to_owned(), 403),
        ("anonymous", String::new(), 403),
        ("revoked", revoked, 401),
        ("neighbour", token(side, "neighbour execute --name checkout"), 401),
        ("admin key", cluster_tests::launch::ADMIN_KEY.to_owned(), 401),
        ("role", own("logs,jobs --name kim"), 403),
        ("bare name", "checkout".to_owned(), 401),
    ];
    side.call(&format!("PUT /{bucket}/n")).body("0").expect(200).await;
    side.cluster.agree().await;
    for node in side.cluster.ids() {
        let scripts = side.cluster.at(node, &format!("/{bucket}/scripts/"));
        for (who, key, expected) in &callers {
            for way in [
                "GET",
                "POST",
                &format!("retry-{listed:.12}"),
                "batch",
                "show",
                "stale",
                "live",
                "closed",
            ] {
                let response = call(way, &scripts, key).await;
                let mut status = json!(response.status().as_u16());
                if way == "batch" && status == 200 {
                    status = serde_json::from_str::<serde_json::Value>(
                        response.text().await.unwrap().lines().next().unwrap(),
                    )
                    .unwrap()["status"]
                        .take();
                }
                let expected = if (way, *who) == ("closed", "listed") { 403 } else { *expected };
                assert_eq!(status, expected, "{who} by {way} at {scripts}");
            }
        }
    }
    let calls = side.call(&format!("GET /{bucket}/n")).expect(200).await.text();
    let nodes = side.cluster.ids().len();
    assert_eq!(calls, (2 * (3 * nodes + 1)).to_string());
    for method in ["GET", "PUT"] {
        side.anonymous(&format!("{method} /{bucket}/n")).bearer(&listed).expect(403).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_owner_and_the_listed_tokens_call_a_script() {
    let scenario = Scenario::begin("script-tokens");
    let old = Side::start(&scenario, "old", Launch::of(3)).await;
    let new = Side::start(&scenario, "new", Launch::of(2)).await;
    let keys = "--secret-key s --write-key w --read-key r --signing-key g";
    for side in [&old, &new] {
        side.ok(&format!("bucket create --id neighbour {keys}"));
    }
    old.create_shop();
    push(&old, &["checkout"]).await;
    // An upload and a rollback keep the list.
    old.call("PUT /shop/scripts/add").body("kvdb.print(0)").expect(200).await;
    old.ok("script rollback shop add");
    check(&old, "shop").await;

    let file = scenario.dir().join("export").display().to_string();
    std::fs::write(&file, old.ok("bucket export shop").stdout).unwrap();
    new.ok(&format!("bucket import imported {file} {keys}"));
    check(&new, "imported").await;
    let restore = old.back_up(&scenario, "store");
    let key = generated_key(&new.ok(&format!("{restore} --as restored"))).to_owned();
    new.ok(&format!("bucket change restored --enable {keys} --key={key}"));
    check(&new, "restored").await;

    scenario.phase("a withdrawn name loses its live query, but a retry gets its response");
    let (listed, scripts) =
        (token(&old, "shop execute --name checkout"), old.cluster.at(old.node, "/shop/scripts/"));
    let (first, live) =
        (call("retry", &scripts, &listed).await, call("live", &scripts, &listed).await);
    push(&old, &["checkout2"]).await;
    assert!(live.text().await.unwrap().contains("403"));
    assert_eq!(call("POST", &scripts, &listed).await.status(), 403);
    assert_eq!(
        call("retry", &scripts, &listed).await.text().await.unwrap(),
        first.text().await.unwrap()
    );

    old.ok(&format!("{restore} --in-place --yes"));
    check(&old, "shop").await;
    old.ok(&move_to(&new, ""));
    check(&new, "shop").await;
}
