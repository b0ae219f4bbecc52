//! A strict bucket stays strict in each kind of copy.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_a_restore_and_a_move_keep_a_bucket_strict() {
    let scenario = Scenario::begin("strict-copies");
    let old = Side::start(&scenario, "old", Launch::of(3)).await;
    let new = Side::start(&scenario, "new", Launch::of(1)).await;
    let [store, file] =
        ["store", "export"].map(|name| scenario.dir().join(name).display().to_string());
    old.create_shop();
    old.ok("bucket change shop --strict");
    std::fs::write(&file, old.ok("bucket export shop").stdout).unwrap();
    new.ok(&format!("bucket import imported {file} --secret-key s --open"));
    old.ok(&format!("backup create {store}"));
    let restored = old.ok(&format!("restore --from {store} --bucket shop --as restored"));
    old.ok(&format!("restore --from {store} --bucket shop --in-place --yes"));
    old.ok(&move_to(&new, ""));
    let generated = generated_key(&restored);
    for (side, bucket, key) in
        [(&new, "imported", "s"), (&old, "restored", generated), (&new, "shop", "s")]
    {
        let policy = side.anonymous(&format!("GET /{bucket}?policy")).bearer(key).expect(200).await;
        assert_eq!(policy.json()["strict"], true, "{bucket}");
        side.ok(&format!("bucket delete {bucket} --yes --key={key}"));
    }
}
