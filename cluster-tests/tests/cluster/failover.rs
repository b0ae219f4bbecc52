//! `kill -9` of the leader under a load of increments.

use std::time::{Duration, Instant};

use cluster_tests::cluster::Cluster;
use cluster_tests::counter::Counter;
use cluster_tests::http::{Call, Outcome};
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait;
use nix::sys::signal::Signal;

const CLIENTS: usize = 64;
/// Maximum time from the moment that a leader falls silent to the first answer of a new one.
const OUTAGE_MAX: Duration = Duration::from_secs(3);
/// Maximum time after a kill, which the others notice at once: less than the shortest wait for a silent
/// leader. It takes a tenth of it.
const KILLED_OUTAGE_MAX: Duration = Duration::from_millis(1200);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leader_loses_nothing_and_doubles_nothing() {
    kill_leader(&Scenario::begin("failover")).await;
}

/// Kills the leader under load and checks the counter. Returns the time until a new leader served.
async fn kill_leader(scenario: &Scenario) -> Duration {
    scenario.phase("start three nodes");
    let mut cluster = Launch::of(3).start(scenario).await;
    let old = cluster.leader().await;
    let counter = Counter::create(&cluster, old, "failover").await;
    cluster.put_script(old, "failover", "probe", "kvdb.set('probe', 1) kvdb.print('ok')").await;

    scenario.phase("64 clients on all nodes");
    let load = counter.load(cluster.urls(&cluster.ids()), CLIENTS);
    load.more_acked(2_000, Duration::from_secs(30)).await;

    scenario.phase("kill -9 of the leader");
    let killed = Instant::now();
    cluster.kill(old);
    let survivors = cluster.running();
    until_served(&cluster, &survivors).await;
    let outage = killed.elapsed();
    scenario.figure("until a new leader served", format!("{outage:.2?}"));
    let new = cluster.leader().await;
    assert_ne!(new, old);
    load.more_acked(1_000, Duration::from_secs(30)).await;

    scenario.phase("the old leader comes back, still under load");
    cluster.restart(old);
    cluster.ready().await;
    load.more_acked(1_000, Duration::from_secs(30)).await;
    let account = load.stop().await;

    scenario.phase("the account");
    scenario.figure("acknowledged", account.acked.len());
    scenario.figure("unknown", account.unknown.len());
    scenario.figure("refused", account.refused);
    counter.check(&cluster, &account).await;
    cluster.agree().await;
    outage
}

/// Waits until a call that writes, begun after the kill, is acknowledged.
async fn until_served(cluster: &Cluster, survivors: &[u64]) {
    let mut turn = survivors.iter().cycle();
    wait::until("a new leader that serves", Duration::from_secs(30), async || {
        let id = *turn.next().unwrap();
        let call = cluster.http.post(cluster.at(id, "/failover/scripts/probe"), "").follow();
        match call.timeout(Duration::from_millis(500)).outcome().await {
            Outcome::Done(_) => Ok(()),
            Outcome::Refused(reason) | Outcome::Unknown(reason) => Err(reason),
        }
    })
    .await;
}

/// Seconds for which a stopping node still serves.
const DRAIN_SECONDS: u64 = 2;

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn killed_leader_is_replaced_at_once() {
            let scenario = Scenario::begin("failover-outage");
            let outage = kill_leader(&scenario).await;
            let limit = KILLED_OUTAGE_MAX;
            assert!(outage < limit, "no new leader served within {limit:?}, but after {outage:?}");
        }

        /// A leader that stands still keeps its connections. Calls that a follower had handed to it, and reads that
        /// wait for its answer, must not hang until they time out once another node leads.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn nobody_waits_for_a_leader_that_another_has_followed() {
            let scenario = Scenario::begin("superseded");
            scenario.phase("start three nodes");
            let mut cluster = Launch::of(3).start(&scenario).await;
            let old = cluster.leader().await;
            let follower = *cluster.others(old).first().unwrap();
            cluster.create_bucket(old, "superseded", "").await;
            cluster.http.put(cluster.at(follower, "/superseded/k"), "1").expect(200).await;

            scenario.phase("the leader stands still under a read and a write by way of a follower");
            cluster.pause(old);
            let paused = Instant::now();
            let write = cluster.http.put(cluster.at(follower, "/superseded/k"), "2");
            let read = cluster.http.get(cluster.at(follower, "/superseded/k"));
            let timed = async |call: Call| {
                let outcome = call.timeout(Duration::from_secs(20)).outcome().await;
                (outcome, paused.elapsed())
            };
            let ((write, write_took), (read, read_took)) = tokio::join!(timed(write), timed(read));
            scenario.figure("the write was answered after", format!("{write_took:.2?}: {write:?}"));
            scenario.figure("the read was answered after", format!("{read_took:.2?}"));
            cluster.resume(old);

            scenario.phase("both were answered once another led");
            assert!(
                matches!(write, Outcome::Unknown(_)),
                "it was handed to the old leader: {write:?}"
            );
            assert!(matches!(read, Outcome::Done(_)), "the new leader can tell: {read:?}");
            assert!(write_took < OUTAGE_MAX + Duration::from_millis(500), "{write_took:?}");
            assert!(read_took < OUTAGE_MAX, "{read_took:?}");
            cluster.ready().await;
            cluster.agree().await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_node_that_stops_still_serves_those_who_have_not_noticed() {
            let scenario = Scenario::begin("drain");
            let mut cluster =
                Launch::of(3).flag("--drain-seconds", DRAIN_SECONDS).start(&scenario).await;
            let old = cluster.leader().await;
            cluster.create_bucket(old, "b", "").await;
            let kept = cluster.http.put(cluster.at(old, "/b/k"), "before").expect(200).await;
            assert!(!kept.headers.contains_key("connection"), "{kept}");

            scenario.phase("stop the leader");
            cluster.process(old).signal(Signal::SIGTERM);
            let signalled = Instant::now();
            wait::until("/readyz of 503", Duration::from_secs(1), async || {
                match cluster.try_node_ready(old).await {
                    Ok(()) => Err("it is ready".to_owned()),
                    Err(reason) if reason.contains("503") => Ok(()),
                    Err(reason) => Err(reason),
                }
            })
            .await;
            let mut written = 0;
            while signalled.elapsed() < Duration::from_secs(DRAIN_SECONDS) * 3 / 4 {
                let put = cluster
                    .http
                    .put(cluster.at(old, "/b/k"), written.to_string())
                    .expect(200)
                    .await;
                assert_eq!(put.headers["connection"], "close", "{put}");
                written += 1;
            }
            scenario.figure("writes through the stopping node", written);
            assert!(written > 10);
            let status = cluster.process(old).exited(Duration::from_secs(10)).await;
            assert!(status.success() && signalled.elapsed() >= Duration::from_secs(DRAIN_SECONDS));
            let new = cluster.leader().await;
            let value = cluster.http.get(cluster.at(new, "/b/k")).expect(200).await.text();
            assert_eq!(value, (written - 1).to_string());
        }
    }
}
