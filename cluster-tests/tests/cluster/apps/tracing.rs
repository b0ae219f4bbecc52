//! One ID leads from a response to the logs, the jobs and the outbound requests. A stuck job can be diagnosed.

use cluster_tests::receiver::Receiver;

use super::*;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const MAIN: &str = "kvdb.serve{
    ['GET /users/:name'] = function() kvdb.log('Seen')  return {} end,
    ['POST /orders/:id'] = function()
        kvdb.fetch('hooks', {path = '/200/fetch'})
        kvdb.send('hooks', {path = '/200/own', headers = {Traceparent = 'mine'}})
        kvdb.schedule('relay')
    end,
    ['POST /fail'] = function() error('boom') end,
    ['POST /queue'] = function()
        for i = 1, 3 do kvdb.schedule('broken', nil, {id = `q{i}`, queue = 'mail', attempts = 1}) end
    end,
}";
const RELAY: &str =
    "kvdb.log('relayed') kvdb.send('hooks', {path = '/500/hook'}, {id = 'hook', attempts = 1})";

async fn start(name: &'static str, launch: Launch) -> (Shop, Receiver) {
    let launch = launch.flag("--outbound-allow", "127.0.0.1").flag("--log", "info,requests=info");
    let receiver = Receiver::start("127.0.0.1", |request| request.path[1..4].parse().ok()).await;
    let shop = Shop::start(name, launch).await;
    let scripts = [("api", MAIN), ("relay", RELAY), ("broken", "local a = 1\nerror('no mail')")];
    let scripts: Value =
        scripts.into_iter().map(|(name, source)| (name, json!({"source": source}))).collect();
    let config = json!({"main": "api", "endpoints": {"hooks": {"url": receiver.url}}});
    shop.push(&json!({"config": config, "scripts": scripts, "files": {}})).expect(200).await;
    (shop, receiver)
}

