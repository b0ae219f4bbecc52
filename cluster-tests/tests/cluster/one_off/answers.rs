//! Dry runs, index queries, triggers and the list of scripts tell what an investigation needs.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_has_its_whole_output_and_true_counts() {
    let shop = Shop::start("dry-run-totals", 1).await;
    let report = shop.try_script("for i = 1, 20000 do kvdb.say(i, ',9.99') end");
    assert_eq!(report.stdout, String::from_iter((1..=20_000).map(|n| format!("{n},9.99\n"))));
    assert!(!report.stderr.contains("shown"), "{}", report.stderr);
    for (code, remark, notices) in [
        ("for i = 1, 5000 do kvdb.get('k' .. i) end", "5000 keys read", 0),
        ("for i = 1, 5000 do kvdb.set('k' .. i, 'x') end", "1000 of 5000 writes are shown", 1),
        (
            "kvdb.print(string.rep('\\1', 3000000))",
            "2796202 of 3000000 bytes of output are shown",
            1,
        ),
    ] {
        let remarks = shop.try_script(code).stderr;
        assert!(remarks.contains(remark) && !remarks.contains("incomplete"), "{code}: {remarks}");
        assert_eq!(remarks.matches("are shown").count(), notices, "{code}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_query_of_an_index_rejects_the_wrong_type() {
    let shop = Shop::start("index-types", 1).await;
    shop.execute("kvdb.json.set('o:1', {customer = '7'})").await;
    shop.ok("index create shop by customer --prefix o: --unique");
    for (query, status) in [
        ("keys?match=[7]", 400),
        ("keys?start=1&end=9", 400),
        ("keys?start=9", 400),
        ("count?match=[7]", 400),
        ("count?start=9", 400),
        ("record?match=[7]", 400),
        ("record?match=[7]&consistency=stale", 400),
        ("rank?of=o:1&match=[7]", 400),
        ("rank?of=o:1&start=9", 400),
        ("keys", 200),
        ("keys?match=[%227%22]", 200),
        ("count?start=%229%22", 200),
        ("record?match=[%228%22]", 404),
        ("rank?of=o:2", 404),
    ] {
        let reply =
            shop.send("GET", &format!("/-/buckets/shop/indexes/by/{query}"), "", status).await;
        assert_eq!(reply.text().contains("another type"), status == 400, "{query}");
    }
    for line in ["query shop by", "count shop by", "get shop by", "rank shop by o:1"] {
        shop.fails(&format!("index {line} 7"), "another type");
        assert_eq!(shop.ok(&format!("index {line} \"7\"")).stderr, "");
    }
}

const APP: &str = r#"main = "main"
[callable]
open = { run_as = "owner" }
pay = { tokens = ["till", "web"] }
[triggers.note]
prefix = "p:"
script = "note"
"#;
const NOTE: &str = "for change in kvdb.changes() do
  kvdb.set(`note:{change.key}:{change.event}`, `{change.script} {change.request}`)
end";

impl Shop {
    fn push_app(&self) {
        self.write("app/app.toml", APP);
        for (name, source) in [
            ("note", NOTE),
            ("main", "kvdb.set('p:app', 1)"),
            ("module", "return function() kvdb.set('p:script', 1) kvdb.schedule('job', {}) end"),
            ("open", "require('module')()"),
            ("pay", "kvdb.set('p:brief', 1, {ttl = 1})"),
            ("job", "kvdb.set('p:job', 1)"),
            ("fix", "kvdb.set(kvdb.var.key, 2)"),
        ] {
            self.write(&format!("app/scripts/{name}.luau"), source);
        }
        self.ok("push shop app --yes");
    }

    /// Waits for the trigger's note of a change.
    async fn note(&self, change: &str) -> String {
        let read = async || {
            let output = self.run(&format!("get shop note:p:{change}"));
            output.success.then_some(output.stdout).ok_or(output.stderr)
        };
        cluster_tests::wait::until(change, std::time::Duration::from_secs(30), read).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_sees_who_may_call_each_script() {
    let shop = Shop::start("script-callers", 1).await;
    shop.push_app();
    let over_http = shop.send("GET", "/shop/scripts/?format=text", "", 200).await.text();
    let json = shop.ok("script list shop --json").stdout;
    for (name, end, fields) in [
        ("open", " run_as=owner", r#""callers":"anyone","readonly":false,"run_as":"owner"}"#),
        (
            "pay",
            " callers=tokens:till,web",
            r#""callers":"tokens","tokens":["till","web"],"readonly":false,"run_as":"caller"}"#,
        ),
        ("job", " callers=owner", r#""callers":"owner","readonly":false,"run_as":"caller"}"#),
    ] {
        for list in [&*over_http, &*shop.ok("script list shop").stdout] {
            assert!(
                list.lines().any(|line| line.starts_with(name) && line.ends_with(end)),
                "{list}"
            );
        }
        assert!(json.lines().any(|line| line.contains(name) && line.ends_with(fields)), "{json}");
    }

    shop.write("service/scripts/wipe.luau", "kvdb.delete('k')");
    shop.write("service/app.toml", "[callable]\nwipe = [\"owner\"]");
    for line in ["check service --no-types", "push shop service --yes"] {
        shop.fails(line, "wipe = { tokens = ");
    }
    let push = r#"{"config":{"callable":{"wipe":["owner"]}},"scripts":{"wipe":{"source":""}}}"#;
    assert!(shop.send("PUT", "/-/buckets/shop/app", push, 400).await.text().contains("run_as"));
    shop.write("service/app.toml", "[callable]\nwipe = []");
    let pushed = shop.ok("push shop service --yes");
    assert!(
        pushed.stderr.contains("is a list") && pushed.stdout.ends_with("/shop/scripts/\n"),
        "{pushed:?}"
    );
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_trigger_learns_the_script_and_the_request_of_each_cause() {
        let shop = Shop::start("trigger-causes", 3).await;
        shop.push_app();
        for (method, path, body, changes) in [
            ("PUT", "/shop/p:key", "1", &[("key:set", "nil")][..]),
            ("POST", "/shop", r#"{"txn":[{"set":"p:txn","value":1}]}"#, &[("txn:set", "nil")]),
            ("POST", "/~shop/", "", &[("app:set", "main")]),
            ("POST", "/shop/scripts/open", "", &[("script:set", "open"), ("job:set", "job")]),
            ("POST", "/shop/scripts/pay", "", &[("brief:set", "pay")]),
        ] {
            let call =
                shop.cluster.http.call(method, shop.cluster.at(2, path)).body(body).bearer(KEY);
            let reply = call.follow().must(std::time::Duration::from_secs(30)).await;
            let request = reply.header("x-kvdb-request-id").unwrap();
            for (change, script) in changes {
                assert_eq!(shop.note(change).await, format!("{script} {request}"), "{change}");
            }
        }
        assert_eq!(shop.note("brief:expire").await, "nil nil");
        shop.ok("migrate shop fix --prefix p:key");
        assert_eq!(shop.note("key:set").await, "fix nil");

        assert_eq!(shop.ok("migrate shop fix --prefix p:key").stderr, "");
        shop.write("app/scripts/fix.luau", "kvdb.set(kvdb.var.key, 3)");
        shop.ok("push shop app --yes");
        let again = shop.ok("migrate shop fix --prefix p:key");
        assert!(
            again.stdout.contains("done before") && again.stderr.contains("has changed"),
            "{again:?}"
        );
    }
}
