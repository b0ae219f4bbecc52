//! Generated requests give a script the same `kvdb.req`, and the client the same response, on every node.
//!
//! They are written to a socket as they are, because HTTP clients add and correct headers.

use std::collections::BTreeMap;

use cluster_tests::tools::sized;
use fastrand::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::*;

const ECHO: &str = "local req, headers, order, cookies, var = kvdb.req, {}, {}, {}, {}
    for name, value in req.headers do headers[name] = kvdb.base64.encode(value) table.insert(order, name) end
    for name, value in req.cookies do cookies[name] = value end
    if not req.headers['x-raw'] then for name, value in kvdb.var do var[name] = kvdb.base64.encode(value) end end
    kvdb.status = tonumber(req.headers['x-status']) or 200
    kvdb.header['content-type'] = 'application/x-echo'
    kvdb.header['x-echo'] = req.method
    if req.headers.host == 'shop.test' then kvdb.cookie('a', '1') kvdb.cookie('b', '2') end
    kvdb.print(kvdb.json.encode({req.method, req.path, req.query, req.base, kvdb.base64.encode(req.body), headers, order, cookies, var}))";

const SEGMENTS: [&str; 12] =
    ["a", "", "é", "%C3%A9", "%c3%a9", "%61", "%2F", "%25", "a;b=c", "a+b", "~", "@:"];
const QUERIES: [&str; 9] =
    ["", "?", "?q=é", "?a=1&a=2", "?a=%FF", "?a+b=c%20d", "?key=k&format=json", "?x", "?a=[1]|{2}"];
