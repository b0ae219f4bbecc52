//! Requests get the same responses through a forwarding source as directly. `SEED` selects other generated ones.

use std::collections::BTreeSet;

use cluster_tests::contract::read_texts;
use cluster_tests::session::{Report, Session, Target};
use cluster_tests::tools::sized;
use fastrand::Rng;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// Prints a request, without the headers that every proxy changes. The counter shows whether a retry has run again.
/// The names are shortened, because a retry must repeat each header that a script names.
const ECHO: &str = "local req, lines = kvdb.req, {}
local ofProxy = {'connec', 'transf', 'x-forw', 'x-kvdb'}
for name, value in pairs(req.headers) do
  if not table.find(ofProxy, name:sub(1, 6)) then table.insert(lines, name .. ': ' .. value) end
end
table.sort(lines)
if req.method == 'POST' then kvdb.say(select(2, kvdb.incr('calls'))) end
if req.headers.host == 'shop.test' then kvdb.cookie('a', '1') kvdb.cookie('b', '2') end
kvdb.print(req.method, ' ', req.raw_path, '?', req.query or '', ' ', table.concat(lines, '|'), ' ', req.body)";

const METHODS: &str = "GET GET HEAD POST POST POST PUT PATCH DELETE OPTIONS PROPFIND";
const SEGMENTS: &str =
    r#"a a b . .. %2e %2E%2e O'Brien a\b %2F %2f %41 %zz %00 %FF ü {x} "q" a;b=c a+b | ^ [1] * "#;
const PARAMETERS: &str = r"n=O'Brien a=%27 a=%7e a=b+c a=b%20c a==b a a=/../ a=\ a=? a=[1] a={x} a=| a=` a=ü a=%zz ttl=999 ";
const HEADERS: [&str; 15] = [
    "Accept: application/json",
    "Accept: text/html",
    "Accept-Encoding: gzip",
    "Content-Encoding: gzip",
    "Content-Type: application/x-www-form-urlencoded",
    "Content-Type: application/json",
    "Cookie: a=1\r\nCookie: b=2",
    "If-None-Match: *",
    "Origin: http://shop.test",
    "Range: bytes=1-2",
    "User-Agent: test",
    "X-Empty:",
    "X-HTTP-Method-Override: DELETE",
    "X-Text: ü\t\"a\"",
    "X-Twice: 2\r\nx-twice: 1",
];
/// The values of these headers depend on the cluster or the time.
const VARYING: [&str; 5] =
    ["date", "etag", "x-kvdb-expires-at", "x-kvdb-request-id", "x-kvdb-revision"];

