//! `kvdb.fetch`, and the sends that name their URL or keep a pace; all to a receiver on loopback.

use cluster_tests::receiver::{Received, Receiver};

use super::*;

/// The first part of a path is the status, or `hang`.
fn status(request: &Received) -> Option<u16> {
    request.path.split(['/', '?']).nth(1).unwrap().parse().ok()
}

const ROUTES: [(&str, &str); 7] = [
    ("encode", "kvdb.base64.encode('id:' .. kvdb.secret_reference('KEY'))"),
    (
        "exchange",
        "local _, n = kvdb.incr('calls')
        local form = {at = kvdb.now(), id = kvdb.uuid(), secret = kvdb.secret_reference('KEY')}
        local first = kvdb.fetch('a', {path = '/200/first', form = form})
        kvdb.password.hash('p')
        local second, third = kvdb.fetch('a', {path = '/404'}), kvdb.fetch('a', {path = '/404'})
        kvdb.set('saved', first.body)
        return {n, second.status, third.error}",
    ),
    (
        "read",
        "kvdb.print(kvdb.fetch('a', {path = `/hang/{kvdb.get('user')}`, body = kvdb.get('user')}).body)",
    ),
    (
        "get",
        "local r = kvdb.fetch(kvdb.var.to, {path = kvdb.var.path, url = kvdb.var.url}) return {r.status, r.error}",
    ),
    ("loop", "kvdb.incr('loops') while true do kvdb.fetch('a', {path = '/200/loop'}) end"),
    ("count", "kvdb.incr('count')"),
    (
        "send",
        "local job = kvdb.req.json for _ = 1, job.n or 1 do kvdb.send(job.to, job.request, job.options) end",
    ),
];

async fn start(name: &'static str, nodes: u64) -> (Shop, Receiver) {
    let shop = Shop::start(name, Launch::of(nodes).flag("--outbound-allow", "127.0.0.1")).await;
    let receiver = Receiver::start("127.0.0.1", status).await;
    shop.request("PUT /-/buckets/shop/secrets/KEY")
        .bearer("s")
        .body("hunter2 & co")
        .expect(200)
        .await;
    let url = &receiver.url;
    let endpoints = json!({
        "a": {"url": url}, "b": {"url": url}, "short": {"url": url, "timeout": 1}, "any": {"url": "*"},
        "one": {"url": url, "concurrency": 1}, "slow": {"url": url, "per_minute": 300},
    });
    shop.push_jobs(json!({"endpoints": endpoints}), &[], &ROUTES).await;
    (shop, receiver)
}

