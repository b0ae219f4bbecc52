//! A second caller never receives what was computed for the first. Add each new kind of response that is stored, resumed or
//! shared here.

use cluster_tests::tools::sized;

use super::live::Events;
use super::*;

/// The ways in which apps tell users apart: a Lua expression, and the header that a user sends.
const IDENTITIES: [(&str, &str, &str); 4] = [
    ("kvdb.req.headers['x-api-key']", "x-api-key", ""),
    ("require('auth')()", "x-module", ""),
    ("kvdb.req.headers.authorization", "authorization", ""),
    ("kvdb.req.cookies.sid", "cookie", "__Host-sid="),
];
const AUTH: &str = "return function() return kvdb.req.headers['x-module'] end";

fn order(identity: &str, work: &str) -> String {
    format!(
        "local user = {identity} or kvdb.respond(401) {work}
        kvdb.respond(200, {{user = user, order = select(2, kvdb.incr('orders:' .. user))}})"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_line_of_a_batch_goes_only_to_its_caller() {
    let shop = Shop::start("two-users-batch", Launch::of(3)).await;
    let source = order("kvdb.req.headers['x-api-key']", "");
    shop.cluster.put_script_as(shop.node, "shop", "order", &source, Some("s")).await;
    let batch = shop.request("POST /shop/scripts/").bearer("s").follow();
    let batch = batch.body(r#"{"run":"order","idempotency_key":"order-1"}"#);
    for (user, is_first) in [("ann", true), ("bob", false), ("ann", true)] {
        let text = batch.clone().header("x-api-key", user).expect(200).await.text();
        assert_eq!((text.contains("ann"), text.contains("422")), (is_first, !is_first), "{text}");
    }
    assert_eq!(shop.keys_at(0).await, "orders:ann=1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_resumes_only_for_its_user() {
    let shop = Shop::start("two-users-streams", Launch::of(3)).await;
    shop.push_main("kvdb.cookie('seen', '1') kvdb.watch(kvdb.req.cookies.who .. ':')").await;
    shop.bind().await;
    shop.ok("set shop ann:1 x");
    shop.ok("set shop bob:1 x");
    let url = shop.cluster.at(shop.node, "/");
    let (ann, bob) = (("cookie", "__Host-who=ann"), ("cookie", "__Host-who=bob"));
    let mut first = Events::open(url.clone(), &[ann]).await;
    let mut second = Events::open(url.clone(), &[ann]).await;
    let opened = first.expect(&["reset", "set ann:1", "commit"]).await.unwrap();
    second.expect(&["reset", "set ann:1", "commit"]).await;
    // Two streams share the text of this commit.
    shop.ok("set shop ann:2 x");
    let later = first.expect(&["set ann:2", "commit"]).await.unwrap();
    assert_eq!(second.expect(&["set ann:2", "commit"]).await.as_ref(), Some(&later));
    for id in [&opened, &later] {
        let mut events = Events::open(url.clone(), &[bob, ("last-event-id", id)]).await;
        events.expect(&["reset", "set bob:1", "commit"]).await;
    }
    shop.ok("set shop ann:3 x");
    let mut resumed = Events::open(url, &[ann, ("last-event-id", &later)]).await;
    resumed.expect(&["set ann:3", "commit"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_share_no_state_and_caches_get_no_cookie() {
    let shop = Shop::start("two-users-shared", Launch::of(1)).await;
    let source = "local user, seen = kvdb.req.headers['x-user'], require('seen')
        kvdb.cookie('sid', user)
        if kvdb.req.path == '/page' then kvdb.respond(404) end
        local earlier = {global, seen.user}
        pcall(function() global = user end) pcall(function() seen.user = user end)
        kvdb.respond(200, {user = user, earlier = earlier})";
    let scripts = json!({"api": {"source": source}, "seen": {"source": "return {}"}});
    let files = json!({"index.html": {"base64": "eA=="}});
    let config = json!({"main": "api", "fallback": "index.html"});
    shop.push(&json!({"config": config, "scripts": scripts, "files": files})).expect(200).await;
    shop.bind().await;
    for line in ["GET /who", "POST /who", "GET /page"] {
        for (user, other) in [("ann", "bob"), ("bob", "ann")].repeat(10) {
            let call = shop.on_host(line).header("x-user", user).header("accept", "text/html");
            let reply = call.expect(200).await;
            assert_eq!(cookie(&reply), format!("__Host-sid={user}"), "{line}");
            assert!(!reply.text().contains(other), "{line}: {reply}");
            assert!(
                reply.header("cache-control").unwrap().contains("no-store"),
                "{line}: {reply:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guard_sees_the_path_that_the_router_sees() {
    let shop = Shop::start("two-users-paths", Launch::of(3)).await;
    shop.push_main(
        "if kvdb.req.path:sub(1, 7) == '/admin/' then kvdb.respond(401) end
        local function private() return {private = true} end
        kvdb.serve({['GET /admin/users'] = private, ['POST /admin/users'] = private})",
    )
    .await;
    let mut random = fastrand::Rng::with_seed(44);
    for _ in 0..60 {
        let spell = |byte: u8| match random.u8(..8) {
            0 => format!("%{byte:02x}"),
            1 => format!("%{byte:02X}"),
            _ => char::from(byte).to_string(),
        };
        let path: String = "admin/users".bytes().map(spell).collect();
        for method in ["GET", "POST"] {
            let reply = shop.request(&format!("{method} /~shop/{path}")).send().await.ok().unwrap();
            let has_slash = path.contains('/');
            assert_eq!(reply.status, if has_slash { 401 } else { 404 }, "{method} {path}: {reply}");
        }
    }
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        mod sized {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn a_recorded_response_goes_only_to_its_caller() {
                let shop = Shop::start("two-users-records", Launch::of(3)).await;
                shop.bind().await;
                // A call that hashes a password runs twice, and takes another path to its record.
                let hashing = IDENTITIES.into_iter().take(sized(1, IDENTITIES.len()));
                let hashing = hashing.map(|identity| (identity, "kvdb.password.hash(user)"));
                let cases = IDENTITIES.into_iter().map(|identity| (identity, "")).chain(hashing);
                for (number, ((identity, header, prefix), work)) in cases.enumerate() {
                    let script = json!({"source": order(identity, work)});
                    let scripts = json!({"api": script, "order": script, "auth": {"source": AUTH}});
                    let config = json!({"main": "api", "callable": {"order": {"run_as": "owner"}}});
                    shop.push(&json!({"config": config, "scripts": scripts, "files": {}}))
                        .expect(200)
                        .await;
                    let mut ways = vec![shop.on_host("POST /")];
                    if !["authorization", "cookie"].contains(&header) {
                        let direct = shop.request("POST /shop/scripts/order").bearer("w").follow();
                        ways.extend([shop.request("POST /~shop/"), direct]);
                    }
                    for (way, call) in ways.into_iter().enumerate() {
                        let (ann, case) =
                            (format!("ann-{number}-{way}"), format!("{identity}, way {way}"));
                        let call = call.header("idempotency-key", &format!("order-{number}-{way}"));
                        let as_user =
                            |user: &str| call.clone().header(header, &format!("{prefix}{user}"));
                        let first = as_user(&ann).header("traceparent", "1").expect(200).await;
                        assert_eq!(first.json(), json!({"user": ann, "order": 1}), "{case}");
                        for other in [as_user("bob"), call.clone()] {
                            let reply = other.send().await.ok().unwrap();
                            assert!(
                                reply.status == 422 && !reply.text().contains(&ann),
                                "{case}: {reply}"
                            );
                        }
                        let retry = as_user(&ann).header("traceparent", "2").expect(200).await;
                        assert_eq!(
                            (retry.header("idempotency-replayed"), &retry.body),
                            (Some("true"), &first.body)
                        );
                    }
                }
                assert!(!shop.keys_at(0).await.contains("bob"));
            }
        }
    }
}
