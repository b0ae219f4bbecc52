//! Requests as browsers, frameworks and proxies really send them.

use super::*;

const ORIGIN: &str = "https://front.test";

async fn push(shop: &Shop, mut config: Value, source: &str) {
    config["main"] = json!("api");
    let page = |text: &str| json!({"base64": text});
    let files = json!({"index.html": page("cGFnZQ=="), "docs/index.html": page("ZG9jcw=="), "to/help/index.html": page("eA=="),
        "café/a.cjs": page("eA=="), "a.woff": page("eA=="), ".well-known/apple-app-site-association": page("e30=")});
    let app = json!({"config": config, "scripts": {"api": {"source": source}}, "files": files});
    shop.push(&app).expect(200).await;
    shop.bind().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_files_and_their_spellings() {
    let shop = Shop::start("edges-pages", Launch::of(3)).await;
    let config = json!({"fallback": "index.html", "get_writes": ["/to/", "/cr%C3%A8me/"], "immutable": ["/caf%C3%A9/"]});
    let source = "local function count() return {select(2, kvdb.incr('n'))} end
        kvdb.serve({['POST /login'] = count, ['DELETE /docs'] = count, ['GET /to/x'] = count, ['GET /crème/x'] = count,
            ['GET /none'] = function() kvdb.exit(204) end})";
    push(&shop, config, source).await;
    let browse =
        |path: &str| shop.on_host(&format!("GET {path}")).header("accept", "text/html,*/*;q=0.8");
    for path in ["/login", "/to/nope"] {
        assert_eq!(browse(path).expect(200).await.text(), "page", "{path}");
    }
    for path in ["/docs", "/to/help"] {
        let reply = browse(path).send().await.ok().unwrap();
        assert!(reply.location().ends_with(&format!("{path}/")), "{reply}");
    }
    shop.on_host("GET /login").expect(405).await;
    shop.on_host("GET /nope").header("accept", "application/json, text/html;q=0").expect(404).await;
    for (number, path) in ["/to/x", "/%74o/x", "/cr%c3%a8me/x"].into_iter().enumerate() {
        assert_eq!(browse(path).expect(200).await.json(), json!([number + 1]));
    }

    let script = shop.on_host("GET /caf%c3%a9/a.cjs").expect(200).await;
    assert!(script.header("cache-control").unwrap().contains("immutable"));
    for (path, media) in [
        ("/caf%C3%A9/a.cjs", "text/javascript; charset=utf-8"),
        ("/a.woff", "font/woff"),
        ("/.well-known/apple-app-site-association", "application/json"),
    ] {
        assert_eq!(browse(path).expect(200).await.header("content-type"), Some(media));
    }
    browse("/a.woff").header("if-match", script.header("etag").unwrap()).expect(200).await;
    browse("/").header("if-match", script.header("etag").unwrap()).expect(412).await;
    assert_eq!(shop.on_host("HEAD /none").expect(204).await.header("content-length"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_are_parsed_only_when_read_and_mistakes_are_the_clients() {
    let shop = Shop::start("edges-bodies", Launch::of(3)).await;
    let source = "kvdb.serve({['POST /raw'] = function() return {#kvdb.req.body} end,
        ['POST /form'] = function() kvdb.json.set('doc', {kvdb.var.f}) return {kvdb.var.f, (select(2, kvdb.incr('n')))} end,
        ['GET /n/:name'] = function(p) return p end})";
    push(&shop, json!({}), source).await;
    let form =
        |path| shop.on_host(path).header("content-type", "application/x-www-form-urlencoded");
    let many = "a&".repeat(1500);
    assert_eq!(form("POST /raw").body(many.clone()).expect(200).await.json(), json!([3000]));
    form("POST /form").body(many).expect(400).await;
    form("POST /raw").header("content-encoding", "utf-8").expect(200).await;
    form("POST /form").body("f=caf%E9").expect(400).await;
    shop.on_host("GET /n/%FF").expect(400).await;

    // A browser draws a new boundary for each attempt.
    let upload = |boundary: &str, value: &str| {
        let part = "Content-Disposition: form-data; filename=\"my name; name=y.txt\"; name=\"f\"";
        let call = shop.on_host("POST /form").header("idempotency-key", "upload");
        call.header("content-type", &format!("multipart/form-data; boundary={boundary}"))
            .body(format!("--{boundary}\r\n{part}\r\n\r\n{value}\r\n--{boundary}--\r\n"))
    };
    for boundary in ["first", "another"] {
        assert_eq!(upload(boundary, "v").expect(200).await.json(), json!(["v", 1]));
    }
    upload("first", "w").expect(422).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_of_another_origin_can_read_why_it_was_rejected() {
    let shop =
        Shop::start("edges-cors", Launch::of(1).flag("--client-requests-per-second", 20)).await;
    push(&shop, json!({"origins": [ORIGIN]}), "return").await;
    let get = || shop.on_host("GET /x").header("origin", ORIGIN);
    let large = get().header("cookie", &"c".repeat(13_000)).expect(431).await;
    let limited = until("the rate limit", TIMEOUT, async || {
        for _ in 0..100 {
            let reply = get().send().await.map_err(|failure| failure.reason)?;
            if reply.status == 429 {
                return Ok(reply);
            }
        }
        Err("no 429".to_owned())
    })
    .await;
    for reply in [&large, &limited] {
        assert_eq!(reply.header("access-control-allow-origin"), Some(ORIGIN));
    }
    let exposed = limited.header("access-control-expose-headers").unwrap();
    assert!(exposed.contains("retry-after") && exposed.contains("x-ratelimit-"), "{exposed}");
    for _ in 0..50 {
        let preflight = shop.on_host("OPTIONS /x").header("access-control-request-method", "PUT");
        preflight.header("origin", ORIGIN).expect(204).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forged_form_does_not_carry_a_cached_password() {
    let shop = Shop::start("edges-basic", Launch::of(3)).await;
    push(
        &shop,
        json!({"origins": ["*"]}),
        "kvdb.print(kvdb.req.headers.authorization or 'nobody')",
    )
    .await;
    for (site, media, sent, seen) in [
        ("cross-site", "text/plain", "Basic eDp5", "nobody"),
        ("cross-site", "application/x-www-form-urlencoded", "basic eDp5", "nobody"),
        ("cross-site", "text/plain", "Bearer t", "Bearer t"),
        // It needs a preflight, so the page has set the header itself.
        ("cross-site", "application/json", "Basic eDp5", "Basic eDp5"),
        ("same-origin", "text/plain", "Basic eDp5", "Basic eDp5"),
    ] {
        let call = shop.on_host("POST /x").header("origin", ORIGIN).header("sec-fetch-site", site);
        let reply =
            call.header("content-type", media).header("authorization", sent).expect(200).await;
        assert_eq!(reply.text(), seen, "{site} {media}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_sends_the_cookie_of_its_handler() {
    let shop = Shop::start("edges-stream", Launch::of(1)).await;
    push(&shop, json!({}), "kvdb.cookie('seen', '1') kvdb.watch('k')").await;
    let events = live::Events::open(shop.cluster.at(1, "/live"), &[]).await;
    assert!(events.0.response.headers()["set-cookie"].as_bytes().starts_with(b"__Host-seen=1;"));
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        /// Other processes take most of the processors' time, and scripts that run long have the lowest priority.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_script_is_not_charged_for_the_time_that_it_waits() {
            let mut shop =
                Shop::start("edges-stalled", Launch::of(1).flag("--script-time-ms", 400)).await;
            let mut scripts: Value = (0..50)
                .map(|n| (format!("m{n}"), json!({"source": format!("return {n}")})))
                .collect();
            let main = "local sum = 0 for n = 0, 49 do sum += require(`m{n}`) end for i = 1, 1e6 do end kvdb.print(sum)";
            scripts["api"] = json!({"source": main});
            shop.push(&json!({"config": {"main": "api"}, "scripts": scripts, "files": {}}))
                .expect(200)
                .await;
            let call = shop.request("GET /~shop/");
            let calls = (0..4).map(|_| {
                let call = call.clone();
                tokio::spawn(async move {
                    for _ in 0..40 {
                        assert_eq!(call.clone().expect(200).await.text(), "1225");
                    }
                })
            });
            let calls: Vec<_> = calls.collect();
            // A stopped process is the extreme of a busy machine.
            for _ in 0..4 {
                tokio::time::sleep(Duration::from_millis(30)).await;
                shop.cluster.pause(1);
                tokio::time::sleep(Duration::from_millis(600)).await;
                shop.cluster.resume(1);
            }
            for call in calls {
                call.await.unwrap();
            }
        }
    }
}
