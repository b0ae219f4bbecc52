//! The load of a bucket, by script and by route.

use futures::FutureExt;
use kvdb_engine::api::usage::Usage;

use super::*;
use crate::features::apps::tests;

#[tokio::test(flavor = "multi_thread")]
async fn each_request_counts_once_for_its_bucket_and_for_its_script_or_route() {
    let edge = HttpLayer::private(Environment::default()).await;
    edge.push(
        serde_json::json!({}),
        "kvdb.serve({['GET /items/:id'] = function() kvdb.print('item') end})",
    )
    .await;
    edge.as_owner("PUT /b/scripts/s", "kvdb.print(assert(kvdb.var.text))").await;
    let read = async || {
        serde_json::from_str::<Usage>(&edge.as_owner("GET /-/buckets/b/usage", "").await.body)
            .unwrap()
            .rows
    };
    let before = read().await[0].requests;
    for line in [
        "POST /b/scripts/s?text=a",
        "POST /b/scripts/s",
        "POST /b/scripts/invented",
        "GET /~b/items/1",
        "GET /~b/items/2",
    ] {
        edge.send(line, &[tests::OWNER], "123").await;
    }
    assert!(edge.request("GET /b/k?min_revision=99999").now_or_never().is_none());
    let rows = read().await;
    let found: Vec<_> = rows
        .iter()
        .map(|row| (&*row.kind, &*row.name, row.requests, row.errors, row.abandoned))
        .collect();
    assert_eq!(
        found,
        [
            ("bucket", "b", before + 6, 2, 1),
            ("script", "s", 2, 1, 0),
            ("route", "GET /items/:id", 2, 0, 0)
        ]
    );
    assert_eq!((rows[1].bytes_in, rows[2].bytes_out), (6, 8));
    assert!(rows.iter().all(|row| row.running_us > 0) && rows[1].waiting_us > 0);
}
