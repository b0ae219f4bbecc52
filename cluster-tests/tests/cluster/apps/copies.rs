//! Apps in snapshots, backups and exports.

use cluster_tests::launch::CLUSTER_SECRET;
use cluster_tests::wait;

use super::*;

async fn shop(name: &'static str, launch: Launch) -> Shop {
    let shop = Shop::start(name, launch).await;
    shop.write(
        "app/app.toml",
        "main = 'api'\nfallback = 'é.html'\n[callable]\nbuy = {run_as = 'owner'}\n",
    );
    shop.write("app/scripts/api.luau", "kvdb.print(kvdb.secret('KEY'))");
    shop.write("app/scripts/buy.luau", "kvdb.print(kvdb.get('k'))");
    shop.write("app/public/é.html", "page");
    shop.ok("push shop app");
    shop.ok("set shop k bought");
    shop.request("PUT /-/buckets/shop/secrets/KEY").bearer("s").body("hidden").expect(200).await;
    shop.bind().await;
    shop
}

async fn check_whole(cluster: &Cluster, node: u64) {
    for (path, text) in [("/", "hidden"), ("/%C3%A9.html", "page")] {
        assert_eq!(
            cluster.http.get(cluster.at(node, path)).header("host", HOST).expect(200).await.text(),
            text
        );
    }
    cluster.http.post(cluster.at(node, "/shop/scripts/api"), "").follow().expect(404).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_has_the_app_its_secrets_and_hosts() {
    let mut shop = shop("app-snapshot", Launch::of(3).keep_entries(0)).await;
    let leader = shop.cluster.leader().await;
    wait::until("the log to be purged", TIMEOUT, async || {
        shop.cluster.admin("POST", leader, "/-/cluster/snapshot", "").await;
        shop.cluster.try_status(leader).await?.purged_index.ok_or("not yet".to_owned())
    })
    .await;
    shop.cluster.add_node(4, CLUSTER_SECRET);
    shop.cluster.until_logged(4, "snapshot installed").await;
    shop.cluster.ready().await;
    shop.cluster.agree().await;
    check_whole(&shop.cluster, 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restores_and_imports_have_the_app() {
    let mut shop = shop("app-restore", Launch::of(1)).await;
    shop.ok("backup create backups");
    let export = shop.ok("bucket export shop").stdout;
    assert!(export.starts_with(r#"{"export":7,"#), "{export}");
    shop.write("export", export);
    for line in
        ["bucket import imported export", "restore --from backups --bucket shop --as restored"]
    {
        let output = shop.ok(line);
        let words: Vec<_> = output.stdout.split_whitespace().collect();
        let (bucket, key) = (words[1], words.last().unwrap());
        assert!(output.stderr.contains("`kvdb secret set`: KEY"), "{output:?}");
        assert!(shop.ok(&format!("push {bucket} app --key {key}")).stderr.contains("no changes"));
        if bucket == "restored" {
            shop.request("GET /~restored/%C3%A9.html").expect(403).await;
            shop.ok(&format!("bucket change restored --enable --key {key}"));
        }
        assert_eq!(
            shop.request(&format!("GET /~{bucket}/%C3%A9.html")).expect(200).await.text(),
            "page"
        );
        assert_eq!(
            shop.request(&format!("POST /{bucket}/scripts/buy")).expect(200).await.text(),
            "bought"
        );
        shop.request(&format!("POST /{bucket}/scripts/api")).expect(404).await;
    }
    assert_eq!(shop.ok("host list").stdout, "shop.test bucket=shop\n", "a copy takes no traffic");
    shop.ok("bucket create --id plain --secret-key s");
    assert!(shop.ok("bucket export plain").stdout.starts_with(r#"{"export":7,"#));

    shop.ok("restore --from backups --data whole");
    shop.cluster.wipe(1);
    fs::rename(shop.path("whole"), shop.cluster.data(1)).unwrap();
    shop.cluster.restart(1);
    shop.cluster.ready().await;
    check_whole(&shop.cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_finds_the_keys_of_a_typed_template() {
    let shop = Shop::start("typed-template", Launch::of(1)).await;
    shop.write("rows.csv", "n,name\n7,a:b\n");
    shop.write("rows.jsonl", r#"{"n": 12, "name": "7"}"#);
    for file in ["rows.csv", "rows.jsonl"] {
        shop.ok(&format!(
            "load shop {file} --key-template row:{{n:integer}}:{{name:string}} --value-field n"
        ));
    }
    shop.push_main(
        "kvdb.print(kvdb.get(kvdb.key('row', 7, 'a:b')) + kvdb.get(kvdb.key('row', 12, '7')))",
    )
    .await;
    assert_eq!(shop.post("").await.text(), "19");
}
