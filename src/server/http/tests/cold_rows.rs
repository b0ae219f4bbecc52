//! Requests that miss their rows run again, and nobody can tell.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use futures::future::join_all;
use kvdb_replica::storage::memory_only;
use kvdb_rows::kv::{BucketName, Table, store};
use serde_json::{Value, json};

use super::*;
use crate::features::apps::tests;

/// Each key has a block of its own. `pcall` must not hide a miss.
const READ: &str = "local key = `k{kvdb.var.i}`
local _, value = pcall(function()
  return if kvdb.var.i % 2 == 0 then kvdb.get(key) else kvdb.list(key, {values = true})[1][2]
end)
assert(#value == 9000)";
const COUNT: &str = "kvdb.print(select(2, kvdb.incr('n')))";

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_request_takes_effect_once_and_a_batch_keeps_its_order() {
    static FETCHES: AtomicUsize = AtomicUsize::new(0);
    let fetcher = |_, _, _| {
        FETCHES.fetch_add(1, Ordering::Relaxed);
        async { Default::default() }.boxed()
    };
    let edge = HttpLayer::private(Environment {
        fetcher: Some(Arc::new(fetcher)),
        ..Environment::default()
    })
    .await;
    edge.push(
        json!({"endpoints": {"p": {"url": "http://127.0.0.1:1"}}}),
        &format!("kvdb.fetch('p', {{}}) {READ} {COUNT}"),
    )
    .await;
    let fill = "for i = 100, 399 do kvdb.set(`k{i}`, ('x'):rep(9000)) end";
    for (name, source) in [("fill", fill), ("r?readonly", READ), ("w", &format!("{READ} {COUNT}"))]
    {
        edge.as_owner(&format!("PUT /b/scripts/{name}"), source).await;
    }
    edge.as_owner("POST /b/scripts/fill", "").await;
    let state = edge.node.database().state();
    state.make_cold().unwrap();
    let id = edge.node.database().bucket_id(&BucketName::parse("b").unwrap()).await.unwrap();
    assert!(memory_only(|| store::named(&state.latest(), id, Table::Key, "k399")).1);

    // Every other line finds its row in memory, and could overtake.
    let lines = (0..40).map(|line| {
        json!({"run": "w", "params": {"i": (100 + line % 2 * line).to_string()}}).to_string() + "\n"
    });
    let batch = edge
        .send(
            "POST /b/scripts/",
            &[tests::OWNER, ("content-type", "application/jsonl")],
            &lines.collect::<String>(),
        )
        .await;
    let counts =
        batch.body.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["body"].clone());
    assert!(counts.eq((1..=40).map(|count| json!(count.to_string()))), "{}", batch.body);

    let starts =
        ["POST /b/scripts/w?i=", "POST /~b/?i=", "GET /b/scripts/r?i=", "GET /b/k", "DELETE /b/k"];
    let lines: Vec<_> = starts
        .iter()
        .cycle()
        .zip(200..300)
        .map(|(start, number)| format!("{start}{number}"))
        .collect();
    for (reply, line) in join_all(lines.iter().map(|line| edge.send(line, &[tests::OWNER], "")))
        .await
        .iter()
        .zip(&lines)
    {
        assert!(reply.status < 300, "{line}: {}", reply.brief());
    }
    assert_eq!(
        (edge.as_owner("GET /b/n", "").await.body, FETCHES.load(Ordering::Relaxed)),
        ("80".to_owned(), 20)
    );
    for (name, calls) in [("w", 60), ("r", 20)] {
        let stats =
            edge.node.database().script_stats(id, &kvdb_rows::kv::ScriptName::parse(name).unwrap());
        assert_eq!((stats.calls, stats.errors), (calls, 0), "{name}");
    }
}
