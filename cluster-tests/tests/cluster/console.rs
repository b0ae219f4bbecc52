//! The server of `kvdb console`. Its page is tested in `outside/console`.

use std::path::PathBuf;
use std::process::Command;

use cluster_tests::http::{Call, Http};
use cluster_tests::launch::Launch;
use cluster_tests::wait::{holds, until};

use crate::project::{Project, Running};
use crate::shop::{Shop, TIMEOUT};

pub(crate) struct Console {
    process: Running,
    origin: String,
    token: String,
}

impl Console {
    async fn start(command: &mut Command, log: PathBuf) -> Self {
        let mut process = Running::start(command, &log);
        let banner = process.prints("Ctrl-C stops").await;
        let url = banner.split_whitespace().find(|word| word.contains("#token=")).unwrap();
        let (origin, token) = url.split_once("/#token=").unwrap();
        Console { process, origin: origin.to_owned(), token: token.to_owned() }
    }

    pub(crate) async fn of(shop: &Shop, node: u64) -> Self {
        let mut command = shop.cluster.command(node);
        Self::start(
            command.args(["console", "--key", "s"]),
            shop.scenario.dir().join("console.log"),
        )
        .await
    }

    fn without_token(&self, method: &str, path: &str) -> Call {
        Http::default().call(method, format!("{}{path}", self.origin))
    }

    pub(crate) fn call(&self, method: &str, path: &str) -> Call {
        self.without_token(method, path).header("x-kvdb-console", &self.token)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_relay_needs_the_token_and_a_loopback_host() {
    let shop = Shop::start("console-guards", Launch::of(1)).await;
    let mut console = Console::of(&shop, 1).await;
    for (method, path) in
        [("GET", "/session"), ("PUT", "/relay/shop/k"), ("OPTIONS", "/relay/shop/k")]
    {
        for call in [
            console.without_token(method, path),
            console.without_token(method, path).header("x-kvdb-console", &console.token[1..]),
            console.call(method, path).header("host", "127.0.0.1.example.test"),
        ] {
            let reply = call.bearer("s").expect(403).await;
            assert_eq!(reply.json()["error"]["code"], "console_token");
            assert_eq!(reply.header("access-control-allow-origin"), None);
        }
    }
    shop.cluster.http.get(shop.cluster.at(1, "/shop/k")).bearer("s").expect(404).await;
    assert_eq!(console.call("GET", "/session").expect(200).await.json()["key"], "s");
    // The relay adds no key of its own.
    console.call("PUT", "/relay/shop/k").expect(403).await;

    let page = console.without_token("GET", "/").expect(200).await;
    assert!(page.header("content-security-policy").unwrap().contains("script-src 'self';"));
    console.without_token("GET", "/src/clients/js/src/index.js").expect(200).await;
    console.without_token("GET", "/Cargo.toml").expect(404).await;
    assert!(console.process.interrupt().await.success());

    // Rejected before anything is bound.
    let exposed = shop.cluster.cli(1, &["console", "--listen", "0.0.0.0:0"]);
    assert!(!exposed.success && exposed.stderr.contains("only on loopback"), "{}", exposed.stderr);
    let named = shop.cluster.http.get(shop.cluster.at(1, "/-/console")).expect(200).await;
    assert!(named.text().contains(&format!("kvdb console --url {}", shop.cluster.url(1))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_and_the_browser_cannot_reach_each_others_headers() {
    let shop = Shop::start("console-headers", Launch::of(3)).await;
    let source = r#"kvdb.incr("calls", 1)
        kvdb.header["x-cookie"] = kvdb.req.headers.cookie or "no cookie"
        kvdb.redirect("/elsewhere")"#;
    shop.cluster
        .http
        .put(shop.cluster.at(1, "/shop/scripts/s"), source)
        .bearer("s")
        .expect(200)
        .await;
    let console = Console::of(&shop, shop.node).await;
    let call =
        || console.call("POST", "/relay/shop/scripts/s").bearer("s").header("cookie", "browser=1");
    for (call, cookie) in
        [(call(), "no cookie"), (call().header("x-relayed-cookie", "app=1"), "app=1")]
    {
        let reply = call.expect(302).await;
        assert_eq!(reply.header("x-cookie"), Some(cookie));
        assert_eq!(reply.header("x-relayed-location"), Some("/elsewhere"));
        assert!(reply.header("content-security-policy").unwrap().contains("sandbox"));
        for name in ["location", "access-control-allow-origin"] {
            assert_eq!(reply.header(name), None, "{name}");
        }
    }
    assert_eq!(
        shop.cluster
            .http
            .get(shop.cluster.at(1, "/shop/calls"))
            .bearer("s")
            .expect(200)
            .await
            .text(),
        "2"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_relay_outlives_its_only_url() {
    let mut shop = Shop::start("console-failover", Launch::of(3)).await;
    let first = shop.cluster.leader().await;
    let console = Console::of(&shop, first).await;
    let status = |id: u64| {
        console.call("GET", "/relay/-/cluster").header("x-kvdb-console-node", &id.to_string())
    };
    for id in shop.cluster.ids() {
        assert_eq!(status(id).must(TIMEOUT).await.json()["node_id"], id);
    }
    shop.cluster.kill(first);
    console.call("PUT", "/relay/shop/k").bearer("s").body("v").must(TIMEOUT).await;
    let other = shop.cluster.leader().await;
    assert_eq!(
        shop.cluster
            .http
            .get(shop.cluster.at(other, "/shop/k"))
            .bearer("s")
            .expect(200)
            .await
            .text(),
        "v"
    );
    assert_eq!(status(first).expect(503).await.json()["error"]["code"], "unreachable");

    shop.cluster.kill_all(&shop.cluster.others(first));
    until("a write that is certainly not applied", TIMEOUT, async || {
        let reply = console.call("PUT", "/relay/shop/k").bearer("s").expect(503).await;
        holds(reply.header("x-kvdb-applied") == Some("no"), || reply.text())
    })
    .await;
    assert_eq!(shop.cluster.command(first).arg("console").output().unwrap().status.code(), Some(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_advertised_url_of_another_cluster_gets_no_requests() {
    let other = Shop::start("console-other", Launch::of(1)).await;
    let mut shop =
        Shop::start("console-advertised", Launch::of(1).flag("--advertise", other.cluster.url(1)))
            .await;
    let console = Console::of(&shop, 1).await;
    shop.cluster.kill(1);
    console.call("PUT", "/relay/shop/k").bearer("s").expect(503).await;
    other.cluster.http.get(other.cluster.at(1, "/shop/k")).bearer("s").expect(404).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_starts_a_console_with_the_keys_of_its_app() {
    let project = Project::new("console-dev");
    project.write("app.toml", "main = 'api'");
    project.write("scripts/api.luau", "kvdb.print('hello')");
    let console = Console::start(
        &mut project.command("dev --listen 127.0.0.1:0"),
        project.path("../dev.log"),
    )
    .await;
    let session = console.call("GET", "/session").expect(200).await.json();
    let path = format!("/relay/{}/scripts/api?source", session["bucket"].as_str().unwrap());
    let source =
        console.call("GET", &path).bearer(session["key"].as_str().unwrap()).expect(200).await;
    assert_eq!(source.text(), "kvdb.print('hello')");
}
