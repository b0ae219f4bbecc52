//! Outbound requests, to a receiver on loopback.

use cluster_tests::receiver::{Received, Receiver};

use super::*;

const REPLY: (&str, &str) = ("reply", "kvdb.incr(`{kvdb.job.args}:{kvdb.job.response.status}`)");

/// The first part of a path is the status: always, `once` before 200, or `hang`.
fn status(request: &Received) -> Option<u16> {
    match request.path.split(['/', '?']).nth(1).unwrap() {
        "hang" => None,
        "once" => Some(if request.repeats == 0 { 503 } else { 200 }),
        status => status.parse().ok(),
    }
}

/// An app whose route `send` passes on its variables.
async fn start(name: &'static str, launch: Launch, reply: (&str, &str)) -> (Shop, Receiver) {
    let (shop, receiver) =
        (Shop::start(name, launch).await, Receiver::start("127.0.0.1", status).await);
    shop.request("PUT /-/buckets/shop/secrets/KEY")
        .bearer("s")
        .body("hunter2hunter2")
        .expect(200)
        .await;
    let endpoint = json!({"url": receiver.url, "headers": {"Authorization": "Bearer ${KEY}"}, "concurrency": 32});
    let short = json!({"url": receiver.url, "timeout": 1});
    let send = "local v = kvdb.var for i = 1, tonumber(v.n) or 1 do
        kvdb.send(v.to or 'a', {path = `/{v.path}`, json = {i = i}}, {id = v.id, reply = v.reply, args = v.reply and v.id, attempts = tonumber(v.attempts)})
        end if v.fail then kvdb.respond(409) end";
    let routes = [("send", send), ("cancel", "return {kvdb.cancel(kvdb.var.id)}")];
    shop.push_jobs(
        json!({"endpoints": {"a": endpoint, "b": endpoint, "short": short}}),
        &[reply],
        &routes,
    )
    .await;
    (shop, receiver)
}

fn allowing(nodes: u64) -> Launch {
    Launch::of(nodes).flag("--outbound-allow", "127.0.0.1")
}

