//! The rows of the dashboard. The limits drawn are those of the alerts in `deploy/monitoring/rules.yml`.

use serde_json::Value;

use super::board::{BAD, DOUBTFUL, GOOD, Panel, Row, dashboard};

const DAY: f64 = 86400.0;
const MIB: f64 = 1024.0 * 1024.0;

pub(super) fn kvdb() -> Value {
    let rows = vec![
        overview(),
        requests(),
        replication(),
        disk(),
        resources(),
        clients(),
        jobs(),
        live_queries(),
        queues_and_moves(),
    ];
    dashboard("KVdb", "Nodes and clusters of KVdb; see docs/reference/metrics.md.", rows)
}

/// The first screen: is everything all right?
fn overview() -> Row {
    let mut panels = present_values();
    panels.extend([
        Panel::states("Nodes", "The state of each node over time.")
            .size(16, 7)
            .words(&[
                ("down", BAD),
                ("not ready", DOUBTFUL),
                ("follows", GOOD),
                ("leads, not ready", DOUBTFUL),
                ("leads", "blue"),
            ])
            .query("1 + kvdb_node_ready{@} + 2 * kvdb_raft_is_leader{@} or up{@}", "{{instance}}"),
        Panel::table(
            "Alerts",
            "none",
            "Alerts that fire, if Prometheus has loaded rules.yml. Each says what to do.",
            &["alertname", "severity", "instance"],
            None,
        )
        .size(8, 7)
        .if_none("No alert fires")
        .query(r#"ALERTS{alertstate="firing", job=~"$job", instance=~"$instance|"}"#, ""),
        Panel::lines("Requests", "reqps", "Answers a second. Refused: 4xx, failed: 5xx.")
            .query("sum by (class) (rate(kvdb_http_request_seconds_count{@}[@]))", "{{class}}"),
        Panel::lines("Time to answer", "s", "For single keys: half, and 99 of 100, are faster.")
            .limit(0.25)
            .query(&key_seconds("0.99"), "99 of 100")
            .query(&key_seconds("0.5"), "half"),
    ]);
    Row { title: "Is it up and writable?", panels }
}

fn key_seconds(share: &str) -> String {
    quantile(share, "le", r#"kvdb_http_request_seconds_bucket{@, route="key"}"#)
}

/// The time that this share of a histogram's values does not exceed.
fn quantile(share: &str, by: &str, buckets: &str) -> String {
    format!("histogram_quantile({share}, sum by ({by}) (rate({buckets}[@])))")
}

fn present_values() -> Vec<Panel> {
    let failed = r#"sum(rate(kvdb_http_requests_total{@, status=~"5..", route!="health"}[@]))"#;
    let all = r#"sum(rate(kvdb_http_requests_total{@, route!="health"}[@]))"#;
    vec![
        Panel::stat(
            "Writable",
            "none",
            "Yes if a majority of the voters is there and has a leader.",
        )
        .words(&[("No", BAD), ("Yes", GOOD)])
        .query("max by (job) (kvdb_raft_has_quorum{@}) or max by (job) (up{@})", "{{job}}"),
        Panel::stat("Nodes not ready", "none", "Nodes that are down, starting or catching up.")
            .steps(GOOD, &[(1.0, DOUBTFUL)])
            .query("sum(1 - (kvdb_node_ready{@} or up{@}))", ""),
        Panel::stat(
            "Failed requests",
            "percentunit",
            "Share of the requests that get a 5xx, such as 503 without a leader.",
        )
        .steps(GOOD, &[(0.01, DOUBTFUL), (0.05, BAD)])
        .query(&format!("({failed} or vector(0)) / {all}"), ""),
        Panel::stat(
            "Slowest requests",
            "s",
            "99 of 100 requests for single keys are faster than this.",
        )
        .steps(GOOD, &[(0.1, DOUBTFUL), (0.25, BAD)])
        .if_none("No requests")
        // The comparison drops NaN, the value without requests.
        .query(&format!("{} >= 0", key_seconds("0.99")), ""),
        Panel::stat(
            "Least free disk",
            "percentunit",
            "Free share of the disk that is nearest to full.",
        )
        .steps(BAD, &[(0.05, DOUBTFUL), (0.1, GOOD)])
        .query("min(kvdb_disk_free_bytes{@} / kvdb_disk_size_bytes{@})", ""),
        Panel::stat("Certificates end in", "s", "Time until the first certificate of a node ends.")
            .steps(BAD, &[(2.0 * DAY, DOUBTFUL), (14.0 * DAY, GOOD)])
            .if_none("No TLS")
            .query("min(kvdb_certificate_expiry_timestamp_seconds{@}) - time()", ""),
    ]
}

fn requests() -> Row {
    let panels = vec![
        Panel::lines(
            "Requests by kind of path",
            "reqps",
            "`key` is a single key, `list` the keys of a bucket.",
        )
        .query("sum by (route) (rate(kvdb_http_requests_total{@}[@]))", "{{route}}"),
        Panel::lines(
            "Time to answer by kind of path",
            "s",
            "99 of 100 are faster. Scripts may take `--script-time-ms`.",
        )
        .query(&quantile("0.99", "le, route", "kvdb_http_request_seconds_bucket{@}"), "{{route}}"),
        Panel::lines(
            "Refused and failed requests",
            "reqps",
            "429: a rate limit. 500: a script failed. 503: overload, or no leader.",
        )
        .query(
            r#"sum by (status, route) (rate(kvdb_http_requests_total{@, status=~"[45].."}[@]))"#,
            "{{status}} {{route}}",
        ),
        Panel::lines("Requests by node", "reqps", "How evenly clients use the nodes.")
            .query("sum by (instance) (rate(kvdb_http_requests_total{@}[@]))", "{{instance}}"),
    ];
    Row { title: "Requests and latency", panels }
}

fn replication() -> Row {
    let panels = vec![
        Panel::lines(
            "Entries behind the leader",
            "short",
            "What each member still lacks of the leader's log.",
        )
        .limit(10_000.0)
        .query("kvdb_raft_follower_lag_entries{@}", "node {{node}}"),
        Panel::lines(
            "Silence of members",
            "s",
            "Time since the leader last heard from each member.",
        )
        .limit(30.0)
        .query("kvdb_raft_follower_last_heard_seconds{@}", "node {{node}}"),
        Panel::lines(
            "Leader changes",
            "short",
            "Many without restarts: the network or a disk stalls.",
        )
        .query("max by (job) (increase(kvdb_raft_leader_changes_total{@}[@]))", "{{job}}"),
        Panel::lines(
            "Data sent to other nodes",
            "Bps",
            "Without snapshots. The leader sends most of it.",
        )
        .query("rate(kvdb_raft_peer_bytes_total{@}[@])", "{{instance}}"),
        Panel::lines(
            "Clock offset",
            "s",
            "A node that is `--clock-skew-max-ms` off (5 s) cannot lead.",
        )
        .from(None)
        .query("kvdb_clock_offset_seconds{@}", "{{instance}}"),
        Panel::lines(
            "Applied entries",
            "ops",
            "Log entries that each node adds to its state, a second.",
        )
        .query("rate(kvdb_raft_applied_index{@}[@])", "{{instance}}"),
        Panel::lines("Voters that may fail", "short", "At 0, the next failure stops all writes.")
            .query("kvdb_failure_tolerance{@}", "{{instance}}"),
        Panel::lines("Rate of long tasks", "Bps", "Snapshots, bases of the backup, and scrubs.")
            .query("kvdb_task_bytes_per_second{@}", "{{instance}} {{task}}"),
        Panel::lines("Time left of long tasks", "s", "At the rate of the last 30 seconds.")
            .query("kvdb_task_left_seconds{@}", "{{instance}} {{task}}"),
    ];
    let round_trips =
        Panel::lines("Round trips", "s", "From each node to each peer that responds.")
            .size(24, 8)
            .query("kvdb_peer_round_trip_seconds{@}", "{{instance}} to node {{peer}}");
    let panels = panels.into_iter().map(|panel| panel.size(8, 8)).chain([round_trips]).collect();
    Row { title: "Raft and replication", panels }
}

fn disk() -> Row {
    let syncs = quantile("0.99", "le, instance", "kvdb_raft_log_sync_seconds_bucket{@}");
    let panels = vec![
        Panel::lines(
            "Free disk space",
            "percentunit",
            "With less than `--disk-reserve-bytes`, a node refuses writes.",
        )
        .limit(0.1)
        .query("kvdb_disk_free_bytes{@} / kvdb_disk_size_bytes{@}", "{{instance}}"),
        Panel::lines(
            "Time of a sync",
            "s",
            "99 of 100 syncs of the log are faster. Each write waits for one.",
        )
        .limit(0.1)
        .query(&syncs, "{{instance}}"),
        Panel::lines(
            "Entries for each sync",
            "short",
            "Writes share syncs, so this grows with the load.",
        )
        .query(
            "rate(kvdb_raft_log_entries_total{@}[@]) / rate(kvdb_raft_log_syncs_total{@}[@])",
            "{{instance}}",
        ),
        Panel::lines(
            "Entries in the log",
            "short",
            "Grows until a snapshot is taken; then older entries are purged.",
        )
        .query("kvdb_raft_last_log_index{@} - kvdb_raft_purged_index{@}", "{{instance}}"),
        Panel::lines("Disk stalls", "s", "Time for which the current write has been waiting.")
            .size(24, 8)
            .limit(3.0)
            .query("kvdb_disk_stall_seconds{@}", "{{instance}}"),
    ];
    Row { title: "Disk and log", panels }
}

fn resources() -> Row {
    let panels = vec![
        Panel::lines("Processor", "percentunit", "100 % is one core.")
            .query("rate(process_cpu_seconds_total{@}[@])", "{{instance}}"),
        Panel::lines(
            "Memory",
            "bytes",
            "Resident memory. It has a limit, whatever the size of the data.",
        )
        .limit(1024.0 * MIB)
        .query("process_resident_memory_bytes{@}", "{{instance}}"),
        Panel::lines(
            "Open files",
            "percentunit",
            "Share of the limit. Each connection is an open file.",
        )
        .limit(0.8)
        .query("process_open_fds{@} / process_max_fds{@}", "{{instance}}"),
        Panel::lines("Threads", "short", "Grows with `--executor-threads`, not with the load.")
            .query("process_threads{@}", "{{instance}}"),
        Panel::table(
            "Versions",
            "s",
            "The binary of each node, and how long it has run.",
            &["job", "instance", "version"],
            Some("running for"),
        )
        .query(
            "(time() - process_start_time_seconds{@}) \
             * on (job, instance) group_left (version) kvdb_build_info{@}",
            "",
        ),
        Panel::table(
            "Certificates",
            "s",
            "Time left of each certificate; a node reads renewed files without a restart.",
            &["instance", "port"],
            Some("ends in"),
        )
        .if_none("No TLS")
        .query("kvdb_certificate_expiry_timestamp_seconds{@} - time()", ""),
    ];
    let panels = panels.into_iter().map(|panel| panel.size(8, 8)).collect();
    Row { title: "Resources", panels }
}

fn clients() -> Row {
    let panels = vec![
        Panel::lines(
            "Connections",
            "short",
            "Each node serves 10,000 at most, fewer if its limit of open files is low.",
        )
        .query("kvdb_http_connections{@}", "{{instance}}"),
        Panel::lines(
            "Watches",
            "short",
            "Includes streams of live queries. Each node serves `--watches-max` at most.",
        )
        .query("kvdb_http_watches{@}", "{{instance}}"),
        Panel::lines(
            "Refused connections",
            "cps",
            "Too many were open, or the limit of open files was reached.",
        )
        .query("rate(kvdb_http_accept_errors_total{@}[@])", "{{instance}}"),
        Panel::lines(
            "Detours to the leader",
            "reqps",
            "Clients that ask the leader itself save this hop.",
        )
        .query("sum(rate(kvdb_http_redirects_total{@}[@]))", "redirected")
        .query("sum(rate(kvdb_http_forwards_total{@}[@]))", "forwarded"),
    ];
    Row { title: "Clients", panels }
}

fn jobs() -> Row {
    let panels = vec![
        Panel::lines(
            "Jobs",
            "short",
            "The leader counts them. `kvdb job list BUCKET --state failed` shows errors.",
        )
        .query("sum(kvdb_jobs{@})", "all")
        .query("sum(kvdb_jobs_failed{@})", "failed")
        .query("sum(kvdb_jobs_paused{@})", "paused")
        .query("sum(1 - kvdb_jobs_enabled{@})", "nodes with --jobs off"),
        Panel::lines(
            "Attempts of jobs",
            "ops",
            "A failed attempt is retried until the job has none left.",
        )
        .query(
            "sum by (kind, outcome) (rate(kvdb_job_attempts_total{@}[@]))",
            "{{kind}} {{outcome}}",
        )
        .query(
            "sum(rate(kvdb_repeating_job_failures_total{@}[@]))",
            "failed runs of repeating jobs",
        ),
        Panel::lines("Lag of jobs", "s", "Time since the oldest job that has not started was due.")
            .query("max(kvdb_job_lag_seconds{@})", "lag"),
    ];
    let panels = panels.into_iter().map(|panel| panel.size(8, 8)).collect();
    Row { title: "Jobs", panels }
}

fn live_queries() -> Row {
    let seconds = |buckets| quantile("0.99", "le, instance", buckets);
    let panels = vec![
        Panel::lines("Streams and queries", "short", "Streams that share runs have one query.")
            .query("kvdb_live_streams{@}", "{{instance}} streams")
            .query("kvdb_live_queries{@}", "{{instance}} queries"),
        Panel::lines("Reruns", "ops", "If most are unchanged, queries read more than they show.")
            .query("sum by (outcome) (rate(kvdb_live_reruns_total{@}[@]))", "{{outcome}}"),
        Panel::lines("Time of a rerun", "s", "99 of 100 are faster. `kvdb logs` names the routes.")
            .query(&seconds("kvdb_live_rerun_seconds_bucket{@}"), "{{instance}}"),
        Panel::lines("Wait for a rerun", "s", "99 of 100 wait less. Waiting delays the events.")
            .query(&seconds("kvdb_live_wait_seconds_bucket{@}"), "{{instance}}"),
    ];
    Row { title: "Live queries", panels }
}

fn queues_and_moves() -> Row {
    let panels = vec![
        Panel::lines("Dead letters", "short", "`kvdb queue dead BUCKET QUEUE` shows their errors.")
            .query(
                "max by (job, bucket_number) (kvdb_queue_dead_letters{@})",
                "{{job}} bucket {{bucket_number}}",
            ),
        Panel::lines(
            "Waiting requests",
            "short",
            "They wait for a lock or for a queue's next job.",
        )
        .query("kvdb_http_waiting_requests{@}", "{{instance}}"),
        Panel::lines("Failed forwards", "reqps", "A moved bucket's new cluster did not respond.")
            .query("rate(kvdb_moved_failures_total{@}[@])", "{{instance}}"),
    ];
    let panels = panels.into_iter().map(|panel| panel.size(8, 8)).collect();
    Row { title: "Queues, locks and moved buckets", panels }
}