fn id(reply: &Reply) -> String {
    let [id] = headers(reply, "x-kvdb-request-id")[..] else { panic!("{reply}") };
    assert!(id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{id}");
    id.to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_id_of_a_response_leads_to_its_route_and_timings() {
    // Every call counts as slow, on any machine.
    let (shop, _receiver) = start("tracing-logs", Launch::of(3).flag("--script-slow-ms", 0)).await;
    let chosen = "0123456789abcdef";
    let call = shop.request("GET /~shop/users/MARKER?q=MARKER").header("x-request-id", "proxy-\"7");
    let slow = id(&call.header("x-kvdb-request-id", chosen).expect(200).await);
    assert_ne!(slow, chosen);
    let entries = shop.ok(&format!("logs shop --request {slow}")).stdout;
    assert!(
        entries.contains("api: Seen") && entries.contains("steps in GET /users/:name"),
        "{entries}"
    );
    let access = |id: &str| {
        let lines = shop.logged(&format!("request=\"{id}\"")).into_iter();
        lines.filter(|line| line.contains("requests: answered")).collect::<Vec<_>>()
    };
    let [line] = &access(&slow)[..] else { panic!("{:?}", access(&slow)) };
    for part in ["bucket=\"shop\"", "route=\"GET /users/:name\"", r#"client_request="proxy-\"7""#] {
        assert!(line.contains(part), "{part}: {line}");
    }

    shop.scenario.phase("a forwarded request has one ID on both nodes");
    let failed = shop.request("POST /~shop/fail").expect(500).await;
    assert!(
        failed.text().contains(&id(&failed)) && failed.header("x-kvdb-route").is_none(),
        "{failed}"
    );
    let lines = access(&id(&failed));
    assert!(
        lines.len() == 2 && lines.iter().all(|line| line.contains("route=\"POST /fail\"")),
        "{lines:#?}"
    );
    let written = shop.request("PUT /shop/MARKER").bearer("s").expect(200).await;
    assert_eq!(written.header("server-timing"), None);
    let lines = access(&id(&written));
    assert!(lines.iter().all(|line| line.contains("route=\"/{bucket}/{key}\"")), "{lines:#?}");
    assert!(lines.iter().any(|line| line.contains(" commit=")), "{lines:#?}");

    shop.scenario.phase("every response has an ID, and no line has a value of the path");
    for line in
        ["GET /~shop/MARKER", "PUT /~shop/users/MARKER", "GET /-/MARKER", "OPTIONS /shop/MARKER"]
    {
        assert!(!access(&id(&shop.request(line).send().await.unwrap())).is_empty(), "{line}");
    }
    assert_eq!(shop.logged("MARKER"), [""; 0]);

    shop.scenario.phase("filters");
    let kinds = |filter: &str| {
        let entries = shop.ok(&format!("logs shop --json {filter}")).stdout;
        let kind = |line| {
            serde_json::from_str::<Value>(line).unwrap()["kind"].as_str().unwrap().to_owned()
        };
        entries.lines().map(kind).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(kinds("--level error"), "error");
    assert_eq!(kinds("--level warn --contains /users/"), "slow");
    assert_eq!(kinds("--contains sEEn --limit 1"), "log");
    assert_eq!(kinds("--level error --contains seen"), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_webhook_leads_to_the_request_that_caused_it() {
    let (shop, receiver) = start("tracing-jobs", Launch::of(3)).await;
    let parent = format!("00-{TRACE}-00f067aa0ba902b7-01");
    let traced =
        id(&shop.request("POST /~shop/orders/1").header("traceparent", &parent).expect(200).await);
    let job: Value =
        serde_json::from_str(&shop.shows("/-/buckets/shop/jobs/hook", "\"failed\"").await).unwrap();
    assert_eq!([&job["request_id"], &job["trace_id"]], [&*traced, TRACE]);
    shop.keys_at(1).await;
    for (path, traceparent) in
        [("/200/fetch", &*parent), ("/500/hook", &parent), ("/200/own", "mine")]
    {
        let [sent] = &receiver.requests(path)[..] else { panic!("{path}") };
        assert_eq!(
            [sent.header("x-kvdb-request-id"), sent.header("traceparent")],
            [&*traced, traceparent]
        );
    }
    let entries = shop.ok(&format!("logs shop --request {traced}")).stdout;
    assert!(
        entries.contains("relay: relayed") && entries.contains("job=hook ERROR send"),
        "{entries}"
    );
    assert!(
        shop.ok("job show shop hook")
            .stderr
            .contains(&format!("{traced} to POST /orders/:id created it"))
    );
    assert!(!shop.ok("bucket export shop").stdout.contains(&traced));
    assert_eq!(shop.logged(&format!("trace=\"{TRACE}\"")).len(), 2);

    shop.scenario.phase("the next request inherits nothing, and an invalid header is ignored");
    shop.ok("job cancel shop hook");
    let next = id(&shop
        .request("POST /~shop/orders/2")
        .header("traceparent", "00-0-0-0")
        .expect(200)
        .await);
    let sent = &receiver.requests("/200/fetch")[1];
    assert_eq!([sent.header("x-kvdb-request-id"), sent.header("traceparent")], [&*next, ""]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_queue_names_its_job_and_that_job_its_line() {
    let (shop, _receiver) = start("tracing-queue", Launch::of(3)).await;
    let request = id(&shop.post("queue").await);
    shop.shows("/-/buckets/shop/runs", "attempt 1 failed").await;
    let status = shop.ok("job status shop").stderr;
    assert!(status.contains("queue `mail`: 2 waiting for `q1`, which has failed"), "{status}");
    assert_eq!(shop.ok("job list shop").stdout.matches("blocked_by=q1").count(), 2);
    assert!(shop.ok("job show shop q3").stderr.contains("it waits for `q1`"));
    let shown = shop.ok("job show shop q1").stderr;
    assert!(shown.contains("line 2 of `broken` is now: error('no mail')"), "{shown}");
    shop.shows("/-/cluster", "\"failed_jobs\":1").await;
    assert!(shop.ok("status").stdout.contains("jobs      1 failed"));
    assert!(shop.ok("bucket list").stdout.contains("failed_jobs=1"));
    let [line] = &shop.logged("a script failed")[..] else { panic!() };
    assert!(line.contains("bucket=\"shop\" job=\"q1\""), "{line}");

    shop.scenario.phase("repair the script, and retry");
    shop.request("PUT /shop/scripts/broken").bearer("s").body("local fine").expect(200).await;
    shop.ok("job run shop q1");
    shop.shows("/-/buckets/shop/runs?request=q3", "succeeded").await;
    let runs = shop.ok(&format!("job runs shop --request {request}")).stdout;
    let runs: Vec<_> = runs.lines().map(|line| line.split_once(" job=").unwrap().1).collect();
    assert!(
        runs[0].starts_with("q1 ERROR broken: attempt 1 failed: ") && runs[0].contains("no mail")
    );
    assert_eq!(runs[1..], [1, 2, 3].map(|n| format!("q{n} broken: attempt 1 succeeded")));
    shop.shows("/-/cluster", "\"failed_jobs\":0").await;
    let count = async |query: &str| {
        let listed = shop.request(&format!("GET /-/buckets/shop/{query}")).bearer("s");
        listed.expect(200).await.text().matches(" job=").count()
    };
    assert_eq!(
        [count("runs?contains=SUCCEEDED").await, count("runs?contains=no+mail").await],
        [3, 1]
    );

    shop.scenario.phase("an empty ID matches no entry");
    shop.request("PUT /shop/scripts/plain").bearer("s").body("kvdb.log('hi')").expect(200).await;
    shop.request("POST /shop/scripts/plain").bearer("s").follow().expect(200).await;
    assert!(shop.ok("logs shop").stdout.contains("plain: hi"));
    assert_eq!(shop.ok("logs shop --request=").stdout, "");
}
