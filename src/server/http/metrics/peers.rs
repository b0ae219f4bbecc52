//! The metrics about the other members.

use std::time::Duration;

use kvdb_replica::declare_metrics;
use kvdb_replica::metrics::{float, render_once};
use metrics::gauge;

declare_metrics! {
    gauge RAFT_FOLLOWER_LAG_ENTRIES = "kvdb_raft_follower_lag_entries":
        "Entries of the leader's log that a member lacks; only on the leader.";
    gauge RAFT_FOLLOWER_LAST_HEARD_SECONDS = "kvdb_raft_follower_last_heard_seconds":
        "Time since the leader last heard from a member; only on the leader.";
    gauge PEER_ROUND_TRIP_SECONDS = "kvdb_peer_round_trip_seconds":
        "Round trip to a member that responds.";
}

/// Another member, as the leader sees it.
pub struct FollowerFigures {
    /// Its node id.
    pub node: u64,
    /// Entries of the leader's log that it lacks, if that is known.
    pub lag: Option<u64>,
    /// Time since the leader last heard from it.
    pub silence: Duration,
}

/// The metrics about the other members, as text. They are recorded nowhere:
/// a node that no longer leads, or a member that was removed, must leave no old figures behind.
pub fn render_peers(
    followers: &[FollowerFigures],
    round_trips: impl IntoIterator<Item = (u64, Duration)>,
) -> String {
    render_once(|| {
        describe();
        for (peer, time) in round_trips {
            gauge!(PEER_ROUND_TRIP_SECONDS, "peer" => peer.to_string()).set(time);
        }
        for FollowerFigures { node, lag, silence } in followers {
            let node = node.to_string();
            if let Some(lag) = lag {
                gauge!(RAFT_FOLLOWER_LAG_ENTRIES, "node" => node.clone()).set(float(*lag));
            }
            gauge!(RAFT_FOLLOWER_LAST_HEARD_SECONDS, "node" => node).set(silence.as_secs_f64());
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_in_the_text_only_as_long_as_there_are_any() {
        let silence = Duration::from_millis(1500);
        let text = render_peers(
            &[FollowerFigures { node: 2, lag: Some(7), silence }],
            [(3, Duration::from_millis(30))],
        );
        assert!(text.contains("kvdb_peer_round_trip_seconds{peer=\"3\"} 0.03\n"), "{text}");
        for line in [
            "# TYPE kvdb_raft_follower_lag_entries gauge\nkvdb_raft_follower_lag_entries{node=\"2\"} 7\n",
            "kvdb_raft_follower_last_heard_seconds{node=\"2\"} 1.5\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
        assert_eq!(render_peers(&[], []), "");
    }
}
