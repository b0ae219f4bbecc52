//! `kvdb.watch`.

use cluster_tests::sse::Stream;

use super::*;

const LIVE: &str = r#"
    local prefix = kvdb.get("session:" .. (kvdb.req.cookies.sid or "")) or kvdb.respond(401)
    kvdb.watch(prefix)
"#;

/// An open watch of the app at [`HOST`].
pub(super) struct Events(pub(super) Stream);

impl Events {
    pub(super) async fn open(url: String, headers: &[(&str, &str)]) -> Self {
        Events(Stream::open(url, &[&[("host", HOST)], headers].concat()).await)
    }

    /// The next event but `at`, as its name and its key or reason, and the ID that it sets.
    async fn next(&mut self) -> (String, Option<String>) {
        loop {
            let event = self.0.next().await.expect("the stream goes on");
            let (name, data) =
                (event.field("event").unwrap(), event.data().parse::<Value>().unwrap());
            if name != "at" {
                let detail = data["key"].as_str().or(data["reason"].as_str()).unwrap_or_default();
                let id = event.field("id").map(str::to_owned);
                return (format!("{name} {detail}").trim().to_owned(), id);
            }
        }
    }

    /// Expects events, and returns the ID of the last.
    pub(super) async fn expect(&mut self, expected: &[&str]) -> Option<String> {
        let mut id = None;
        for expected in expected {
            let event;
            (event, id) = self.next().await;
            assert_eq!(event, *expected);
        }
        id
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_starts_with_the_keys_resumes_and_is_revoked() {
    let launch = Launch::of(3).flag("--task-intervals", "watch-grant=200ms");
    let mut shop = Shop::start("app-live", launch).await;
    shop.push_main(LIVE).await;
    shop.bind().await;
    for pair in ["session:1 a:", "a:1 x", "a:2 x", "b:1 x"] {
        shop.ok(&format!("set shop {pair}"));
    }
    shop.on_host("GET /").expect(401).await;
    let (cookie, url) = (("cookie", "__Host-sid=1"), shop.cluster.at(shop.node, "/"));
    let mut events = Events::open(url.clone(), &[cookie]).await;
    assert_eq!(events.expect(&["reset"]).await.as_deref(), Some(""), "a cut here must not resume");
    let id = events.expect(&["set a:1", "set a:2", "commit"]).await.unwrap();
    shop.ok("set shop b:2 x");
    shop.ok("delete shop a:1");
    events.expect(&["delete a:1", "commit"]).await;

    shop.scenario.phase("the leader dies");
    let leader = shop.cluster.leader().await;
    shop.cluster.kill(leader);
    shop.cluster.leader().await;
    shop.request("PUT /shop/a:3").bearer("s").must(TIMEOUT).await;
    events.expect(&["set a:3", "commit"]).await;
    let mut resumed = Events::open(url.clone(), &[cookie, ("last-event-id", &id)]).await;
    resumed.expect(&["delete a:1", "commit", "set a:3", "commit"]).await;
    let (revision, tag) = id.split_once('-').unwrap();
    for unknown in [&format!("999999-{tag}"), revision, "nonsense"] {
        let mut fresh = Events::open(url.clone(), &[cookie, ("last-event-id", unknown)]).await;
        fresh.expect(&["reset", "set a:2", "set a:3", "commit"]).await;
    }

    shop.scenario.phase("the handler grants another prefix, then none");
    shop.ok("set shop session:1 b:");
    assert_eq!(events.expect(&["end revoked"]).await.as_deref(), Some(""));
    let mut other = Events::open(url, &[cookie]).await;
    other.expect(&["reset", "set b:1", "set b:2", "commit"]).await;
    shop.ok("delete shop session:1");
    other.expect(&["end revoked"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_is_reset_once_its_history_is_gone_and_has_a_limit() {
    let shop = Shop::start("app-live-limits", Launch::of(1).keep_entries(0)).await;
    shop.push_main("kvdb.watch('k')").await;
    shop.bind().await;
    let since = Events::open(shop.cluster.at(1, "/"), &[])
        .await
        .expect(&["reset", "commit"])
        .await
        .unwrap();
    for thousand in 0..10 {
        let sets: Vec<_> =
            (0..1000).map(|n| json!({"set": format!("k{thousand}{n:03}"), "value": "v"})).collect();
        shop.request("POST /shop")
            .bearer("s")
            .body(json!({"txn": sets}).to_string())
            .expect(200)
            .await;
    }
    cluster_tests::wait::until("the log to be purged", TIMEOUT, async || {
        shop.cluster.admin("POST", 1, "/-/cluster/snapshot", "").await;
        let status = shop.cluster.try_status(1).await?;
        cluster_tests::wait::holds(
            status.purged_index >= status.applied_index.map(|index| index - 1),
            || format!("{status:?}"),
        )
    })
    .await;
    let mut events = Events::open(shop.cluster.at(1, "/"), &[("last-event-id", &since)]).await;
    events.expect(&["reset"]).await;
    for number in 0..10_000 {
        events.expect(&[&format!("set k{number:04}")]).await;
    }
    events.expect(&["commit"]).await;
    shop.ok("set shop k-more v");
    assert!(shop.on_host("GET /").expect(413).await.text().contains("request id"));
    assert!(
        shop.ok("logs shop").stdout.contains("10000 keys"),
        "the remedy is for the app's author"
    );
}
