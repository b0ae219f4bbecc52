//! Static files as browsers request them, response headers, cross-site posts and forms.

use std::io::Read;

use super::*;
use crate::project::Project;

const MAIN: &str = r#"kvdb.serve({
  ["GET /own"] = function() kvdb.status = 404 kvdb.header["content-type"] = "text/html" kvdb.print("own") end,
  ["POST /header"] = function() kvdb.header[kvdb.var.name] = "gzip" kvdb.print("x") end,
  ["POST /callback"] = function() kvdb.cookie("sid", kvdb.req.cookies.state or "none") end,
  ["POST /form"] = function() return {tag = kvdb.values("tag"), one = kvdb.values("one"), doc = kvdb.files("doc")} end,
})"#;

const CONFIG: &str = r#"main = "api"
immutable = ["/assets/"]
cross_site_posts = ["/callback"]
[headers."/"]
Referrer-Policy = "same-origin"
x-rule = "root"
[headers."/assets/"]
x-rule = "assets"
[headers."*.glb"]
content-type = "model/gltf-binary"
"#;

async fn start(name: &'static str) -> Shop {
    let shop = Shop::start(name, Launch::of(3)).await;
    for (path, content) in [
        ("app.toml", CONFIG),
        ("scripts/api.luau", MAIN),
        ("scripts/empty.luau", ""),
        ("public/about.html", "about"),
        ("public/404.html", "nothing here"),
        ("public/assets/a b.glb", "0123456789"),
        ("public/assets/app-1.js", &"let x = 1;\n".repeat(500)),
    ] {
        shop.write(&format!("app/{path}"), content);
    }
    shop.ok("push shop app");
    shop.bind().await;
    shop
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_have_ranges_compression_headers_and_substitutes() {
    let shop = start("web-files").await;
    let model = || shop.on_host("GET /assets/a%20b.glb");
    let whole = model().expect(200).await;
    let names = ["content-type", "x-rule", "referrer-policy", "accept-ranges"];
    assert_eq!(
        names.map(|name| headers(&whole, name).concat()),
        ["model/gltf-binary", "assets", "same-origin", "bytes"]
    );
    let shared = shop.request("GET /~shop/assets/a%20b.glb").expect(200).await;
    assert_eq!(
        names.map(|name| headers(&shared, name).concat()),
        ["model/gltf-binary", "assets", "", "bytes"]
    );
    let tag = whole.header("etag").unwrap();
    for (range, condition, expected) in [
        ("bytes=2-4", ("x-none", ""), (206, "bytes 2-4/10", "234")),
        ("bytes=8-99", ("if-range", tag), (206, "bytes 8-9/10", "89")),
        ("bytes=-99", ("x-none", ""), (206, "bytes 0-9/10", "0123456789")),
        ("bytes=10-", ("x-none", ""), (416, "bytes */10", "")),
        ("bytes=0-1,4-5", ("x-none", ""), (200, "", "0123456789")),
        ("lines=1", ("x-none", ""), (200, "", "0123456789")),
        ("bytes=2-4", ("if-range", &format!("W/{tag}")), (200, "", "0123456789")),
        ("bytes=2-4", ("if-none-match", tag), (304, "", "")),
    ] {
        let reply =
            model().header("range", range).header(condition.0, condition.1).send().await.unwrap();
        let got = (reply.status, reply.header("content-range").unwrap_or_default(), &*reply.text());
        assert_eq!(got, expected, "{range} {condition:?}");
    }

    let script =
        |encodings| shop.on_host("GET /assets/app-1.js").header("accept-encoding", encodings);
    let (plain, packed) =
        (script("br, gzip;q=0").expect(200).await, script("br, gzip").expect(200).await);
    let mut unpacked = String::new();
    flate2::read::GzDecoder::new(&packed.body[..]).read_to_string(&mut unpacked).unwrap();
    assert_eq!((unpacked, packed.header("content-encoding")), (plain.text(), Some("gzip")));
    assert!(
        plain.header("etag") != packed.header("etag")
            && headers(&plain, "vary").contains(&"Accept-Encoding")
    );
    script("gzip").header("if-none-match", packed.header("etag").unwrap()).expect(304).await;
    assert_eq!(script("gzip").header("range", "bytes=0-2").expect(206).await.text(), "let");

    let page = |path: &str| shop.on_host(&format!("GET {path}")).header("accept", "text/html");
    assert_eq!(page("/about").expect(200).await.text(), "about");
    assert_eq!(page("/own").expect(404).await.text(), "own");
    let missing = page("/assets/none.js").header("range", "bytes=0-1").expect(404).await;
    assert_eq!(
        (&*missing.text(), missing.header("cache-control")),
        ("nothing here", Some("no-cache"))
    );
    assert_eq!(shop.on_host("GET /about").expect(404).await.json(), json!({"error": "not found"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_survive_copies_and_replaced_files_stay_for_a_time() {
    let shop = start("web-replaced").await;
    let script = || shop.on_host("GET /assets/app-1.js");
    let plain = script().expect(200).await;
    shop.write("shop.jsonl", shop.ok("bucket export shop").stdout);
    shop.ok("bucket import other shop.jsonl --secret-key s");
    assert!(shop.ok("push other app --diff").stdout.is_empty(), "all survives an export");
    shop.ok("pull shop copy");
    assert!(shop.ok("push shop copy --diff").stdout.is_empty(), "the settings survive a pull");
    fs::rename(shop.path("app/public/assets/app-1.js"), shop.path("app/public/assets/app-2.js"))
        .unwrap();
    fs::remove_file(shop.path("app/public/about.html")).unwrap();
    shop.ok("push shop app");
    assert_eq!(script().expect(200).await.text(), plain.text());
    shop.on_host("GET /about.html").expect(404).await;
    shop.write("app/app.toml", format!("keep_immutable = 1\n{CONFIG}"));
    shop.ok("push shop app");
    until("the old file to expire", TIMEOUT, async || {
        let status = script().send().await.unwrap().status;
        holds(status == 404, || status.to_string())
    })
    .await;
    shop.write("app/public/assets/app-1.js", "back");
    shop.ok("push shop app");
    assert_eq!(script().expect(200).await.text(), "back");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_set_headers_take_cross_site_posts_and_see_whole_forms() {
    let shop = start("web-scripts").await;
    for name in ["hx-redirect", "upload-offset", "content-range", "content-encoding"] {
        let reply = shop.on_host(&format!("POST /header?name={name}")).expect(200).await;
        assert_eq!(reply.header(name), Some("gzip"), "{name}");
        shop.request(&format!("POST /~shop/header?name={name}")).expect(500).await;
    }
    for name in [
        "set-cookie",
        "content-length",
        "proxy-connection",
        "access-control-allow-origin",
        "x-kvdb-applied",
        "a:b",
    ] {
        shop.on_host(&format!("POST /header?name={name}")).expect(500).await;
    }

    let foreign = |line: &str| {
        let call =
            shop.on_host(line).header("sec-fetch-site", "cross-site").header("origin", "null");
        call.header("cookie", "__Host-state=s1")
    };
    let reply = foreign("POST /%63allback").expect(200).await;
    assert_eq!(
        (cookie(&reply), reply.header("access-control-allow-origin")),
        ("__Host-sid=s1", None)
    );
    foreign("POST /callbacks").expect(403).await;
    foreign("POST /form").expect(403).await;
    foreign("DELETE /callback").expect(403).await;

    let form = |parts: &[(&str, &[u8])]| {
        let part = |(head, body): &(&str, &[u8])| {
            [
                format!("--b\r\ncontent-disposition: form-data; {head}\r\n\r\n").as_bytes(),
                body,
                b"\r\n",
            ]
            .concat()
        };
        let call = shop
            .on_host("POST /form?tag=q&one=1")
            .header("content-type", "multipart/form-data; boundary=b");
        call.body(parts.iter().flat_map(part).chain(*b"--b--").collect::<Vec<_>>())
    };
    let reply = form(&[
        ("name=\"tag\"", b"a"),
        (
            "name=\"doc\"; filename=\"C:\\x\\R%22é; name=y.txt\"\r\ncontent-type: text/plain",
            b"text",
        ),
        ("name=\"doc\"; filename=\"\"\r\ncontent-type: application/octet-stream", b""),
        ("name=\"doc\"; filename=\"empty\"", b""),
        ("name=\"tag\"", b"a"),
    ]);
    let files = json!([
        {"name": "R\"é; name=y.txt", "type": "text/plain", "body": "text"},
        {"name": "empty", "type": "application/octet-stream", "body": ""},
    ]);
    assert_eq!(
        reply.expect(200).await.json(),
        json!({"tag": ["q", "a", "a"], "one": ["1"], "doc": files})
    );
    form(&[("name=\"tag\"", b"caf\xe9"), ("name=\"tag\"", b"a")]).expect(400).await;
    shop.on_host("POST /form?tag=%E9&tag=a").expect(400).await;
    let large = shop.on_host("POST /form").body(vec![0; 1 << 20 | 1]).expect(413).await;
    assert!(large.text().contains("kvdb.presign"), "{large}");
}

#[test]
fn tests_can_mock_fetches_and_post_files() {
    let project = Project::new("web-runner");
    project.write(
        "app.toml",
        "main = 'api'\n[endpoints.idp]\nurl = 'https://idp.test'\n[endpoints.any]\nurl = '*'",
    );
    let main = "local r = kvdb.fetch('idp', {form = {scope = kvdb.values('scope')}})
        kvdb.respond(200, {r.status, r.json, kvdb.files('doc')[1]})";
    project.write("scripts/api.luau", main);
    let tests = r#"test("mocked", function(t)
          t:set("user", "kim")
          local requests = t:mock("idp", function() return {status = 201, json = {t:get("user")}} end)
          local doc = {name = 'a "b".txt', type = "text/plain", body = "x"}
          t:eq(t:request("POST", "/", {form = {scope = {"a", "b"}}, files = {doc = doc}}).json, {201, {"kim"}, doc})
          t:eq({#requests, requests[1].form}, {1, {scope = {"a", "b"}}})
        end)
        test("large", function(t)
          t:mock("idp", {json = {string.rep("x", 70000)}})
          t:eq(t:request("POST", "/").json, {200})
        end)
        test("unmocked", function(t) t:request("POST", "/") end)"#;
    project.write("tests/a_test.luau", tests);
    project.expect("test", false, &["2 passed, 1 failed", "call t:mock(\"idp\") first"]);
}

#[test]
fn check_finds_settings_that_cannot_work() {
    let project = Project::new("web-check");
    project.write("public/a.js", "");
    let s3 = "[endpoints.e]\nurl = 'https://s3.test/b'\ns3 = {access_key = 'a', secret_key = '${S}', region";
    for (config, why) in [
        ("[headers.'*.{js,css}']\na = '1'", "match no file"),
        ("[headers.'/']\nfallback = 'a.js'", "above the first table"),
        ("[headers.'/']\ncontent-type = 'html'", "a media type"),
        ("[headers.'/']\ncontent_type = 'a/b'", "underscore"),
        ("[headers.'/']\nx-a = '1'\nX-A = '2'", "twice"),
        ("[endpoints.e]\nurl = 'https://*.example.test'", "no wildcard"),
        (&format!("{s3} = ''}}"), "`s3.region`"),
    ] {
        project.write("app.toml", config);
        project.expect("check", false, &[why]);
    }
    project.write("app.toml", format!("[headers.'*.js']\na = '1'\n{s3} = '${{REGION}}'}}"));
    project.expect("check", true, &[]);
}
