//! `/livez`, `/readyz` and `/metrics`, for monitoring, and the description of the API.

use axum::response::Response;
use http::{HeaderValue, StatusCode};

use super::answer::{JSON, TEXT, respond, text};
use super::edge::Edge;
use crate::api::{DataState, WarningKind, openapi};
use crate::metrics::{self, FollowerFigures, NodeFigures};

/// The media type of Prometheus' text format.
const PROMETHEUS: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4");

/// `/livez`: the process answers requests.
pub(super) fn livez() -> Response {
    text("ok\n")
}

/// `/readyz`: the node has caught up with the cluster once, and is not shutting down. With `?writes`, the cluster can also
/// take writes.
pub(super) fn readyz(edge: &Edge, writes: bool) -> Response {
    let refuse = |why: String| respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, why.into());
    if let Some(why) = edge.node.group().damage() {
        return refuse(format!("the data of this node is damaged: {why}\n"));
    }
    match edge.node.check_writes() {
        Err(why) if writes => refuse(format!("{why}\n")),
        _ if edge.node.group().is_behind() => {
            refuse("not ready: this node is behind the leader, so its reads fail\n".to_owned())
        }
        _ if !edge.node.is_ready() => refuse("not ready\n".to_owned()),
        _ => text("ok\n"),
    }
}

/// `/metrics`: all metrics; those of Raft, the log and the clock are read now.
pub(super) fn render_metrics(edge: &Edge) -> Response {
    let status = edge.node.status();
    let skew = edge.node.clock_skew();
    let (log_entries, log_syncs) = edge.node.group().log_activity();
    let (peer_messages, peer_bytes) = edge.node.group().peer_traffic();
    metrics::observe_node(&NodeFigures {
        is_leader: status.leader == Some(status.node_id),
        is_ready: edge.node.is_ready(),
        is_damaged: edge.node.group().damage().is_some()
            || edge.node.data_state() == Some(DataState::Unclear),
        term: status.term,
        last_log_index: status.last_log_index,
        committed_index: status.committed_index,
        applied_index: status.applied_index,
        snapshot_index: status.snapshot_index,
        purged_index: status.purged_index,
        cluster_version: edge.node.cluster_version(),
        clock_offset_ms: skew.offset_ms,
        is_skewed: skew.is_skewed,
        log_entries,
        log_syncs,
        peer_messages,
        peer_bytes,
        has_quorum: edge.node.check_writes().is_ok(),
        leader_changes: edge.node.group().raft().leadership().borrow().begun,
    });
    if let Some(space) = edge.node.group().disk_space() {
        metrics::observe_disk(space.size, space.free, edge.node.group().disk_is_full());
    }
    if let Some(backup) = &status.backup {
        metrics::observe_backup(
            backup.age_seconds,
            backup.unverified_seconds.unwrap_or_default(),
            backup.verify_failure.is_some(),
        );
    }
    for kind in WarningKind::ALL.map(WarningKind::name) {
        metrics::observe_warning(kind, status.warnings.contains_key(kind));
    }
    metrics::observe_process();
    let of_leader = metrics::render_leader(&followers(edge));
    respond(StatusCode::OK, PROMETHEUS, (metrics::render() + &of_leader).into())
}

/// The other members, if this node leads.
fn followers(edge: &Edge) -> Vec<FollowerFigures> {
    let followers = edge.node.group().raft().followers().into_iter();
    let figures = followers.map(|(node, follower)| {
        let silence = edge.node.silence_at_least(node);
        FollowerFigures { node, lag: follower.lag, silence }
    });
    figures.collect()
}

/// `/-/openapi.json`: the description of the API.
pub(super) fn openapi_document() -> Response {
    respond(StatusCode::OK, JSON, openapi::document().into())
}