fn generate(random: &mut Rng, number: u64) -> String {
    let mut draw = |words: &str, most: usize, separator: &str| {
        let words: Vec<_> = words.split(' ').collect();
        let drawn = (0..random.usize(1..=most)).map(|_| *random.choice(&words).unwrap());
        drawn.collect::<Vec<_>>().join(separator)
    };
    let (method, path) = (draw(METHODS, 1, ""), draw(SEGMENTS, 3, "/"));
    let query = format!("?{}", draw(PARAMETERS, 3, "&"));
    let body = draw(r#"+1 {"a":1} a=b&c ü"#, 2, "\r\n");
    let query = if random.bool() { &query } else { "" };
    let roots = [("kvdb.test", "/shop/k"), ("kvdb.test", "/~shop/"), ("shop.test", "/")];
    let (host, root) = random.choice(roots).unwrap();
    let mut request = head(&format!("{method} {root}{path}{query}"), host);
    for header in HEADERS.iter().filter(|_| random.u8(..8) == 0) {
        request += &format!("{header}\r\n");
    }
    if random.bool() {
        request += &format!("Idempotency-Key: {number}\r\n");
    }
    let length = body.len();
    request
        + &match random.u8(..3) {
            0 => "\r\n".to_owned(),
            1 => format!("Content-Length: {length}\r\n\r\n{body}"),
            _ => format!("Transfer-Encoding: chunked\r\n\r\n{length:x}\r\n{body}\r\n0\r\n\r\n"),
        }
}

/// Sends a request exactly as it is written. Returns the response with sorted headers, and without versions and times.
async fn exchange(side: &Side, request: &str) -> String {
    let (mut socket, mut response) = (side.connect().await, Vec::new());
    let (mut reader, mut writer) = socket.split();
    // A node may reset the connection after an early response, so only the received bytes count.
    let both = async {
        _ = tokio::join!(writer.write_all(request.as_bytes()), reader.read_to_end(&mut response));
    };
    tokio::time::timeout(TIMEOUT, both).await.unwrap();
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").expect("the node responds");
    let version = body.split_once("has version ");
    let mut lines: Vec<_> = head.lines().map(|l| l.split_once(':').unwrap_or((l, ""))).collect();
    lines.sort_by_key(|(name, _)| *name);
    let lines = lines.into_iter().map(|(name, value)| {
        let varies = VARYING.contains(&name) || (name == "content-length" && version.is_some());
        format!("{name}{}\n", if varies { "" } else { value })
    });
    lines.collect::<String>() + version.map_or(body, |(before, _)| before)
}

async fn with_echo(scenario: &Scenario, name: &str) -> Side {
    let side = Side::with_shop(scenario, name).await;
    let app = json!({"config": {"main": "api"}, "scripts": {"api": {"source": ECHO}}, "files": {}});
    side.call("PUT /-/buckets/shop/app").body(app.to_string()).expect(200).await;
    side.ok("host add shop.test shop");
    side
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_on_a_head_is_unchanged_and_hop_by_hop_headers_are_dropped() {
    let scenario = Scenario::begin("forward-heads");
    let old = with_echo(&scenario, "old").await;
    let new = Side::start(&scenario, "new", Launch::of(1)).await;
    old.ok(&move_to(&new, "--forward"));
    let mut statuses = BTreeSet::new();
    for length in (11_900..12_300).step_by(7) {
        let request = head(&format!("GET /shop/k?a={}", "x".repeat(length)), "kvdb.test") + "\r\n";
        let expected = exchange(&new, &request).await;
        assert_eq!(exchange(&old, &request).await, expected, "{length} bytes");
        statuses.insert(expected.split(' ').nth(1).unwrap().to_owned());
    }
    assert_eq!(Vec::from_iter(statuses), ["404", "431"]);

    let request = head("GET /", "shop.test");
    let hop_by_hop = "Connection: X-Own\r\nX-Own: 1\r\nKeep-Alive: timeout=5\r\nTE: trailers\r\nProxy-Connection: close\r\n";
    assert_eq!(
        exchange(&old, &format!("{request}{hop_by_hop}\r\n")).await,
        exchange(&new, &format!("{request}\r\n")).await
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_that_the_target_rejects_early_gets_its_413() {
    let scenario = Scenario::begin("forward-upload");
    let (old, new) = forwarding_pair(&scenario).await;
    let body = "x".repeat(60_000_000);
    let head = head("PUT /shop/k", "kvdb.test");
    let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    let expected = exchange(&new, &request).await;
    assert!(expected.starts_with("HTTP/1.1 413"), "{expected}");
    // The response races with the failure of the upload, so one attempt proves little.
    for _ in 0..10 {
        assert_eq!(exchange(&old, &request).await, expected);
    }
}

/// Returns the line, status and header names of each response. A session itself checks the values and bodies.
fn outline(report: &Report) -> Vec<(usize, u16, BTreeSet<&str>)> {
    let replies = report.replies.iter().map(|(line, reply)| {
        (*line, reply.status, reply.headers.keys().map(|name| name.as_str()).collect())
    });
    replies.collect()
}

mod ci {
    use super::*;

    mod sized {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn unusual_requests_and_their_retries_get_the_responses_of_a_bucket_that_has_not_moved()
         {
            let scenario = Scenario::begin("forward-generated");
            let (direct, old) =
                (with_echo(&scenario, "direct").await, with_echo(&scenario, "old").await);
            let new = Side::start(&scenario, "new", Launch::of(1)).await;
            let mut random = Rng::with_seed(setting("SEED"));
            let order =
                head("POST /~shop/order?n=O'Brien", "kvdb.test") + "Idempotency-Key: k\r\n\r\n";
            let mut requests = vec![order];
            requests.extend((0..sized(200, 600)).map(|number| generate(&mut random, number)));
            let compare = async |requests: &[String]| {
                let (mut accepted, mut differences) = (0, Vec::new());
                for request in requests {
                    let (expected, got) =
                        tokio::join!(exchange(&direct, request), exchange(&old, request));
                    accepted += usize::from(expected.starts_with("HTTP/1.1 200"));
                    if got != expected {
                        differences.push(format!(
                            "{request:?}\n  direct: {expected:?}\n  source: {got:?}"
                        ));
                    }
                }
                assert!(differences.is_empty(), "{}", differences.join("\n"));
                assert!(accepted > requests.len() / 4, "only {accepted} requests were accepted");
            };
            scenario.phase("the first half, before the move");
            compare(&requests[..requests.len() / 2]).await;
            old.ok(&move_to(&new, "--forward"));
            scenario.phase("their retries, and the second half");
            compare(&requests).await;
        }
    }
}

mod nightly {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_forwarding_source_responds_as_the_contract_says() {
            let scenario = Scenario::begin("forward-contract");
            let launch = || Launch::of(3).flag("--script-fuel", 1_000_000);
            let old = Side::start(&scenario, "old", launch()).await;
            let new = Side::start(&scenario, "new", launch()).await;
            let mut failures = Vec::new();
            for (name, text) in read_texts(&crate::contract::path("edge"), "session") {
                let session = Session::parse(&text).unwrap();
                let (direct, moved) = (format!("{name}-d"), format!("{name}-m"));
                new.cluster.create_bucket(1, &direct, &session.policy).await;
                old.cluster.create_bucket(1, &moved, &session.policy).await;
                old.ok(&format!("bucket move {moved} --yes --forward --to {}", new.urls()));
                let digest = new.cluster.agree().await;
                let run = async |side: &Side, bucket: String| {
                    let url = side.cluster.url(side.node).to_owned();
                    let place =
                        Target { url, base_revision: digest.bucket(&bucket).revision, bucket };
                    session.run(&side.cluster.http, &place).await
                };
                let (expected, got) = tokio::join!(run(&new, direct), run(&old, moved));
                failures.extend(
                    got.failures.iter().map(|failure| format!("{name}.session, {failure}")),
                );
                let pairs =
                    outline(&expected).into_iter().zip(outline(&got)).filter(|(a, b)| a != b);
                failures.extend(
                    pairs.map(|(a, b)| format!("{name}.session: direct {a:?}, source {b:?}")),
                );
            }
            assert!(failures.is_empty(), "\n{}", failures.join("\n"));
        }
    }
}
