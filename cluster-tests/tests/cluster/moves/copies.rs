//! Copies at their limits: little space, the largest row, a purged log and a younger cluster.

use cluster_tests::lab::Disk;
use cluster_tests::location::Location;
use cluster_tests::tools::skip;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_row_moves_and_restores() {
    // With this response, the idempotency record is as large as a transaction allows.
    const BYTES: usize = 8_388_478;
    let scenario = Scenario::begin("move-largest-row");
    let (old, new) = plain_pair(&scenario).await;
    let script = format!("kvdb.print(kvdb.uuid(), string.rep('x', {BYTES} - 36))");
    old.call("PUT /shop/scripts/big").body(script).must(TIMEOUT).await;
    let call = |side: &Side| side.call("POST /shop/scripts/big").header("idempotency-key", "k2");
    let first = call(&old).expect(200).await;
    old.ok(&in_place(&old.back_up(&scenario, "store")));
    old.ok(&move_to(&new, ""));
    assert!(call(&new).expect(200).await.body == first.body, "the script has run again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_from_an_idle_source_completes_after_a_snapshot() {
    let scenario = Scenario::begin("move-snapshot");
    let (old, new) = plain_pair(&scenario).await;
    old.fill(12).await;
    old.ok("cluster snapshot");
    let output = finished(old.spawn(&move_to(&new, ""))).await;
    assert!(output.success, "{output:?}");
    new.call("GET /shop/bulk:47").expect(200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_tokens_keep_rising_in_a_copy_in_a_younger_cluster() {
    let scenario = Scenario::begin("copy-tokens");
    let (old, new) = plain_pair(&scenario).await;
    let join = async |side: &Side, key: &str, lock: &str| {
        let call = side.anonymous(&format!("POST /-/buckets/shop/locks/{lock}/join?ttl=999"));
        let place = call.bearer(key).expect(200).await.json();
        (place["token"].as_u64().unwrap(), place["held"] == true)
    };
    for _ in 0..100 {
        old.call("PUT /shop/k").expect(200).await;
    }
    let (last, _) = join(&old, "s", "taken").await;
    let export = scenario.dir().join("export");
    std::fs::write(&export, old.ok("bucket export shop").stdout).unwrap();
    let other = Side::start(&scenario, "other", Launch::of(1)).await;
    for (side, line) in [
        (&new, format!("bucket import shop {}", export.display())),
        (&other, old.back_up(&scenario, "store")),
    ] {
        let output = side.ok(&line);
        for lock in ["free", "taken"] {
            let (token, is_held) = join(side, generated_key(&output), lock).await;
            assert!(token > last, "{line}: token {token} follows {last}");
            assert_eq!(is_held, lock == "free");
        }
    }
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn every_part_of_a_copy_stops_while_other_writes_and_retries_work() {
            let scenario = Scenario::begin("copy-parts");
            let mut side = Side::with_shop(&scenario, "old").await;
            let file = |name: &str, text: &str| {
                let path = scenario.dir().join(name);
                std::fs::write(&path, text).unwrap();
                path.display().to_string()
            };
            let bulk = |side: &Side, key: &str| {
                let call = side
                    .call("POST /shop")
                    .header("x-kvdb-bulk", "true")
                    .header("idempotency-key", key);
                call.body(r#"{"txn":[{"incr":"copied"}]}"#)
            };
            bulk(&side, "first").expect(200).await;
            let export = |name: &str| {
                format!(
                    "bucket import {name} {}",
                    file(name, &side.ok("bucket export shop").stdout)
                )
            };
            let small = export("small");
            let source = format!("return [[{}]]", "x".repeat(20_000));
            side.call("PUT /shop/scripts/long").body(source.clone()).must(TIMEOUT).await;
            side.call("PUT /-/buckets/shop/indexes/i")
                .body(r#"{"prefix":"p:","fields":["a"]}"#)
                .must(TIMEOUT)
                .await;
            let mut lines = vec![export("indexed")];
            side.call("DELETE /-/buckets/shop/indexes/i").must(TIMEOUT).await;
            for number in 0..15 {
                side.call(&format!("PUT /shop/scripts/s{number}"))
                    .body(source.clone())
                    .must(TIMEOUT)
                    .await;
            }
            lines.push(export("scripts"));
            lines
                .push(format!("load shop {}", file("rows.jsonl", &format!(r#"["k","{source}"]"#))));

            let disk = nix::sys::statvfs::statvfs(side.cluster.data(1)).unwrap();
            side.restart_with(
                "--disk-reserve-bytes",
                disk.blocks_available() * disk.fragment_size() * 3 / 4,
            )
            .await;
            bulk(&side, "second").expect(507).await;
            bulk(&side, "first").expect(200).await;
            assert_eq!(side.call("GET /shop/copied").expect(200).await.text(), "1");
            for (line, command) in Vec::from_iter(lines.iter().map(|line| (line, side.spawn(line))))
            {
                let output = finished(command).await;
                assert!(
                    !output.success && output.stderr.contains("other buckets"),
                    "{line}: {output:?}"
                );
            }
            side.ok(&small);
        }
    }
}

mod nightly {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_bucket_that_does_not_fit_never_stops_the_targets_other_buckets() {
        let scenario = Scenario::begin("move-room");
        let disk = match Disk::of(scenario.dir(), 320 << 20) {
            Ok(disk) => disk,
            Err(why) => return skip(&format!("cannot mount a disk image: {why}")),
        };
        let launch = Launch::of(1).flag("--disk-reserve-bytes", 64 << 20);
        let places = vec![Location::on_loopback(1, disk.path().join("data"))];
        let new = Side::of(Cluster::launch_at(&launch, scenario.dir().join("new"), places)).await;
        new.cluster.create_bucket(1, "tenant", "").await;
        let old = Side::with_shop(&scenario, "old").await;
        old.fill(300).await;
        old.fails(&move_to(&new, ""), "--skip-space-check");
        assert_eq!(new.state().await, "");

        let write = async || {
            new.anonymous("PUT /tenant/k").expect(200).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        };
        let output = tokio::select! {
            output = finished(old.spawn(&move_to(&new, "--skip-space-check"))) => output,
            never = async { loop { write().await } } => never,
        };
        assert!(!output.success && output.stderr.contains("space"), "{output:?}");
        assert_eq!(new.state().await, "incoming");
        // The node still flushes rows after the copy has stopped, and measures its disk only at intervals.
        for _ in 0..200 {
            write().await;
        }
        old.ok(&move_to(&new, "--abort"));
        assert_eq!([old.state().await, new.state().await], ["serving", "away"]);
        write().await;

        let file = scenario.dir().join("export");
        std::fs::write(&file, old.ok("bucket export shop").stdout).unwrap();
        let output = tokio::select! {
            output = finished(new.spawn(&format!("bucket import copy {}", file.display()))) => output,
            never = async { loop { write().await } } => never,
        };
        assert!(!output.success && output.stderr.contains("other buckets"), "{output:?}");
        write().await;
    }
}
