//! Many calls in one request, while the leader is killed: in order, and each once.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use cluster_tests::cluster::Cluster;
use cluster_tests::http::Http;
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::sized;
use cluster_tests::wait::{self, holds};
use serde_json::Value;
use tokio::task::JoinSet;

/// Clients, and the calls that each makes.
const CLIENTS: usize = 6;
static CALLS: LazyLock<usize> = LazyLock::new(|| sized(1000, 4000));
/// Calls that a client sends in one request.
const GROUP: usize = 500;
/// Adds a client's number to its list, and one to the sum of all.
const APPEND: &str = r#"
local key = "list-" .. kvdb.var.client
kvdb.set(key, (kvdb.get(key) or "") .. kvdb.var.call .. ",")
kvdb.incr("sum")
kvdb.print(kvdb.var.call)
"#;

/// Makes all calls of a client. Those without an answer, or with an unknown outcome, are sent again.
async fn call_all(urls: Vec<String>, http: Http, client: usize) -> usize {
    let (mut next, mut requests) = (0, 0);
    while next < *CALLS {
        let group = next..CALLS.min(next + GROUP);
        let lines = group.map(|call| {
            format!(
                "{{\"run\":\"append\",\"params\":{{\"client\":{client},\"call\":{call}}},\"idempotency_key\":\"{client}-{call}\"}}\n"
            )
        });
        let url = urls.iter().cycle().nth(client + requests).unwrap();
        requests += 1;
        let call = http.post(format!("{url}/bucket/scripts/"), lines.collect::<String>());
        let answers = match call.follow().timeout(Duration::from_secs(20)).send().await {
            Ok(reply) if reply.status == 200 => reply.text(),
            _ => {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        for line in answers.lines() {
            let answer: Value = serde_json::from_str(line).unwrap();
            if answer["status"] != 200 {
                assert_ne!(answer["applied"], "yes", "{line}");
                break;
            }
            assert_eq!(answer["body"], next.to_string(), "the answers are in order");
            next += 1;
        }
    }
    requests
}

async fn check(cluster: &Cluster) {
    let reply =
        cluster.http.get(cluster.at(1, "/bucket/?values&format=json")).send().await.unwrap();
    let rows: Vec<(String, Value)> = serde_json::from_str(&reply.text()).unwrap();
    let rows: BTreeMap<_, _> = rows.into_iter().collect();
    assert_eq!(rows["sum"], CLIENTS * *CALLS, "each call happened once");
    let expected: String = (0..*CALLS).map(|call| format!("{call},")).collect();
    for client in 0..CLIENTS {
        assert!(rows[&format!("list-{client}")] == expected, "the calls of {client} ran in order");
    }
}

async fn run(name: &'static str, routing: &str) {
    let scenario = Scenario::begin(name);
    scenario.phase("start three nodes");
    let launch = Launch::of(3).flag("--script-routing", routing);
    let mut cluster = launch.start(&scenario).await;
    cluster.create_bucket(1, "bucket", "").await;
    cluster.put_script(1, "bucket", "append", APPEND).await;
    scenario.phase("calls, and the leader is killed twice");
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let urls = cluster.urls(&[1, 2, 3]);
        clients.spawn(call_all(urls, cluster.http.clone(), client));
    }
    for quarter in 1..=2 {
        wait::until("a part of the calls", Duration::from_secs(60), async || {
            let sum = cluster.http.get(cluster.at(1, "/bucket/sum")).send().await;
            let sum = sum.map_err(|failure| failure.reason)?.text();
            holds(sum.parse().is_ok_and(|sum: usize| sum >= quarter * CLIENTS * *CALLS / 4), || sum)
        })
        .await;
        let leader = cluster.leader().await;
        cluster.kill(leader);
        cluster.restart(leader);
    }
    let requests: usize = clients.join_all().await.into_iter().sum();
    scenario.figure("requests", requests);
    scenario.figure("calls", CLIENTS * *CALLS);
    cluster.agree().await;
    check(&cluster).await;
}

/// A line that is no call is answered in its place, whichever node reads it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_first_line_is_answered_as_a_line_by_every_node() {
    let scenario = Scenario::begin("many-calls-wrong-line");
    let launch = Launch::of(3).flag("--script-routing", "forward");
    let cluster = launch.start(&scenario).await;
    cluster.create_bucket(1, "bucket", "").await;
    for node in 1..=3 {
        let call = cluster.http.post(cluster.at(node, "/bucket/scripts/"), "no call\n");
        let reply = call.header("content-type", "application/jsonl").send().await.unwrap();
        assert_eq!(reply.status, 200, "node {node}: {}", reply.text());
        let answer: Value = serde_json::from_str(reply.text().lines().next().unwrap()).unwrap();
        assert_eq!(answer["status"], 400, "node {node}: {answer}");
        assert_eq!(answer["applied"], "no", "node {node}: {answer}");
        // A follower hands the lines on in groups, and the second one begins with no call.
        let lines = "{\"get\":\"a\"}\n".to_owned() + &"no call\n".repeat(199);
        let reply =
            cluster.http.post(cluster.at(node, "/bucket/scripts/"), lines).expect(200).await;
        assert_eq!(reply.text().lines().count(), 200, "node {node}");
    }
}

