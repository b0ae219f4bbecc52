//! `kvdb logs`.

use super::*;
use crate::project::Running;

const NOISY: &str = r#"
    print(kvdb.var.say)
    if kvdb.var.fail then error("\27]0;title\7\u{9b}\u{202e}\nforged") end
    for _ = 1, tonumber(kvdb.var.flood or 0) do print(string.rep("x", 1000)) end
    
"#;

fn entries(output: &str) -> Vec<Value> {
    output.lines().filter(|line| line.starts_with('{')).map(|line| line.parse().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_of_all_nodes_are_merged_filtered_and_escaped() {
    let launch = Launch::of(3).flag("--script-slow-ms", 0);
    let mut shop = Shop::start("logs", launch).await;
    shop.push_main(NOISY).await;
    shop.request("PUT /shop/scripts/other").bearer("s").body("print('other')").expect(200).await;
    for node in [3, 1, 2] {
        shop.cluster
            .http
            .get(shop.cluster.at(node, &format!("/~shop/?say=at{node}")))
            .expect(200)
            .await;
    }
    shop.request("POST /shop/scripts/other?key=s").follow().expect(200).await;
    let failed = shop.request("POST /~shop/?say=last&fail=1").expect(500).await.text();
    shop.request("GET /~shop/private-path?say=slow").expect(200).await;

    let all = entries(&shop.ok("logs shop --json").stdout);
    let mut lines: Vec<_> = all
        .iter()
        .filter(|entry| entry["kind"] == "log")
        .map(|entry| format!("{} {}", entry["message"].as_str().unwrap(), entry["node"]))
        .collect();
    lines.sort();
    let (leader, node) = (shop.cluster.leader().await, shop.node);
    assert_eq!(
        lines,
        [
            "at1 1",
            "at2 2",
            "at3 3",
            &format!("last {leader}"),
            &format!("other {leader}"),
            &format!("slow {node}")
        ]
    );
    assert!(all.is_sorted_by_key(|entry| entry["time"].as_u64()));
    assert_eq!(entries(&shop.ok("logs shop --json -n 1").stdout)[0]["kind"], "slow");
    assert!(!fs::read_to_string(shop.cluster.log(node)).unwrap().contains("private-path"));
    assert!(
        entries(&shop.ok("logs shop --json --script other").stdout)
            .iter()
            .all(|entry| entry["script"] == "other")
    );

    let id = failed.trim().rsplit(' ').next().unwrap();
    let text = shop.ok(&format!("logs shop --request {id}")).stdout;
    assert!(text.contains("api: last\n") && !text.contains("at1"), "{text}");
    assert!(
        text.contains(r"ERROR api: script `api` line 3: \u{1b}]0;title\u{7}\u{9b}\u{202e}\nforged"),
        "{text}"
    );
    assert_eq!(
        shop.request(&format!("GET /-/buckets/shop/logs?key=s&request={id}"))
            .expect(200)
            .await
            .text(),
        text
    );
    for key in ["w", "r"] {
        shop.request("GET /-/buckets/shop/logs").bearer(key).expect(403).await;
        shop.request("GET /-/buckets/shop/logs?follow").bearer(key).expect(403).await;
    }
    shop.cluster.create_bucket(node, "quiet", "secret_key=s").await;
    assert_eq!(shop.ok("logs quiet").stdout, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_input_is_logged_once_without_its_value() {
    let shop = Shop::start("logs-input", Launch::of(1)).await;
    shop.push_main("kvdb.input({seats = 'integer'})").await;
    for _ in 0..3 {
        shop.request("POST /~shop/?seats=private").expect(400).await;
    }
    let log = shop.ok("logs shop").stdout;
    assert!(log.matches("seats").count() == 1 && !log.contains("private"), "{log}");
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn following_prints_each_line_once_across_a_restart_and_names_gaps() {
        let mut shop = Shop::start("logs-follow", Launch::of(3)).await;
        shop.push_main(NOISY).await;
        let urls = shop.cluster.urls(&shop.cluster.ids()).join(",");
        let mut command = shop.cluster.command(1);
        command.args(["logs", "shop", "--follow", "--json", "--key", "s", "--url", &urls]);
        let mut follow = Running::start(&mut command, &shop.path("follow.log"));
        let mut said = Vec::new();
        for (round, nodes) in [[1, 2, 3], [2, 3, 2], [1, 2, 3]].into_iter().enumerate() {
            for (call, node) in nodes.into_iter().enumerate() {
                let word = format!("word{round}{call}");
                // Waits for a leader: a retry of the call itself could log twice.
                shop.cluster
                    .http
                    .get(shop.cluster.at(node, "/shop?policy&key=s"))
                    .must(TIMEOUT)
                    .await;
                shop.cluster
                    .http
                    .get(shop.cluster.at(node, &format!("/~shop/?say={word}")))
                    .expect(200)
                    .await;
                follow.prints(&word).await;
                said.push(word);
            }
            if round == 0 {
                shop.cluster.kill(1);
                follow.prints("a node did not respond").await;
            } else if round == 1 {
                shop.cluster.restart(1);
                shop.cluster.ready().await;
            }
        }
        let printed = entries(&follow.output()).into_iter().filter(|entry| entry["kind"] == "log");
        assert_eq!(
            printed.map(|entry| entry["message"].as_str().unwrap().to_owned()).collect::<Vec<_>>(),
            said
        );

        let before = shop.request("GET /-/buckets/shop/logs").bearer("s").expect(200).await;
        for _ in 0..50 {
            shop.request("GET /~shop/?say=a&flood=31").expect(200).await;
        }
        let path = format!(
            "GET /-/buckets/shop/logs?format=json&cursor={}",
            before.header("x-kvdb-cursor").unwrap()
        );
        let after = shop.request(&path).bearer("s").expect(200).await.json();
        let (gap, rest) = after.as_array().unwrap().split_first().unwrap();
        let dropped: usize =
            gap["message"].as_str().unwrap().split(' ').next().unwrap().parse().unwrap();

        assert!(gap["kind"] == "gap" && dropped + rest.len() == 1600, "{gap} and {}", rest.len());
    }
}
