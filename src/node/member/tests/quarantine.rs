//! The moments between the start of a quarantine and the end of its preparations.

use std::sync::OnceLock;

use tracing::instrument::WithSubscriber;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_refuses_requests_before_it_logs_its_quarantine() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, 1).await.remove(0);
    let (database, is_refusing) = (node.database().clone(), Arc::new(OnceLock::new()));
    let seen = Arc::clone(&is_refusing);
    // Writing a line of the log can block, and the status already reports the quarantine by then.
    let log = tracing_subscriber::fmt().with_writer(move || {
        seen.get_or_init(|| database.corruption().is_some());
        std::io::sink()
    });
    node.database().quarantine_diverged("evidence").with_subscriber(log.finish()).await;
    assert_eq!(is_refusing.get(), Some(&true));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_at_the_start_of_a_quarantine_includes_the_end_of_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, 1).await.remove(0);
    let (database, bucket) = (node.database(), BucketName::parse("b").unwrap());
    database.create_bucket(bucket.clone(), PolicyPatch::default(), None).await.unwrap();
    let export = async {
        assert!(database.quarantine().is_some());
        node.backups().export(&bucket, None).await.unwrap();
        database.rescued_index()
    };
    let ((), exported_index) =
        tokio::join!(biased; database.quarantine_diverged("evidence"), export);
    assert_eq!(exported_index, Some(database.raft().status().last_log_index));
}