async fn arrive(receiver: &Receiver, path: &str, count: usize) {
    until(path, TIMEOUT, async || {
        holds(receiver.requests(path).len() >= count, || format!("{:?}", receiver.requests("")))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_sent_after_its_commit_and_its_reply_runs_once() {
    let (shop, receiver) = start("sends-once", allowing(3), REPLY).await;
    shop.request("POST /~shop/send?path=204&fail=1").expect(409).await;
    for query in [
        "path=201&id=paid&reply=reply",
        "path=402&id=declined&reply=reply",
        "path=once&id=retried&reply=reply",
        "path=401&id=x&attempts=1",
    ] {
        shop.post(&format!("send?{query}")).await;
    }
    let job = shop.shows("/-/buckets/shop/jobs/x", "\"failed\"").await;
    let logs = shop.ok("logs shop --job x").stdout;
    assert!(
        [job, logs]
            .iter()
            .all(|text| text.contains("status 401 Bearer") && !text.contains("hunter2"))
    );
    assert_eq!(shop.keys_at(1).await, "declined:402=1 paid:201=1 retried:200=1");
    assert_eq!(shop.ok("logs shop --job declined").stdout, "", "its reply handles it");
    let count = |path| receiver.requests(path).len();
    assert_eq!(["/204", "/201", "/402", "/401", "/once"].map(count), [0, 1, 1, 1, 2]);
    let (paid, retried) = (receiver.requests("/201").remove(0), receiver.requests("/once"));
    assert_eq!(
        [paid.header("authorization"), paid.header("content-type"), &paid.body],
        ["Bearer hunter2hunter2", "application/json", r#"{"i":1}"#]
    );
    let keys = [&paid, &retried[0], &retried[1]].map(|request| request.header("idempotency-key"));
    assert!(keys[0] != keys[1] && keys[1] == keys[2], "{keys:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_reply_does_not_send_again() {
    let reply = (
        "reply",
        "assert(kvdb.job.attempt > 1, 'not yet') kvdb.incr(kvdb.job.response.idempotency_key)",
    );
    let (shop, receiver) = start("sends-reply", allowing(1), reply).await;
    shop.post("send?path=200&id=x&reply=reply").await;
    let (keys, requests) = (shop.keys_at(0).await, receiver.requests(""));
    assert_eq!((keys, requests.len()), (format!("{}=1", requests[0].header("idempotency-key")), 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_sent_by_default() {
    let (shop, receiver) = start("sends-off", Launch::of(1), REPLY).await;
    shop.post("send?path=200&id=x").await;
    shop.shows("/-/buckets/shop/jobs/x", "--outbound-allow").await;
    assert_eq!(receiver.requests("").len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_response_leaves_a_replaced_job_alone() {
    let (shop, receiver) = start("sends-late", allowing(1), REPLY).await;
    shop.post("send?path=hang&id=x").await;
    arrive(&receiver, "/hang", 1).await;
    assert_eq!(shop.post("cancel?id=x").await.json(), json!([false, "started"]));
    shop.fails("job run shop x", "being sent");
    shop.fails(r#"job put shop x {"endpoint":"a"}"#, "cannot be replaced");
    shop.ok("job cancel shop x");
    shop.ok(r#"job put shop x {"script":"reply","delay":3600}"#);
    receiver.release();
    shop.shows("/metrics", "kvdb_job_attempts_total{kind=\"send\",outcome=\"ok\"} 1").await;
    // Its steps follow that settlement.
    shop.post("send?path=200&id=y&reply=reply").await;
    shop.shows("/shop/y:200", "1").await;
    assert!(shop.ok("job show shop x").stdout.contains("scheduled"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_endpoint_that_hangs_blocks_no_other() {
    let (shop, receiver) = start("sends-hang", allowing(1), REPLY).await;
    shop.post("send?path=hang&n=100").await;
    arrive(&receiver, "/hang", 32).await;
    shop.post("send?to=b&path=200&n=20").await;
    shop.keys_at(100).await;
    assert_eq!(["/hang", "/200"].map(|path| receiver.requests(path).len()), [32, 20]);
    receiver.release();
    shop.keys_at(0).await;
    assert_eq!(receiver.requests("/hang").len(), 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_node_itself_is_out_of_reach_behind_a_port_mapping() {
    let advertised = format!("http://127.0.0.1:{}", cluster_tests::location::free_port());
    let (shop, _) = start("sends-own", allowing(1).flag("--advertise", advertised), REPLY).await;
    shop.push_jobs(json!({"endpoints": {"own": {"url": shop.cluster.url(1)}}}), &[], &[]).await;
    shop.ok(r#"job put shop y {"endpoint":"own","request":{"method":"GET","path":"/metrics"}}"#);
    shop.shows("/-/buckets/shop/jobs/y", "is a node of this cluster at that port").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_whose_receivers_hang_leaves_room_for_another() {
    let (shop, receiver) = start("sends-fair", allowing(1), REPLY).await;
    // The places for any request, and those for the first of an endpoint: 256 each.
    let endpoint = json!({"url": receiver.url, "concurrency": 32, "timeout": 300});
    let endpoints: serde_json::Map<_, _> =
        (0..30).map(|n| (format!("e{n}"), endpoint.clone())).collect();
    let send = "for e = 0, 29 do for _ = 1, 12 do kvdb.send(`e{e}`, {path = '/hang'}) end end";
    let app = json!({"config": {"endpoints": endpoints}, "scripts": {"send": {"source": send}}, "files": {}});
    for bucket in (0..16).map(|n| format!("hangs-{n}")) {
        shop.cluster.create_bucket(1, &bucket, "secret_key=s").await;
        let push = shop.request(&format!("PUT /-/buckets/{bucket}/app")).bearer("s");
        push.body(app.to_string()).expect(200).await;
        shop.request(&format!("POST /{bucket}/scripts/send")).bearer("s").expect(200).await;
    }
    arrive(&receiver, "/hang", 512).await;
    shop.ok(r#"job put shop x {"endpoint":"a","request":{"path":"/200"}}"#);
    arrive(&receiver, "/200", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_in_a_url_arrives_whole() {
    let (shop, receiver) = start("sends-url", allowing(1), REPLY).await;
    shop.request("PUT /-/buckets/shop/secrets/U")
        .bearer("s")
        .body("p/ss#w+rd&x=%41")
        .expect(200)
        .await;
    let url = format!("{}/200?k=${{U}}", receiver.url.replace("//", "//u:${U}@"));
    let endpoints = json!({"endpoints": {"a": {"url": url}}});
    shop.push_jobs(endpoints, &[], &[]).await;
    shop.ok(r#"job put shop x {"endpoint":"a"}"#);
    arrive(&receiver, "/200", 1).await;
    let sent = receiver.requests("").remove(0);
    assert_eq!(sent.path, "/200?k=p%2Fss%23w%2Brd%26x%3D%2541");
    assert_eq!(
        [sent.header("authorization"), sent.header("content-length")],
        ["Basic dTpwL3NzI3crcmQmeD0lNDE=", "0"]
    );

    // Its author has encoded it, as with `encodeURIComponent`.
    shop.request("PUT /-/buckets/shop/secrets/U").bearer("s").body("p%40ss!").expect(200).await;
    shop.ok(r#"job put shop z {"endpoint":"a"}"#);
    arrive(&receiver, "/200?k=p%40ss!", 1).await;
    assert_eq!(receiver.requests("")[1].header("authorization"), "Basic dTpwQHNzIQ==");

    let unusable =
        [json!({"url": "http://127.0.0.1:99999/"}), json!({"url": receiver.url, "sign": ["${U}"]})];
    for endpoint in unusable {
        let app = json!({"config": {"endpoints": {"a": endpoint}}, "scripts": {}, "files": {}});
        shop.push(&app).expect(400).await;
    }
    assert!(shop.ok("secret remove shop U").stderr.contains("endpoint `a` will fail"));
}

mod ci {
    use super::*;

    /// Each endpoint has one job more than it may send at once, so its lane is scanned while the others are being settled.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_retry_is_missed_when_many_sends_end_together() {
        let (shop, receiver) = start("sends-together", allowing(1), REPLY).await;
        let endpoint = json!({"url": receiver.url, "concurrency": 4});
        let endpoints: serde_json::Map<_, _> =
            (1..=16).map(|i| (format!("e{i}"), endpoint.clone())).collect();
        let send =
            "for i = 1, 16 do for j = 1, 5 do kvdb.send(`e{i}`, {path = `/once/{i}/{j}`}) end end";
        shop.push_jobs(json!({"endpoints": endpoints}), &[], &[("send", send)]).await;
        shop.post("send").await;
        shop.keys_at(0).await;
        assert_eq!(receiver.requests("/once").len(), 2 * 16 * 5);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_new_leader_repeats_an_open_request_unless_it_is_at_most_once() {
        let (mut shop, receiver) = start("sends-leader", allowing(3), REPLY).await;
        let leader = shop.cluster.leader().await;
        shop.post("send?to=short&path=hang/again&id=again&reply=reply").await;
        shop.post("send?to=short&path=hang/single&id=single&reply=reply&attempts=1").await;
        arrive(&receiver, "/hang", 2).await;
        shop.cluster.kill(leader);
        receiver.release();
        assert_eq!(shop.keys_at(0).await, "again:200=1 single:0=1");
        let again = receiver.requests("/hang/again");
        assert_eq!((again.len(), receiver.requests("/hang/single").len()), (2, 1));
        assert_eq!(again[0].header("idempotency-key"), again[1].header("idempotency-key"));
    }

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_rolling_restart_and_a_transfer_send_nothing_twice() {
            let mut shop = Shop::start("sends-rolling", allowing(3)).await;
            let receiver = Receiver::start("127.0.0.1", status).await;
            let endpoint =
                json!({"url": receiver.url, "headers": {"x-delay-ms": "500"}, "concurrency": 32});
            // Every second send is at most once, and would end with status 0.
            let send = "for n = 1, 5 do kvdb.send('a', {path = '/200', json = {kvdb.var.id, n}}, {reply = 'reply', args = 'sent', attempts = 1 + n % 2}) end";
            shop.push_jobs(json!({"endpoints": {"a": endpoint}}), &[REPLY], &[("send", send)])
                .await;
            let (stop, stopped) = tokio::sync::watch::channel(false);
            let (http, urls) = (shop.cluster.http.clone(), shop.cluster.urls(&[1, 2, 3]));
            let load = tokio::spawn(async move {
                let (mut calls, mut ticks) = (0, tokio::time::interval(Duration::from_millis(100)));
                for url in urls.iter().cycle().take_while(|_| !*stopped.borrow()) {
                    let call = http.post(format!("{url}/~shop/send?id={calls}"), "");
                    let reply = call.header("idempotency-key", &calls.to_string()).send().await;
                    if reply.is_ok_and(|reply| reply.status < 300) {
                        calls += 1;
                        ticks.tick().await;
                    }
                }
                calls
            });
            for restarts in [true, true, true, false] {
                arrive(&receiver, "/200", receiver.requests("").len() + 50).await;
                let leader = shop.cluster.leader().await;
                if restarts {
                    assert!(shop.cluster.stop(leader).await.success());
                    shop.cluster.restart(leader);
                    shop.cluster.ready().await;
                } else {
                    shop.ok(&format!("cluster transfer {}", shop.cluster.others(leader)[0]));
                }
            }
            arrive(&receiver, "/200", receiver.requests("").len() + 50).await;
            stop.send_replace(true);
            let sends = 5 * load.await.unwrap();
            assert_eq!(shop.keys_at(0).await, format!("sent:200={sends}"));
            let requests = receiver.requests("");
            assert_eq!(
                (requests.len(), requests.iter().filter(|sent| sent.repeats > 0).count()),
                (sends, 0)
            );
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_single_node_settles_its_sends_before_it_stops() {
            let (mut shop, receiver) = start("sends-single", allowing(1), REPLY).await;
            shop.post("send?path=hang&id=x&reply=reply&attempts=1").await;
            arrive(&receiver, "/hang", 1).await;
            let release = async {
                tokio::time::sleep(Duration::from_secs(1)).await;
                receiver.release();
            };
            assert!(tokio::join!(shop.cluster.stop(1), release).0.success());
            shop.cluster.restart(1);
            assert_eq!(shop.keys_at(0).await, "x:200=1");
        }
    }
}
