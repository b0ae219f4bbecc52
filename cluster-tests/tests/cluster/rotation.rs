//! Rotation of access keys and of the admin key.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cluster_tests::cli::Cli;
use cluster_tests::cluster::Cluster;
use cluster_tests::http::Call;
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::sse::Stream;
use cluster_tests::wait::{holds, until};
use serde_json::Value;

use crate::shop::{Shop, TIMEOUT};

/// Clients that keep using a key at every node, and fail the test on any error.
#[derive(Default)]
struct Users {
    key: Mutex<String>,
    served: AtomicU64,
    is_done: AtomicBool,
}

impl Users {
    fn switch_to(&self, key: &str) {
        key.clone_into(&mut self.key.lock().unwrap());
    }

    async fn run(&self, cluster: &Cluster, line: &str) {
        let (method, path) = line.split_once(' ').unwrap();
        for node in cluster.ids().into_iter().cycle() {
            if self.is_done.load(Ordering::Relaxed) {
                return;
            }
            let key = self.key.lock().unwrap().clone();
            cluster.http.call(method, cluster.at(node, path)).bearer(&key).expect(200).await;
            self.served.fetch_add(1, Ordering::Relaxed);
        }
    }

    async fn go_on(&self) {
        let goal = self.served.load(Ordering::Relaxed) + 30;
        let served = || self.served.load(Ordering::Relaxed);
        until("more requests", TIMEOUT, async || holds(served() >= goal, || served().to_string()))
            .await;
    }
}

fn rotate(shop: &Shop, owner: &str, body: &str) -> Call {
    let call = shop.request("POST /-/buckets/shop/rotate").bearer(owner);
    call.header("content-type", "application/x-www-form-urlencoded").body(body)
}

