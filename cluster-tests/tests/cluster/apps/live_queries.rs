//! `kvdb.live`. The campaign's workload `live` checks read sets with random queries, and under faults.

use cluster_tests::sse;
use futures::{SinkExt, StreamExt};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::*;

const APP: &str = r#"
local function notes() kvdb.print(kvdb.get("note") or "none") end
local function user(id) return id and kvdb.get(`session:{id}`) or kvdb.respond(401, {error = "sign in"}) end
local _ = kvdb.req.path, kvdb.var.n
kvdb.serve({
  ["GET /note"] = function() kvdb.live() kvdb.cookie("seen", "1") notes() end,
  ["GET /once"] = notes,
  ["POST /note"] = function() kvdb.live() end,
  ["GET /mine"] = function() kvdb.live() kvdb.print(user(kvdb.req.cookies.sid), " ") notes() end,
  ["GET /clock"] = function() kvdb.live() kvdb.print(kvdb.now()) end,
  ["GET /fails"] = function() kvdb.live() assert(not kvdb.get("note"), "a detail") end,
  ["GET /reads/:input"] = function(p)
    kvdb.live()
    if not kvdb.get("note") then return kvdb.print("public") end
    local read = {
      cookie = function() return kvdb.req.cookies.sid end,
      header = function() return kvdb.req.headers["x-user"] end,
      address = function() return kvdb.var.remote_addr end,
      uuid = kvdb.uuid,
      random = function() return math.random(2^50) end,
    }
    kvdb.print(read[p.input]())
  end,
})
"#;

type Headers<'h> = &'h [(&'h str, &'h str)];

/// An open stream of a live query.
struct Stream {
    events: sse::Stream,
    revision: u64,
}

impl Stream {
    async fn open(url: String, headers: Headers<'_>) -> Self {
        let headers = [&[("accept", "text/event-stream")], headers].concat();
        let events = sse::Stream::open(url, &headers).await;
        assert_eq!(events.response.headers()["content-type"], "text/event-stream; charset=utf-8");
        Stream { events, revision: 0 }
    }

    /// The data of the next event, after `end ` if it is the last.
    async fn next(&mut self) -> String {
        let event = self.events.next().await.expect("no end event");
        if let Some(id) = event.field("id").map(|id| id.parse().unwrap()) {
            assert!(id >= std::mem::replace(&mut self.revision, id), "{event:?}");
            return event.data();
        }
        assert!(
            event.field("event") == Some("end") && self.events.next().await.is_none(),
            "{event:?}"
        );
        let end: Value = event.data().parse().unwrap();
        let parts = [&end["end"], &end["status"], &end["body"]].into_iter();
        let parts = parts.filter(|part| !part.is_null()).map(cluster_tests::watcher::text);
        format!("end {}", parts.collect::<Vec<_>>().join(" "))
    }
}

impl Shop {
    async fn with_live_app(name: &'static str, launch: Launch) -> Self {
        let shop = Shop::start(name, launch).await;
        shop.push_main(APP).await;
        shop.bind().await;
        shop
    }

    /// Follows a route, and expects its first response.
    async fn follow(&self, path: &str, headers: Headers<'_>, first: &str) -> Stream {
        let headers = [&[("host", HOST)], headers].concat();
        let mut stream = Stream::open(self.cluster.at(self.node, path), &headers).await;
        assert_eq!(stream.next().await, first);
        stream
    }

    async fn set(&self, key: &str, value: impl Into<Vec<u8>>) -> u64 {
        revision(
            &self.request(&format!("PUT /shop/{key}")).bearer("s").body(value).must(TIMEOUT).await,
        )
    }

