//! A marker secret passes through every output of a node, and none shows a part of it. Add each new output here.

use std::collections::HashSet;

use cluster_tests::receiver::Receiver;

use super::*;
use crate::console::Console;

/// It has characters that JSON, forms and URLs each escape.
const MARKER: &str = "Zq7vK2xW9p+/&\"Lm4Tb8RcY3dHs6";
/// The shortest part of a secret that counts as shown.
const PART: usize = 8;

#[track_caller]
fn assert_hidden(secret: &str, output: &str, text: &str) {
    let parts: HashSet<_> = secret.as_bytes().windows(PART).collect();
    let shown = text
        .as_bytes()
        .windows(PART)
        .find(|part| parts.contains(part))
        .map(String::from_utf8_lossy);
    assert_eq!(shown, None, "in {output}: {text}");
}

async fn start(name: &'static str, secret: &str) -> Shop {
    let shop = Shop::start(name, Launch::of(3).flag("--outbound-allow", "127.0.0.1")).await;
    shop.request("PUT /-/buckets/shop/secrets/K").bearer("s").body(secret).expect(200).await;
    shop
}

/// Checks what an owner or an operator can read afterwards, directly and through the console.
async fn assert_hidden_everywhere(shop: &Shop, secret: &str, paths: &[String]) {
    let console = Console::of(shop, shop.node).await;
    let common = ["logs", "jobs/?format=json", "jobs/", "scheduler", "app"];
    let common = common.map(|path| format!("/-/buckets/shop/{path}"));
    for path in
        common.iter().chain(paths).chain(&["/shop?policy", "/shop/?export"].map(str::to_owned))
    {
        for call in
            [shop.request(&format!("GET {path}")), console.call("GET", &format!("/relay{path}"))]
        {
            assert_hidden(secret, path, &call.bearer("s").follow().expect(200).await.text());
        }
    }
    for line in ["logs shop", "job list shop", "bucket export shop", "secret list shop"] {
        assert_hidden(secret, line, &format!("{:?}", shop.ok(line)));
    }
    for id in shop.cluster.ids() {
        assert_hidden(secret, "a node's log", &fs::read_to_string(shop.cluster.log(id)).unwrap());
        let metrics = shop.cluster.http.get(shop.cluster.at(id, "/metrics")).expect(200).await;
        assert_hidden(secret, "the metrics", &metrics.text());
    }
}

