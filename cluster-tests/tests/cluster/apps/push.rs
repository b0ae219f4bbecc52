//! Pushes over HTTP.

use tokio::task::JoinSet;

use super::*;

/// An app of 100 scripts, each of which knows its release.
fn release(number: u64) -> Value {
    let main = format!(
        "for i = 0, 98, 2 do
          if require(string.format('m%02d', i)) ~= {number} then kvdb.respond(418) end
        end
        if kvdb.req.method == 'POST' then kvdb.incr('calls') end
        kvdb.print({number})"
    );
    let modules =
        (0..99).map(|i| (format!("m{i:02}"), json!({"source": format!("return {number}")})));
    let scripts: Value = modules.chain([("api".to_owned(), json!({"source": main}))]).collect();
    json!({"config": {"main": "api"}, "scripts": scripts, "files": {}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushed_scripts_are_private_unless_listed() {
    let shop = Shop::start("app-private", Launch::of(1)).await;
    let script = json!({"source": "kvdb.print(kvdb.set('k', 1) or 'wrote')"});
    let config = json!({"main": "api", "callable": {"buy": {"run_as": "owner"}, "look": {}}});
    let scripts = json!({"api": script, "buy": script, "look": script});
    shop.push(&json!({"config": config, "scripts": scripts, "files": {}})).expect(200).await;
    assert_eq!(shop.request("POST /shop/scripts/buy").expect(200).await.text(), "wrote");
    assert!(shop.request("POST /shop/scripts/look").expect(200).await.text().contains("missing"));
    assert_eq!(
        shop.request("POST /shop/scripts/api").bearer("s").expect(200).await.text(),
        "wrote"
    );
    for change in ["", "PUT /shop/scripts/api?run_as=owner&readonly", "rollback"] {
        match change {
            "" => {}
            "rollback" => drop(shop.ok("script rollback shop api")),
            upload => drop(shop.request(upload).bearer("s").body("return").expect(200).await),
        }
        shop.request("POST /shop/scripts/api").expect(404).await;
        shop.request("GET /shop/scripts/api").bearer("w").expect(404).await;
        let batch = shop.request("POST /shop/scripts/").body(r#"{"run":"api"}"#).expect(200).await;
        assert_eq!(batch.json()["status"], 404, "{change}");
    }
    shop.request("DELETE /shop/scripts/api").bearer("s").expect(409).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_push_names_its_cause_and_changes_nothing() {
    let shop = Shop::start("app-rejected", Launch::of(3)).await;
    shop.push_main("kvdb.print('old')").await;
    let before = shop.revision().await;
    let (good, large) = (
        json!({"api": {"source": "kvdb.print('new')"}}),
        json!({"base64": "AAAA".repeat(1 << 20)}),
    );
    for (config, scripts, files, status, why) in [
        (
            json!({}),
            json!({"api": good["api"], "lib/x": {"source": "\nif"}}),
            json!({}),
            400,
            "script `lib/x` line 2: Expected",
        ),
        (json!({"mian": "api"}), good.clone(), json!({}), 400, "`mian`"),
        (json!({"main": "api.luau"}), good.clone(), json!({}), 400, "without the extension"),
        (json!({"main": "api", "callable": {"api": {}}}), good.clone(), json!({}), 400, "private"),
        (json!({"origins": ["https://a.test/"]}), good.clone(), json!({}), 400, "origins"),
        (json!({}), good.clone(), json!({"../x": {"base64": ""}}), 400, "`../x`"),
        (json!({}), good.clone(), json!({"x": {"base64": "", "type": "a/b\nc: d"}}), 400, "`x`"),
        (json!({}), good.clone(), json!({"x": {"sha256": "0".repeat(64)}}), 409, "`x`"),
        (json!({}), good.clone(), json!({"x": {"base64": "AAAA".repeat(1_400_000)}}), 413, "`x`"),
        (json!({}), good.clone(), json!({"a": large, "b": large, "c": large}), 413, "`c`"),
    ] {
        let reply = shop
            .push(&json!({"config": config, "scripts": scripts, "files": files}))
            .expect(status)
            .await;
        assert!(
            reply.text().contains(why) && reply.header("x-kvdb-applied") == Some("no"),
            "{why}: {reply}"
        );
    }
    let app = json!({"scripts": good, "files": {}});
    shop.push(&app).header("if-match", "\"1\"").expect(412).await;
    shop.push(&app).header("if-none-match", "*").expect(412).await;
    shop.request("PUT /-/buckets/shop/app").bearer("w").body(app.to_string()).expect(403).await;
    shop.cluster.create_bucket(shop.node, "open", "").await;
    shop.request("PUT /-/buckets/open/app").body(app.to_string()).expect(409).await;
    shop.push_main("kvdb.print('old')").await;
    assert_eq!(shop.revision().await, before, "nor does the same push again");

    shop.ok("bucket change shop --max-bytes 100000");
    let over = json!({"scripts": {}, "files": {"a": {"base64": "AAAA".repeat(50_000)}}});
    assert!(
        shop.push(&over).expect(413).await.text().contains("100000"),
        "files count towards quotas"
    );
    assert_eq!(shop.request("GET /~shop/").expect(200).await.text(), "old");
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn callers_never_see_a_mixture() {
        const RELEASES: u64 = 10;
        let shop = Shop::start("app-mixture", Launch::of(3)).await;
        let before = shop.revision().await;
        assert_eq!(
            shop.push(&release(0)).expect(200).await.json()["version"],
            before + 1,
            "one log entry"
        );
        let mut callers = JoinSet::new();
        for caller in 0..64 {
            let method = if caller % 2 == 0 { "GET" } else { "POST" };
            let call = shop.cluster.http.call(method, shop.cluster.at(caller % 3 + 1, "/~shop/"));
            callers.spawn(async move {
                let (mut last, mut writes) = (0, 0);
                while last < RELEASES {
                    let seen = call.clone().expect(200).await.text().parse().unwrap();
                    assert!(seen >= last, "release {seen} after {last}");
                    (last, writes) = (seen, writes + u64::from(method == "POST"));
                }
                writes
            });
        }
        for number in 1..=RELEASES {
            shop.push(&release(number)).expect(200).await;
            assert_eq!(shop.request("GET /~shop/").expect(200).await.text(), number.to_string());
        }
        let writes: u64 = callers.join_all().await.into_iter().sum();
        assert_eq!(shop.ok("get shop calls").stdout, writes.to_string());
        assert_eq!(
            shop.revision().await,
            before + 1 + RELEASES + writes,
            "one entry for each push and each write"
        );
        shop.cluster.agree().await;
    }
}
