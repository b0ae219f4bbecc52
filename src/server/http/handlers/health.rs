//! `/livez`, `/readyz` and `/metrics`, for monitoring, and the description of the API.

use axum::response::Response;
use http::{HeaderName, HeaderValue, StatusCode};
use kvdb_engine::api::paths::{CLUSTER_ID, SEEN_CLIENT};
use kvdb_engine::api::{DataState, Health, WarningKind};
use kvdb_node::member::health::HEALTH_KINDS;

use crate::http::frontend::state::ServerState;
use crate::http::metrics;
use crate::http::metrics::{FollowerFigures, NodeFigures};
use crate::http::request::head::{MOVED_HOPS, RequestHead};
use crate::http::response::{JSON, TEXT, respond, text};

/// The media type of Prometheus' text format.
const PROMETHEUS: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4");

/// `/livez`: the process responds to requests. With `?raft`, Raft's thread also runs.
pub(crate) fn livez(server: &ServerState, raft: bool) -> Response {
    if !raft || server.node.is_live() {
        return text("ok\n");
    }
    let why = "the Raft thread is blocked: check the disk, and restart this node\n";
    respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, why.into())
}

/// `/readyz`: the node has caught up with the cluster once, and is not shutting down. With `?writes`, the cluster can also
/// take writes.
pub(crate) fn readyz(server: &ServerState, writes: bool) -> Response {
    let reject = |why: String| respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, why.into());
    if let Some(why) = server.node.database().corruption() {
        return reject(format!("the data of this node is damaged: {why}\n"));
    }
    if let Some(stall) = server.node.disk_stall() {
        return reject(format!(
            "not ready: the disk of this node has been stalled for {} s\n",
            stall.as_secs()
        ));
    }
    if let Some(why) = server.node.version_problem() {
        return reject(format!("not ready: {why}\n"));
    }
    match server.node.check_writes() {
        Err(why) if writes => reject(format!("{why}\n")),
        _ if server.node.database().is_behind() => {
            reject("not ready: this node is behind the leader, so its reads fail\n".to_owned())
        }
        _ if !server.node.is_ready() => reject("not ready\n".to_owned()),
        _ => text("ok\n"),
    }
}

/// `/metrics`: all metrics; those of Raft, the log and the clock are read now.
pub(crate) fn render_metrics(server: &ServerState) -> Response {
    let status = server.node.status();
    let skew = server.node.clock_skew();
    let (log_entries, log_syncs) = server.node.database().log_activity();
    let (peer_messages, peer_bytes) = server.node.database().peer_traffic();
    metrics::observe_node(&NodeFigures {
        is_leader: status.leader == Some(status.node_id),
        is_ready: server.node.is_ready(),
        is_damaged: server.node.database().corruption().is_some()
            || server.node.data_state() == Some(DataState::Unclear),
        term: status.term,
        last_log_index: status.last_log_index,
        committed_index: status.committed_index,
        applied_index: status.applied_index,
        snapshot_index: status.snapshot_index,
        purged_index: status.purged_index,
        cluster_version: server.node.cluster_version(),
        clock_offset_ms: skew.offset_ms,
        is_skewed: skew.is_skewed,
        log_entries,
        log_syncs,
        peer_messages,
        peer_bytes,
        has_quorum: server.node.check_writes().is_ok(),
        leader_changes: server.node.database().raft().leadership().borrow().begun,
    });
    if let Some(space) = server.node.database().disk_space() {
        metrics::observe_disk(space.size, space.free, server.node.database().disk_is_full());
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
    if let Some(Health { state, failure_tolerance, reasons }) = &status.health {
        let level = Health::STATES.iter().position(|known| known == state).unwrap_or_default();
        let kinds =
            HEALTH_KINDS.map(|kind| (kind, reasons.iter().any(|reason| reason.kind == kind)));
        metrics::observe_health(level as u64, *failure_tolerance, &kinds);
    }
    metrics::observe_progress(&server.node.progress());
    let of_buckets = server.features.observe_metrics(server.node.database());
    let scans = server.node.database().state().take_scan_figures();
    metrics::observe_scans(scans.tombstones, scans.seeks, scans.bytes);
    kvdb_replica::metrics::observe_process();
    let raft = server.node.database().raft();
    metrics::observe_disk_stall(raft.stall());
    let round_trips =
        status.members.iter().filter_map(|member| Some((member.id, raft.round_trip(member.id)?)));
    let of_peers = metrics::render_peers(&followers(server), round_trips);
    respond(
        StatusCode::OK,
        PROMETHEUS,
        (kvdb_replica::metrics::render() + &of_peers + &of_buckets).into(),
    )
}

/// The other members, if this node leads.
fn followers(server: &ServerState) -> Vec<FollowerFigures> {
    let followers = server.node.database().raft().followers().into_keys();
    let lags = server.node.lags();
    let figures = followers.map(|node| {
        let silence = server.node.silence_at_least(node);
        FollowerFigures { node, lag: lags.get(&node).copied(), silence }
    });
    figures.collect()
}

/// `/-/openapi.json`.
pub(crate) fn openapi(server: &ServerState) -> Response {
    respond(StatusCode::OK, JSON, (server.openapi)().into())
}

/// Adds to the response to `/livez` the facts by which a move checks its target.
pub(crate) fn with_identity(
    server: &ServerState,
    head: &RequestHead,
    mut response: Response,
) -> Response {
    let facts = [
        (CLUSTER_ID, server.node.database().cluster_id()),
        (SEEN_CLIENT, &*head.origin.remote_addr),
    ];
    for (name, value) in facts.into_iter().filter(|_| head.headers.contains_key(MOVED_HOPS)) {
        response.headers_mut().extend(
            HeaderValue::from_bytes(value.as_bytes())
                .map(|value| (HeaderName::from_static(name), value)),
        );
    }
    response
}