const ENQUEUE: &str = "local K = kvdb.secret('K')
    local function send(id, request, options)
        options.id, options.attempts = id, 1
        kvdb.send('a', request, options)
    end
    send('form', {path = '/401', form = {client_secret = K}}, {})
    send('json', {path = '/401', json = {key = K}}, {reply = 'fail', args = {K}})
    send('nested', {path = '/401', form = {payload = kvdb.json.encode({K})}}, {reply = 'fail', args = kvdb.json.encode({K})})
    send('query', {path = '/401', query = {key = K}, headers = {['x-key'] = K}, body = K}, {})
    send('later', {path = '/200/later', query = {key = K}, headers = {['x-key'] = K}, json = {K}}, {delay = 3600})
    kvdb.send('signed', {path = '/401'}, {id = 'signed', attempts = 1, reply = 'fail'})
    kvdb.schedule('fail', {key = K}, {id = 'args', attempts = 1})
    kvdb.schedule('abort', nil, {id = 'abort', attempts = 1})";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_replies_dry_runs_and_exports_hide_it() {
    let shop = start("marker-jobs", MARKER).await;
    let receiver =
        Receiver::start("127.0.0.1", |request| request.path.get(1..4)?.parse().ok()).await;
    let signed = json!({"url": format!("{}?token=${{K}}", receiver.url), "headers": {"authorization": "${K}"}});
    let scripts = [
        ("fail", "error(kvdb.json.encode({kvdb.job.args or 0, kvdb.job.response}))"),
        ("abort", "kvdb.abort(500, 'key ' .. kvdb.secret('K'))"),
    ];
    let endpoints = json!({"endpoints": {"a": {"url": receiver.url}, "signed": signed}});
    shop.push_jobs(endpoints, &scripts, &[("enqueue", ENQUEUE)]).await;

    shop.scenario.phase("a dry run");
    let more = "kvdb.set(K, K) kvdb.print(K) kvdb.log(K) kvdb.send('a', {}, {idempotency_key = S, queue = S, id = S})";
    // Names allow fewer characters than the marker has.
    let plain = "Zq7xWv3nTk9pLm2c";
    shop.request("PUT /-/buckets/shop/secrets/S").bearer("s").body(plain).expect(200).await;
    shop.write("try.luau", format!("{ENQUEUE} local S = kvdb.secret('S') {more}"));
    let tried = format!("{:?}", shop.ok("script try shop try.luau"));
    assert!(tried.contains("[secret]"), "{tried}");
    assert_hidden(MARKER, "a dry run", &tried);
    assert_hidden(plain, "the names in a dry run", &tried);
    shop.ok("secret remove shop S");

    shop.scenario.phase("jobs fail, and their receiver quotes the secret");
    shop.post("enqueue").await;
    shop.shows("/-/buckets/shop/scheduler", "\"failed\":4").await;
    for id in ["json", "nested", "signed"] {
        shop.shows(&format!("/-/buckets/shop/jobs/{id}"), "script `fail`").await;
    }
    let ids = ["form", "json", "nested", "query", "later", "signed", "args", "abort"];
    assert_hidden_everywhere(&shop, MARKER, &ids.map(|id| format!("/-/buckets/shop/jobs/{id}")))
        .await;
    for id in ids {
        assert_hidden(MARKER, id, &shop.ok(&format!("job show shop {id}")).stdout);
    }

    shop.scenario.phase("an imported job sends the copy's own secret");
    shop.write("shop.jsonl", shop.ok("bucket export shop").stdout);
    let imported =
        shop.ok("bucket import copy shop.jsonl --secret-key s --write-key w --read-key r");
    assert!(imported.stderr.contains("jobs that refer to secrets"), "{imported:?}");
    shop.request("PUT /-/buckets/copy/secrets/K")
        .bearer("s")
        .body("new \"value\"")
        .expect(200)
        .await;
    shop.ok("job resume copy");
    shop.ok("job run copy later");
    let sent = until("the request", TIMEOUT, async || {
        receiver.requests("/200").pop().ok_or("none".to_owned())
    })
    .await;
    assert_eq!((sent.header("x-key"), &*sent.body), ("new \"value\"", r#"["new \"value\""]"#));
    assert_eq!(sent.path.replace("%20", "+"), "/200/later?key=new+%22value%22");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_users_text_cannot_refer_to_a_secret() {
    let shop = start("marker-references", MARKER).await;
    let receiver = Receiver::start("127.0.0.1", |_| Some(200)).await;
    let send = "kvdb.send('a', {json = {kvdb.req.body}, headers = {['x-key'] = kvdb.secret('K')}}, {id = kvdb.var.id, delay = 3600})";
    shop.push_jobs(json!({"endpoints": {"a": {"url": receiver.url}}}), &[], &[("send", send)])
        .await;
    shop.post("send?id=first").await;
    let shown = shop.request("GET /-/buckets/shop/jobs/first").bearer("s").expect(200).await.json();
    let reference = shown["job"]["request"]["headers"]["x-key"].as_str().unwrap();
    let text = format!("${{K}} {reference}");
    shop.request("POST /~shop/send?id=second").body(text.clone()).expect(200).await;
    // The text survives a description of its job, as in an export.
    let shown =
        shop.request("GET /-/buckets/shop/jobs/second").bearer("s").expect(200).await.json();
    shop.request("PUT /-/buckets/shop/jobs/third")
        .bearer("s")
        .body(shown["job"].to_string())
        .expect(200)
        .await;
    shop.ok("job run shop second");
    shop.ok("job run shop third");
    shop.keys_at(1).await;
    let sent: Vec<_> = receiver
        .requests("")
        .iter()
        .map(|sent| (sent.header("x-key").to_owned(), sent.body.clone()))
        .collect();
    assert_eq!(sent, vec![(MARKER.to_owned(), json!([text]).to_string()); 2]);
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn errors_of_every_length_hide_it() {
        let mut random = fastrand::Rng::with_seed(6);
        let long: String = (0..6000).map(|_| random.alphanumeric()).collect();
        for (name, secret) in [("marker-errors", MARKER), ("marker-errors-long", &long)] {
            let shop = start(name, secret).await;
            let source = "local K = kvdb.secret('K')
            local text = string.rep('.', tonumber(kvdb.var.pad)) .. string.rep(K, 8300 // #K + 1)
            local ways = {
                assert = function() assert(false, text) end,
                error = function() error(text) end,
                table = function() error({err = text}) end,
                index = function() return (nil :: any)[text] end,
                require = function() require(text) end,
                json = function() error(kvdb.json.encode({text})) end,
                log = function() kvdb.log(text) error('logged') end,
            }
            ways[kvdb.var.way]()";
            let config = json!({"callable": {"api": {"run_as": "owner"}}});
            let app =
                json!({"config": config, "scripts": {"api": {"source": source}}, "files": {}});
            shop.push(&app).expect(200).await;
            // The copies of the secret are twice as long as the longest message, and the padding moves each cut through one.
            let leader = shop.cluster.status(shop.node).await.leader.unwrap();
            for way in ["error", "json", "log", "assert", "table", "index", "require"] {
                for pad in (0..secret.len()).step_by(secret.len() / 4) {
                    let path = format!("/shop/scripts/api?way={way}&pad={pad}");
                    let call =
                        shop.cluster.http.post(shop.cluster.at(leader, &path), "").bearer("w");
                    assert_hidden(secret, &path, &call.expect(500).await.text());
                }
                assert_hidden(secret, way, &shop.ok("logs shop").stdout);
            }
            let reply = shop.request("POST /shop/scripts/api?way=error&pad=0").bearer("w").follow();
            assert!(reply.expect(500).await.text().contains("[secret]"));
            assert_hidden_everywhere(&shop, secret, &["/shop/scripts/api?failures".to_owned()])
                .await;
        }
    }
}