const HEADERS: [&str; 24] = [
    "Accept: */*",
    "Accept: text/html",
    "Accept-Encoding: gzip",
    "User-Agent: test/1",
    "X-Twice: 1",
    "X-Twice: 2",
    "X-Empty:",
    "X-Text: grüße",
    "X-Status: 404",
    "X-Status: 201",
    "X-Raw: 1",
    "Cookie: __Host-sid=1; other=2",
    "Authorization: Bearer mine",
    "Proxy-Authorization: Basic eA==",
    "TE: trailers",
    "Keep-Alive: timeout=5",
    "Via: 1.1 proxy",
    "X-Forwarded-For: 192.0.2.1",
    "X-Forwarded-Proto: https",
    "X-Kvdb-Host: other.test",
    "X-Kvdb-Client-Te: forged",
    "If-None-Match: \"1\"",
    "Content-Encoding: identity",
    "Range: bytes=0-1",
];
const BODIES: [(&str, &[u8]); 6] = [
    ("", b""),
    ("", b"\xff\x00raw"),
    ("application/json", br#"{"a":1}"#),
    ("application/x-www-form-urlencoded", b"a=1&b=%C3%A9"),
    (
        "multipart/form-data; boundary=B",
        b"--B\r\nContent-Disposition: form-data; name=\"f\"\r\n\r\nv\r\n--B--\r\n",
    ),
    ("multipart/form-data; boundary=B", b"broken"),
];

fn generate(random: &mut Rng) -> Vec<u8> {
    let method = random.choice(["POST", "POST", "PUT", "PATCH", "DELETE", "GET", "HEAD"]).unwrap();
    let (host, base) = random.choice([(HOST, ""), ("api.test", "/~shop")]).unwrap();
    // A GET under `/w/` runs on the leader.
    let first = random.choice(["w", "r"]).unwrap();
    let path: String =
        (0..random.u8(1..4)).flat_map(|_| ["/", random.choice(SEGMENTS).unwrap()]).collect();
    let query = random.choice(QUERIES).unwrap();
    let mut head = format!(
        "{method} {base}/{first}{path}{query} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n"
    );
    head.extend(HEADERS.iter().filter(|_| random.u8(..6) == 0).flat_map(|header| [header, "\r\n"]));
    let (media, body) =
        random.choice(BODIES).filter(|_| !["GET", "HEAD"].contains(&method)).unwrap_or_default();
    if !media.is_empty() {
        head += &format!("Content-Type: {media}\r\n");
    }
    let (framing, end) = match (body.len(), random.bool()) {
        (0, true) => ("\r\n".to_owned(), ""),
        (bytes, true) => {
            (format!("Transfer-Encoding: chunked\r\n\r\n{bytes:x}\r\n"), "\r\n0\r\n\r\n")
        }
        (bytes, false) => (format!("Content-Length: {bytes}\r\n\r\n"), ""),
    };
    [head.as_bytes(), framing.as_bytes(), body, end.as_bytes()].concat()
}

/// Returns the lines of a response's head in order, without those that differ from call to call, and its body.
async fn exchange(url: String, request: Vec<u8>) -> (Vec<String>, String) {
    let mut socket = TcpStream::connect(url.trim_start_matches("http://")).await.unwrap();
    socket.write_all(&request).await.unwrap();
    let mut response = String::new();
    tokio::time::timeout(TIMEOUT, socket.read_to_string(&mut response)).await.unwrap().unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let varies = |line: &str| {
        ["date:", "x-kvdb-request-id:", "x-kvdb-node:"].iter().any(|name| line.starts_with(name))
    };
    let mut lines: Vec<_> = head.lines().filter(|line| !varies(line)).map(str::to_owned).collect();
    lines.sort();
    (lines, body.split("request id").next().unwrap().to_owned())
}

mod ci {
    use super::*;

    mod sized {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn leader_and_followers_respond_alike() {
            let mut shop = Shop::start("same-on-all-nodes", Launch::of(3)).await;
            let config = json!({"main": "api", "get_writes": ["/w/"]});
            shop.push(
                &json!({"config": config, "scripts": {"api": {"source": ECHO}}, "files": {}}),
            )
            .expect(200)
            .await;
            shop.bind().await;
            let (leader, mut random) = (shop.cluster.leader().await, Rng::with_seed(44));
            let requests: Vec<_> = (0..sized(120, 300)).map(|_| generate(&mut random)).collect();
            let mut expected = Vec::new();
            for request in &requests {
                expected.push(exchange(shop.cluster.url(leader).to_owned(), request.clone()).await);
            }
            let mut statuses = BTreeMap::<_, usize>::new();
            expected
                .iter()
                .for_each(|(head, _)| *statuses.entry(head[0].as_str()).or_default() += 1);
            assert!(
                statuses["HTTP/1.1 200 OK"] > requests.len() / 3 && statuses.len() > 3,
                "{statuses:?}"
            );

            // A follower forwards singly while its stream of batches opens, as after its start.
            let (mut forwarded, mut singly) = (0, 0);
            for (follower, at_once) in shop.cluster.others(leader).into_iter().zip([1, 60]) {
                for (requests, expected) in requests.chunks(60).zip(expected.chunks(60)) {
                    shop.cluster.stop(follower).await;
                    shop.cluster.restart(follower);
                    shop.cluster.ready().await;
                    for (requests, expected) in
                        requests.chunks(at_once).zip(expected.chunks(at_once))
                    {
                        let mut calls = JoinSet::new();
                        for (request, expected) in
                            requests.iter().cloned().zip(expected.iter().cloned())
                        {
                            let url = shop.cluster.url(follower).to_owned();
                            calls.spawn(async move {
                                let text = String::from_utf8_lossy(&request).into_owned();
                                assert_eq!(exchange(url, request).await, expected, "{text}");
                            });
                        }
                        calls.join_all().await;
                    }
                    let count =
                        async |series| shop.cluster.metric(follower, series).await.unwrap_or(0);
                    forwarded += count("kvdb_http_forwards_total").await;
                    singly += count("kvdb_http_unbatched_forwards_total").await;
                }
            }
            shop.scenario.figure("forwarded, and singly", format!("{forwarded}, {singly}"));
            assert!(
                singly > 0 && forwarded > singly,
                "{singly} of {forwarded} were forwarded singly"
            );
            assert_eq!(shop.cluster.leader().await, leader);
        }
    }
}
