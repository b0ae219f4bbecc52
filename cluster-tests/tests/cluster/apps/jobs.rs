//! Jobs that run scripts: timers, repetition, queues, failures, pauses and copies.

use cluster_tests::location::Location;

use super::*;
use crate::project::Project;

const COUNT: (&str, &str) = ("count", "kvdb.incr(kvdb.job.args or 'runs')");
const APPEND: (&str, &str) =
    ("append", "kvdb.set('order', (kvdb.get('order') or '') .. kvdb.job.args)");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_commits_with_its_caller_and_runs_once_in_one_entry() {
    let shop = Shop::start("jobs-once", Launch::of(3)).await;
    let timer = "kvdb.incr('runs') kvdb.set('on-time', tostring(kvdb.now() >= kvdb.job.due and kvdb.job.due >= kvdb.job.args + 300))";
    let routes = [
        ("fail", "kvdb.schedule('count', 'lost') kvdb.respond(409)"),
        ("timer", "kvdb.schedule('timer', kvdb.now(), {delay = 0.3})"),
        (
            "later",
            "kvdb.schedule('count', 'lost', {id = 'x', delay = 60}) kvdb.schedule('count', 'lost', {id = 'x', delay = 90})",
        ),
        ("cancel", "return {kvdb.cancel('x')}"),
        ("chain", "kvdb.schedule('chain', nil, {id = 'c'})"),
    ];
    let chain =
        "if select(2, kvdb.incr('links')) < 3 then kvdb.schedule('chain', nil, {id = 'c'}) end";
    shop.push_jobs(json!({}), &[COUNT, ("timer", timer), ("chain", chain)], &routes).await;
    shop.request("POST /~shop/fail").expect(409).await;
    let scheduled = revision(&shop.post("timer").await);
    assert_eq!(shop.keys_at(0).await, "on-time=true runs=1");
    assert_eq!(shop.revision().await, scheduled + 1);
    shop.post("later").await;
    assert_eq!(shop.ok("job list shop").stdout.lines().count(), 1);
    assert_eq!(
        [shop.post("cancel").await.json(), shop.post("cancel").await.json()],
        [json!([true]), json!([false, "missing"])]
    );
    shop.post("chain").await;
    assert_eq!(shop.keys_at(0).await, "links=3 on-time=true runs=1");
    shop.cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_job_keeps_no_writes_and_blocks_only_its_queue() {
    let shop = Shop::start("jobs-failing", Launch::of(1)).await;
    let schedule = "kvdb.schedule('fragile', nil, {id = 'a b/é', queue = 'q', attempts = 1})
        for i = 1, 3 do kvdb.schedule('append', i, {queue = 'q', id = `z{9 - i}`}) end kvdb.schedule('count')";
    let fragile =
        ("fragile", "kvdb.set('order', '0') assert(kvdb.get('fixed'), 'not \\27[31mfixed')");
    shop.push_jobs(json!({}), &[COUNT, APPEND, fragile], &[("go", schedule)]).await;
    shop.post("go").await;
    shop.shows("/-/buckets/shop/jobs/a%20b%2F%C3%A9", "\"failed\"").await;
    assert_eq!(shop.keys_at(4).await, "runs=1");
    for line in ["job list shop --state failed", "logs shop"] {
        let shown = shop.ok(line).stdout;
        assert!(
            shown.lines().next().unwrap().contains("a b/é")
                && shown.contains("line 1: not")
                && !shown.contains('\x1b'),
            "{shown}"
        );
    }
    shop.shows("/metrics", "\nkvdb_jobs_failed 1\n").await;
    shop.fails("job run shop z7", "waits in its queue");
    shop.fails("job cancel shop none", "no such job");
    let page = shop
        .request("GET /-/buckets/shop/jobs/?state=queued&limit=2")
        .bearer("s")
        .expect(200)
        .await;
    let rest = shop
        .shows(
            &format!("/-/buckets/shop/jobs/?cursor={}", page.header("x-kvdb-cursor").unwrap()),
            "",
        )
        .await;
    assert_eq!(
        (page.text().lines().count(), rest.split(" target").next().unwrap()),
        (2, "z8 state=queued")
    );
    shop.ok("job cancel shop z7");
    shop.ok("set shop fixed 1");
    shop.ok("job run shop --failed");
    assert_eq!(shop.keys_at(0).await, "fixed=1 order=013 runs=1");
    shop.ok(r#"job put shop j {"script":"count","delay":60}"#);
    shop.shows("/metrics", "\nkvdb_jobs 1\n").await;
    shop.ok("bucket delete shop --yes");
    assert!(shop.shows("/metrics", "").await.contains("\nkvdb_jobs 0\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_owners_scripts_schedule_and_a_dry_run_shows_the_job() {
    let shop = Shop::start("jobs-rights", Launch::of(1)).await;
    let open = ("open", "kvdb.schedule('count')");
    shop.push_jobs(json!({"callable": {"open": {}}}), &[COUNT, open], &[]).await;
    assert!(
        shop.request("POST /shop/scripts/open")
            .bearer("w")
            .send()
            .await
            .unwrap()
            .text()
            .contains("owner's rights")
    );
    shop.fails(r#"job put shop j {"script":"count","dealy":1}"#, "dealy");
    shop.write(
        "try.luau",
        "kvdb.schedule('count', kvdb.job.args.key .. kvdb.job.response.status, {id = 'tried'})",
    );
    let tried = shop.ok(r#"script try shop try.luau --json --job {"args":{"key":"k"},"response":{"status":402}}"#).stdout;
    assert!(tried.contains(r#""id":"tried","job":{"script":"count","args":"k402""#), "{tried}");
    assert_eq!(shop.keys_at(0).await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeating_jobs_do_not_drift_and_stop_while_paused() {
    let mut shop = Shop::start("jobs-repeat", Launch::of(1)).await;
    let tick = ("tick", "kvdb.set(`due:{select(2, kvdb.incr('runs'))}`, kvdb.job.due % 1000)");
    shop.push_jobs(json!({"jobs": {"t": {"script": "tick", "every": 1}}}), &[tick], &[]).await;
    shop.shows("/shop/due:1", "").await;
    assert!(shop.cluster.cli(1, &["job", "pause", "--all"]).stdout.contains("shop: paused"));
    let paused = shop.keys_at(1).await;
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert_eq!(shop.keys_at(1).await, paused);
    assert!(shop.ok("job run shop app:t").stderr.contains("paused"));
    shop.fails("job cancel shop app:t", "app.toml");
    shop.ok("job resume shop");
    assert_eq!(shop.shows("/shop/due:3", "").await, shop.shows("/shop/due:1", "").await);
    assert_eq!(shop.cluster.metric(1, "kvdb_jobs_enabled").await, Some(1));
    let failures = "kvdb_repeating_job_failures_total";
    assert_eq!(shop.cluster.metric(1, failures).await, Some(0));
    shop.push_jobs(
        json!({"jobs": {"t": {"script": "tick", "every": 1}}}),
        &[("tick", "error('x')")],
        &[],
    )
    .await;
    until("a failure to be counted", TIMEOUT, async || {
        holds(shop.cluster.metric(1, failures).await > Some(0), String::new)
    })
    .await;
    shop.push_jobs(json!({"jobs": {"t": {"script": "tick", "every": 1}}}), &[tick], &[]).await;

    shop.cluster.kill(1);
    shop.cluster.process(1).set_switch("--jobs=off", true);
    shop.cluster.restart(1);
    let off = shop.keys_at(1).await;
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert!(
        shop.keys_at(1).await == off && shop.ok("job status shop").stdout.contains("--jobs off")
    );
    assert_eq!(shop.cluster.metric(1, "kvdb_jobs_enabled").await, Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_keep_their_jobs_and_are_paused() {
    let mut shop = Shop::start("jobs-copies", Launch::of(1)).await;
    let schedule = "for i = 1, 3 do kvdb.schedule('append', i, {queue = 'q', id = `z{9 - i}`}) end
        kvdb.send('pay', {body = '\\255'}, {id = 'pay', delay = 3600})";
    shop.ok("secret set shop PAY --random");
    let pay = json!({"url": "http://127.0.0.1:1", "headers": {"authorization": "${PAY}"}});
    shop.push_jobs(json!({"endpoints": {"pay": pay}}), &[APPEND], &[("go", schedule)]).await;
    shop.ok("job pause shop");
    let request = shop.post("go").await.header("x-kvdb-request-id").unwrap().to_owned();
    let jobs =
        |shop: &Shop| shop.ok("job list shop --json").stdout + &shop.ok("job show shop pay").stdout;
    // A copy has everything but the request that created each job.
    let cause = format!(r#""request_id":"{request}","route":"POST /go","#);
    let original = jobs(&shop).replace(&cause, "");
    shop.write("shop.jsonl", shop.ok("bucket export shop").stdout);
    shop.ok("bucket delete shop --yes");
    assert!(shop.ok("bucket import shop shop.jsonl --secret-key s").stderr.contains("paused"));
    assert_eq!((jobs(&shop), shop.keys_at(4).await), (original, String::new()));
    shop.fails("job resume shop", "needs the secret PAY");
    shop.ok("secret set shop PAY --random");
    shop.ok("job resume shop");
    shop.shows("/-/buckets/shop/jobs/z8", "overdue").await;
    shop.ok("job cancel shop z8");
    shop.shows("/-/buckets/shop/jobs/z7", "overdue").await;
    shop.ok("job run shop z7");
    shop.shows("/-/buckets/shop/jobs/z6", "overdue").await;
    assert_eq!(shop.keys_at(2).await, "order=2");

    shop.ok("backup create store");
    assert!(shop.ok("restore --from store --data restored").stderr.contains("kvdb job resume"));
    let place = Location::on_loopback(1, shop.path("restored"));
    shop.cluster = Cluster::launch_at(&Launch::of(1), shop.path("second"), vec![place]);
    shop.cluster.ready().await;
    assert!(shop.ok("job run shop z6").stderr.contains("restored or imported copy"));
    shop.shows("/metrics", "\nkvdb_jobs_paused 2\n").await;
    shop.ok("job resume shop --overdue run");
    assert_eq!(shop.keys_at(1).await, "order=23");
}

#[test]
fn tests_run_jobs_at_their_times_and_mock_endpoints() {
    let project = Project::new("jobs-tests");
    project.write("app.toml", "main = 'api'\n[jobs.n]\nscript = 'night'\ncron = '0 3 * * *'\ntimezone = 'Asia/Tokyo'\n[endpoints.pay]\nurl = '${URL}'");
    project.write(
        "scripts/api.luau",
        "kvdb.send('pay', {path = '/c', query = {a = 'b c'}, json = {n = 1}}, {reply = 'paid'})",
    );
    project.write("scripts/paid.luau", "kvdb.set('paid', kvdb.job.response.json.id)");
    project.write("scripts/night.luau", "kvdb.set('night', kvdb.now())");
    let tests = r#"
test("cron", function(t)
  local start = t:now()
  t:advance("2d")
  t:eq({tonumber(t:get("night")) - start, t:now() - start}, {42 * 3600000, 48 * 3600000})
end)
test("retry", function(t)
  local requests = t:mock("pay", {status = 503})
  t:request("POST", "/")
  t:advance(1)
  t:eq({#requests, #t:jobs(), requests[1].path, requests[1].query, requests[1].json}, {1, 2, "/c", {a = "b c"}, {n = 1}})
  t:mock("pay", function(request) return {json = {id = request.headers["idempotency-key"]}} end)
  t:advance(10)
  t:eq({#requests, #t:jobs(), t:get("paid")}, {2, 1, requests[1].idempotency_key})
end)
test("no mock", function(t) t:request("POST", "/") t:advance(0) end)
test("misspelt endpoint", function(t) t:mock("pai") end)
test("misspelt script", function(t) t:eq(t:call("pai", {}, {as = "anonymous"}).status, 404) end)
test("misspelt field", function(t) t:eq(t:call("paid").staus, nil) end)
"#;
    project.write("tests/jobs_test.luau", tests);
    project.expect(
        "test",
        false,
        &[
            "2 passed, 4 failed",
            "no endpoint \"pai\"",
            "call t:mock(\"pay\") first",
            "no script \"pai\"",
            "no field \"staus\"",
        ],
    );
    project.write("test/lost_test.luau", tests);
    project.expect("test", false, &["move it to tests/"]);
}

mod alone {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_full_disk_delays_jobs_and_allows_cancelling_them() {
        let mut shop = Shop::start("jobs-disk", Launch::of(1)).await;
        let schedule = "for i = 1, 3 do kvdb.schedule('append', i, {queue = 'q', id = `j{i}`, attempts = 1}) end";
        shop.push_jobs(json!({}), &[APPEND], &[("go", schedule)]).await;
        shop.ok("job pause shop");
        shop.post("go").await;
        // With 80 % of its reserve, a node takes only deletions.
        let disk = nix::sys::statvfs::statvfs(shop.scenario.dir()).unwrap();
        let reserve = format!(
            "--disk-reserve-bytes={}",
            disk.blocks_available() * disk.fragment_size() / 4 * 5
        );
        let restart = async |shop: &mut Shop, is_full| {
            shop.cluster.kill(1);
            shop.cluster.process(1).set_switch(&reserve, is_full);
            shop.cluster.restart(1);
            shop.shows("/-/buckets/shop/scheduler", "").await;
        };
        restart(&mut shop, true).await;
        shop.request("POST /~shop/go").expect(507).await;
        shop.ok("job resume shop");
        shop.ok("job cancel shop j1");
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(shop.keys_at(2).await, "");
        restart(&mut shop, false).await;
        assert_eq!(shop.keys_at(0).await, "order=23");
    }
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_new_leader_runs_the_remaining_jobs_once() {
        let mut shop =
            Shop::start("jobs-leader", Launch::of(3).flag("--bucket-jobs-per-second", 100)).await;
        let many = "for i = 100, 399 do kvdb.schedule('count', tostring(i)) end";
        shop.push_jobs(json!({}), &[COUNT], &[("many", many)]).await;
        shop.post("many").await;
        shop.shows("/shop/?values", "=1").await;
        let leader = shop.cluster.leader().await;
        // The rate limit leaves jobs for the next leader.
        shop.cluster.kill(leader);
        assert_eq!(
            shop.keys_at(0).await,
            (100..400).map(|i| format!("{i}=1")).collect::<Vec<_>>().join(" ")
        );
    }
}
