//! Passwords and secrets.

use std::collections::BTreeMap;
use std::process::Command;

use tokio::task::JoinSet;

use super::*;

const LOGIN: &str = r#"
    kvdb.serve({
      ["PUT /:name"] = function(p)
        kvdb.incr("runs")
        kvdb.set(p.name, kvdb.password.hash(kvdb.req.body))
        
      end,
      ["POST /both"] = function()
        local ann, bob = kvdb.get("ann"), kvdb.get("bob")
        return {kvdb.password.verify(kvdb.req.body, ann), kvdb.password.verify(kvdb.req.body, bob)}
      end,
      ["POST /guess"] = function()
        local tries = kvdb.json.get("tries") or 0
        if tries >= 3 then kvdb.respond(429) end
        if kvdb.password.verify(kvdb.req.body, nil) then kvdb.respond(200) end
        kvdb.json.set("tries", tries + 1)
        kvdb.commit()
        kvdb.respond(401)
      end,
      ["POST /flood"] = function() kvdb.password.verify("p", nil) kvdb.respond(401) end,
      ["POST /count"] = function() kvdb.incr("count") end,
    })
"#;

async fn statuses(calls: JoinSet<Reply>) -> BTreeMap<u16, usize> {
    let mut counts = BTreeMap::new();
    calls.join_all().await.iter().for_each(|reply| *counts.entry(reply.status).or_default() += 1);
    counts
}

fn send_all(call: &Call, count: usize) -> JoinSet<Reply> {
    (0..count)
        .map(|_| call.clone().timeout(TIMEOUT))
        .map(|call| async { call.send().await.unwrap() })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_owners_scripts_read_a_secret() {
    const VALUE: &str = "the-value-of-the-secret";
    let shop = Shop::start("app-secrets", Launch::of(1)).await;
    let source = "local key = kvdb.secret('KEY') kvdb.log(key) if kvdb.var.fail then error(key) end kvdb.print(key)";
    shop.push_main(source).await;
    shop.request("GET /~shop/").expect(500).await;
    shop.request("PUT /-/buckets/shop/secrets/KEY").bearer("w").body(VALUE).expect(403).await;
    shop.write("value", format!("{VALUE}\r\n"));
    let mut set = shop.kvdb("secret set shop KEY");
    set.stdin(fs::File::open(shop.path("value")).unwrap());
    assert!(CliOutput::of(&mut set).success);
    assert_eq!(shop.request("GET /~shop/").expect(200).await.text(), VALUE);
    assert_eq!(shop.ok("secret list shop").stdout, "KEY\n");

    shop.request("PUT /shop/scripts/public").bearer("s").body(source).expect(200).await;
    assert!(
        shop.request("POST /shop/scripts/public")
            .bearer("w")
            .expect(500)
            .await
            .text()
            .contains("owner")
    );
    shop.request("POST /~shop/?fail").expect(500).await;
    let tried = shop
        .request("POST /shop/scripts/?dry_run")
        .bearer("s")
        .body(source)
        .expect(200)
        .await
        .text();
    let (failures, log) = (
        shop.ok("script failures shop api").stdout,
        fs::read_to_string(shop.cluster.log(1)).unwrap(),
    );
    for text in [tried, failures, log] {
        assert!(text.contains("[secret]") && !text.contains(VALUE), "{text}");
    }
    assert!(!shop.ok("bucket export shop").stdout.contains(VALUE));

    shop.ok("secret set shop KEY --random");
    assert_eq!(shop.request("GET /~shop/").expect(200).await.body.len(), 64);
    shop.ok("secret remove shop KEY");
    shop.fails("secret remove shop KEY", "no such secret");
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_password_call_commits_once_and_judges_each_hash() {
            let shop = Shop::start("app-passwords", Launch::of(3)).await;
            shop.push_main(LOGIN).await;
            let before = shop.revision().await;
            let register = |password| {
                shop.request("PUT /~shop/ann").header("idempotency-key", "k").body(password)
            };
            register("one").expect(200).await;
            register("other").expect(422).await;
            shop.request("PUT /~shop/bob").body("two").expect(200).await;
            assert_eq!(
                (shop.ok("get shop runs").stdout.as_str(), shop.revision().await),
                ("2", before + 2)
            );
            assert_eq!(
                shop.request("POST /~shop/both").body("one").expect(200).await.json(),
                json!([true, false])
            );

            let guesses = statuses(send_all(&shop.request("POST /~shop/guess"), 6)).await;
            assert_eq!(
                guesses,
                BTreeMap::from([(401, 3), (429, 3)]),
                "parallel guesses are counted"
            );

            shop.request("PUT /shop/scripts/hash")
                .bearer("s")
                .body("kvdb.password.hash('p')")
                .expect(200)
                .await;
            shop.request("POST /shop/scripts/hash").follow().expect(200).await;
            let batch = shop
                .request("POST /shop/scripts/")
                .body(r#"{"run":"hash"}"#)
                .follow()
                .expect(200)
                .await;
            assert!(batch.json()["status"] == 500 && batch.text().contains("batch"), "{batch}");
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_flood_of_logins_is_rejected_and_stalls_no_write() {
            let shop = Shop::start("app-flood", Launch::of(1).flag("--executor-threads", 2)).await;
            shop.push_main(LOGIN).await;
            let mut flood = send_all(&shop.request("POST /~shop/flood"), 300);
            let rejected = loop {
                let reply = flood.join_next().await.expect("a login is rejected").unwrap();
                if reply.status != 401 {
                    break reply;
                }
            };
            assert_eq!(
                (
                    rejected.status,
                    rejected.header("x-kvdb-applied"),
                    rejected.header("retry-after")
                ),
                (503, Some("no"), Some("1"))
            );
            shop.request("POST /~shop/count").expect(200).await;
            while flood.try_join_next().is_some() {}
            assert!(!flood.is_empty(), "the write has overtaken the queued logins");
            assert!(statuses(flood).await.keys().all(|status| [401, 503].contains(status)));
            shop.request("POST /~shop/flood").expect(401).await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_dozen_logins_succeed_beside_a_busy_process() {
            let mut shop =
                Shop::start("app-busy-logins", Launch::of(1).flag("--executor-threads", 2)).await;
            shop.push_main(LOGIN).await;
            // The node shares one core with two busy loops, which end by themselves if the test fails.
            let pid = shop.cluster.process(1).pid().to_string();
            let status = fs::read_to_string("/proc/self/status").unwrap();
            let cores =
                status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
            let core = cores.trim().split([',', '-']).next().unwrap();
            assert!(CliOutput::of(Command::new("taskset").args(["-apc", core, &pid])).success);
            let busy = ["-c", core, "timeout", "10", "sh", "-c", "while :; do :; done"];
            let loops = [(); 2].map(|()| Command::new("taskset").args(busy).spawn().unwrap());

            let logins = statuses(send_all(&shop.request("POST /~shop/flood"), 12)).await;
            for mut child in loops {
                Command::new("kill").arg(child.id().to_string()).status().unwrap();
                child.wait().unwrap();
            }
            assert_eq!(logins, BTreeMap::from([(401, 12)]));
        }
    }
}