/// The entries of previous keys in a list of tokens.
async fn previous(shop: &Shop, path: &str, key: &str) -> Vec<Value> {
    let list = shop.request(&format!("GET {path}?format=json")).bearer(key).expect(200).await;
    list.json().as_array().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_access_key_is_rotated_under_load_without_a_failed_request() {
    let shop = Shop::start("rotation", Launch::of(3)).await;
    shop.request("PUT /shop/k").bearer("w").expect(200).await;
    for (kind, old, line) in
        [("read", "r", "GET /shop/k"), ("write", "w", "PUT /shop/k"), ("secret", "s", "GET /shop/")]
    {
        shop.scenario.phase(&format!("the {kind} key"));
        let (users, new) = (Users::default(), format!("new-{old}"));
        let owner = if kind == "secret" { &new } else { "s" };
        users.switch_to(old);
        let procedure = async {
            users.go_on().await;
            rotate(&shop, "s", &format!("replace={kind}&with={new}&overlap=600")).expect(200).await;
            users.go_on().await;
            users.switch_to(&new);
            users.go_on().await;
            let [listed] = &previous(&shop, "/shop/tokens/", owner).await[..] else { panic!() };
            assert_eq!(listed["name"], format!("previous {kind} key"));
            assert!(listed["last_used"].is_u64(), "{listed}");
            let id = listed["id"].as_str().unwrap();
            shop.request(&format!("DELETE /shop/tokens/{id}")).bearer(owner).expect(200).await;
            users.go_on().await;
            users.is_done.store(true, Ordering::Relaxed);
        };
        tokio::join!(users.run(&shop.cluster, line), procedure);
        shop.request(line).bearer(old).expect(401).await;
    }
    shop.cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overlap_ends_by_itself_and_outlives_a_second_rotation_and_a_restart() {
    let mut shop = Shop::start("rotation-overlap", Launch::of(3)).await;
    let generated = shop.ok("bucket rotate shop write --overlap 10m").stdout.trim().to_owned();
    for _retry in 0..2 {
        shop.ok("bucket rotate shop write --to third --overlap 10m");
    }
    let listed = previous(&shop, "/shop/tokens/", "s").await;
    assert!(listed.len() == 2 && listed.iter().all(|key| key["last_used"].is_null()), "{listed:?}");

    shop.scenario.phase("one use at another node shows in the list");
    let other = shop.cluster.followers().await[1];
    shop.ok("bucket rotate shop read --to r2 --overlap 10m");
    shop.cluster.http.get(shop.cluster.at(other, "/shop/k")).bearer("r").expect(404).await;
    let list = shop.ok("token list shop").stdout;
    let used: Vec<_> = list.lines().filter(|line| line.contains("last_used=")).collect();
    assert!(matches!(used[..], [line] if line.ends_with("name=previous read key")), "{list}");
    shop.cluster.kill(other);
    assert!(shop.ok("token list shop").stderr.contains("a node did not respond"));
    shop.cluster.restart(other);
    shop.cluster.ready().await;
    for key in ["w", &generated, "third"] {
        shop.cluster.http.put(shop.cluster.at(other, "/shop/k"), "1").bearer(key).expect(200).await;
        shop.request("GET /shop/k").bearer(key).expect(403).await;
    }

    shop.scenario.phase("a change without an overlap ends the earlier ones of that key");
    shop.ok("bucket change shop --write-key fourth");
    for key in ["w", &generated, "third"] {
        shop.request("PUT /shop/k").bearer(key).expect(401).await;
    }
    shop.request("GET /shop/k").bearer("r").expect(200).await;
    shop.fails("bucket rotate shop write --to r2", "another key of the bucket");
    shop.fails("bucket rotate shop write --to x --overlap 0", "kvdb bucket change");
    let rejected = shop.run("bucket rotate shop write --key fourth");
    assert!(!rejected.success && rejected.stderr.contains("secret key"), "{rejected:?}");
    assert_eq!(rejected.stdout, "");
    shop.request("PUT /shop/k").bearer("fourth").expect(200).await;

    shop.scenario.phase("a watch that began before the rotation ends with the overlap");
    let url = shop.cluster.at(other, "/shop/?watch");
    let watch = Stream::open(url, &[("authorization", "Bearer s")]).await.response;
    shop.ok("bucket rotate shop secret --to s2 --overlap 2");
    let events = tokio::time::timeout(TIMEOUT, watch.text()).await.unwrap().unwrap();
    assert!(events.contains("revoked"), "{events}");
    until("the end of the overlap", TIMEOUT, async || {
        let status = shop.request("GET /shop/").bearer("s").send().await.unwrap().status;
        holds(status == 401, || status.to_string())
    })
    .await;
    shop.cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_a_previous_key_that_looks_like_a_token_ends_its_watch() {
    let shop = Shop::start("rotation-token-like", Launch::of(1)).await;
    let key = format!("{}.{}", "a".repeat(22), "A".repeat(43));
    shop.ok(&format!("bucket change shop --secret-key {key}"));
    let header = [("authorization", &*format!("Bearer {key}"))];
    let watch = Stream::open(shop.cluster.at(1, "/shop/?watch"), &header).await.response;
    shop.ok(&format!("bucket rotate shop secret --to s --key {key}"));
    let listed = previous(&shop, "/shop/tokens/", "s").await;
    shop.ok(&format!("token revoke shop {}", listed[0]["id"].as_str().unwrap()));
    shop.request("PUT /shop/later").bearer("s").body("1").expect(200).await;
    let events = tokio::time::timeout(TIMEOUT, watch.text()).await.unwrap().unwrap();
    assert!(events.contains("revoked") && !events.contains("later"), "{events}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_that_is_reused_or_shared_gains_no_rights() {
    let shop = Shop::start("rotation-reuse", Launch::of(1)).await;
    let (to_w, status) = ("bucket rotate shop write --to w", async |line, key| {
        shop.request(line).bearer(key).send().await.unwrap().status
    });
    assert!(shop.ok(to_w).stderr.contains("nothing was changed"));
    shop.ok("bucket rotate shop write --to w2");
    shop.ok(to_w);
    assert_eq!(previous(&shop, "/shop/tokens/", "s").await.len(), 1, "only w2 is a previous key");

    shop.fails("bucket rotate shop read --to w2", "still valid as another key");
    shop.ok("bucket change shop --read-key w2");
    shop.ok("bucket change shop --read-key w");
    assert_eq!(status("PUT /shop/k", "w2").await, 401);

    shop.scenario.phase("one value as the write key and the read key");
    shop.fails("bucket rotate shop read --to x", "same value as the write key");
    assert!(
        shop.ok("bucket rotate shop write --to x").stderr.contains("previous write and read key")
    );
    for key in ["w", "x"] {
        assert_eq!([status("PUT /shop/k", key).await, status("GET /shop/k", key).await], [200; 2]);
    }
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_admin_key_is_rotated_by_one_rolling_restart() {
        let mut shop = Shop::start("rotation-admin", Launch::of(3)).await;
        let token = shop.token("ops", "monitor");
        let restart = async |cluster: &mut Cluster, id, until: &str| {
            assert!(cluster.stop(id).await.success());
            let node = cluster.process(id);
            node.set_flag("--admin-key", "new-admin");
            node.set_flag("--previous-admin-key", ADMIN_KEY);
            node.set_flag("--previous-admin-key-until", until);
            cluster.restart(id);
            cluster.ready().await;
        };
        // One runs on the receiving node, and the other on the leader.
        let expect = async |cluster: &Cluster, key: &str, status| {
            for node in cluster.ids() {
                cluster.http.get(cluster.at(node, "/-/buckets")).bearer(key).expect(status).await;
                let bind =
                    cluster.http.put(cluster.at(node, "/-/hosts/a.test"), r#"{"bucket":"shop"}"#);
                bind.bearer(key).expect(status).await;
            }
        };
        for id in shop.cluster.ids() {
            restart(&mut shop.cluster, id, "2999-01-01T00:00:00Z").await;
            expect(&shop.cluster, ADMIN_KEY, 200).await;
        }
        expect(&shop.cluster, "new-admin", 200).await;
        let listed = previous(&shop, "/-/tokens", "new-admin").await;
        let old = listed.iter().find(|token| token["name"] == "previous admin key").unwrap();
        assert!(old["last_used"].is_u64(), "{old}");
        assert!(!shop.logged("caller=\"the previous admin key\"").is_empty());

        shop.scenario.phase("after its time");
        for id in shop.cluster.ids() {
            restart(&mut shop.cluster, id, "2020-01-01T00:00:00+01:00").await;
        }
        expect(&shop.cluster, ADMIN_KEY, 401).await;
        assert_eq!(previous(&shop, "/-/tokens", "new-admin").await.len(), 1);
        shop.request("GET /-/buckets").bearer(&token).expect(200).await;
    }
}
