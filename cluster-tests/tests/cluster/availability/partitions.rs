//! Clients of a node that is cut off from its peers.

use std::fs::{self, File};
use std::process::Child;
use std::time::Instant;

use cluster_tests::http::Outcome;
use cluster_tests::launch::Launch;
use cluster_tests::relay::Link;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};
use serde_json::Value;

use super::fixture::{Fixture, PATIENCE, assert_within};

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Uses `kvdb watch`, because the harness's watcher also changes nodes without a reason.
async fn watch_moves(scenario: &Scenario, fixture: &Fixture, isolated: u64) {
    let (cluster, output) = (&fixture.cluster, scenario.dir().join("watch.jsonl"));
    let others = cluster.others(isolated);
    let urls = cluster.urls(&[isolated, others[0], others[1]]).join(",");
    let mut command = cluster.command(isolated);
    command.args(["watch", "b", "--since", "0", "--json", "--url", &urls]);
    let _watch = KillOnDrop(command.stdout(File::create(&output).unwrap()).spawn().unwrap());
    let until_printed = async |expected: &[&str]| {
        wait::until(&format!("the watch to print {expected:?}"), PATIENCE, async || {
            let text = fs::read_to_string(&output).unwrap();
            let events = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            let keys: Vec<Value> = events.map(|mut event| event["key"].take()).collect();
            holds(keys == expected, || text)
        })
        .await;
    };
    until_printed(&["k"]).await;

    fixture.relay.set(isolated, Link::cut());
    let cut = Instant::now();
    let leader = fixture.until_one_leads(&others).await;
    for key in ["a", "b", "c"] {
        fixture.put(leader, key).must(PATIENCE).await;
    }
    until_printed(&["k", "a", "b", "c"]).await;
    assert_within(scenario, "the watch has moved", cut.elapsed(), 7);
    fixture.put(leader, "d").expect(200).await;
    until_printed(&["k", "a", "b", "c", "d"]).await;
}

async fn responds_to_a_pending_write(scenario: &Scenario, fixture: &Fixture) {
    let increment = |id| {
        let call = fixture.cluster.http.call("PATCH", fixture.cluster.at(id, "/b/count"));
        call.body("+1")
            .header("idempotency-key", "increment-during-the-partition")
            .timeout(PATIENCE)
    };
    fixture.relay.set(fixture.leader, Link::cut());
    let cut = Instant::now();
    let reply = increment(fixture.leader).send().await.unwrap();
    let answered = cut.elapsed();
    // The entry is in the leader's log, so it could still commit.
    let outcome = Outcome::of(Ok(reply));
    assert!(matches!(outcome, Outcome::Unknown(_)), "{outcome:?}");

    increment(fixture.until_one_leads(&fixture.followers).await).must(PATIENCE).await;
    let retried = cut.elapsed();
    fixture.relay.set(fixture.leader, Link::default());
    fixture.shim.restore_syncs(fixture.leader);
    fixture.until_healthy().await;
    assert_eq!(fixture.get(fixture.leader, "/b/count").must(PATIENCE).await.text(), "1");
    assert_within(scenario, "answer", answered, 5);
    assert_within(scenario, "done at another node", retried, 5);
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_watch_leaves_an_isolated_follower() {
            let scenario = Scenario::begin("watch-cut-follower");
            let fixture = Fixture::start(&scenario, Launch::of(3)).await;
            watch_moves(&scenario, &fixture, fixture.followers[0]).await;
        }
    }
}

mod nightly {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_watch_leaves_an_isolated_leader() {
            let scenario = Scenario::begin("watch-cut-leader");
            let fixture = Fixture::start(&scenario, Launch::of(3)).await;
            watch_moves(&scenario, &fixture, fixture.leader).await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn an_isolated_leader_answers_a_pending_write() {
            let scenario = Scenario::begin("isolated-write");
            responds_to_a_pending_write(&scenario, &Fixture::start(&scenario, Launch::of(3)).await)
                .await;
        }

        /// A host with network storage can lose its peers and its disk at once.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn an_isolated_leader_answers_a_pending_write_while_its_disk_hangs() {
            let scenario = Scenario::begin("isolated-hung-write");
            let fixture = Fixture::start(&scenario, Launch::of(3)).await;
            fixture.shim.hang_syncs(fixture.leader);
            responds_to_a_pending_write(&scenario, &fixture).await;
        }
    }
}
