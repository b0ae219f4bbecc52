//! `kvdb migrate`: each key exactly once, through failures of the script and of the leader.

use cluster_tests::cli::Cli;
use cluster_tests::launch::Launch;
use cluster_tests::tools::sized;
use serde_json::{Value, json};

use crate::project::Project;
use crate::shop::Shop;

const ADD: &str = "
local order = kvdb.json.get(kvdb.var.key)
order.runs = (order.runs or 0) + 1
kvdb.json.set(kvdb.var.key, order)
assert(not kvdb.get(`poison:{order.n}`), 'poisoned')";
const MIGRATE: &str = "migrate shop migrations/add --prefix order:";
const PATH: &str = "/-/buckets/shop/migrations/migrations%2Fadd";

impl Shop {
    /// The numbers of orders that were migrated never, once and twice.
    fn runs(&self, bucket: &str) -> [usize; 3] {
        let mut runs = [0; 3];
        for line in self.ok(&format!("list {bucket} order: --values")).stdout.lines() {
            let order: Value = serde_json::from_str(line.split_once('=').unwrap().1).unwrap();
            runs[order["runs"].as_u64().unwrap_or(0) as usize] += 1;
        }
        runs
    }
}

#[test]
fn an_app_test_runs_a_migration_with_its_indexes() {
    let project = Project::new("migrate-test");
    project.write(
        "app.toml",
        "main = 'api'\n[indexes.by_runs]\nprefix = 'order:'\nfields = ['runs']\n",
    );
    project.write("scripts/api.luau", "kvdb.print(kvdb.index('by_runs'):count(1))");
    project.write("scripts/add.luau", ADD);
    let test = "test('migrates', function(t)
        t:set('order:1', {n = 1}) t:set('order:2', {n = 2}) t:set('poison:2', 'x')
        assert(not pcall(t.migrate, t, 'add', 'order:'))
        t:eq(t:request('GET', '/').body, '1')
        t:set('poison:2', nil)
        t:eq(t:migrate('add', 'order:'), 2)
        t:eq(t:request('GET', '/').body, '2')
    end)";
    project.write("tests/add_test.luau", test);
    project.expect("test", true, &["1 passed"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_migration_excludes_others_and_stops_when_its_script_changes() {
    let shop = Shop::start("migrate-change", Launch::of(1)).await;
    shop.write_orders(5000).await;
    // Too slow to end during this test.
    let slow = format!("for _ = 1, 3000 do kvdb.sha256('x') end{ADD}");
    shop.push_jobs(json!({}), &[("migrations/add", &slow), ("next", "")], &[]).await;
    shop.request(&format!("PUT {PATH}"))
        .bearer("s")
        .body(r#"{"prefix":"order:"}"#)
        .expect(200)
        .await;
    shop.fails("migrate shop next --prefix order:", "migration `migrations/add` is running");
    assert!(shop.ok("migrate shop migrations/add --stop").stdout.contains("is stopped"));
    shop.request(&format!("PUT {PATH}"))
        .bearer("s")
        .body(r#"{"prefix":"order:"}"#)
        .expect(200)
        .await;
    shop.push_jobs(json!({}), &[("migrations/add", ADD)], &[]).await;
    shop.shows(PATH, "the script was changed during the migration").await;
    shop.ok(MIGRATE);
    assert_eq!(shop.runs("shop"), [0, 5000, 0]);
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_failing_key_stops_a_migration_which_resumes_there_even_in_a_copy() {
        let shop = Shop::start("migrate-failure", Launch::of(1)).await;
        shop.write_orders(300).await;
        let endless = "kvdb.set(kvdb.var.key .. ':copy', '{}')";
        shop.push_jobs(json!({}), &[("migrations/add", ADD), ("endless", endless)], &[]).await;
        shop.ok("set shop poison:120 1");
        assert!(
            shop.ok("migrate shop migrations/add --prefix orders:")
                .stderr
                .contains("no key begins with")
        );
        shop.fails(
            &format!("{MIGRATE} --dry-run"),
            "of 300 keys, 299 would write and 1 would fail",
        );
        assert_eq!(shop.runs("shop"), [300, 0, 0]);
        shop.fails(
            MIGRATE,
            "has failed after 120 keys, at key `order:00120`: script `migrations/add` line 5: poisoned",
        );
        assert_eq!(shop.runs("shop"), [180, 120, 0]);
        shop.request(&format!("PUT {PATH}"))
            .bearer("w")
            .body(r#"{"prefix":"order:"}"#)
            .expect(403)
            .await;
        shop.fails("migrate shop migrations/add --prefix order:0", "has the prefix");
        assert!(
            shop.ok("migrate shop migrations/add --prefix none: --dry-run")
                .stderr
                .contains("has the prefix")
        );

        shop.ok("delete shop poison:120");
        assert!(shop.ok(&format!("{MIGRATE} --dry-run")).stdout.contains("of 180 keys"));
        shop.write("export.jsonl", shop.ok("bucket export shop").stdout);
        shop.ok("bucket import copy export.jsonl --secret-key s");
        for bucket in ["shop", "copy"] {
            shop.ok(&MIGRATE.replace("shop", bucket));
            assert_eq!(shop.runs(bucket), [0, 300, 0]);
        }
        shop.ok(&format!("{MIGRATE} --again"));
        shop.ok("migrate shop migrations/add --prefix none: --again");
        assert!(shop.ok(MIGRATE).stdout.contains("was done before"));
        assert_eq!(shop.runs("shop"), [0, 0, 300]);
        shop.ok(r#"set shop session:1 {"n":1} --ttl 1h"#);
        shop.fails(
            "migrate shop migrations/add --prefix session: --dry-run",
            "expiry of `session:1`",
        );
        shop.fails("migrate shop endless --prefix session: --dry-run", "creates the key");
        shop.fails("migrate shop endless --prefix order:", "creates the key `order:00000:copy`");
        shop.ok("set shop poison:120 1");
        shop.fails(&format!("{MIGRATE} --again"), "has failed after 120 keys");
        shop.fails(&format!("{MIGRATE} --again"), "also repeats the 120 keys of an unfinished run");
        shop.fails("migrate shop api --prefix order:", "is `main`");
        shop.fails("migrate shop api --prefix order: --dry-run", "is `main`");
        assert!(shop.ok("migrate shop endless --prefix none: --dry-run").stderr.contains("no key"));
        shop.fails("migrate shop nothing --prefix order:", "no such script");
    }

    mod alone {
        use super::*;

        mod sized {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn each_key_is_migrated_once_although_the_leader_dies() {
                let mut shop = Shop::start("migrate-failover", Launch::of(3)).await;
                let count = sized(4000, 20_000);
                shop.write_orders(count).await;
                shop.push_jobs(json!({}), &[("migrations/add", ADD)], &[]).await;
                let leader = shop.cluster.leader().await;
                shop.request(&format!("PUT {PATH}"))
                    .bearer("s")
                    .body(r#"{"prefix":"order:"}"#)
                    .expect(200)
                    .await;
                shop.shows("/shop/order:00100", "runs").await;
                shop.cluster.kill(leader);
                let last =
                    shop.request(&format!("GET /shop/order:{:05}?consistency=stale", count - 1));
                let last = last.bearer("s").expect(200).await;
                assert!(!last.text().contains("runs"), "the migration ended before the kill");
                // The new leader goes on by itself. Each step has its own deadline, so that a slow machine passes too.
                for order in (0..count).step_by(250) {
                    shop.shows(&format!("/shop/order:{order:05}"), "runs").await;
                }
                shop.shows(PATH, &format!(r#""state":"done","migrated":{count}"#)).await;
                assert!(shop.ok(MIGRATE).stdout.contains("was done before"));
                assert_eq!(shop.runs("shop"), [0, count as usize, 0]);
            }
        }
    }
}
