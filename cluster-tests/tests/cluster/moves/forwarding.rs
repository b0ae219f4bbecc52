//! Forwarding is verified before a move, and its later failures are short and visible.

use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

const DELAY_MAX: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_url_must_lead_from_the_source_to_the_target() {
    let scenario = Scenario::begin("forward-identity");
    let (old, new) = plain_pair(&scenario).await;
    let third = Side::start(&scenario, "third", Launch::of(1)).await;
    // The command needs only the first URL. So, as with a tunnel, only the source can notice the mistake.
    for wrong in [old.urls(), third.urls()] {
        old.fails(&format!("{},{wrong} --forward", move_to(&new, "")), &wrong);
    }
    assert_eq!([old.state().await, new.state().await], ["serving", ""]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_target_must_trust_the_source_as_a_proxy() {
    let scenario = Scenario::begin("forward-trust");
    let (old, mut new) = plain_pair(&scenario).await;
    new.restart_with("--trusted-proxies", "127.9.9.9/32").await;
    old.fails(&move_to(&new, "--forward"), "--trusted-proxies");
    assert_eq!([old.state().await, new.state().await], ["serving", ""]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_wait_is_not_taken_for_a_frozen_node() {
    let scenario = Scenario::begin("forward-wait");
    let (old, _new) = forwarding_pair(&scenario).await;
    old.call("POST /-/buckets/shop/queues/q/take?wait=6").timeout(TIMEOUT).expect(204).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_target_shows_in_the_metrics_and_the_status_of_the_source() {
    let scenario = Scenario::begin("forward-stopped");
    let (old, mut new) = forwarding_pair(&scenario).await;
    let failures = async || old.cluster.metric(1, "kvdb_moved_failures_total").await.unwrap_or(0);
    let warns = || old.ok("status").stdout.contains("forward");
    // A client that abandons its upload or garbles it says nothing about the target.
    for rest in
        ["Content-Length: 9\r\n\r\nabc", "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\nzz\r\n"]
    {
        let mut socket = old.connect().await;
        socket.write_all((head("PUT /shop/k", "kvdb.test") + rest).as_bytes()).await.unwrap();
        if rest.starts_with("Content") {
            socket.shutdown().await.unwrap();
        }
        _ = socket.read(&mut [0; 99]).await;
    }
    old.call("GET /shop/k").expect(404).await;
    assert_eq!((failures().await, warns()), (0, false));
    new.cluster.stop(1).await;
    old.call("GET /shop/k").expect(503).await;
    assert_eq!(failures().await, 1);
    wait::until("a warning", TIMEOUT, async || holds(warns(), String::new)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_long_a_chain_of_clusters_names_its_remedy() {
    let scenario = Scenario::begin("forward-chain");
    let mut chain = vec![Side::with_shop(&scenario, "0").await];
    for number in 1..5 {
        chain[0].call("PUT /shop/k").expect(200).await;
        chain.push(Side::start(&scenario, &number.to_string(), Launch::of(1)).await);
        chain[number - 1].ok(&move_to(&chain[number], "--forward"));
    }
    let reply = chain[0].call("GET /shop/k").send().await.unwrap();
    assert!(reply.text().contains("kvdb bucket move"), "{reply}");
    chain[0].ok(&move_to(&chain[4], "--forward"));
    chain[0].call("GET /shop/k").expect(200).await;
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn the_source_leaves_a_frozen_node_and_repeats_only_reads() {
            let scenario = Scenario::begin("forward-frozen");
            let mut old = Side::with_shop(&scenario, "old").await;
            let mut new = Side::start(&scenario, "new", Launch::of(3)).await;
            let leader = new.cluster.leader().await;
            let urls = new.cluster.urls(&[new.node, leader]).join(",");
            old.call("PUT /shop/k").body("kept").expect(200).await;
            old.ok(&format!("bucket move shop --yes --forward --to {urls}"));
            for (line, status, text) in
                [("GET /shop/k", 200, "kept"), ("PUT /shop/k", 503, "outcome_unknown")]
            {
                old.call("GET /shop/k").must(TIMEOUT).await;
                new.cluster.pause(new.node);
                let call = old.call(line).header("accept", "application/json").timeout(DELAY_MAX);
                let reply = call.expect(status).await;
                assert!(reply.text().contains(text), "{reply}");
                old.call("PUT /shop/next").expect(200).await;
                assert_eq!(old.call("GET /shop/k").expect(200).await.text(), "kept");
                new.cluster.resume(new.node);
                // After a restart, the source tries the first URL again.
                old.restart().await;
            }
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn sigterm_ends_a_forwarded_stream() {
            let scenario = Scenario::begin("forward-shutdown");
            let (mut old, _new) = forwarding_pair(&scenario).await;
            let request =
                head("GET /shop/?watch", "kvdb.test") + "Accept: text/event-stream\r\n\r\n";
            let (mut socket, mut status, mut rest) = (old.connect().await, [0; 12], String::new());
            socket.write_all(request.as_bytes()).await.unwrap();
            socket.read_exact(&mut status).await.unwrap();
            assert_eq!(&status, b"HTTP/1.1 200");
            let began = Instant::now();
            assert!(old.cluster.stop(1).await.success());
            assert!(began.elapsed() < DELAY_MAX, "the stop took {:?}", began.elapsed());
            socket.read_to_string(&mut rest).await.unwrap();
            assert!(rest.ends_with("\r\n0\r\n\r\n"), "the stream was cut: {rest:?}");
        }
    }
}
