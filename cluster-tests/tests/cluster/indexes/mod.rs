//! Indexes through every interface, at a follower: builds, queries, pushes and copies.

mod migrations;

use cluster_tests::cli::Cli;
use cluster_tests::launch::{CLUSTER_SECRET, Launch};
use cluster_tests::tools::sized;
use serde_json::{Value, json};

use crate::shop::{Shop, TIMEOUT};

const INDEXES: &str = "/-/buckets/shop/indexes/";

impl Shop {
    /// Writes `order:N`, where `n` is N, `total` is N × 7919 mod 1000, and `state` is N mod 3.
    async fn write_orders(&self, count: u64) {
        let set = |n: u64| {
            let order = json!({"n": n, "total": n * 7919 % 1000, "state": n % 3});
            json!({"set": format!("order:{n:05}"), "value": order.to_string()})
        };
        for first in (0..count).step_by(1000) {
            let sets: Vec<_> = (first..count.min(first + 1000)).map(set).collect();
            let call =
                self.request("POST /shop").bearer("s").header("content-type", "application/json");
            call.body(json!({"txn": sets}).to_string()).must(TIMEOUT).await;
        }
    }
}

/// The keys of the orders with state 1, by total.
fn sorted_orders(count: u64) -> Vec<String> {
    let mut orders: Vec<_> =
        (0..count).filter(|n| n % 3 == 1).map(|n| (n * 7919 % 1000, n)).collect();
    orders.sort_unstable();
    orders.into_iter().map(|(_, n)| format!("order:{n:05}")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_many_writers_one_gets_a_unique_value_and_only_the_right_callers_learn_which() {
    let shop = Shop::start("index-unique", Launch::of(3)).await;
    shop.ok("index create shop emails fold(email) --prefix user: --unique");
    let put = |name: &str, key: &str, email: &str| {
        let call = shop
            .request(&format!("PUT /shop/user:{name}"))
            .bearer(key)
            .header("accept", "application/json");
        call.body(json!({"email": email}).to_string())
    };
    let mut race = tokio::task::JoinSet::new();
    (0..16).for_each(|number| {
        drop(race.spawn(put(&number.to_string(), "s", ["Émile@x", "émile@X"][number % 2]).send()))
    });
    let mut statuses: Vec<_> =
        race.join_all().await.into_iter().map(|reply| reply.unwrap().status).collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [[200].as_slice(), &[409; 15]].concat());

    shop.ok("bucket change shop --signing-key g");
    let winner = shop.ok("list shop user:").stdout.trim().to_owned();
    let token = shop.ok("token create shop read,write,enumerate --prefix user:x").stdout;
    let error =
        async |key: &str| put("x", key, "ÉMILE@x").expect(409).await.json()["error"].clone();
    let (for_owner, for_tenant) = (error("s").await, error(token.trim()).await);
    assert_eq!(
        (&for_owner["code"], &for_tenant["code"]),
        (&json!("duplicate"), &json!("duplicate"))
    );
    assert!(
        for_owner["message"].as_str().unwrap().contains(&winner)
            && !for_tenant.to_string().contains("user:"),
        "{for_tenant}"
    );

    let record = format!("GET {INDEXES}emails/record?match=%5B%22%C3%89MILE@X%22%5D");
    assert_eq!(
        shop.request(&record).bearer("s").expect(200).await.header("x-kvdb-key"),
        Some(&*winner)
    );
    shop.request(&record).bearer(token.trim()).expect(403).await;
    for query in [
        "keys?match=x",
        "keys?match=[[1]]",
        "keys?match=[1,2]",
        "keys?start=x",
        "count?stop=1",
        "keys?cursor=AAAA",
        "record",
        "rank",
    ] {
        shop.request(&format!("GET {INDEXES}emails/{query}")).bearer("s").expect(400).await;
    }
}

const API: &str = r#"
local users = kvdb.index("emails")
kvdb.serve({
  ["POST /raise/:id"] = function(p) kvdb.json.set(`user:{p.id}`, {email = kvdb.var.email}) end,
  ["POST /handle/:id"] = function(p)
    local err = kvdb.set(`user:{p.id}`, kvdb.json.encode({email = kvdb.var.email}))
    return {taken = kvdb.duplicate(err), other = kvdb.duplicate("some error"), count = users:count()}
  end,
  ["POST /ignore/:id"] = function(p) kvdb.set(`user:{p.id}`, kvdb.json.encode({email = kvdb.var.email})) end,
  ["GET /find"] = function() local user, key = users:get(kvdb.var.email) return {user = user, key = key} end,
  ["GET /page"] = function()
    local page = users:list({}, {limit = 1, cursor = kvdb.var.cursor, start = kvdb.var.start})
    return {users = page, keys = page.keys, next = page.cursor}
  end,
  ["GET /fold"] = function() return {kvdb.fold("STRAßE"), kvdb.fold("\xff") == "\xff"} end,
  ["GET /hole"] = function() return users:list({nil, "x"}) end,
  ["GET /nil"] = function() return users:list(kvdb.var.missing) end,
})"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_query_an_index_and_recognize_its_conflicts() {
    let shop = Shop::start("index-scripts", Launch::of(1)).await;
    let config = json!({"main": "api", "indexes": {"emails": {"prefix": "user:", "fields": ["fold(email)"], "unique": true}}});
    shop.push(&json!({"config": config, "scripts": {"api": {"source": API}}, "files": {}}))
        .expect(200)
        .await;
    let call = async |line: &str, status| -> Value {
        let reply = shop
            .request(&line.replacen(" /", " /~shop/", 1))
            .header("accept", "application/json")
            .expect(status)
            .await;
        serde_json::from_slice(&reply.body).unwrap_or_default()
    };
    assert_eq!(call("POST /handle/1?email=Kim", 200).await, json!({"count": 1}));
    assert_eq!(call("POST /handle/2?email=kim", 200).await, json!({"count": 1, "taken": "emails"}));
    let error = call("POST /raise/2?email=KIM", 409).await;
    assert!(
        error["error"]["code"] == "duplicate" && !error.to_string().contains("user:1"),
        "{error}"
    );
    call(&format!("POST /raise/2?email={}", "x".repeat(1100)), 400).await;
    call("POST /ignore/2?email=kim", 409).await;
    call("POST /handle/2?email=ann", 200).await;
    assert_eq!(
        call("GET /find?email=kIM", 200).await,
        json!({"user": {"email": "Kim"}, "key": "user:1"})
    );
    for absent in ["GET /find", "GET /find?email=%FF", "GET /find?email=ki"] {
        assert_eq!(call(absent, 200).await, json!({}));
    }
    let first = call("GET /page", 200).await;
    assert_eq!(first["keys"], json!(["user:2"]));
    let second = call(&format!("GET /page?cursor={}", first["next"].as_str().unwrap()), 200).await;
    assert_eq!(second, json!({"users": [{"email": "Kim"}], "keys": ["user:1"]}));
    assert_eq!(call("GET /page?start=z", 200).await, json!({"users": [], "keys": []}));
    call("GET /page?cursor=nonsense", 400).await;
    assert_eq!(call("GET /fold", 200).await, json!(["strasse", true]));
    call("GET /hole", 500).await;
    call("GET /nil", 500).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_build_fails_at_the_quota_and_gives_its_space_back() {
    let shop = Shop::start("index-quota", Launch::of(1)).await;
    shop.write_orders(2000).await;
    let info = async || shop.request("GET /shop?policy").bearer("s").expect(200).await.json();
    let bytes = info().await["bytes"].as_u64().unwrap();
    shop.ok(&format!("bucket change shop --max-bytes {}", bytes + 30_000));
    shop.fails("index create shop orders total --prefix order:", "the bucket is limited to");
    shop.shows("/shop?policy", &format!("\"bytes\":{bytes}")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_splits_its_batches_for_an_index_and_names_a_rejected_row() {
    let shop = Shop::start("index-load", Launch::of(1)).await;
    shop.ok("index create shop search words(text) --prefix doc:");
    shop.ok("index create shop slugs slug --prefix doc: --unique");
    let text: Vec<_> = (0..200).map(|word| format!("w{word}")).collect();
    let row =
        |id: u32| format!("{}\n", json!({"id": id, "slug": id % 300, "text": text.join(" ")}));
    shop.write("docs.jsonl", (0..301).map(row).collect::<String>());
    shop.fails(
        "load shop docs.jsonl --key-field id --prefix doc:",
        "line 301: duplicate in unique index `slugs`: key `doc:0`",
    );
    shop.fails("load shop docs.jsonl --key-field id --prefix doc:", "At least 300 of 301 rows");
    assert_eq!(shop.ok("index count shop search w199").stdout, "300\n");
    shop.write("moved.json", r#"[{"id":1,"slug":-1},{"id":5555,"slug":1}]"#);
    let load = "load shop moved.json --key-template doc:{id} --overwrite";
    assert!(shop.ok(&format!("{load} --dry-run")).stderr.contains("`slugs` is unique"));
    assert!(shop.ok(load).stderr.contains("no value at `text`"));
    shop.ok("set shop doc:odd 7");
    assert!(shop.ok("index verify shop slugs").stderr.contains("doc:odd"));
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_push_switches_only_once_its_indexes_are_built_and_copies_keep_them() {
        let shop = Shop::start("index-push", Launch::of(3)).await;
        shop.write_orders(2000).await;
        let app = |settings: &str, source: &str| {
            shop.write(
                "app/app.toml",
                format!("main = 'api'\n[indexes.orders]\nprefix = 'order:'\n{settings}\n"),
            );
            shop.write("app/scripts/api.luau", source);
        };
        let served = async || shop.request("GET /~shop/").expect(200).await.text();
        app("fields = ['state']", "kvdb.print(kvdb.index('order'):count(1))");
        shop.fails("check app --no-types", "there is no index `order`: did you mean `orders`?");
        app("fields = ['state']", "kvdb.print(kvdb.index('orders'):count(1))");
        shop.ok("push shop app");
        assert_eq!(served().await, "667");

        app("fields = ['total']\nunique = true", "kvdb.print('new')");
        shop.fails(
            "push shop app",
            "the keys `order:00000` and `order:01000` have the same values",
        );
        assert!(
            shop.ok("index drop shop orders").stderr.contains("only the unfinished replacement")
        );
        assert_eq!(served().await, "667");
        app("fields = ['total']", "kvdb.print(kvdb.index('orders'):count(1))");
        shop.ok("push shop app");
        assert_eq!(served().await, "2");

        shop.ok("pull shop pulled");
        assert!(shop.ok("push shop pulled").stderr.contains("no changes"));

        shop.ok("index create shop direct state total --prefix order: --counted");
        shop.write(
            "pulled/app.toml",
            "main = 'api'\n[indexes]\ndirect = {prefix = 'order:', fields = ['n']}\n",
        );
        shop.fails("push shop pulled", "was created outside of the app, and is replaced");
        shop.write("export.jsonl", shop.ok("bucket export shop").stdout);
        shop.ok("bucket import imported export.jsonl --secret-key s");
        shop.ok("backup create store");
        let restored = shop.ok("restore --from store --bucket shop --as restored").stdout;
        let key = restored.split_whitespace().last().unwrap();
        shop.ok(&format!("bucket change restored --enable --secret-key s --key {key}"));
        for copy in ["imported", "restored"] {
            assert_eq!(
                shop.ok(&format!("index list {copy}")).stdout,
                shop.ok("index list shop").stdout
            );
            assert_eq!(
                shop.ok(&format!("index query {copy} direct 1")).stdout.lines().collect::<Vec<_>>(),
                sorted_orders(2000)
            );
            assert_eq!(shop.request(&format!("GET /~{copy}/")).expect(200).await.text(), "2");
        }
        // It restores all data, and compares the digests, which cover the entries.
        shop.ok("backup verify store");
    }

    mod alone {
        use super::*;

        mod sized {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn a_build_survives_its_leader_and_a_snapshot_and_matches_the_records() {
                let count = sized(9000, 30_000);
                let mut shop =
                    Shop::start("index-build", Launch::of(3).snapshot_entries(15).keep_entries(5))
                        .await;
                shop.write_orders(count).await;
                let leader = shop.cluster.leader().await;
                let definition =
                    json!({"prefix": "order:", "fields": ["state", "total"], "counted": true});
                let create = shop
                    .request(&format!("PUT {INDEXES}orders"))
                    .bearer("s")
                    .body(definition.to_string());
                assert_eq!(create.expect(200).await.json()["state"], "building");
                shop.cluster.kill(leader);
                // A stale read needs no leader, so the build cannot have gone on.
                let early = shop
                    .request(&format!("GET {INDEXES}orders/count?consistency=stale"))
                    .bearer("s")
                    .send()
                    .await
                    .unwrap();
                assert!([404, 409].contains(&early.status), "{early}");
                shop.ok("index create shop orders state total --prefix order: --counted");
                shop.cluster.restart(leader);
                shop.cluster.add_node(4, CLUSTER_SECRET);
                shop.cluster.ready().await;
                shop.cluster.until_logged(4, "snapshot installed").await;

                let sorted = sorted_orders(count);
                for node in [leader, 4] {
                    shop.node = node;
                    assert_eq!(
                        shop.ok("index query shop orders 1").stdout.lines().collect::<Vec<_>>(),
                        sorted
                    );
                    assert_eq!(
                        shop.ok("index count shop orders 1").stdout,
                        format!("{}\n", sorted.len())
                    );
                    assert_eq!(
                        shop.ok("index query shop orders 1 --skip 2000 --limit 1").stdout.trim(),
                        sorted[2000]
                    );
                    assert_eq!(
                        shop.ok(&format!("index rank shop orders {} 1 --reverse", sorted[2000]))
                            .stdout,
                        format!("{}\n", sorted.len() - 2000)
                    );
                }
                assert!(
                    shop.ok("index verify shop orders")
                        .stdout
                        .contains(&format!("{count} records, {count} entries"))
                );
                shop.ok("index drop shop orders");
                shop.fails("index count shop orders", "no such index: orders");
                shop.cluster.agree().await;
            }
        }
    }
}
