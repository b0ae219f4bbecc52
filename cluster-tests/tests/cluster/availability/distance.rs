//! Long round trips and slow links.

use std::ops::Range;
use std::time::{Duration, Instant};

use cluster_tests::http::Outcome;
use cluster_tests::launch::{CLUSTER_SECRET, Launch};
use cluster_tests::relay::Link;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::sized;
use cluster_tests::wait::{self, holds};
use serde_json::json;
use tokio::time::sleep;

use super::fixture::{FAR, Fixture, PATIENCE, assert_within, random_value, with_tls};
use super::writers::Writers;

async fn stays_stable(scenario: &Scenario, launch: Launch) {
    let mut fixture = Fixture::start(scenario, launch).await;
    let term = fixture.term().await;
    fixture.relay.set_all(Link::delayed(FAR));
    let end = Instant::now() + Duration::from_secs(sized(12, 30));
    let (mut requests, mut failures) = (0, Vec::new());
    for id in fixture.cluster.ids().into_iter().cycle().take_while(|_| Instant::now() < end) {
        // Writes renew the leader's lease, so only a pause shows that heartbeats do.
        sleep(Duration::from_millis(1500)).await;
        for call in [fixture.get(id, "/b/k"), fixture.put(id, "k")] {
            let sent = Instant::now();
            requests += 1;
            match call.outcome().await {
                Outcome::Done(_) => assert!(sent.elapsed() >= FAR, "no quorum was asked"),
                Outcome::Refused(reason) | Outcome::Unknown(reason) => failures.push(reason),
            }
        }
    }
    let elections = fixture.term().await - term;
    scenario.figure("failed requests", format!("{} of {requests}", failures.len()));
    scenario.figure("new terms", elections);
    assert!(failures.is_empty() && elections == 0, "{elections} new terms, {failures:?}");
    fixture.until_healthy().await;
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_read_does_not_wait_for_the_round_trip_of_an_earlier_one() {
            let (scenario, trip) = (Scenario::begin("far-reads"), Duration::from_millis(100));
            let fixture = Fixture::start_over(&scenario, Launch::of(3), Link::delayed(trip)).await;
            for (id, clients, limit) in [
                (fixture.leader, 1, 1.4),
                (fixture.leader, 16, 1.4),
                (fixture.followers[0], 16, 2.6),
            ] {
                let mut readers = tokio::task::JoinSet::new();
                for client in 0..clients {
                    let calls: Vec<_> = (0..15).map(|_| fixture.get(id, "/b/k")).collect();
                    readers.spawn(async move {
                        let mut times = Vec::new();
                        for call in calls {
                            // Readers that kept in step would share their rounds.
                            sleep(trip * client / 50).await;
                            let sent = Instant::now();
                            call.expect(200).await;
                            times.push(sent.elapsed());
                        }
                        times
                    });
                }
                let mut times = readers.join_all().await.concat();
                times.sort();
                let trips = times[times.len() / 2].div_duration_f64(trip);
                scenario.figure(
                    &format!("round trips with {clients} clients at node {id}"),
                    format!("{trips:.2}"),
                );
                assert!(times[0] >= trip && trips <= limit, "{times:?}");
            }
        }

        mod sized {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn an_idle_cluster_is_stable_at_300_ms() {
                stays_stable(&Scenario::begin("far-idle"), Launch::of(3)).await;
            }
        }
    }
}

mod nightly {
    use super::*;

    mod alone {
        use super::*;

