//! The client against nodes that are silent, cut off or slow.

use std::sync::Arc;
use std::time::Duration;

use kvdb_engine::api::Applied;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::cli::client::{Client, Result, WriteOptions};

/// A delay in milliseconds that outlasts the test.
const NEVER: u64 = 3_600_000;
const LIMIT: Duration = Duration::from_secs(5);

/// A delay in milliseconds, and the text of a response.
type Reply = (u64, String);

struct Node {
    url: String,
    probe_delay: u64,
    /// The last one repeats.
    replies: Vec<Reply>,
    /// The idempotency key of each request other than a probe.
    keys: Mutex<Vec<Option<String>>>,
}

impl Node {
    fn keys(&self) -> Vec<Option<String>> {
        self.keys.lock().clone()
    }

    fn next_reply(&self, key: Option<String>) -> Reply {
        let mut keys = self.keys.lock();
        keys.push(key);
        self.replies[keys.len().min(self.replies.len()) - 1].clone()
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await.unwrap_or(0) == 0 {
                return;
            }
        }
        let key =
            head.lines().find_map(|line| line.strip_prefix("idempotency-key: ")).map(str::to_owned);
        let (delay, text) = match head.starts_with("GET /livez ") {
            true => done(self.probe_delay),
            false => self.next_reply(key),
        };
        sleep(Duration::from_millis(delay)).await;
        let _ = stream.write_all(text.as_bytes()).await;
    }
}

async fn node(probe_delay: u64, replies: Vec<Reply>) -> Arc<Node> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let node = Arc::new(Node { url, probe_delay, replies, keys: Mutex::default() });
    let served = node.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(served.clone().serve(stream));
        }
    });
    node
}

fn response(status: u16, applied: &str, header: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} x\r\nconnection: close\r\nx-kvdb-revision: 1\r\n\
         x-kvdb-applied: {applied}\r\n{header}\r\n\r\n{body}"
    )
}

fn done(delay: u64) -> Reply {
    (delay, response(200, "yes", "content-length: 0", ""))
}

fn error(status: u16, code: &str, applied: &str) -> String {
    let error =
        serde_json::json!({"code": code, "message": code, "retryable": false, "applied": applied});
    response(status, applied, "content-type: application/json", &format!("{{\"error\":{error}}}"))
}

fn unknown(delay: u64) -> Reply {
    (delay, error(503, "outcome_unknown", "unknown"))
}

fn client(nodes: &[&Arc<Node>]) -> Client {
    let urls: Vec<&str> = nodes.iter().map(|node| node.url.as_str()).collect();
    Client::new(&urls.join(","), None, None).unwrap()
}

async fn write(client: &Client) -> Result<()> {
    let options = WriteOptions::default();
    timeout(LIMIT, client.delete("b", b"k", &options)).await.unwrap()
}

#[tokio::test]
async fn a_silent_node_is_left_and_not_asked_again() {
    let (silent, sound) = (node(NEVER, vec![done(NEVER)]).await, node(0, vec![done(0)]).await);
    let client = client(&[&silent, &sound]);
    write(&client).await.unwrap();
    assert!(silent.keys()[0].is_some());
    assert_eq!(silent.keys(), sound.keys());
    write(&client).await.unwrap();
    assert_eq!(silent.keys().len(), 1);
    assert_ne!(sound.keys()[0], sound.keys()[1]);
}

#[tokio::test]
async fn the_target_of_a_redirect_is_passed_over() {
    let leader = node(0, vec![unknown(0)]).await;
    let redirect = response(307, "no", &format!("location: {}/b/k", leader.url), "");
    let follower = node(0, vec![(0, redirect), done(0)]).await;
    write(&client(&[&follower, &leader])).await.unwrap();
    assert_eq!(leader.keys().len(), 1);
}

#[tokio::test]
async fn a_failed_forward_is_not_retried_on_the_silent_leader() {
    let follower = node(0, vec![unknown(2300)]).await;
    let (leader, sound) = (node(NEVER, vec![done(NEVER)]).await, node(50, vec![done(0)]).await);
    write(&client(&[&follower, &leader, &sound])).await.unwrap();
    assert!(leader.keys().is_empty());
}

#[tokio::test]
async fn a_slow_call_is_sent_once() {
    async fn check(own_delay: u64, other_delay: u64) {
        let slow = node(own_delay, vec![done(4000)]).await;
        let spare = node(other_delay, vec![done(0)]).await;
        client(&[&slow, &spare]).run_script("b", "s", &[]).await.unwrap();
        assert_eq!((slow.keys().len(), spare.keys().len()), (1, 0));
    }
    tokio::join!(check(0, 0), check(1200, 0), check(2600, 1800), check(NEVER, NEVER));
}

#[tokio::test]
async fn a_single_url_gets_one_attempt_without_a_key() {
    let proxy = node(0, vec![unknown(0)]).await;
    write(&client(&[&proxy])).await.unwrap_err();
    assert_eq!(proxy.keys(), [None::<String>]);
}

#[tokio::test]
async fn a_rejected_key_is_dropped_only_while_nothing_may_have_been_applied() {
    let replies = vec![(0, error(429, "idempotency_full", "no")), done(0)];
    let (full, isolated) = (node(0, replies.clone()).await, node(0, vec![unknown(0)]).await);
    write(&client(&[&full, &isolated])).await.unwrap();
    assert!(full.keys()[1].is_none());

    let full = node(0, replies).await;
    let failure = write(&client(&[&isolated, &full])).await.unwrap_err();
    assert_eq!((failure.applied(), full.keys().len()), (Some(Applied::Unknown), 1));
}

#[tokio::test]
async fn a_watch_opens_past_nodes_that_are_cut_off_or_silent() {
    let cut_off = node(0, vec![(0, error(503, "no_leader", "no"))]).await;
    let (silent, sound) = (node(NEVER, vec![done(NEVER)]).await, node(0, vec![done(0)]).await);
    let client = client(&[&cut_off, &silent, &sound]);
    assert!(timeout(LIMIT, client.watch("b", b"", Some(4))).await.unwrap().is_ok());
}

#[tokio::test]
async fn a_script_that_rejects_the_retry_leaves_the_outcome_unknown() {
    for (applied, expected) in [("no", "unknown"), ("yes", "yes")] {
        let sold_out = (0, response(409, applied, "content-length: 0", ""));
        let (first, second) = (node(0, vec![unknown(0)]).await, node(0, vec![sold_out]).await);
        let response = client(&[&first, &second]).open_bucket("b").run("buy", &[]).await.unwrap();
        assert_eq!(response.headers["x-kvdb-applied"], expected);
    }
}
