//! The restore of one bucket reads only the parts that it needs, wherever the bucket lies in the backup.

use cluster_tests::cli::Cli;
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;

/// Each has so many values of 128 KiB. A part of a base has 32.
const BUCKETS: [(&str, usize); 6] =
    [("first", 40), ("empty", 0), ("wide", 70), ("small", 1), ("anew", 30), ("last", 40)];

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn each_bucket_comes_back_alone() {
        let scenario = Scenario::begin("bucket-restore");
        let store = scenario.dir().join("backups").display().to_string();
        let cluster = Launch::of(1).start(&scenario).await;
        let set = async |bucket: &str, key: usize, value: String| {
            let call = cluster.http.call("PUT", cluster.at(1, &format!("/{bucket}/{key}")));
            call.body(value).expect(200).await;
        };
        for (bucket, count) in BUCKETS {
            cluster.create_bucket(1, bucket, "").await;
            for key in 0..count {
                set(bucket, key, format!("{bucket:-<13}{key:03}").repeat(8192)).await;
            }
        }
        cluster.ok(&format!("backup create {store}"));
        cluster.http.call("DELETE", cluster.at(1, "/anew/?confirm=anew")).expect(200).await;
        cluster.create_bucket(1, "anew", "").await;
        for (bucket, _) in BUCKETS {
            set(bucket, 0, format!("{bucket} in the log")).await;
        }
        cluster.ok(&format!("backup create {store}"));

        let restore = |bucket: &str, copy: &str| {
            cluster.cli(1, &["restore", "--from", &store, "--bucket", bucket, "--as", copy])
        };
        for (bucket, _) in BUCKETS {
            let copy = format!("{bucket}-copy");
            let restored = restore(bucket, &copy);
            assert!(restored.success, "{}", restored.stderr);
            let key = restored.stdout.split_once("secret key").unwrap().1.trim();
            let copied = cluster.ok(&format!("list {copy} --values --key {key}")).stdout;
            assert!(copied == cluster.ok(&format!("list {bucket} --values")).stdout, "{bucket}");
        }

        scenario.phase("a damaged part stops only the buckets that need it");
        let only_child =
            |dir: &std::path::Path| dir.read_dir().unwrap().next().unwrap().unwrap().path();
        let base = only_child(&only_child(store.as_ref()).join("base"));
        assert!(base.join("00006").exists() && !base.join("00007").exists());
        // A part of another size would disqualify the whole base before any is read.
        let size = base.join("00006").metadata().unwrap().len();
        std::fs::write(base.join("00006"), vec![0; size as usize]).unwrap();
        assert!(restore("first", "first-again").success);
        assert!(!restore("last", "last-again").success);
    }
}
