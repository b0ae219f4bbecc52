//! `kvdb list` shows one revision or fails, and `kvdb index query` warns.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Stdio};
use std::time::Duration;

use cluster_tests::wait::{self, holds};

use super::*;

const WARNING: &str = "so it is not a snapshot";
const TRANSFER: &str = "kvdb.incr('acct:0001', -1) kvdb.incr('acct:3000', 1)";

impl Shop {
    /// Starts a command, and returns once its output has begun. Nobody reads the rest for now.
    fn stalled(&self, line: &str) -> (Child, Vec<u8>) {
        let mut child =
            self.kvdb(line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut first = vec![0];
        child.stdout.as_mut().unwrap().read_exact(&mut first).unwrap();
        (child, first)
    }

    /// Stores 3,000 accounts of 100, each followed by a key with this many bytes.
    async fn fill(&self, padding: usize) {
        for part in 0..10 {
            self.execute(&format!(
                "for n = {part} * 300 + 1, {part} * 300 + 300 do local key = string.format('acct:%04d', n) \
                 kvdb.set(key, 100) kvdb.set(key .. 'x', string.rep('x', {padding})) end"
            ))
            .await;
        }
    }
}

/// Reads the rest of a list, and returns its keys, the sum of its numbers, and its warnings.
fn finish((child, first): (Child, Vec<u8>)) -> (Vec<String>, i64, String) {
    let output = child.wait_with_output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{stderr}");
    let text = String::from_utf8([first, output.stdout].concat()).unwrap();
    let entries = text.lines().map(|line| line.split_once('=').unwrap_or((line, "")));
    let sum = entries.clone().filter_map(|(_, value)| value.parse::<i64>().ok()).sum();
    (entries.map(|(key, _)| key.to_owned()).collect(), sum, stderr)
}

fn all_keys() -> Vec<String> {
    (1..=3000).flat_map(|n| [format!("acct:{n:04}"), format!("acct:{n:04}x")]).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_shows_one_revision_during_transfers() {
    let shop = Shop::start("list-revision", 1).await;
    shop.fill(200).await;
    let list = shop.stalled("list shop acct: --values");
    shop.execute(TRANSFER).await;
    assert_eq!(finish(list), (all_keys(), 300_000, String::new()));

    shop.execute("for n = 1, 12000 do kvdb.set('r:' .. n .. string.rep('k', 20), '{\"f\":1}') end")
        .await;
    for (limit, lines) in [(0, 0), (3, 3), (10_001, 10_001), (99_999, 12_000)] {
        assert_eq!(shop.ok(&format!("list shop r: --limit {limit}")).stdout.lines().count(), lines);
    }
    shop.ok("index create shop by_f f --prefix r:");
    assert_eq!(shop.ok("index query shop by_f").stderr, "");
    let query = shop.stalled("index query shop by_f");
    shop.execute(TRANSFER).await;
    let (keys, _, warnings) = finish(query);
    assert_eq!((keys.len(), warnings.matches(WARNING).count()), (12_000, 1));
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn stalled_lists_hold_nothing_and_show_one_revision() {
        let shop = Shop::start("stalled-lists", 1).await;
        shop.fill(10_000).await;
        shop.ok("index create shop by_f f --prefix r:");
        let lines = ["list shop acct: --values", "list shop acct: --values --reverse"];
        let lists = Vec::from_iter(lines.iter().cycle().take(8).map(|line| shop.stalled(line)));
        // It waits for all older views, so each list has ended its request by then.
        shop.ok("cluster compact");
        assert_eq!(shop.ok("index count shop by_f").stdout, "0\n");
        shop.execute(TRANSFER).await;
        for (number, list) in lists.into_iter().enumerate().take(4) {
            let (mut keys, sum, warnings) = finish(list);
            if number % 2 == 1 {
                keys.reverse();
            }
            assert!(keys == all_keys(), "list {number} has {} keys", keys.len());
            assert_eq!((sum, &*warnings), (300_000, ""));
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_list_that_is_cut_continues_only_at_the_same_revision() {
        let shop = Shop::start("list-cut", 1).await;
        shop.fill(1000).await;
        for is_changed in [false, true] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let line =
                format!("list shop acct: --values --url http://{}", listener.local_addr().unwrap());
            let list =
                shop.kvdb(&line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
            let node = shop.cluster.url(1).trim_start_matches("http://").to_owned();
            let relay = move |bytes| {
                let (client, node) =
                    (listener.accept().unwrap().0, TcpStream::connect(&node).unwrap());
                let (mut from, mut to) = (client.try_clone().unwrap(), node.try_clone().unwrap());
                std::thread::spawn(move || {
                    std::io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both))
                });
                drop(std::io::copy(&mut (&node).take(bytes), &mut &client));
                drop(client.shutdown(Shutdown::Both));
            };
            relay(1 << 20);
            if is_changed {
                shop.execute(TRANSFER).await;
            }
            std::thread::spawn(move || relay(u64::MAX));
            if is_changed {
                let output = list.wait_with_output().unwrap();
                let stderr = String::from_utf8(output.stderr).unwrap();
                assert!(
                    output.status.code() == Some(1) && stderr.contains("the list is incomplete"),
                    "{stderr}"
                );
            } else {
                assert!(finish((list, Vec::new())) == (all_keys(), 300_000, String::new()));
            }
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_list_waits_until_one_of_its_buckets_places_is_free() {
        let shop = Shop::start("list-places", 1).await;
        shop.fill(10_000).await;
        let address = shop.cluster.url(1).trim_start_matches("http://");
        let hold_place = |_| {
            let mut socket = TcpStream::connect(address).unwrap();
            write!(socket, "GET /shop/?values=true&key={KEY} HTTP/1.1\r\nHost: {address}\r\n\r\n")
                .unwrap();
            socket.read_exact(&mut [0]).unwrap();
            socket
        };
        let holders = Vec::from_iter((0..8).map(hold_place));
        let list = shop
            .kvdb("list shop acct:")
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let is_rejected = async || {
            let count =
                shop.cluster.metric(1, r#"kvdb_http_exhausted_total{resource="lists"}"#).await;
            holds(count > Some(0), || format!("{count:?}"))
        };
        wait::until("a rejection", Duration::from_secs(30), is_rejected).await;
        drop(holders);
        assert_eq!(finish((list, Vec::new())), (all_keys(), 0, String::new()));
    }
}