/// Reads and increments a key by turns until a time. Returns how many increments the answers say were applied, and how many
/// more may have been.
async fn count_until(url: String, http: Http, key: String, end: Instant) -> (u64, u64) {
    let lines = format!("{{\"get\":\"{key}\"}}\n{{\"incr\":\"{key}\"}}\n").repeat(GROUP);
    let (mut applied, mut unknown) = (0, 0);
    while Instant::now() < end {
        let call = http.post(format!("{url}/bucket/scripts/"), lines.clone());
        let reply = call.follow().timeout(Duration::from_secs(60)).send().await;
        let text = match reply {
            Ok(reply) if reply.status == 200 => reply.text(),
            Ok(reply) if reply.header("x-kvdb-applied") == Some("no") => continue,
            _ => String::new(),
        };
        let mut answers = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        for is_increment in [false, true].repeat(GROUP) {
            let answer = answers.next().unwrap_or_default();
            if answer["error"]["code"] == "no_leader" {
                assert_eq!(answers.next(), None, "it is the last answer");
                break;
            }
            match answer["applied"].as_str() {
                Some("yes") => applied += u64::from(is_increment),
                Some("no") => {}
                _ => unknown += u64::from(is_increment),
            }
        }
    }
    (applied, unknown)
}

mod sized {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn calls_run_in_order_and_once_where_followers_hand_them_on() {
        run("many-calls-handed-on", "forward").await;
    }
}

mod ci {
    use super::*;

    /// `kvdb calls` sends these calls again, also without idempotency keys.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_call_has_run_behind_one_that_found_no_leader() {
        let scenario = Scenario::begin("many-calls-no-leader");
        let mut cluster = Launch::of(3).flag("--script-routing", "forward").start(&scenario).await;
        cluster.create_bucket(1, "bucket", "").await;
        scenario.phase("calls, while leadership goes round");
        let end = Instant::now() + Duration::from_secs(5);
        let urls = cluster.urls(&[1, 2, 3]).into_iter().cycle().take(CLIENTS);
        let count = |(client, url)| {
            tokio::spawn(count_until(url, cluster.http.clone(), format!("count-{client}"), end))
        };
        let clients: Vec<_> = urls.enumerate().map(count).collect();
        while Instant::now() < end {
            tokio::time::sleep(Duration::from_millis(300)).await;
            let leader = cluster.leader().await;
            // Under load a hand-over may fail. Then the next one is tried.
            let _ = cluster.cli(leader, &["cluster", "transfer", &(leader % 3 + 1).to_string()]);
        }
        let leader = cluster.leader().await;
        assert!(cluster.status(leader).await.term > 1, "leadership has moved");
        for (client, counts) in clients.into_iter().enumerate() {
            let (applied, unknown) = counts.await.unwrap();
            let read = cluster.http.get(cluster.at(leader, &format!("/bucket/count-{client}")));
            let count: u64 = read.expect(200).await.text().parse().unwrap();
            let said = applied..=applied + unknown;
            assert!(said.contains(&count), "{count} increments; the answers say {said:?}");
        }
    }

    mod sized {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn calls_run_in_order_and_once_where_followers_redirect() {
            run("many-calls", "redirect").await;
        }
    }

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn bench_with_calls_in_flight_begins_at_once_on_a_follower() {
            let scenario = Scenario::begin("many-calls-bench");
            let mut cluster = Launch::of(3).start(&scenario).await;
            let follower = cluster.followers().await[0];
            let args = "bench --clients 2 --in-flight 8 --warmup 0 --duration 1.8 --json";
            let output = cluster.cli(follower, &args.split(' ').collect::<Vec<_>>());
            assert!(output.success, "{}{}", output.stdout, output.stderr);
            let report: Value = serde_json::from_str(&output.stdout).unwrap();
            assert!(report["in_flight"] == 8 && report["done"].as_u64() > Some(16), "{report}");
        }
    }
}
