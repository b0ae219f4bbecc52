//! `kvdb restore --in-place`.

use cluster_tests::load::{Load, Request};
use serde_json::json;

use super::*;

async fn push(side: &Side, text: &str) {
    let scripts = json!({"api": {"source": format!("kvdb.print('{text} ', kvdb.secret('S'))")}, "tick": {"source": "return"}});
    let app = json!({"config": {"main": "api"}, "scripts": scripts, "files": {}});
    side.call("PUT /-/buckets/shop/secrets/S").body(text).must(TIMEOUT).await;
    side.call("PUT /-/buckets/shop/app").body(app.to_string()).expect(200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_brings_back_data_and_app_but_no_credential_and_can_be_undone() {
    let scenario = Scenario::begin("in-place");
    let (side, store) =
        (Side::start(&scenario, "cluster", Launch::of(3)).await, scenario.dir().join("store"));
    let restore = |options: &str| {
        format!("restore --from {} --bucket shop --in-place {options}", store.display())
    };
    side.create_shop();
    push(&side, "good").await;
    side.ok("host add shop.test shop");
    side.call("PUT /-/buckets/shop/jobs/tick")
        .body(r#"{"script":"tick","delay":999}"#)
        .must(TIMEOUT)
        .await;
    let revoked = side.ok("token create shop read --name gone").stdout;
    let good = revision(&side.call("PUT /shop/k").body("good").expect(200).await);
    side.ok(&format!("backup create {}", store.display()));
    push(&side, "bad").await;
    side.ok("token revoke shop gone");
    let current = side.ok("token create shop read").stdout;
    side.call("PUT /shop/junk").expect(200).await;
    let bad = side.call("PUT /shop/k").body("bad").expect(200).await;

    side.fails(&restore(&format!("--yes --revision {}", good + 1)), "the backup has the bucket");
    side.fails(&restore(&format!("--revision {good}")), "--yes");
    assert_eq!(side.state().await, "serving");
    let report = side.ok(&restore(&format!("--yes --revision {good}"))).stderr;
    assert_eq!(
        side.anonymous("GET /shop/k").bearer(current.trim()).expect(200).await.text(),
        "good"
    );
    side.anonymous("GET /shop/k").bearer(revoked.trim()).expect(401).await;
    side.call("GET /shop/junk").expect(404).await;
    assert_eq!(
        side.anonymous("GET /").header("host", "shop.test").expect(200).await.text(),
        "good bad"
    );
    side.call(&format!("GET /shop/?watch&since={}", revision(&bad))).expect(410).await;
    side.call("PUT /shop/k").header("if-match", bad.header("etag").unwrap()).expect(412).await;
    assert!(revision(&side.call("PUT /shop/later").expect(200).await) > revision(&bad));
    assert!(side.call("GET /-/buckets/shop/scheduler").expect(200).await.text().contains("copy"));

    for command in report.split_once("to undo it: ").unwrap().1.trim().split(" && ") {
        let confirmed = if command.contains("restore") { " --yes" } else { "" };
        // A shell would remove the quotes.
        side.ok(&format!(
            "{}{confirmed}",
            command.strip_prefix("kvdb ").unwrap().replace('\'', "")
        ));
    }
    assert_eq!(side.call("GET /shop/k").expect(200).await.text(), "bad");
    side.cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_restore_finishes_when_run_again_and_no_client_sees_a_mixture() {
    let scenario = Scenario::begin("in-place-killed");
    let ((side, receiver), store) =
        (Side::with_receiver(&scenario, "cluster").await, scenario.dir().join("store"));
    side.fill(12).await;
    side.call("PUT /shop/scripts/ends?readonly")
        .body("kvdb.print((kvdb.get('a')), (kvdb.get('z')))")
        .must(TIMEOUT)
        .await;
    let set = |value| {
        side.call("POST /shop").body(
            json!({"txn": [{"set": "a", "value": value}, {"set": "z", "value": value}]})
                .to_string(),
        )
    };
    set("1").must(TIMEOUT).await;
    side.ok(&format!("backup create {}", store.display()));
    side.fill(12).await;
    set("2").must(TIMEOUT).await;
    let request = |_| Request {
        method: "POST",
        path: "/shop/scripts/ends?key=s".to_owned(),
        body: String::new(),
    };
    let readers = Load::start(vec![side.urls()], 1, i64::MAX, request);

    let restore = format!(
        "restore --from {} --scratch {} --bucket shop --in-place --yes",
        store.display(),
        scenario.dir().display()
    );
    let mut command = side.spawn_until_it_closes(&restore, &receiver).await;
    signal(&command, Signal::SIGSTOP);
    receiver.release();
    side.until_state("restoring").await;
    command.kill().unwrap();
    command.wait().unwrap();
    side.ok(&restore);
    let goal = readers.acked() + 2;
    wait::until("reads", TIMEOUT, async || holds(readers.acked() >= goal, String::new)).await;
    let mut seen = readers.stop().await.values();
    seen.dedup();
    assert_eq!(seen, [11, 22]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_move_only_the_targets_backup_is_current_and_versions_never_repeat() {
    let scenario = Scenario::begin("in-place-moved");
    let old = Side::start(&scenario, "old", Launch::of(1)).await;
    let new = Side::start(&scenario, "new", Launch::of(1)).await;
    let write = async |side: &Side| revision(&side.call("PUT /shop/k").expect(200).await);
    old.create_shop();
    old.ok("host add shop.test shop");
    old.ok(&move_to(&new, ""));
    old.fails(&format!("{} --as copy", old.back_up(&scenario, "old-store")), "had moved to");
    new.ok("host remove shop.test");
    new.ok(&move_to(&old, ""));
    assert_eq!(old.ok("host list").stdout, "");

    // The other cluster's bucket of that name is far ahead after this.
    old.ok(&move_to(&new, ""));
    let at_target = write(&new).await;
    new.ok("bucket delete shop --yes");
    old.ok(&move_to(&new, "--abort --force"));
    let reclaimed = write(&old).await;
    assert!(reclaimed > at_target + 1_000_000);
    new.create_shop();
    let report = new
        .ok(&format!("{} --in-place --yes --other-origin", old.back_up(&scenario, "later-store")))
        .stderr;
    assert!(report.contains("the backup of another cluster"), "{report}");
    assert!(write(&new).await > reclaimed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_bucket_restores_but_a_new_one_of_its_name_needs_an_option() {
    let scenario = Scenario::begin("in-place-origin");
    let (old, new) = plain_pair(&scenario).await;
    old.ok("set shop k private");
    let restore = in_place(&old.back_up(&scenario, "store"));
    old.ok(&move_to(&new, ""));
    new.ok("set shop k damaged");
    new.fails(&restore, "the backup of another cluster");
    assert_eq!(new.ok("get shop k").stdout, "damaged");
    new.ok(&format!("{restore} --other-origin"));
    assert_eq!(new.ok("get shop k").stdout, "private");

    new.ok(&move_to(&old, ""));
    old.ok("bucket delete shop --yes");
    old.ok("bucket create --id shop");
    old.fails(&restore, "--other-origin");
    old.anonymous("GET /shop/k").expect(404).await;
    old.ok(&format!("{restore} --other-origin"));
    assert_eq!(old.anonymous("GET /shop/k").expect(200).await.text(), "private");
}