        /// The first request on a TLS connection takes three round trips, which exceeds the timeout of a heartbeat or vote.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_tls_cluster_forms_and_fails_over_at_300_ms() {
            let scenario = Scenario::begin("far-failover");
            let mut fixture =
                Fixture::start_over(&scenario, with_tls(&scenario, 3), Link::delayed(FAR)).await;
            let killed = fixture.kill_leader();
            fixture.until_written(fixture.until_one_leads(&fixture.followers).await).await;
            assert_within(&scenario, "first write after the kill", killed.elapsed(), 10);
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_far_node_is_promoted_counts_for_can_stop_and_takes_a_transfer() {
            let scenario = Scenario::begin("far-voter");
            let mut fixture = Fixture::start(&scenario, Launch::of(3)).await;
            let (leader, near, started) = (fixture.leader, fixture.followers[0], Instant::now());
            fixture.relay.set(4, Link::delayed(FAR));
            let place = fixture.shim.place(4, scenario.dir().join("node-4"));
            fixture.cluster.add_node_at(place, CLUSTER_SECRET);
            wait::until("node 4 to join", PATIENCE, async || {
                fixture.cluster.try_node_ready(4).await
            })
            .await;
            fixture.cluster.admin("POST", leader, "/-/cluster/members/4/promote", "").await;
            assert_eq!(fixture.cluster.status(leader).await.ids("voter"), [1, 2, 3, 4]);
            scenario.figure("joined and promoted", format!("{:.2?}", started.elapsed()));

            scenario.phase("a near follower stops, so every quorum includes the far node");
            fixture.until_healthy().await;
            let term = fixture.term().await;
            let verdict = fixture.cluster.cli(leader, &["cluster", "can-stop", &near.to_string()]);
            assert!(verdict.success, "{verdict:?}");
            fixture.cluster.stop(near).await;
            // Longer than the lease that the stopped node last renewed.
            sleep(Duration::from_secs(2)).await;
            fixture.get(leader, "/b/k").expect(200).await;
            fixture.put(leader, "k").expect(200).await;
            assert_eq!(fixture.term().await, term);

            let started = Instant::now();
            fixture.transfer(leader, 4).await;
            fixture.until_written(4).await;
            assert_within(&scenario, "transfer and first write", started.elapsed(), 5);
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn status_and_metrics_show_round_trips_and_sync_times() {
            let scenario = Scenario::begin("far-status");
            let fixture = Fixture::start(&scenario, Launch::of(3)).await;
            let (leader, far, slow) = (fixture.leader, fixture.followers[0], fixture.followers[1]);
            fixture.relay.set(far, Link::delayed(Duration::from_millis(80)));
            fixture.shim.delay_syncs(slow, Duration::from_millis(200));
            let _writers = Writers::start(&fixture.cluster, &[leader], 1, "");
            let shows = async |asked: u64, id: u64, field: &str, expected: Range<f64>| {
                let what = format!("{field} of node {id} at node {asked}");
                let value = wait::until(&format!("{what} in {expected:?}"), PATIENCE, async || {
                    let status = fixture.status(asked).await;
                    let members = status["members"].as_array().unwrap();
                    let value = &members.iter().find(|member| member["id"] == id).unwrap()[field];
                    value
                        .as_f64()
                        .filter(|ms| expected.contains(ms))
                        .ok_or_else(|| value.to_string())
                })
                .await;
                scenario.figure(&what, value);
            };
            for asked in fixture.cluster.ids() {
                shows(asked, slow, "sync_ms", 150.0..450.0).await;
                shows(asked, far, "sync_ms", 0.0..50.0).await;
            }
            for (asked, id) in [(leader, far), (slow, far), (far, leader)] {
                shows(asked, id, "round_trip_ms", 60.0..130.0).await;
            }
            // A slow disk must not look like distance.
            shows(leader, slow, "round_trip_ms", 0.0..30.0).await;
            let series = format!("kvdb_peer_round_trip_seconds{{peer=\"{far}\"}}");
            wait::until(&series, PATIENCE, async || {
                let seconds = fixture.gauge(leader, &series).await?;
                holds((0.06..0.13).contains(&seconds), || seconds.to_string())
            })
            .await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_follower_catches_up_over_2_mbit_per_second() {
            let scenario = Scenario::begin("slow-link");
            let mut fixture = Fixture::start(&scenario, Launch::of(3)).await;
            let (leader, follower, term) =
                (fixture.leader, fixture.followers[0], fixture.term().await);
            fixture.cluster.kill(follower);
            for key in 0..30 {
                fixture.put(leader, &key.to_string()).body(random_value(100_000)).expect(200).await;
            }
            let last = fixture.cluster.status(leader).await.last_log_index;
            fixture
                .relay
                .set(follower, Link { bits_per_second: Some(2_000_000), ..Link::default() });
            let (started, ideal) = (Instant::now(), Duration::from_secs(12));
            fixture.cluster.restart(follower);
            wait::until("its start", PATIENCE, async || fixture.cluster.try_status(follower).await)
                .await;
            wait::until("the follower to catch up", ideal * 3 / 2, async || {
                let applied = fixture.cluster.try_status(follower).await?.applied_index;
                holds(applied >= last, || format!("applied {applied:?} of {last:?}"))
            })
            .await;
            scenario.figure("3 MB", format!("{:.2?}; the link needs {ideal:?}", started.elapsed()));
            assert!(started.elapsed() >= ideal, "the link was not throttled");
            assert_eq!(fixture.term().await, term);
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_leader_stays_while_one_entry_crosses_thin_links_for_long() {
            let scenario = Scenario::begin("thin-links");
            let mut fixture = Fixture::start(&scenario, Launch::of(3)).await;
            let (leader, term, started) = (fixture.leader, fixture.term().await, Instant::now());
            fixture.relay.set_all(Link { bits_per_second: Some(600_000), ..Link::default() });
            fixture.put(leader, "large").body(random_value(1_000_000)).outcome().await;
            fixture.put(leader, "small").must(PATIENCE).await;
            assert!(started.elapsed() > Duration::from_secs(10), "the links were not throttled");
            assert_eq!(fixture.term().await, term);
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_migration_does_100_keys_per_round_trip() {
            // On a shorter link, this would measure the processor instead of the size of a batch.
            const ROUND_TRIP: Duration = Duration::from_millis(100);
            const PATH: &str = "/-/buckets/m/migrations/mark";
            let scenario = Scenario::begin("far-migration");
            let fixture = Fixture::start(&scenario, Launch::of(3)).await;
            let (cluster, leader) = (&fixture.cluster, fixture.leader);
            let call = |method: &str, path: &str| {
                let call = cluster.http.call(method, cluster.at(leader, path));
                call.bearer("s").header("content-type", "application/json")
            };
            cluster.create_bucket(leader, "m", "secret_key=s").await;
            cluster
                .put_script_as(leader, "m", "mark", "kvdb.set(kvdb.var.key, 'new')", Some("s"))
                .await;
            for batch in 0..8 {
                let set = |n| json!({"set": format!("row:{batch}:{n}"), "value": "old"});
                let sets: Vec<_> = (0..1000).map(set).collect();
                call("POST", "/m").body(json!({"txn": sets}).to_string()).must(PATIENCE).await;
            }
            fixture.relay.set_all(Link::delayed(ROUND_TRIP));
            call("PUT", PATH).body(r#"{"prefix":"row:"}"#).expect(200).await;
            let started = Instant::now();
            let progress = wait::until("the migration", PATIENCE, async || {
                let progress = call("GET", PATH).expect(200).await.json();
                let is_over = progress["state"] != "running" || started.elapsed().as_secs() >= 8;
                holds(is_over, || progress.to_string()).map(|()| progress)
            })
            .await;
            let round_trips = started.elapsed().div_duration_f64(ROUND_TRIP);
            let rate = progress["migrated"].as_f64().unwrap() / round_trips;
            scenario.figure("keys per round trip", format!("{rate:.1}"));
            assert!(rate >= 100.0 && progress["state"] == "done", "{progress}");
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn expiry_of_other_keys_adds_no_round_trip_to_a_read() {
            const ROUND_TRIP: Duration = Duration::from_millis(40);
            let scenario = Scenario::begin("far-expiry");
            let fixture = Fixture::start(&scenario, Launch::of(3)).await;
            fixture.relay.set_all(Link::delayed(ROUND_TRIP));
            let median_read = async |query| {
                let writers = Writers::start(&fixture.cluster, &[fixture.leader], 1, query);
                // Until the first keys have expired.
                sleep(Duration::from_millis(1200)).await;
                let mut times = Vec::new();
                for pause in 0..21 {
                    // Varied, so that reads do not fall into step with heartbeats.
                    sleep(ROUND_TRIP * pause / 21).await;
                    let sent = Instant::now();
                    fixture.get(fixture.followers[0], "/b/k").expect(200).await;
                    times.push(sent.elapsed());
                }
                assert!(writers.acknowledged() > 50, "too few keys were written");
                times.sort_unstable();
                times[times.len() / 2].div_duration_f64(ROUND_TRIP)
            };
            let (plain, expiring) = (median_read("").await, median_read("?ttl=1").await);
            scenario
                .figure("round trips", format!("{expiring:.2} with expiry, {plain:.2} without"));
            assert!(expiring < plain + 0.75);
        }

        mod sized {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn an_idle_cluster_is_stable_at_300_ms_with_tls_and_five_voters() {
                let scenario = Scenario::begin("far-idle-tls");
                stays_stable(&scenario, with_tls(&scenario, 5)).await;
            }
        }
    }
}
