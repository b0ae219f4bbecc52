//! Syncs that are slow or never return.

use std::time::{Duration, Instant};

use cluster_tests::http::Outcome;
use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::sized;
use cluster_tests::wait::{self, holds};

use super::fixture::{Fixture, PATIENCE, assert_within, with_tls};
use super::writers::Writers;

async fn survives_a_hung_leader(scenario: &Scenario, launch: Launch) {
    let mut fixture = Fixture::start(scenario, launch).await;
    let (hung, term) = (fixture.leader, fixture.term().await);
    let writers = Writers::start(&fixture.cluster, &fixture.followers, 100_000, "");
    fixture.shim.hang_syncs(hung);
    let started = Instant::now();
    let successor = fixture.until_one_leads(&fixture.followers).await;
    assert_within(scenario, "new leader", started.elapsed(), 5);
    // More than the 60 MB that a node buffers before a hung disk blocks it.
    wait::until("90 MB of writes, or an outage", 4 * PATIENCE, async || {
        let count = writers.acknowledged();
        let is_enough = count >= 900 && started.elapsed().as_secs() >= 8;
        holds(is_enough || writers.longest_pause().as_secs() >= 8, || format!("{count} writes"))
    })
    .await;
    scenario.figure("writes of 100 kB", writers.acknowledged());
    assert_within(scenario, "longest pause", writers.longest_pause(), 5);
    drop(writers);

    scenario.phase("the old leader serves no outdated value");
    fixture.put(successor, "k").body("new").must(PATIENCE).await;
    let read = fixture.get(hung, "/b/k").timeout(Duration::from_millis(500));
    if let Outcome::Done(reply) = read.outcome().await {
        assert_eq!(reply.text(), "new");
    }

    scenario.phase("its disk recovers");
    fixture.shim.restore_syncs(hung);
    fixture.until_healthy().await;
    let elections = fixture.term().await - term;
    scenario.figure("new terms", elections);
    assert!(elections <= 2);
    assert_eq!(fixture.get(hung, "/b/k").expect(200).await.text(), "new");
}

async fn keeps_its_leader(scenario: &Scenario, delay: fn(u64) -> Duration, seconds: u64) {
    let mut fixture = Fixture::start(scenario, Launch::of(3)).await;
    let (ids, term) = (fixture.cluster.ids(), fixture.term().await);
    ids.iter().for_each(|id| fixture.shim.delay_syncs(*id, delay(*id)));
    let writers = Writers::start(&fixture.cluster, &ids, 1, "");
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    assert!(writers.longest_pause().as_secs() >= 3, "the syncs were not delayed");
    ids.iter().for_each(|id| fixture.shim.restore_syncs(*id));
    let restored = Instant::now();
    fixture.until_written(fixture.leader).await;
    assert_within(scenario, "first write after the fault", restored.elapsed(), 5);
    fixture.until_healthy().await;
    let elections = fixture.term().await - term;
    scenario.figure("new terms", elections);
    // The leader may notice its own stall before it learns of the others'.
    assert!(elections <= 1);
}

async fn reports_a_stall(scenario: &Scenario, fixture: &mut Fixture, hung: u64) {
    const STALL: &str = "kvdb_disk_stall_seconds";
    fixture.shim.hang_syncs(hung);
    let started = Instant::now();
    // A single write, so that replication lag cannot reveal the fault.
    fixture.put(fixture.leader, "k").expect(200).await;
    wait::until("/readyz to fail", PATIENCE, async || {
        let reply = fixture.get(hung, "/readyz").send().await.unwrap();
        holds(reply.status == 503, || reply.to_string())
    })
    .await;
    assert_within(scenario, "/readyz fails", started.elapsed(), 4);
    for id in fixture.cluster.ids() {
        wait::until(&format!("node {id} to report the stall"), PATIENCE, async || {
            let health = fixture.status(id).await["health"].take();
            let reasons = health["reasons"].as_array().unwrap().iter();
            let stalls = reasons.filter(|reason| reason["kind"] == "disk_stalled");
            let is_named = stalls.map(|reason| reason["node"].as_u64()).eq([Some(hung)]);
            holds(is_named && health["failure_tolerance"] == 0, || health.to_string())?;
            let seconds = fixture.gauge(id, STALL).await?;
            holds((seconds >= 3.0) == (id == hung), || format!("{STALL} {seconds}"))
        })
        .await;
    }
    assert_within(scenario, "all nodes name it", started.elapsed(), 8);

    scenario.phase("the disk recovers, and the node can lead");
    let leader = fixture.until_one_leads(&fixture.cluster.others(hung)).await;
    fixture.shim.restore_syncs(hung);
    fixture.until_healthy().await;
    fixture.transfer(leader, hung).await;
    fixture.until_written(hung).await;
    assert_eq!(fixture.cluster.leader().await, hung);
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn writes_resume_when_the_leaders_disk_hangs() {
            survives_a_hung_leader(&Scenario::begin("hung-leader"), Launch::of(3)).await;
        }
    }
}

mod nightly {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn writes_resume_when_the_leaders_disk_hangs_with_tls_and_five_voters() {
            let scenario = Scenario::begin("hung-leader-tls");
            survives_a_hung_leader(&scenario, with_tls(&scenario, 5)).await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_leader_is_elected_while_syncs_take_450_ms() {
            let scenario = Scenario::begin("slow-election");
            let mut fixture = Fixture::start(&scenario, Launch::of(3)).await;
            for id in fixture.cluster.ids() {
                fixture.shim.delay_syncs(id, Duration::from_millis(450));
            }
            fixture.put(fixture.leader, "k").expect(200).await;
            let killed = fixture.kill_leader();
            let successor = fixture.until_one_leads(&fixture.followers).await;
            assert_within(&scenario, "new leader", killed.elapsed(), 6);
            fixture.until_written(successor).await;
            assert_within(&scenario, "first write", killed.elapsed(), 8);
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_follower_with_a_hung_sync_is_reported_until_it_recovers() {
            let scenario = Scenario::begin("stalled-follower");
            let mut fixture = Fixture::start(&scenario, Launch::of(3)).await;
            let hung = fixture.followers[0];
            reports_a_stall(&scenario, &mut fixture, hung).await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_leader_with_a_hung_sync_is_reported_until_it_recovers() {
            let scenario = Scenario::begin("stalled-leader");
            let mut fixture = Fixture::start(&scenario, Launch::of(3)).await;
            let hung = fixture.leader;
            reports_a_stall(&scenario, &mut fixture, hung).await;
        }

        mod sized {
            use super::*;

            /// Each node looks stalled at the end of a sync, and sound at the start of the next.
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn leadership_does_not_circle_when_all_disks_are_slow() {
                let scenario = Scenario::begin("all-slow");
                keeps_its_leader(
                    &scenario,
                    |id| Duration::from_millis(3500 + 400 * id),
                    sized(15, 30),
                )
                .await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn leadership_does_not_circle_when_all_disks_hang() {
                keeps_its_leader(&Scenario::begin("all-hung"), |_| Duration::MAX, sized(8, 30))
                    .await;
            }
        }
    }
}
