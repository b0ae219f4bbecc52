//! Calls whose rows come from a slow disk.

use std::time::Duration;

use cluster_tests::lab::{Delayed, Delays};
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{holds, until};

use super::fixture::{PATIENCE, random_value};

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_call_that_waits_for_the_disk_does_not_hold_its_bucket() {
            let scenario = Scenario::begin("slow-reads");
            let delays = Delays::build(scenario.dir()).unwrap();
            // A leader's compactions fill its cache if the files take less than a quarter of it. These rows take more.
            let launch = Launch::of(1).flag("--state-memory-bytes", 8 << 20);
            let mut cluster = launch.env(delays.add_to(Vec::new())).start(&scenario).await;
            cluster.create_bucket(1, "b", "").await;
            for (name, work) in
                [("cold", "for i = 1, 100 do assert(kvdb.get(`k{i}`)) end"), ("hot", "")]
            {
                cluster
                    .put_script(
                        1,
                        "b",
                        name,
                        &format!("{work} kvdb.print(select(2, kvdb.incr('n')))"),
                    )
                    .await;
            }
            let (http, url) = (cluster.http.clone(), cluster.at(1, "/b/scripts/"));
            let call =
                |name: &str| http.post(format!("{url}{name}"), "").timeout(PATIENCE).expect(200);
            for number in 1..=100 {
                http.put(cluster.at(1, &format!("/b/k{number}")), random_value(24_000))
                    .must(PATIENCE)
                    .await;
            }
            cluster.stop(1).await;
            cluster.restart(1);
            cluster.ready().await;
            call("hot").await;
            delays.set(Delayed::Reads, Duration::from_millis(50)).unwrap();
            let cold = tokio::spawn(call("cold"));
            until("reads from disk", PATIENCE, async || {
                holds(delays.count(Delayed::Reads)? > 10, String::new)
            })
            .await;
            assert_eq!(call("hot").await.text(), "2");
            delays.set(Delayed::Reads, Duration::ZERO).unwrap();
            assert_eq!(cold.await.unwrap().text(), "3");
        }
    }
}