    async fn until_metric(&self, series: &str, expected: u64) {
        until(&format!("{series} = {expected}"), TIMEOUT, async || {
            let value = self.cluster.metric(self.node, series).await;
            holds(value == Some(expected), || format!("{value:?}"))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_query_splits_once_it_reads_an_input_of_its_client() {
    let launch = Launch::of(1).flag("--trusted-proxies", "127.0.0.1");
    let shop = Shop::with_live_app("live-split", launch).await;
    let mut pairs = Vec::new();
    for input in ["cookie", "header", "address", "uuid", "random"] {
        let follow = async |user: &str| {
            let cookie = format!("__Host-sid={user}");
            let headers = [("cookie", &*cookie), ("x-user", user), ("x-forwarded-for", user)];
            shop.follow(&format!("/reads/{input}"), &headers, "public").await
        };
        pairs.push((input, follow("192.0.2.1").await, follow("192.0.2.2").await));
    }
    shop.until_metric("kvdb_live_queries", 5).await;
    shop.set("note", "x").await;
    for (input, one, other) in &mut pairs {
        let (one, other) = (one.next().await, other.next().await);
        match *input {
            "uuid" | "random" => assert_ne!(one, other),
            _ => assert_eq!([one, other], ["192.0.2.1", "192.0.2.2"], "{input}"),
        }
    }
    shop.until_metric("kvdb_live_queries", 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_follow_pushes_the_clock_and_their_node() {
    let launch = Launch::of(1).flag("--task-intervals", "watch-grant=200ms");
    let mut shop = Shop::with_live_app("live-ends", launch).await;
    let mut clock = Stream::open(shop.cluster.at(1, "/~shop/clock"), &[]).await;
    let times = [clock.next().await, clock.next().await, clock.next().await];
    assert!(times.is_sorted_by(|a, b| a < b), "{times:?}");
    let (mut fails, mut binary) =
        (shop.follow("/fails", &[], "").await, shop.follow("/note", &[], "none").await);
    shop.set("note", [0xff]).await;
    let failure = fails.next().await;
    assert!(failure.starts_with("end response 500") && !failure.contains("a detail"), "{failure}");
    assert!(binary.next().await.starts_with("end response 406"));
    shop.on_host("GET /note").header("accept", "text/event-stream").expect(406).await;

    let live = |text: &str| format!("kvdb.live() kvdb.print('{text}')");
    let app = |config: Value, source: &str, files: Value| json!({"config": config, "scripts": {"api": {"source": source}}, "files": files});
    let main = || json!({"main": "api"});
    for changed in [
        app(main(), "kvdb.print('old')", json!({})),
        app(main(), &live("old"), json!({"page": {"base64": ""}})),
        app(json!({"main": "api", "origins": ["*"]}), &live("old"), json!({})),
        app(json!({"main": "api", "get_writes": ["/page"]}), &live("old"), json!({})),
    ] {
        shop.push_main(&live("old")).await;
        let mut stream = shop.follow("/page", &[], "old").await;
        shop.push_main(&live("new")).await;
        assert_eq!(stream.next().await, "new");
        shop.push(&changed).expect(200).await;
        assert_eq!(stream.next().await, "end changed", "{changed}");
    }
    shop.push_main(&live("last")).await;
    let mut on_host = shop.follow("/", &[], "last").await;
    let mut on_path = Stream::open(shop.cluster.at(1, "/~shop/"), &[]).await;
    shop.ok(&format!("host remove {HOST}"));
    assert_eq!(on_host.next().await, "end changed");
    assert!(shop.cluster.stop(1).await.success());
    assert_eq!([on_path.next().await, on_path.next().await], ["last", "end unavailable"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_requests_get_one_response_and_streams_are_limited() {
    let shop =
        Shop::with_live_app("live-once", Launch::of(1).flag("--bucket-watches-max", 1)).await;
    let events = |line: &str| shop.on_host(line).header("accept", "text/event-stream");
    let once = shop.on_host("GET /note").expect(200).await;
    assert_eq!((&*once.text(), once.header("x-kvdb-live")), ("none", Some("true")));
    assert!(headers(&once, "vary").contains(&"Accept"));
    assert_eq!(events("GET /once").expect(200).await.header("x-kvdb-live"), None);
    assert_eq!(events("HEAD /note").expect(200).await.header("content-length"), Some("4"));
    events("GET /note").body("x").expect(400).await;
    events("POST /note").expect(500).await;
    shop.shows("/-/buckets/shop/logs", "needs a read-only call").await;
    let dry_run = shop.request("POST /shop/scripts/?dry_run").bearer("s").body("kvdb.live()");
    assert_eq!(
        dry_run.header("content-type", "text/plain").expect(200).await.json()["status"],
        200
    );
    let _open = shop.follow("/note", &[], "none").await;
    assert!(events("GET /note").expect(503).await.text().contains("--bucket-watches-max"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_read_does_not_set_the_clock_of_a_script_back() {
    let shop = Shop::start("stale-clock", Launch::of(1)).await;
    let source = "kvdb.print(kvdb.now())";
    shop.cluster.put_script_as(shop.node, "shop", "now?readonly", source, Some("s")).await;
    let now = async |consistency: &str| -> u64 {
        let request = shop.request(&format!("GET /shop/scripts/now?consistency={consistency}"));
        request.bearer("s").expect(200).await.text().parse().unwrap()
    };
    // The clock must move past the bucket's last write.
    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    let times = [now("linearizable").await, now("stale").await, now("linearizable").await];
    assert!(times.is_sorted(), "{times:?}");
}

type Socket = tokio_tungstenite::WebSocketStream<tokio::net::TcpStream>;

/// Opens a WebSocket, or returns the status of the failed handshake.
async fn socket(shop: &Shop, path: &str, headers: Headers<'_>) -> Result<Socket, u16> {
    let url = shop.cluster.at(shop.node, path).replace("http", "ws");
    let mut request = url.into_client_request().unwrap();
    let connection =
        tokio::net::TcpStream::connect(request.uri().authority().unwrap().as_str()).await;
    for (name, value) in [("sec-websocket-protocol", "kvdb.live")].iter().chain(headers) {
        request
            .headers_mut()
            .insert(name.parse::<hyper::header::HeaderName>().unwrap(), value.parse().unwrap());
    }
    match tokio_tungstenite::client_async(request, connection.unwrap()).await {
        Ok((socket, _)) => Ok(socket),
        Err(Error::Http(response)) => Err(response.status().as_u16()),
        Err(error) => panic!("{error}"),
    }
}

async fn message(socket: &mut Socket) -> Value {
    let message = tokio::time::timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap();
    message.to_text().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_websocket_carries_the_responses_and_other_origins_get_no_credentials() {
    let shop = Shop::with_live_app("live-socket", Launch::of(1)).await;
    let app = json!({"main": "api", "origins": ["https://friend.test"]});
    shop.push(&json!({"config": app, "scripts": {"api": {"source": APP}}, "files": {}}))
        .expect(200)
        .await;
    let source = "kvdb.live() kvdb.print(kvdb.req.headers['sec-websocket-protocol'] or kvdb.get('session:1'))";
    shop.cluster.put_script_as(1, "shop", "user?readonly", source, Some("s")).await;
    shop.set("session:1", "kim").await;
    let (host, cookie) = (("host", HOST), ("cookie", "__Host-sid=1"));
    let (own, foreign) = (("origin", "http://shop.test"), ("origin", "https://other.test"));
    // `Bearer r`.
    let key = ("sec-websocket-protocol", "kvdb.live, kvdb.authorization.QmVhcmVyIHI");
    for (path, headers, expected) in [
        ("/mine", &[host, cookie, own][..], Ok("kim none")),
        ("/mine", &[host, cookie, ("origin", "https://friend.test")], Ok("kim none")),
        ("/mine", &[host, cookie, foreign], Err(200)),
        ("/note", &[host, foreign], Err(200)),
        ("/mine", &[host, own], Err(401)),
        ("/once", &[host, own], Err(200)),
        ("/~shop/fails", &[("origin", "null")], Ok("")),
        ("/shop/scripts/user", &[foreign, key], Ok("kim")),
        ("/shop/scripts/user", &[foreign, key, cookie], Err(200)),
        ("/shop/scripts/user", &[foreign, ("authorization", "Bearer r")], Err(200)),
    ] {
        let first = match socket(&shop, path, headers).await {
            Ok(mut socket) => Ok(message(&mut socket).await["body"].clone()),
            Err(status) => Err(status),
        };
        assert_eq!(first, expected.map(Value::from), "{path} {headers:?}");
    }
    shop.until_metric("kvdb_live_streams", 0).await;

    let mut open = socket(&shop, "/mine", &[host, cookie]).await.unwrap();
    message(&mut open).await;
    let long = "é\r\n".repeat(100_000);
    let revision = shop.set("note", long.clone()).await;
    assert!(
        message(&mut open).await == json!({"revision": revision, "body": format!("kim {long}")})
    );
    open.send(Message::Ping("1".into())).await.unwrap();
    assert_eq!(open.next().await.unwrap().unwrap(), Message::Pong("1".into()));
    shop.ok("delete shop session:1");
    assert_eq!(message(&mut open).await["status"], 401);
    assert!(open.next().await.unwrap().unwrap().is_close());
}

#[test]
fn a_test_follows_a_route_or_a_script() {
    let project = crate::project::Project::new("live-in-tests");
    project.write("app.toml", "main = 'api'\n[callable]\ntop = {readonly = true}");
    project.write("scripts/api.luau", APP);
    project.write(
        "scripts/top.luau",
        "kvdb.live() kvdb.respond(200, {kvdb.var.n, (kvdb.get('note'))})",
    );
    let tests = r#"
        test("changes", function(t)
          t:set("session:1", "kim", {ttl = 60})
          t.cookies.sid = "1"
          local mine, top = t:live("/mine"), t:live("top", {query = {n = 1}, as = "read"})
          t.cookies.sid = nil
          t:set("note", "a")
          t:eq({mine:next().body, mine:next().body, mine:next()}, {"kim none", "kim a"})
          t:eq({top:next().json, top:next().json, top:next()}, {{"1"}, {"1", "a"}})
          t:advance(60)
          t:eq({mine:next().status, mine:next()}, {401})
          t:eq(select(2, pcall(t.live, t, "/once")), '"/once" cannot be followed: call kvdb.live() in it')
        end)"#;
    project.write("tests/a_test.luau", tests);
    project.expect("test", true, &["1 passed"]);
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn streams_share_one_run_for_each_change_and_survive_a_failover() {
        let mut shop = Shop::with_live_app("live-shared", Launch::of(3)).await;
        let mut streams = Vec::new();
        for number in 0..100 {
            let cookie = format!("__Host-sid={number}");
            streams.push(shop.follow("/note", &[("cookie", &cookie)], "none").await);
            shop.until_metric("kvdb_live_rerun_seconds_count", 1).await;
        }
        assert!(streams[0].events.response.headers().contains_key("set-cookie"));
        for (value, shown) in [("a\r\n\nevent: end\n", "a\n\nevent: end\n"), ("", ""), (" é", " é")]
        {
            shop.set("other", value).await;
            let revision = shop.set("note", value).await;
            for stream in &mut streams {
                assert_eq!((&*stream.next().await, stream.revision), (shown, revision));
            }
        }
        shop.until_metric("kvdb_live_reruns_total{outcome=\"changed\"}", 3).await;
        shop.until_metric("kvdb_live_rerun_seconds_count", 4).await;
        shop.shows(
            "/-/buckets/shop/logs?script=api",
            &format!("node={} api: live GET /note: ", shop.node),
        )
        .await;

        shop.scenario.phase("the same value is no event, and the leader dies");
        shop.set("note", " é").await;
        streams.truncate(1);
        shop.until_metric("kvdb_live_streams", 1).await;
        let leader = shop.cluster.leader().await;
        shop.cluster.kill(leader);
        shop.cluster.leader().await;
        shop.set("note", "after").await;
        assert_eq!(streams[0].next().await, "after");

        shop.scenario.phase("the node loses its quorum");
        let other = shop.cluster.running().into_iter().find(|id| *id != shop.node).unwrap();
        shop.cluster.kill(other);
        assert_eq!(streams[0].next().await, "end unavailable");
        for gauge in ["kvdb_live_streams", "kvdb_live_queries", "kvdb_http_watches"] {
            shop.until_metric(gauge, 0).await;
        }
    }

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_logout_an_expiry_and_a_revocation_end_only_their_streams() {
            // Without sweeps, only a query's own timer can notice an expiry.
            let launch = Launch::of(3).flag("--task-intervals", "expiry=10y");
            let shop = Shop::with_live_app("live-access", launch).await;
            shop.on_host("GET /mine").header("accept", "text/event-stream").expect(401).await;
            shop.set("session:1", "kim").await;
            shop.set("session:2", "ann").await;
            let mut kim = shop.follow("/mine", &[("cookie", "__Host-sid=1")], "kim none").await;
            let mut ann = shop.follow("/mine", &[("cookie", "__Host-sid=2")], "ann none").await;
            let logout =
                json!({"txn": [{"delete": "session:1"}, {"set": "note", "value": "secret"}]});
            shop.request("POST /shop").bearer("s").body(logout.to_string()).expect(200).await;
            assert_eq!(kim.next().await, r#"end response 401 {"error":"sign in"}"#);
            assert_eq!(ann.next().await, "ann secret");
            shop.set("session:2?ttl=1", "ann").await;
            assert!(ann.next().await.starts_with("end response 401"));

            shop.scenario
                .phase("a script that writes is not run for a client that wants to follow it");
            shop.cluster
                .put_script_as(shop.node, "shop", "writes", "kvdb.incr('n')", Some("s"))
                .await;
            let call = |accept| {
                shop.request("GET /shop/scripts/writes").bearer("s").header("accept", accept)
            };
            call("text/event-stream;kvdb=live").follow().expect(400).await;
            shop.request("GET /shop/n").bearer("s").expect(404).await;
            call("text/event-stream").follow().expect(200).await;

            shop.scenario.phase("a read-only script, with tokens");
            let source = "kvdb.live() local note, _, err = kvdb.get('note') kvdb.print(err and 'hidden' or note)";
            shop.cluster.put_script_as(shop.node, "shop", "note?readonly", source, Some("s")).await;
            let form = |line: &str| {
                shop.request(line)
                    .bearer("s")
                    .header("content-type", "application/x-www-form-urlencoded")
            };
            form("PATCH /shop").body("signing_key=k").expect(200).await;
            let follow = async |fields: &str, first: &str| {
                let reply = form("POST /shop/tokens/").body(fields).expect(200).await;
                let token = reply.text().trim().replace("access_token=", "");
                let url = shop.cluster.at(shop.node, "/shop/scripts/note?stale");
                let mut stream =
                    Stream::open(url, &[("authorization", &format!("Bearer {token}"))]).await;
                assert_eq!(stream.next().await, first);
                (stream, token.split('.').next().unwrap().to_owned())
            };
            let (mut revoked, id) = follow("permissions=read&ttl=600", "secret").await;
            let (mut narrow, _) = follow("permissions=read&ttl=600&prefix=x", "hidden").await;
            let (mut expiring, _) = follow("permissions=read&ttl=3", "secret").await;
            shop.request(&format!("DELETE /shop/tokens/{id}")).bearer("s").must(TIMEOUT).await;
            assert!(revoked.next().await.starts_with("end response 401"));
            shop.set("note", "more").await;
            assert_eq!(expiring.next().await, "more");
            assert!(expiring.next().await.starts_with("end response 401"));
            shop.request("DELETE /shop/?confirm=shop").bearer("s").must(TIMEOUT).await;
            assert!(narrow.next().await.starts_with("end response 404"));
        }

        /// The writes must end before the node disconnects the client that does not read.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_client_that_does_not_read_skips_versions_and_delays_nobody() {
            let shop = Shop::with_live_app("live-slow-client", Launch::of(1)).await;
            let (mut slow, mut fast) =
                (shop.follow("/note", &[], "none").await, shop.follow("/note", &[], "none").await);
            let value = |number: usize| format!("{number:03}").repeat(170_000);
            for number in 0..60 {
                shop.set("note", value(number)).await;
                assert!(fast.next().await == value(number));
            }
            let mut received = 1;
            while slow.next().await != value(59) {
                received += 1;
            }
            assert!(received < 40, "{received} versions were kept");
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn slow_queries_of_one_bucket_delay_no_other() {
            let launch =
                Launch::of(1).flag("--script-time-ms", 60_000).flag("--script-fuel", 1u64 << 50);
            let shop = Shop::with_live_app("live-fair", launch).await;
            shop.cluster.create_bucket(1, "hog", "").await;
            let source = "kvdb.live() if kvdb.get('go') then while true do end end";
            shop.cluster.put_script(1, "hog", "spin?readonly", source).await;
            shop.cluster.put_script(1, "hog", "quick?readonly", "kvdb.print('quick')").await;
            let mut hogs = Vec::new();
            for number in 0..20 {
                hogs.push(
                    Stream::open(shop.cluster.at(1, &format!("/hog/scripts/spin?n={number}")), &[])
                        .await,
                );
            }
            shop.until_metric("kvdb_live_rerun_seconds_count", 20).await;
            let mut stream = shop.follow("/note", &[], "none").await;
            shop.request("PUT /hog/go").expect(200).await;
            // The reruns of `hog` take a minute each, so anything that waited for one would time out.
            for number in 0..10 {
                shop.set("note", number.to_string()).await;
                assert_eq!(stream.next().await, number.to_string());
                shop.on_host("GET /once").expect(200).await;
                shop.request("GET /hog/scripts/quick").expect(200).await;
            }
        }
    }
}
