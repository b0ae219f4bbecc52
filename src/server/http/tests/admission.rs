//! Neither strangers nor the clients of one bucket can use up what all clients share.

use kvdb_rows::kv::BucketName;

use super::*;
use crate::features::apps::tests;
use crate::http::frontend::admission::{Admission, HeldBytes};

/// An edge that admits this many lists, and this many bytes of bodies and answers.
async fn http_layer(lists: usize, body_bytes: usize) -> HttpLayer {
    let mut edge = HttpLayer::start(Options::default()).await;
    edge.bucket("id=b&secret_key=s").await;
    Arc::get_mut(&mut edge.service.0).unwrap().admission =
        Arc::new(Admission::new(lists, body_bytes).with_watches(1, 1));
    edge
}

/// Returns true if the bucket has hardly any bytes left.
fn is_full(edge: &HttpLayer) -> bool {
    let mut held = HeldBytes::of(Some(&BucketName::parse("b").unwrap()));
    edge.service.0.admission.add_body_bytes(&mut held, 100_000).is_err()
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_are_refused_before_they_wait_for_anything() {
    let edge = http_layer(0, 1 << 20).await;
    for path in ["", "tokens/", "scripts/", "scripts/s?source", "?watch&since=9999999"] {
        for (key, status) in [("", 403), ("wrong", 401)] {
            let sign = if path.contains('?') { '&' } else { '?' };
            let key = if key.is_empty() { String::new() } else { format!("{sign}key={key}") };
            let refused = edge.request(&format!("GET /b/{path}{key}")).await;
            assert_eq!(refused.status, status, "{path}{key}: {}", refused.body);
            assert!(!refused.header("x-kvdb-revision").is_empty(), "{path}");
        }
    }
    for path in ["", "tokens/"] {
        let waited = edge.request(&format!("GET /b/{path}?key=s")).await;
        assert_eq!(waited.status, 503, "{path}: no list is admitted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_waits_for_a_revision_takes_no_place() {
    let edge = http_layer(1, 1 << 20).await;
    tokio::select! {
        biased;
        early = edge.request("GET /b/?min_revision=99999999999") => panic!("{}", early.brief()),
        list = edge.request("GET /b/?key=s") => assert_eq!(list.brief(), "200 "),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_bucket_cannot_take_all_places() {
    let edge = http_layer(4, 1 << 20).await;
    edge.bucket("id=c").await;
    let b = edge.node.database().read(&BucketName::parse("b").unwrap()).await.unwrap().bucket();
    let permit = edge.service.0.admission.admit_list(b).await.unwrap();
    let (same_bucket, other) = tokio::join!(edge.request("GET /b/?key=s"), edge.request("GET /c/"));
    assert_eq!((same_bucket.status, other.brief().as_str()), (503, "200 "));
    drop(permit);
    assert_eq!(edge.request("GET /b/?key=s").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_answers_are_counted_until_they_are_sent() {
    let edge = http_layer(1, 250_000).await;
    let source = "kvdb.print(string.rep('x', 200000))";
    assert_eq!(edge.send("PUT /b/scripts/s?key=s", &[], source).await.status, 200);
    assert_eq!(edge.send("PUT /b/scripts/r?readonly&key=s", &[], source).await.status, 200);
    for (line, body) in [
        ("GET /b/scripts/s?key=s", ""),
        ("GET /b/scripts/r?key=s", ""),
        ("POST /b/scripts/?dry_run&key=s", "kvdb.print(string.rep('\\1', 100000))"),
    ] {
        assert!(!is_full(&edge), "{line}");
        let response = edge.respond(line, &[], body).await;
        assert_eq!(response.status(), 200, "{line}");
        assert!(is_full(&edge), "{line}");
        let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
        assert!(body.len() >= 200_000 && is_full(&edge), "{line}: not sent yet");
        drop(body);
    }
    assert!(!is_full(&edge));
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_downloads_of_any_kind_stop_neither_other_buckets_nor_small_requests() {
    let (edge, large) = (http_layer(1, 2 << 20).await, "x".repeat(100_000));
    edge.bucket("id=c").await;
    let source = "kvdb.print((kvdb.get('k')))";
    edge.push(serde_json::json!({}), source).await;
    for (path, body) in [("k?", &*large), ("scripts/s?", source), ("scripts/r?readonly&", source)] {
        assert_eq!(edge.send(&format!("PUT /b/{path}key=s"), &[], body).await.status, 200);
    }
    for line in ["GET /b/k", "GET /b/scripts/r", "POST /b/scripts/s", "GET /~b/", "POST /~b/"] {
        let mut unread = Vec::new();
        for _ in 0..40 {
            unread.push(edge.respond(line, &[tests::OWNER], "").await);
        }
        let count =
            |status: u16| unread.iter().filter(|response| response.status() == status).count();
        assert!(
            (18..=20).contains(&count(200)) && count(200) + count(503) == 40,
            "{line}: {}",
            count(200)
        );
        for (other, body) in [
            ("PUT /c/k", &*large),
            ("GET /c/k", ""),
            ("PUT /b/small?key=s", "v"),
            ("GET /b/small?key=s", ""),
            ("PATCH /b?key=s", "default_ttl=0"),
        ] {
            assert!(edge.send(other, &[FORM], body).await.status < 300, "{other} beside {line}");
        }
    }
}

mod alone {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn as_many_long_scripts_run_at_once_as_the_executor_has_threads() {
        let edge =
            HttpLayer::start(Options { executor_threads: Some(32), ..Options::default() }).await;
        let long = "local n = 0 for step = 1, 500000 do n = (n * 31 + step) % 1000003 end kvdb.set('n', n)";
        for bucket in 0..24 {
            edge.bucket(&format!("id=b{bucket}")).await;
            assert!(
                edge.send(&format!("PUT /b{bucket}/scripts/long"), &[], long).await.status < 300
            );
        }
        let client = async |bucket| {
            for _ in 0..3 {
                let reply = edge.request(&format!("POST /b{bucket}/scripts/long")).await;
                assert_eq!(reply.brief(), "200 ");
            }
        };
        futures::future::join_all((0..24).map(client)).await;
    }
}
