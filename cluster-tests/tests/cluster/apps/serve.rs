//! Requests under `/~` and on hosts.

use super::*;

const ECHO: &str = r#"
    local req = kvdb.req
    if req.path == "/missing" or req.path == "/docs" then kvdb.respond(404) end
    if req.path == "/fail" then error("private detail") end
    if req.path == "/write" or req.path == "/oauth/back" then kvdb.incr("count") end
    if req.path == "/cookies" then kvdb.cookie("a", "1") kvdb.cookie("b", "2") end
    kvdb.header["content-security-policy"] = "default-src *"
    kvdb.respond(200, {method = req.method, path = req.path, query = req.query, base = req.base, body = req.body,
      key = kvdb.var.key, authorization = req.headers.authorization, sid = req.cookies.sid, count = kvdb.json.get("count"),
      site = req.headers["x-kvdb-site"], from = kvdb.var.remote_addr})
"#;

fn echo(origins: &[&str]) -> Value {
    let config = json!({"main": "api", "fallback": "index.html", "immutable": ["/assets/"], "get_writes": ["/oauth/"], "origins": origins});
    let file = json!({"base64": "PHA+"});
    let files =
        json!({"index.html": file, "docs/index.html": file, "assets/a.css": {"base64": "e30="}});
    json!({"config": config, "scripts": {"api": {"source": ECHO}}, "files": files})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_method_reaches_the_app_from_a_follower() {
    let shop = Shop::start("app-methods", Launch::of(3)).await;
    shop.request("GET /~shop/").expect(404).await;
    shop.push(&echo(&[])).expect(200).await;
    shop.bind().await;
    let query = "key=k&format=nonsense&consistency=x&dry_run&source";
    for method in ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "REPORT"] {
        let under = (
            shop.request(&format!("{method} /~shop/a%2Fb/?{query}")),
            shop.cluster.at(shop.node, "/~shop"),
            None,
        );
        let on_host = (
            shop.on_host(&format!("{method} /a%2Fb/?{query}")),
            format!("http://{HOST}"),
            Some("1"),
        );
        for (call, base, sid) in [under, on_host] {
            let call =
                call.header("authorization", "Token t").header("cookie", "__Host-sid=1").body("b");
            let call = call
                .header("x-http-method-override", "PUT")
                .header("x-kvdb-site", "http://forged 1");
            let mut expected = json!({"method": method, "path": "/a%2Fb/", "query": query, "base": base, "body": "b",
                "key": "k", "authorization": "Token t", "from": "127.0.0.1"});
            sid.inspect(|sid| expected["sid"] = json!(sid));
            assert_eq!(call.expect(200).await.json(), expected);
        }
    }
    assert_eq!(headers(&shop.on_host("POST /cookies").expect(200).await, "set-cookie").len(), 2);
    for path in ["/-/cluster", "/readyz", "/shop/k", "/~other/"] {
        assert_eq!(
            shop.on_host(&format!("GET {path}")).expect(200).await.json()["path"],
            path,
            "a host serves no API"
        );
    }
    let poisoned = shop.request("GET /x").header("host", "SHOP.test:1@evil.test").expect(200).await;
    assert_eq!(poisoned.json()["base"], "http://shop.test");

    shop.scenario.phase("only the methods and paths that may write do");
    let before = shop.revision().await;
    shop.request("GET /~shop/write").expect(403).await;
    shop.request("HEAD /~shop/oauth/back").expect(405).await;
    for (count, line) in [(1, "POST /~shop/write"), (2, "GET /~shop/oauth/back")] {
        let reply = shop.request(line).expect(200).await;
        assert_eq!(
            (reply.json()["count"].as_u64(), revision(&reply)),
            (Some(count), before + count)
        );
        assert_eq!(reply.header("x-kvdb-applied"), Some("yes"));
    }
    shop.request("POST /shop/scripts/api").expect(307).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_shows_only_an_id_by_which_the_owner_finds_it() {
    let mut shop = Shop::start("app-errors", Launch::of(3)).await;
    shop.push(&echo(&[])).expect(200).await;
    for method in ["GET", "POST"] {
        let text = shop
            .request(&format!("{method} /~shop/fail?token=private"))
            .bearer("s")
            .expect(500)
            .await
            .text();
        let id = text.trim_end().strip_prefix("the app failed; request id: ").unwrap();
        let failures = shop.ok("script failures shop api").stdout;
        assert!(
            failures.split_once(id).is_some_and(|(_, rest)| rest.contains("private detail")),
            "{failures}"
        );
    }
    for id in shop.cluster.running() {
        assert!(!fs::read_to_string(shop.cluster.log(id)).unwrap().contains("token=private"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_have_tags_caching_and_a_fallback() {
    let shop = Shop::start("app-files", Launch::of(1)).await;
    shop.ok("bucket change shop --default-ttl 1");
    shop.push(&echo(&[])).expect(200).await;
    shop.request("PUT /shop/index.html").bearer("w").body("defaced").expect(200).await;
    let page = shop.request("GET /%7Eshop/").expect(200).await;
    assert_eq!((page.text().as_str(), page.header("cache-control")), ("<p>", Some("no-cache")));
    // The default TTL expires the key. The files below must outlive it.
    tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
    shop.request("GET /shop/index.html").bearer("s").expect(404).await;
    let known = shop
        .request("GET /~shop/")
        .header("if-none-match", &format!("W/{}", page.header("etag").unwrap()));
    assert!(known.expect(304).await.body.is_empty());
    let asset = shop.request("HEAD /~shop/assets/a.css").expect(200).await;
    assert_eq!(asset.header("content-type"), Some("text/css; charset=utf-8"));
    assert_eq!((asset.header("content-length"), asset.body.len()), (Some("2"), 0));
    assert!(
        asset.header("cache-control").unwrap().contains("immutable")
            && asset.header("etag") != page.header("etag")
    );
    assert_eq!(shop.request("POST /~shop/index.html").expect(200).await.json()["method"], "POST");

    let browse =
        |path: &str| shop.request(&format!("GET {path}")).header("accept", "text/html,*/*");
    assert_eq!(browse("/~shop/missing").expect(200).await.text(), "<p>");
    shop.request("GET /~shop/missing").expect(404).await;
    assert_eq!(browse("/~shop?a=1").expect(308).await.location(), "/~shop/?a=1");
    assert_eq!(browse("/~shop/docs").expect(308).await.location(), "/~shop/docs/");

    let sandbox = "sandbox allow-scripts allow-forms";
    assert_eq!(headers(&page, "content-security-policy"), [sandbox]);
    let scripted = shop.request("GET /~shop/x").expect(200).await;
    assert_eq!(headers(&scripted, "content-security-policy"), ["default-src *", sandbox]);
    assert_eq!(scripted.header("x-content-type-options"), Some("nosniff"));
    assert_eq!(scripted.header("access-control-allow-origin"), Some("*"));
    shop.request("POST /~shop/cookies").expect(500).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_sites_cannot_write_or_read() {
    let shop = Shop::start("app-origins", Launch::of(1)).await;
    shop.push(&echo(&["https://friend.test"])).expect(200).await;
    shop.bind().await;
    let from =
        |line, origin| shop.on_host(line).header("origin", origin).header("cookie", "__Host-sid=1");
    let preflight =
        |origin| from("OPTIONS /write", origin).header("access-control-request-method", "PUT");
    let before = shop.revision().await;
    for origin in ["https://evil.test", "https://sub.shop.test", "http://shop.test:81", "null"] {
        assert_eq!(
            from("POST /write", origin).expect(403).await.header("x-kvdb-applied"),
            Some("no")
        );
        preflight(origin).expect(403).await;
        assert_eq!(
            from("GET /x", origin).expect(200).await.header("access-control-allow-origin"),
            None
        );
    }
    shop.on_host("POST /write").header("sec-fetch-site", "same-site").expect(403).await;
    from("POST /write", "http://shop.test")
        .header("sec-fetch-site", "cross-site")
        .expect(403)
        .await;
    assert_eq!(shop.revision().await, before);
    from("POST /write", "https://shop.test").expect(200).await;

    let friend = from("POST /write", "https://friend.test").expect(200).await;
    assert_eq!(friend.json()["sid"], "1");
    for reply in [friend, preflight("https://friend.test").expect(204).await] {
        assert_eq!(reply.header("access-control-allow-origin"), Some("https://friend.test"));
        assert_eq!(
            (reply.header("access-control-allow-credentials"), reply.header("vary")),
            (Some("true"), Some("Origin"))
        );
    }

    shop.push(&echo(&["*"])).expect(200).await;
    let anyone = from("POST /cookies", "https://evil.test").expect(200).await;
    assert_eq!((anyone.json().get("sid"), anyone.header("set-cookie")), (None, None));
    assert_eq!(anyone.header("access-control-allow-origin"), Some("*"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_belongs_to_one_bucket() {
    let shop =
        Shop::start("app-hosts", Launch::of(1).flag("--advertise", "http://db.test:7400")).await;
    shop.push_main("kvdb.print('first')").await;
    for (host, why) in [
        ("localhost", "cannot be bound"),
        ("10.0.0.1", "cannot be bound"),
        ("a.test:80", "port"),
        ("DB.test", "API"),
    ] {
        shop.fails(&format!("host add {host} shop"), why);
    }
    shop.fails("host add a.test none", "no such bucket");
    shop.request("PUT /-/hosts/a.test").bearer("s").body(r#"{"bucket":"shop"}"#).expect(401).await;
    shop.bind().await;
    assert_eq!(shop.on_host("GET /").expect(200).await.text(), "first");
    assert_eq!(shop.ok("host list").stdout, "shop.test bucket=shop\n");

    shop.ok("bucket delete shop --yes");
    shop.cluster.create_bucket(1, "shop", "secret_key=s").await;
    shop.push_main("kvdb.print('second')").await;
    for line in ["GET /", "POST /"] {
        assert_eq!(shop.on_host(line).expect(404).await.text(), "no such app: http://shop.test\n");
    }
    // The host of a deleted bucket is free, so it never serves the data API in between.
    shop.bind().await;
    assert_eq!(shop.on_host("GET /").expect(200).await.text(), "second");
    shop.cluster.create_bucket(1, "other", "secret_key=s").await;
    shop.fails("host add shop.test other", "host remove");
    assert!(shop.ok("host remove shop.test").stderr.contains("DNS"));
    shop.on_host("GET /readyz").expect(200).await;
    shop.bind().await;
    assert_eq!(shop.on_host("GET /").expect(200).await.text(), "second");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_is_replayed_on_every_node_but_not_for_another_host() {
    let shop = Shop::start("app-retries", Launch::of(3)).await;
    shop.push(&echo(&[])).expect(200).await;
    shop.bind().await;
    let send = |node, host| {
        let call = shop.cluster.http.post(shop.cluster.at(node, "/write"), "");
        call.header("host", host).header("idempotency-key", "k")
    };
    for node in shop.cluster.ids() {
        assert_eq!(send(node, HOST).expect(200).await.json()["count"], 1);
    }
    shop.ok("host add other.test shop");
    shop.cluster.agree().await;
    send(shop.node, "other.test").expect(422).await;
}
