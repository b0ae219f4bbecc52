//! A holder with the default TTL keeps its lock through a failover.

use std::time::Duration;

use cluster_tests::launch::Launch;
use cluster_tests::relay::Link;
use cluster_tests::scenario::Scenario;

use super::fixture::Fixture;
use crate::lock_command::Locker;

async fn holds_through(scenario: &Scenario, fault: fn(&mut Fixture)) {
    let link = Link::delayed(Duration::from_millis(100));
    let mut fixture = Fixture::start_over(scenario, Launch::of(3), link).await;
    // The worst order: a follower that forwards to the leader, then the leader itself.
    let urls = [fixture.followers[0], fixture.leader, fixture.followers[1]]
        .map(|id| fixture.cluster.url(id))
        .join(",");
    // The fault comes just before the first renewal, and the command outlasts the first TTL.
    let mut holder = Locker::start(scenario, &urls, &[], "sleep 4; echo >due; sleep 13");
    holder.read("due").await;
    fault(&mut fixture);
    assert_eq!(holder.code().await, Some(0));
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_holder_outlasts_a_frozen_leader_at_100_ms() {
            holds_through(&Scenario::begin("lock-leader-frozen"), |fixture| {
                fixture.cluster.pause(fixture.leader)
            })
            .await;
        }
    }
}

mod nightly {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_holder_outlasts_a_killed_leader_at_100_ms() {
            holds_through(&Scenario::begin("lock-leader-killed"), |fixture| {
                _ = fixture.kill_leader()
            })
            .await;
        }
    }
}
