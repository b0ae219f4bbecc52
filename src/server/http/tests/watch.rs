//! Watches, as a client sees them.

use std::time::Duration;

use axum::body::BodyDataStream;
use futures::StreamExt;

use super::*;

/// An open watch.
struct Watch {
    revision: u64,
    body: BodyDataStream,
    text: String,
}

impl Watch {
    async fn open(edge: &HttpLayer, query: &str, headers: &[(&str, &str)]) -> Self {
        let response = edge.respond(&format!("GET /b/?watch{query}"), headers, "").await;
        let (parts, body) = response.into_parts();
        assert_eq!((parts.status.as_u16(), &parts.headers["content-type"]), (200, &EVENTS));
        assert_eq!(parts.headers["cache-control"], "no-store");
        let revision = parts.headers["x-kvdb-revision"].to_str().unwrap().parse().unwrap();
        Watch { revision, body: body.into_data_stream(), text: String::new() }
    }

    /// The next event, its lines joined; nothing at the end.
    async fn next(&mut self) -> Option<String> {
        loop {
            if let Some((event, rest)) = self.text.split_once("\n\n") {
                let (event, rest) = (event.replace('\n', " "), rest.to_owned());
                self.text = rest;
                return Some(event);
            }
            let piece = tokio::time::timeout(Duration::from_secs(20), self.body.next());
            let piece = piece.await.expect("a piece in time")?.unwrap();
            self.text.push_str(std::str::from_utf8(&piece).unwrap());
        }
    }

    async fn events(&mut self, count: usize) -> Vec<String> {
        let mut events = Vec::new();
        while events.len() < count {
            events.push(self.next().await.unwrap());
        }
        events
    }
}

const EVENTS: http::HeaderValue =
    http::HeaderValue::from_static("text/event-stream; charset=utf-8");

async fn put(edge: &HttpLayer, key: &str, value: &str) -> u64 {
    let put = edge.send(&format!("PUT /b/{key}"), &[], value).await;
    assert_eq!(put.status, 200);
    put.header("x-kvdb-revision").parse().unwrap()
}

