//! The metrics about the other members.

use std::time::Duration;

use metrics::{describe_gauge, gauge};
use metrics_exporter_prometheus::PrometheusBuilder;

use super::index;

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
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        describe_gauge!(
            "kvdb_raft_follower_lag_entries",
            "Entries of the leader's log that a member lacks; only on the leader."
        );
        describe_gauge!(
            "kvdb_raft_follower_last_heard_seconds",
            "Time since the leader last heard from a member; only on the leader."
        );
        describe_gauge!("kvdb_peer_round_trip_seconds", "Round trip to a member that responds.");
        for (peer, time) in round_trips {
            gauge!("kvdb_peer_round_trip_seconds", "peer" => peer.to_string()).set(time);
        }
        for FollowerFigures { node, lag, silence } in followers {
            let node = node.to_string();
            if let Some(lag) = lag {
                gauge!("kvdb_raft_follower_lag_entries", "node" => node.clone()).set(index(*lag));
            }
            gauge!("kvdb_raft_follower_last_heard_seconds", "node" => node)
                .set(silence.as_secs_f64());
        }
    });
    recorder.handle().render()
}
