//! Triggers in the tools and on a cluster. `eval::tests::triggers` has their rules.

use cluster_tests::wait::{holds, until};

use super::*;

const CHECK: &str = "for change in kvdb.changes() do
  if change.new == 'bad' then kvdb.abort(422, change.key .. ' is bad') end
  kvdb.incr('seen', 1)
end";

async fn shop(name: &'static str, launch: Launch) -> Shop {
    let shop = Shop::start(name, launch).await;
    shop.write("app/app.toml", "[triggers.users]\nprefix = 'user:'\nscript = 'check'\n");
    shop.write("app/scripts/check.luau", CHECK);
    shop.ok("push shop app");
    shop
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tools_run_triggers_and_copies_carry_them_without_firing() {
    let shop = shop("trigger-tools", Launch::of(1)).await;
    shop.ok("set shop user:1 good");
    shop.write("rows.jsonl", "{\"key\": \"user:2\", \"value\": \"bad\"}\n");
    shop.fails("load shop rows.jsonl", "user:2 is bad");
    shop.write("try.luau", "kvdb.set('user:3', kvdb.var.v)");
    assert!(shop.ok("script try shop try.luau v=good").stderr.contains("it would set seen to 2"));
    shop.fails("script try shop try.luau v=bad", "rejected by trigger `users`");
    shop.ok("backup create backups");
    let export = shop.ok("bucket export shop").stdout;
    assert!(export.starts_with(r#"{"export":7,"#), "{export}");
    shop.write("export", export);
    for line in
        ["bucket import imported export", "restore --from backups --bucket shop --as restored"]
    {
        let output = shop.ok(line).stdout;
        let words: Vec<_> = output.split_whitespace().collect();
        let (bucket, key) = (words[1], words.last().unwrap());
        shop.fails(&format!("set {bucket} user:4 bad --key {key}"), "user:4 is bad");
        assert_eq!(
            shop.ok(&format!("get {bucket} seen --key {key}")).stdout.trim(),
            "1",
            "{bucket}"
        );
    }
    shop.ok("pull shop pulled");
    shop.ok("push shop pulled");
    shop.fails("set shop user:4 bad", "user:4 is bad");
    shop.write("app/app.toml", "[triggers.users]\nprefix = 'user:1'\nscript = 'check'\n");
    assert!(shop.ok("push shop app").stderr.contains("no longer sees all the changes"));
    shop.write("app/app.toml", "");
    shop.fails("push shop app", "trigger `users` is removed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_deletion_takes_smaller_pages_if_its_trigger_writes_too_much() {
    let shop = shop("trigger-pages", Launch::of(1)).await;
    shop.write("rows.csv", format!("a,b\n{}", "1,2\n".repeat(20)));
    shop.ok("load shop rows.csv --key-template user:{#}");
    shop.ok("delete shop seen");
    // A trigger's own error protects the whole page.
    shop.write(
        "app/scripts/check.luau",
        "for c in kvdb.changes() do assert(c.key ~= 'user:9', 'kept') end",
    );
    shop.ok("push shop app");
    shop.fails("delete shop --prefix user: --yes", "kept");
    shop.write(
        "app/scripts/check.luau",
        "for c in kvdb.changes() do kvdb.set('old' .. c.key, ('x'):rep(9e5)) end",
    );
    shop.ok("push shop app");
    shop.ok("delete shop --prefix user: --yes");
    assert_eq!(
        shop.ok("list shop").stdout.lines().map(|key| &key[..3]).collect::<Vec<_>>(),
        ["old"; 20]
    );
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_looping_trigger_is_reported_and_a_push_replaces_it() {
        let mut shop = shop("trigger-loop", Launch::of(3).flag("--script-time-ms", 300)).await;
        let (leader, follower) = (shop.cluster.leader().await, shop.cluster.followers().await[0]);
        shop.cluster.create_bucket(leader, "other", "secret_key=s").await;
        shop.write(
            "app/scripts/check.luau",
            "for change in kvdb.changes() do while change.key ~= 'user:1' or change.old do end end",
        );
        shop.ok("push shop app");
        shop.ok("set shop user:1 kept --ttl 0.2");
        let put =
            |path: &str| shop.cluster.http.put(shop.cluster.at(follower, path), "1").bearer("s");
        let (looping, other) =
            tokio::join!(put("/shop/user:2").expect(500), put("/other/k").expect(200));
        assert!(looping.text().contains("limit"), "{looping} {other}");
        until("the reports", TIMEOUT, async || {
            let postponed = shop.cluster.metric(leader, "kvdb_expiry_postponements_total").await;
            let warning =
                shop.cluster.metric(leader, r#"kvdb_warning{kind="trigger_fails"}"#).await;
            holds(postponed > Some(0) && warning == Some(1), || {
                format!("{postponed:?} {warning:?}")
            })
        })
        .await;
        assert!(shop.ok("logs shop").stdout.contains("is postponed"));
        let usage = shop.request("GET /-/buckets/shop/usage").bearer("s").expect(200).await.text();
        assert!(usage.contains(r#""kind":"script","name":"check""#), "{usage}");
        shop.write(
            "app/scripts/check.luau",
            "for change in kvdb.changes() do kvdb.set('last', change.old) end",
        );
        shop.ok("push shop app");
        until("the postponed expiry", TIMEOUT, async || {
            let reply = shop
                .request("GET /shop/last")
                .bearer("s")
                .send()
                .await
                .map_err(|own| own.reason)?;
            holds(reply.text() == "kept", || reply.to_string())
        })
        .await;
        shop.cluster.agree().await;
    }
}