/// Leaves out the times of commits, which no test knows.
fn without_times(events: Vec<String>) -> Vec<String> {
    let cut = |event: String| match event.split_once(",\"time\":") {
        Some((event, time)) => {
            assert!(time.trim_end_matches('}').parse::<u64>().is_ok(), "{time}");
            format!("{event}}}")
        }
        None => event,
    };
    events.into_iter().map(cut).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_sends_changes_with_a_commit_after_each_command() {
    let edge = HttpLayer::start(Options::default()).await;
    edge.bucket("id=b").await;
    let mut watch = Watch::open(&edge, "&prefix=a", &[]).await;
    let first = watch.revision;
    let at = format!("event: at id: {first} data: {{\"revision\":{first}}}");
    assert_eq!(watch.next().await.unwrap(), at);
    put(&edge, "other", "x").await;
    let source = "kvdb.set('a2', 'x\\ny') kvdb.set('a1', 7) kvdb.set('b', 1) kvdb.delete('a0')";
    put(&edge, "a0", "old").await;
    edge.send("PUT /b/scripts/s", &[], source).await;
    let ran = edge.request("GET /b/scripts/s").await;
    let last: u64 = ran.header("x-kvdb-revision").parse().unwrap();
    let set = first + 2;
    assert_eq!(
        without_times(watch.events(6).await),
        [
            format!("event: set data: {{\"key\":\"a0\",\"value\":\"old\",\"revision\":{set}}}"),
            format!("event: commit id: {set} data: {{\"revision\":{set},\"changes\":1}}"),
            format!("event: delete data: {{\"key\":\"a0\",\"revision\":{last}}}"),
            format!("event: set data: {{\"key\":\"a1\",\"value\":7,\"revision\":{last}}}"),
            format!("event: set data: {{\"key\":\"a2\",\"value\":\"x\\ny\",\"revision\":{last}}}"),
            format!("event: commit id: {last} data: {{\"revision\":{last},\"changes\":3}}"),
        ]
    );
    edge.node.begin_shutdown();
    let end = format!("event: end data: {{\"reason\":\"shutdown\",\"revision\":{last}}}");
    assert_eq!((watch.next().await, watch.next().await), (Some(end), None));
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_watches_are_refused() {
    let edge = HttpLayer::start(Options::default()).await;
    edge.bucket("id=b&read_key=r&open_writes=true").await;
    for (line, status) in [
        ("HEAD /b/?watch&key=r", 400),
        ("GET /b/?watch&key=r&since=x", 400),
        ("GET /b/?watch", 403),
        ("GET /b/?watch&key=wrong", 401),
        ("GET /b/?watch&since=999999", 403),
        ("GET /none/?watch", 404),
        ("GET /b/?watch&key=r&since=999999", 503),
        ("GET /b/?watch&key=r&since=1", 410),
    ] {
        let refused = edge.send(line, &[JSON], "").await;
        assert_eq!(refused.status, status, "{line}: {}", refused.body);
        let [names, retry] =
            ["x-kvdb-revision", "retry-after"].map(|h| !refused.header(h).is_empty());
        assert_eq!((names, retry), (![400, 404].contains(&status), status == 503), "{line}");
        assert_eq!(refused.body.contains("revision_gone"), status == 410, "{}", refused.body);
    }
    let not_watched = edge.request("GET /b/?watch=0&key=r").await;
    assert_eq!(not_watched.brief(), "200 ");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_resumes_after_a_restart_until_the_history_is_purged() {
    let edge = HttpLayer::start(Options::default()).await;
    edge.bucket("id=b").await;
    let first = put(&edge, "k", "1").await;
    for value in ["2", "3"] {
        put(&edge, "k", value).await;
    }
    let edge = edge.restart(Options::default()).await;
    let id = first.to_string();
    let mut watch = Watch::open(&edge, "&since=0", &[("last-event-id", &id)]).await;
    let events = watch.events(5).await;
    assert!(events[0].starts_with(&format!("event: at id: {first} ")), "{events:?}");
    assert!(events[1].contains("\"value\":2,") && events[3].contains("\"value\":3,"), "{events:?}");
    put(&edge, "k", "4").await;
    assert!(watch.next().await.unwrap().contains("\"value\":4,"));

    edge.node.database().raft().snapshot().await.unwrap();
    let purged = || edge.node.status().purged_index == edge.node.status().applied_index;
    for _ in 0..1_000 {
        if purged() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(purged());
    let gone = edge.send("GET /b/?watch", &[("last-event-id", &id)], "").await;
    let revision = (first + 3).to_string();
    assert_eq!((gone.status, gone.header("x-kvdb-revision")), (410, revision.as_str()));
    let mut watch = Watch::open(&edge, "", &[("last-event-id", &revision)]).await;
    assert!(watch.next().await.unwrap().starts_with(&format!("event: at id: {revision} ")));
}

/// The watch of a client that is gone must end.
#[tokio::test(flavor = "multi_thread")]
async fn watches_are_limited_by_bucket_and_node_until_their_clients_are_gone() {
    let edge = HttpLayer::start(Options { watches_max: Some(2000), ..Options::default() }).await;
    let mut open = Vec::new();
    for (bucket, all, option) in [("b", 1500, "--bucket-watches-max"), ("c", 2000, "--watches-max")]
    {
        edge.bucket(&format!("id={bucket}")).await;
        let request = format!("GET /{bucket}/?watch");
        while open.len() < all {
            open.push(edge.respond(&request, &[], "").await);
        }
        assert!(open.iter().all(|response| response.status() == 200));
        let full = edge.request(&request).await;
        assert!(full.status == 503 && full.body.contains(option), "{}", full.body);
    }
    drop(open);
    for _ in 0..1_000 {
        if edge.respond("GET /b/?watch", &[], "").await.status() == 200 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("no watch is admitted");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_watch_ends_when_its_token_expires_or_is_revoked() {
    // No sweep deletes the expired token.
    let rarely = Options { task_intervals: Some("expiry=1h".to_owned()), ..Options::default() };
    let edge = HttpLayer::start(rarely).await;
    edge.bucket("id=b&secret_key=s&read_key=r&signing_key=g").await;
    let mut watches = Vec::new();
    for ttl in [600, 600, 3] {
        let form = format!("permissions=read,enumerate&ttl={ttl}");
        let created = edge.send("POST /b/tokens/?key=s", &[FORM], &form).await;
        let token = created.body.trim().trim_start_matches("access_token=").to_owned();
        let mut watch = Watch::open(&edge, &format!("&prefix=a&key={token}"), &[]).await;
        assert!(watch.next().await.unwrap().starts_with("event: at"));
        watches.push((token, watch));
    }
    let id = watches[1].0.split_once('.').unwrap().0;
    assert!(edge.request(&format!("DELETE /b/tokens/{id}?key=s")).await.status < 300);
    for (_, watch) in &mut watches[1..] {
        assert!(watch.next().await.unwrap().starts_with(r#"event: end data: {"reason":"revoked""#));
    }
    put(&edge, "a?key=s", "1").await;
    assert!(watches[0].1.next().await.unwrap().starts_with("event: set"));
}