async fn arrive(receiver: &Receiver, path: &str, count: usize) -> Vec<Received> {
    until(path, TIMEOUT, async || {
        let requests = receiver.requests(path);
        holds(requests.len() >= count, || format!("{:?}", receiver.requests(""))).map(|()| requests)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_fetches_is_one_transaction_and_sends_each_request_once() {
    let (shop, receiver) = start("fetch-once", 3).await;
    let (before, reply) = (shop.revision().await, shop.post("exchange").await);
    assert_eq!(reply.json(), json!([1, 404, "endpoint `a`: status 404"]));
    assert_eq!(revision(&reply), before + 1);
    let first = receiver.requests("/200/first");
    assert_eq!([first.len(), receiver.requests("/404").len()], [1, 2]);
    assert!(first[0].body.ends_with("&secret=hunter2%20%26%20co"), "{first:?}");
    assert_eq!(shop.shows("/shop/saved", "").await, first[0].body);

    shop.scenario.phase("limits and address rules");
    shop.request("POST /~shop/encode").expect(500).await;
    shop.shows("/-/buckets/shop/logs", "needs a secret's value").await;
    shop.request("POST /~shop/loop").expect(500).await;
    assert_eq!(receiver.requests("/200/loop").len(), 8);
    shop.request("GET /shop/loops").bearer("s").expect(404).await;
    let other = Receiver::start("127.0.0.2", status).await;
    for (url, why) in
        [(&*other.url, "not allowed"), (shop.cluster.url(1), "a node of this cluster")]
    {
        let reply = shop.post(&format!("get?to=any&url={url}/200")).await;
        assert!(reply.json()[0] == 0 && reply.text().contains(why), "{reply}");
    }
    assert_eq!(other.requests("").len(), 0);
    shop.request(&format!("POST /~shop/get?to=a&url={}/200", receiver.url)).expect(500).await;
    let reply = shop.post("get?to=short&path=/hang/short").await;
    assert_eq!(reply.json(), json!([0, "endpoint `short`: no response within 1 s"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_endpoint_that_hangs_holds_a_bounded_number_of_calls_and_delays_no_other() {
    let (shop, receiver) = start("fetch-hangs", 1).await;
    let call = || shop.request("POST /~shop/get?to=a&path=/hang").timeout(TIMEOUT).send();
    let mut calls: tokio::task::JoinSet<_> = (0..138).map(|_| call()).collect();
    for _ in 0..10 {
        let reply = calls.join_next().await.unwrap().unwrap().unwrap();
        assert_eq!((reply.status, reply.header("x-kvdb-applied")), (503, Some("no")), "{reply}");
    }
    shop.request("POST /~shop/count").expect(200).await;
    assert_eq!(
        shop.request("POST /~shop/get?to=b&path=/201").expect(200).await.json(),
        json!([201])
    );
    assert!(calls.try_join_next().is_none(), "the others must still be waiting");
    assert_eq!(arrive(&receiver, "/hang", 8).await.len(), 8, "the endpoint's concurrency");
    receiver.release();
    let replies = calls.join_all().await;
    assert!(replies.iter().all(|reply| reply.as_ref().unwrap().text() == "[200]"), "{replies:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_that_loses_its_leader_commits_once_after_a_retry() {
    let (mut shop, receiver) = start("fetch-failover", 3).await;
    let source = "kvdb.incr('calls') kvdb.print(kvdb.fetch('a', {path = '/hang'}).status)";
    shop.push_jobs(json!({"endpoints": {"a": {"url": receiver.url}}}), &[], &[("once", source)])
        .await;
    let call = shop.request("POST /~shop/once").header("idempotency-key", "k");
    let pending = tokio::spawn(call.clone().timeout(TIMEOUT).send());
    arrive(&receiver, "/hang", 1).await;
    let leader = shop.cluster.leader().await;
    shop.cluster.kill(leader);
    assert!(pending.await.unwrap().unwrap().status >= 500);
    receiver.release();
    assert_eq!(call.must(TIMEOUT).await.text(), "200");
    assert_eq!(shop.shows("/shop/calls", "").await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_never_carries_a_write_that_has_not_committed() {
    let (mut shop, receiver) = start("fetch-uncommitted", 3).await;
    shop.request("PUT /shop/user").bearer("s").body("kim").expect(200).await;
    let leader = shop.cluster.leader().await;
    for node in shop.cluster.others(leader) {
        shop.cluster.pause(node);
    }
    let (http, at) = (&shop.cluster.http, |path| shop.cluster.at(leader, path));
    let lost = http.put(at("/shop/user"), "lost").bearer("s").timeout(Duration::from_millis(150));
    assert!(!lost.send().await.is_ok_and(|reply| reply.status == 200));
    drop(http.post(at("/~shop/read"), "").timeout(Duration::from_secs(1)).send().await);
    assert_eq!(receiver.requests("/hang/lost").len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_of_one_script_does_not_hold_the_jobs_of_another() {
    let shop =
        Shop::start("jobs-lanes", Launch::of(1).flag("--bucket-jobs-per-second", "20")).await;
    let scripts =
        [("mail", "kvdb.incr('mails')"), ("timer", "kvdb.set('seen', kvdb.get('mails') or 0)")];
    let routes = [
        ("mail", "for _ = 1, 2000 do kvdb.schedule('mail') end"),
        ("timer", "kvdb.schedule('timer')"),
    ];
    shop.push_jobs(json!({}), &scripts, &routes).await;
    shop.post("mail").await;
    shop.shows("/shop/mails", "").await;
    shop.post("timer").await;
    assert!(shop.shows("/shop/seen", "").await.parse::<u32>().unwrap() < 1000);
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn sends_name_their_url_keep_a_pace_and_refer_to_secrets() {
        let (shop, receiver) = start("sends-more", 1).await;
        let send = async |job: Value| {
            shop.request("POST /~shop/send").body(job.to_string()).expect(200).await
        };
        let url = |path: &str| format!("{}{path}", receiver.url);

        shop.scenario.phase("a 429 pauses its endpoint, unless tenants share that");
        send(json!({"to": "one", "n": 3, "request": {"path": "/429/one"}})).await;
        send(json!({"to": "any", "request": {"url": url("/429/tenant")}})).await;
        arrive(&receiver, "/429/tenant", 1).await;
        let form = json!({"to": ["a", "b"], "items": [{"price": 5}], "meta": {"k": true}});
        send(json!({"to": "any", "request": {"url": url("/200/x?a=1#f"), "query": {"b": [2, 3]}, "form": form}})).await;
        let sent = arrive(&receiver, "/200/x", 1).await.remove(0);
        assert_eq!(sent.path, "/200/x?a=1&b=2&b=3");
        assert_eq!(sent.body, "items%5B0%5D%5Bprice%5D=5&meta%5Bk%5D=true&to=a&to=b");

        shop.scenario.phase("per_minute");
        let begun = std::time::Instant::now();
        send(json!({"to": "slow", "n": 6, "request": {"path": "/200/slow"}})).await;
        let last = arrive(&receiver, "/200/slow", 6).await.remove(5);
        assert!(last.at - begun >= Duration::from_millis(950), "{:?}", last.at - begun);
        let paused = arrive(&receiver, "/429/one", 2).await;
        assert!(paused[1].at - paused[0].at >= Duration::from_secs(5), "{paused:?}");

        shop.scenario.phase("cancelling many");
        send(json!({"to": "a", "n": 150, "request": {"path": "/200/late"}, "options": {"delay": 999, "queue": "q"}})).await;
        shop.fails("job cancel shop --state queued", "--yes");
        assert_eq!(
            shop.ok("job cancel shop --state queued --yes").stdout.trim(),
            "cancelled 149 jobs"
        );
        send(json!({"to": "a", "request": {}, "options": {"delay": 999, "id": "last"}})).await;
        shop.fails("job cancel shop none last", "cancelled last");
        shop.ok("job cancel shop --all --yes");
        shop.keys_at(0).await;

        shop.scenario.phase("a reference, and an endpoint that changes under its job");
        let source = "local key = kvdb.secret_reference('KEY')
        kvdb.send('a', {path = '/200/ref', query = {k = key}, json = {key, '${KEY}'}}, {id = 'ref', delay = 999})
        kvdb.send('any', {url = kvdb.var.url}, {id = 'tenant', delay = 999})";
        let config = |any: Value| json!({"endpoints": {"a": {"url": receiver.url}, "any": any}});
        shop.push_jobs(config(json!({"url": "*"})), &[], &[("later", source)]).await;
        shop.post(&format!("later?url={}", url("/200/leak"))).await;
        shop.request("PUT /-/buckets/shop/secrets/KEY")
            .bearer("s")
            .body("new\"key")
            .expect(200)
            .await;
        assert!(!shop.ok("job show shop ref").stdout.contains("hunter2"));
        let with_secret = |url: &str| config(json!({"url": url, "headers": {"x-key": "${KEY}"}}));
        shop.push(&json!({"config": with_secret("*"), "scripts": {}, "files": {}}))
            .expect(400)
            .await;
        shop.push_jobs(with_secret(&receiver.url), &[], &[]).await;
        shop.ok("job run shop ref");
        shop.ok("job run shop tenant");
        let sent = arrive(&receiver, "/200/ref", 1).await.remove(0);
        assert_eq!([&sent.path, &sent.body], ["/200/ref?k=new%22key", r#"["new\"key","${KEY}"]"#]);
        shop.shows("/-/buckets/shop/jobs/tenant", "only if its endpoint has").await;
        assert_eq!(receiver.requests("/200/leak").len(), 0);
    }

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_planned_handover_waits_for_calls_that_have_fetched() {
            let (mut shop, receiver) = start("fetch-handover", 3).await;
            let leader = shop.cluster.leader().await;
            let call = |node| {
                let url = shop.cluster.at(node, "/~shop/get?to=a&path=/hang");
                shop.cluster.http.post(url, "").timeout(TIMEOUT).expect(200)
            };
            let calls: tokio::task::JoinSet<_> = (1..=3).map(call).collect();
            arrive(&receiver, "/hang", 3).await;
            shop.cluster.process(leader).signal(nix::sys::signal::Signal::SIGTERM);
            let path = shop.cluster.process(leader).log().to_owned();
            until("the handover to wait", TIMEOUT, async || {
                let log = fs::read_to_string(&path).unwrap();
                holds(log.contains("waiting for open sends"), || log.clone())
            })
            .await;
            receiver.release();
            assert!(calls.join_all().await.iter().all(|reply| reply.text() == "[200]"));
            assert_eq!(receiver.requests("/hang").len(), 3);
        }
    }
}
