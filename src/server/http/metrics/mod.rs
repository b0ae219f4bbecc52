//! The metrics of the HTTP interface, and those that it reads from the node for `GET /metrics`. [`kvdb_replica::metrics`] has the
//! recorder and the rules for names.

mod peers;
mod requests;
mod state;

pub use self::peers::{FollowerFigures, render_peers};
pub use self::requests::{
    count_accept_error, count_batch_lines, count_dropped_log_line, count_forward,
    count_moved_request, count_redirect, count_streamed_calls, observe_request, open_connection,
    open_waiting, open_watch, start_at_zero,
};
pub use self::state::{
    NodeFigures, observe_backup, observe_disk, observe_disk_stall, observe_health, observe_node,
    observe_progress, observe_scans, observe_state_memory, observe_warning,
};

/// Passes the descriptions of these metrics to the recorder.
pub(crate) fn describe() {
    requests::describe();
    state::describe();
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kvdb_replica::metrics::render;

    use super::*;

    #[test]
    fn recorded_metrics_are_in_the_text() {
        crate::start::install_metrics().unwrap();
        crate::start::install_metrics().unwrap();
        // No real route has this name: other tests of this process record those.
        observe_request("recorded", "GET", 200, Duration::from_micros(300));
        drop(open_connection());
        let text = render();
        for line in [
            r#"kvdb_http_requests_total{route="recorded",method="GET",status="200"} 1"#,
            r#"kvdb_http_request_seconds_bucket{route="recorded",class="ok",le="0.0005"} 1"#,
            "kvdb_http_connections ",
            "# HELP kvdb_live_streams Open streams of live queries.",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }
}
