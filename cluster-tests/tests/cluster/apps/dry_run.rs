//! `kvdb script try` with a request.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_sees_the_request_as_the_app_would_and_keeps_nothing() {
    let shop = Shop::start("try-request", Launch::of(1)).await;
    let source = r#"kvdb.serve({["PUT /items/:id"] = function(p)
        kvdb.set("item", p.id)
        kvdb.print(p.id, " ", kvdb.var.key, " ", kvdb.req.json.n, " ", kvdb.req.cookies.sid, " ", kvdb.req.headers.authorization, " ", require("./name"))
      end, ["GET /*rest"] = function() kvdb.set("item", 1) end})"#;
    shop.write("app/app.toml", "main = 'web/api'\nget_writes = ['/open/']");
    shop.write("app/scripts/web/api.luau", source);
    shop.write("app/scripts/web/name.luau", "return 'module'");
    shop.write("body.json", r#"{"n": 5}"#);
    shop.ok("push shop app");
    shop.bind().await;
    let (revision, tried) = (shop.revision().await, "script try shop app/scripts/web/api.luau");
    let output = shop.ok(&format!("{tried} -X put --path /items/a%20b?key=k --body body.json -H Cookie:__Host-sid=7 -H Authorization:mine"));
    assert_eq!(output.stdout, "a b k 5 7 mine module");
    assert!(output.stderr.contains("it would set item to a b"), "{output:?}");
    shop.fails(&format!("{tried} --path /page"), "GET is read-only");
    shop.ok(&format!("{tried} --path /open/page"));
    shop.fails(&format!("{tried} --path items"), "must begin with a slash");
    shop.write("plain.luau", "kvdb.print(kvdb.req.method, ' ', kvdb.req.json.n, ' ', kvdb.var.a, ' ', kvdb.set('k', '\\27'))");
    assert_eq!(
        shop.ok("script try shop plain.luau a=1 --body body.json --as r").stdout,
        "POST 5 1 the permission `write` is missing"
    );
    assert!(
        shop.ok("script try shop plain.luau --body body.json")
            .stderr
            .contains(r"it would set k to \u{1b}")
    );
    shop.request("POST /-/buckets/shop/dry-run")
        .bearer("w")
        .body(r#"{"source":"return"}"#)
        .expect(403)
        .await;
    assert_eq!(shop.revision().await, revision);

    let real = shop
        .on_host("PUT /items/a%20b?key=k")
        .header("cookie", "__Host-sid=7")
        .header("authorization", "mine");
    assert_eq!(real.body(r#"{"n": 5}"#).expect(200).await.text(), output.stdout);
}
