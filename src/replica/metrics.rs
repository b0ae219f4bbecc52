//! All metrics of the node, and the functions that record them. `GET /metrics` answers them in Prometheus'
//! text format.
//!
//! Names are `kvdb_<noun>_<unit>`; in the text, counters end with `_total`. A label has few possible values: never
//! the name of a bucket, a key or a script, or one client could fill the memory of every Prometheus that collects
//! them.

mod moves;
mod peers;
mod reads;
mod shares;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use metrics::{
    Counter, Histogram, counter, describe_counter, describe_gauge, describe_histogram, gauge,
    histogram,
};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use parking_lot::RwLock;

pub use self::moves::{
    QueueFigures, count_moved_failures, count_moved_request, count_postponed_expiry,
    forwarding_failed_within, render_buckets,
};
pub use self::peers::{FollowerFigures, render_peers};
pub use self::reads::{observe_cache, observe_scans};
pub use self::shares::{Resource, count_exhausted, exhausted_within};
use kvdb_core::error::{Error, Result};
use kvdb_core::progress::{NODE_TASKS, Progress};

/// Interval at which samples are merged into histograms. Without it, samples would fill the memory of a node
/// whose metrics nobody reads.
pub const UPKEEP_EVERY: Duration = Duration::from_secs(5);

/// Bounds of the histograms' buckets, a factor of about 2 apart: from a read that memory serves to a script
/// at its time limit.
const SECONDS: [f64; 14] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0,
];

/// The counters of version 0.1, which lacked `_total`.
const OLD_COUNTERS: [&str; 8] = [
    "kvdb_http_accept_errors",
    "kvdb_http_forwards",
    "kvdb_http_redirects",
    "kvdb_http_requests",
    "kvdb_raft_log_entries",
    "kvdb_raft_log_syncs",
    "kvdb_raft_peer_bytes",
    "kvdb_raft_peer_messages",
];

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();

/// Route, method and status of an answer.
type ResponseKind = (&'static str, &'static str, u16);

thread_local! {
    /// The metrics of each kind of answer. The recorder could find them by their labels, but would allocate and
    /// hash all labels for each request.
    static ANSWERS: RefCell<BTreeMap<ResponseKind, (Counter, Histogram)>> = RefCell::default();
}

/// The end of each port's certificate, in seconds since 1970.
static CERTIFICATES: RwLock<BTreeMap<&'static str, u64>> = RwLock::new(BTreeMap::new());

/// Starts recording. Without this call, the functions below do nothing. Further calls have no effect.
pub fn install() -> Result<()> {
    if HANDLE.get().is_some() {
        return Ok(());
    }
    let fail =
        |e: metrics_exporter_prometheus::BuildError| Error::Internal(format!("metrics: {e}"));
    let handle = PrometheusBuilder::new()
        .with_recommended_naming(true)
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS)
        .map_err(fail)?
        .install_recorder()
        .map_err(fail)?;
    describe_requests();
    describe_node();
    gauge!("kvdb_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    // Of two concurrent calls, only one gets here: `install_recorder` fails for the other.
    let _ = HANDLE.set(handle);
    Ok(())
}

fn describe_requests() {
    describe_histogram!("kvdb_http_request_seconds", "Time to answer, by route and status class.");
    describe_counter!("kvdb_http_requests", "Requests answered, by route, method and status.");
    describe_counter!("kvdb_http_streamed_calls", "Calls that came as lines of a request.");
    describe_counter!("kvdb_http_batch_lines", "Lines of batches, by route and status.");
    describe_counter!("kvdb_log_dropped_lines", "Log lines lost to a stalled or failing stderr.");
    describe_counter!("kvdb_http_redirects", "Script calls redirected to the leader.");
    describe_counter!("kvdb_http_forwards", "Requests proxied to the leader.");
    describe_counter!(
        "kvdb_http_unbatched_forwards",
        "Requests proxied individually, not in a batch."
    );
    describe_counter!("kvdb_http_accept_errors", "Client connections that could not be accepted.");
    describe_gauge!("kvdb_http_connections", "Open client connections.");
    describe_gauge!("kvdb_http_watches", "Open watches, and streams of live queries.");
    describe_gauge!("kvdb_http_waiting_requests", "Requests that wait for a lock or a job.");
    describe_gauge!("kvdb_live_streams", "Open streams of live queries.");
    describe_gauge!("kvdb_live_queries", "Live queries; streams that share their runs have one.");
    reads::describe();
    shares::describe();
    describe_counter!("kvdb_index_build_steps", "Steps that built or deleted a part of an index.");
    describe_counter!("kvdb_live_reruns", "Reruns of live queries, by outcome.");
    describe_histogram!("kvdb_live_rerun_seconds", "Time that the script of a rerun took.");
    describe_histogram!(
        "kvdb_live_wait_seconds",
        "Time that a rerun waited for its bucket's turn."
    );
    describe_counter!("kvdb_job_attempts", "Attempts of jobs, by kind and outcome.");
    describe_gauge!("kvdb_jobs", "Jobs in all buckets; 0 on followers.");
    describe_gauge!("kvdb_jobs_failed", "Jobs that have no attempt left; 0 on followers.");
    describe_gauge!("kvdb_jobs_enabled", "0 under --jobs off, else 1.");
    describe_counter!("kvdb_repeating_job_failures", "Failed attempts of repeating jobs.");
    describe_gauge!("kvdb_jobs_paused", "Jobs in paused buckets; 0 on followers.");
    describe_gauge!(
        "kvdb_job_lag_seconds",
        "Time since the oldest job that has not started was due."
    );
}

fn describe_node() {
    describe_gauge!("kvdb_raft_is_leader", "1 on the leader, else 0.");
    describe_gauge!("kvdb_raft_term", "Raft term of the node.");
    describe_gauge!("kvdb_raft_last_log_index", "Index of the last log entry.");
    describe_gauge!(
        "kvdb_raft_committed_index",
        "Index of the last committed log entry that the node knows."
    );
    describe_gauge!("kvdb_raft_applied_index", "Index of the last log entry applied to the state.");
    describe_gauge!(
        "kvdb_raft_snapshot_index",
        "Index of the last log entry in the newest snapshot."
    );
    describe_gauge!("kvdb_raft_purged_index", "Index of the last purged log entry.");
    describe_counter!("kvdb_raft_log_entries", "Entries appended to the log.");
    describe_counter!("kvdb_raft_log_syncs", "Syncs of the log to disk.");
    describe_histogram!("kvdb_raft_log_sync_seconds", "Time of a sync of the log to disk.");
    describe_gauge!("kvdb_raft_has_quorum", "1 if the cluster can take writes, else 0.");
    describe_counter!("kvdb_raft_leader_changes", "Leaders that the node has seen begin.");
    describe_counter!(
        "kvdb_raft_peer_messages",
        "Messages sent to other nodes, without snapshots."
    );
    describe_counter!("kvdb_raft_snapshot_sent_bytes", "Bytes of snapshots sent to other nodes.");
    describe_counter!("kvdb_raft_peer_bytes", "Bytes sent to other nodes, without snapshots.");
    describe_gauge!(
        "kvdb_clock_offset_seconds",
        "Time by which this node's clock is ahead of the voters' median."
    );
    describe_gauge!("kvdb_clock_skewed", "1 if the clock is too far off for a leader, else 0.");
    describe_gauge!(
        "kvdb_data_damaged",
        "1 if the data differs from that of the other members, else 0."
    );
    describe_gauge!("kvdb_cluster_version", "Version that the cluster works by.");
    describe_gauge!(
        "kvdb_certificate_expiry_timestamp_seconds",
        "Time at which the node's certificate ends, in seconds since 1970, by port."
    );
    describe_gauge!("kvdb_state_memory_limit_bytes", "Memory that the state may use.");
    describe_gauge!("kvdb_disk_size_bytes", "Size of the disk that has the node's data.");
    describe_gauge!("kvdb_disk_free_bytes", "Space left on the disk that has the node's data.");
    describe_gauge!(
        "kvdb_disk_full",
        "1 if the node's disk has less space than its reserve, else 0."
    );
    describe_gauge!("kvdb_node_ready", "1 if clients may send requests to the node, else 0.");
    describe_gauge!("kvdb_build_info", "Always 1; the label has the version of the binary.");
    crate::platform::describe_process_metrics();
}

/// The recorded metrics as text; empty if [`install`] was not called.
pub fn render() -> String {
    HANDLE.get().map(|handle| with_old_names(handle.render())).unwrap_or_default()
}

/// Repeats the counters of version 0.1 under their names there. There they have no type: Prometheus' rules allow no
/// counter of such a name.
fn with_old_names(mut text: String) -> String {
    let mut repeated = String::new();
    let mut counter = None;
    for line in text.lines() {
        let begins =
            line.strip_prefix("# TYPE ").and_then(|line| line.strip_suffix("_total counter"));
        if let Some(name) = begins.filter(|name| OLD_COUNTERS.contains(name)) {
            counter = Some(name);
            repeated +=
                &format!("# HELP {name} The older name of {name}_total.\n# TYPE {name} untyped\n");
        } else if let Some(name) = counter {
            match line.strip_prefix(name).and_then(|line| line.strip_prefix("_total")) {
                Some(labels_and_value) => repeated += &format!("{name}{labels_and_value}\n"),
                None => counter = None,
            }
        }
    }
    text += &repeated;
    text
}

/// Merges samples into histograms every [`UPKEEP_EVERY`], until the future is dropped.
pub async fn maintain() {
    let mut tick = tokio::time::interval(UPKEEP_EVERY);
    loop {
        tick.tick().await;
        if let Some(handle) = HANDLE.get() {
            handle.run_upkeep();
        }
    }
}

/// Records an answered request.
pub fn observe_request(route: &'static str, method: &'static str, status: u16, took: Duration) {
    if HANDLE.get().is_none() {
        return;
    }
    let kind = (route, method, status);
    ANSWERS.with_borrow_mut(|known| {
        let (count, seconds) = known.entry(kind).or_insert_with(|| response_metrics(kind));
        count.increment(1);
        seconds.record(took.as_secs_f64());
    });
}

fn response_metrics((route, method, status): ResponseKind) -> (Counter, Histogram) {
    let class = match status {
        0..400 => "ok",
        400..500 => "refused",
        _ => "failed",
    };
    let seconds = histogram!("kvdb_http_request_seconds", "route" => route, "class" => class);
    (request_counter((route, method, status)), seconds)
}

fn request_counter((route, method, status): ResponseKind) -> Counter {
    counter!("kvdb_http_requests", "route" => route, "method" => method, "status" => status.to_string())
}

/// Counts calls that came as lines of a request.
pub fn count_streamed_calls(calls: usize) {
    counter!("kvdb_http_streamed_calls").increment(calls as u64);
}

/// Counts steps that built or deleted a part of an index.
pub fn count_index_build_steps(steps: u64) {
    counter!("kvdb_index_build_steps").increment(steps);
}

/// Counts lines of batches that were answered with this status.
pub fn count_batch_lines(route: &'static str, status: u16, lines: u64) {
    counter!("kvdb_http_batch_lines", "route" => route, "status" => status.to_string())
        .increment(lines);
}

/// Starts the counters of failures at zero. Prometheus sees no increase in a series that begins with its first failures.
pub fn start_at_zero(routes: impl Iterator<Item = (&'static str, &'static str)>) {
    count_moved_failures(0);
    drop([Open::watch(), Open::waiting(), Open::live_stream(), Open::live_query()]);
    for outcome in [RerunOutcome::Changed, RerunOutcome::Unchanged, RerunOutcome::Ended] {
        rerun_counter(outcome).increment(0);
    }
    let _ = (histogram!("kvdb_live_wait_seconds"), histogram!("kvdb_live_rerun_seconds"));
    count_index_build_steps(0);
    const STATUSES: [u16; 2] = [500, 503];
    for (route, method) in routes {
        STATUSES
            .iter()
            .chain(&[499])
            .for_each(|status| request_counter((route, method, *status)).increment(0));
    }
    for route in ["key", "script"] {
        STATUSES.iter().for_each(|status| count_batch_lines(route, *status, 0));
    }
    for name in [
        "kvdb_http_accept_errors",
        "kvdb_http_redirects",
        "kvdb_http_forwards",
        "kvdb_http_unbatched_forwards",
        "kvdb_log_dropped_lines",
        "kvdb_raft_snapshot_sent_bytes",
    ] {
        counter!(name).increment(0);
    }
}

/// Counts a log line that could not be written.
pub fn count_dropped_log_line() {
    counter!("kvdb_log_dropped_lines").increment(1);
}

/// Counts an attempt of a `script` or of a `send`.
pub fn count_job_attempt(kind: &'static str, is_success: bool) {
    counter!("kvdb_job_attempts", "kind" => kind, "outcome" => if is_success { "ok" } else { "failed" }).increment(1);
}

/// Counts a failed attempt of a repeating job. Such a job never stays failed, so no gauge shows it.
pub fn count_repeating_job_failure() {
    counter!("kvdb_repeating_job_failures").increment(1);
}

/// The jobs of all buckets.
#[derive(Clone, Copy, Debug, Default)]
pub struct JobFigures {
    /// All of them.
    pub jobs: u64,
    /// Those without an attempt left.
    pub failed: u64,
    /// Those in paused buckets.
    pub paused: u64,
    /// The time since the oldest that has not started was due.
    pub lag_ms: u64,
}

/// Records them.
pub fn observe_jobs(JobFigures { jobs, failed, paused, lag_ms }: JobFigures, is_enabled: bool) {
    gauge!("kvdb_jobs_enabled").set(u8::from(is_enabled));
    counter!("kvdb_repeating_job_failures").increment(0);
    gauge!("kvdb_jobs").set(index(jobs));
    gauge!("kvdb_jobs_failed").set(index(failed));
    gauge!("kvdb_jobs_paused").set(index(paused));
    gauge!("kvdb_job_lag_seconds").set(Duration::from_millis(lag_ms).as_secs_f64());
    for (kind, outcome) in
        [("script", "ok"), ("script", "failed"), ("send", "ok"), ("send", "failed")]
    {
        counter!("kvdb_job_attempts", "kind" => kind, "outcome" => outcome).increment(0);
    }
}

/// Counts a script call that was redirected to the leader.
pub fn count_redirect() {
    counter!("kvdb_http_redirects").increment(1);
}

/// Counts a request that this node forwarded to the leader.
pub fn count_forward() {
    counter!("kvdb_http_forwards").increment(1);
}

/// Counts a forwarded request that travelled alone, not on the shared stream.
pub fn count_unbatched_forward() {
    counter!("kvdb_http_unbatched_forwards").increment(1);
}

/// Counts a connection that could not be accepted.
pub fn count_accept_error() {
    counter!("kvdb_http_accept_errors").increment(1);
}

/// Adds one to a gauge until it is dropped.
#[must_use]
pub struct Open(&'static str);

impl Open {
    fn count(name: &'static str) -> Self {
        gauge!(name).increment(1.0);
        Open(name)
    }

    /// Counts a client's connection.
    pub fn connection() -> Self {
        Open::count("kvdb_http_connections")
    }

    /// Counts a stream against the limit on watches.
    pub fn watch() -> Self {
        Open::count("kvdb_http_watches")
    }

    /// Counts a request that waits for a lock or a job.
    pub fn waiting() -> Self {
        Open::count("kvdb_http_waiting_requests")
    }

    /// Counts the stream of a live query.
    pub fn live_stream() -> Self {
        Open::count("kvdb_live_streams")
    }

    /// Counts a live query.
    pub fn live_query() -> Self {
        Open::count("kvdb_live_queries")
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        gauge!(self.0).decrement(1.0);
    }
}

/// The result of running a live query again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RerunOutcome {
    /// The response differs from that of the last run.
    Changed,
    /// It is the same, or this was the first run.
    Unchanged,
    /// It ends the query's streams.
    Ended,
}

fn rerun_counter(outcome: RerunOutcome) -> Counter {
    let outcome = match outcome {
        RerunOutcome::Changed => "changed",
        RerunOutcome::Unchanged => "unchanged",
        RerunOutcome::Ended => "ended",
    };
    counter!("kvdb_live_reruns", "outcome" => outcome)
}

/// Records a rerun of a live query, and how long it waited for its turn.
pub fn observe_rerun(outcome: RerunOutcome, waited: Duration, took: Duration) {
    rerun_counter(outcome).increment(1);
    histogram!("kvdb_live_wait_seconds").record(waited);
    histogram!("kvdb_live_rerun_seconds").record(took);
}

/// The node's own figures, collected when metrics are requested.
pub struct NodeFigures {
    /// True on the leader.
    pub is_leader: bool,
    /// True if clients may send requests to this node.
    pub is_ready: bool,
    /// The Raft term.
    pub term: u64,
    /// Index of the last log entry.
    pub last_log_index: u64,
    /// Index of the last log entry that this node knows to be committed.
    pub committed_index: u64,
    /// Index of the last log entry that the state contains.
    pub applied_index: u64,
    /// Index of the last log entry that the newest snapshot contains.
    pub snapshot_index: u64,
    /// Index of the last log entry that was purged.
    pub purged_index: u64,
    /// Version that the cluster works by.
    pub cluster_version: u32,
    /// Milliseconds by which this node's clock is ahead of the median of the voters' clocks.
    pub clock_offset_ms: i64,
    /// True if this clock is too far off for a leader.
    pub is_skewed: bool,
    /// True if its data is damaged, or if the nodes differ and nobody knows who is right.
    pub is_damaged: bool,
    /// Entries appended to the log since the process started.
    pub log_entries: u64,
    /// Syncs of the log to disk since the process started.
    pub log_syncs: u64,
    /// Messages to other nodes since the process started, without snapshots.
    pub peer_messages: u64,
    /// Size of these messages, in bytes.
    pub peer_bytes: u64,
    /// True if the cluster can take writes, as far as this node knows.
    pub has_quorum: bool,
    /// Leaders that this node has seen begin since the process started.
    pub leader_changes: u64,
}

/// Records the node's own figures.
pub fn observe_node(figures: &NodeFigures) {
    gauge!("kvdb_raft_is_leader").set(flag(figures.is_leader));
    gauge!("kvdb_node_ready").set(flag(figures.is_ready));
    gauge!("kvdb_raft_term").set(index(figures.term));
    gauge!("kvdb_raft_last_log_index").set(index(figures.last_log_index));
    gauge!("kvdb_raft_committed_index").set(index(figures.committed_index));
    gauge!("kvdb_raft_applied_index").set(index(figures.applied_index));
    gauge!("kvdb_raft_snapshot_index").set(index(figures.snapshot_index));
    gauge!("kvdb_raft_purged_index").set(index(figures.purged_index));
    gauge!("kvdb_cluster_version").set(figures.cluster_version);
    gauge!("kvdb_clock_offset_seconds").set(seconds(figures.clock_offset_ms));
    gauge!("kvdb_clock_skewed").set(flag(figures.is_skewed));
    gauge!("kvdb_data_damaged").set(flag(figures.is_damaged));
    counter!("kvdb_raft_log_entries").absolute(figures.log_entries);
    counter!("kvdb_raft_log_syncs").absolute(figures.log_syncs);
    counter!("kvdb_raft_peer_messages").absolute(figures.peer_messages);
    counter!("kvdb_raft_peer_bytes").absolute(figures.peer_bytes);
    gauge!("kvdb_raft_has_quorum").set(flag(figures.has_quorum));
    counter!("kvdb_raft_leader_changes").absolute(figures.leader_changes);
}

/// Records memory, files, threads and processor time of the process.
pub fn observe_process() {
    crate::platform::collect_process_metrics();
}

/// Records the age of the backup and of its last verification in seconds, and whether that failed.
pub fn observe_backup(age: u64, unverified: u64, has_failed: bool) {
    describe_gauge!("kvdb_backup_age_seconds", "Time since everything was in the backup.");
    describe_gauge!("kvdb_backup_verify_age_seconds", "Time since the backup was last verified.");
    describe_gauge!("kvdb_backup_verify_failed", "1 if that verification found a problem.");
    gauge!("kvdb_backup_age_seconds").set(index(age));
    gauge!("kvdb_backup_verify_age_seconds").set(index(unverified));
    gauge!("kvdb_backup_verify_failed").set(u8::from(has_failed));
}

/// Records whether a kind of warning applies.
pub fn observe_warning(kind: &'static str, applies: bool) {
    describe_gauge!("kvdb_warning", "1 while `kvdb status` shows a warning of this kind.");
    gauge!("kvdb_warning", "kind" => kind).set(u8::from(applies));
}

/// Records the verdict on health, and whether each kind of reason applies.
pub fn observe_health(level: u64, failure_tolerance: u64, kinds: &[(&'static str, bool)]) {
    describe_gauge!("kvdb_health_level", "0: healthy, 1: attention, 2: degraded, 3: unavailable.");
    describe_gauge!("kvdb_health_reason", "1 while the health has a reason of this kind.");
    describe_gauge!("kvdb_failure_tolerance", "Voters that may fail while writes continue.");
    gauge!("kvdb_health_level").set(index(level));
    gauge!("kvdb_failure_tolerance").set(index(failure_tolerance));
    for (kind, applies) in kinds {
        gauge!("kvdb_health_reason", "kind" => *kind).set(u8::from(*applies));
    }
}

/// Records the progress of the running tasks, and zeros for the others.
pub fn observe_progress(running: &[Progress]) {
    describe_gauge!("kvdb_task_done_bytes", "Bytes that a running task has done.");
    describe_gauge!("kvdb_task_total_bytes", "Estimated bytes of a running task in all.");
    describe_gauge!("kvdb_task_bytes_per_second", "Rate of a running task.");
    describe_gauge!("kvdb_task_left_seconds", "Time left of a running task; NaN if unknown.");
    for task in NODE_TASKS {
        let progress = running.iter().find(|progress| progress.task == task);
        let of = |read: fn(&Progress) -> Option<u64>| {
            progress.map_or(0.0, |progress| read(progress).map_or(f64::NAN, index))
        };
        gauge!("kvdb_task_done_bytes", "task" => task).set(of(|task| Some(task.done_bytes)));
        gauge!("kvdb_task_total_bytes", "task" => task).set(of(|task| task.total_bytes));
        gauge!("kvdb_task_bytes_per_second", "task" => task)
            .set(of(|task| Some(task.bytes_per_second)));
        gauge!("kvdb_task_left_seconds", "task" => task).set(of(|task| task.seconds_left));
    }
}

/// Counts the bytes of a snapshot's files that this node has sent.
pub fn count_snapshot_bytes(bytes: usize) {
    counter!("kvdb_raft_snapshot_sent_bytes").increment(bytes as u64);
}

/// Records the time of a sync of the log.
pub fn observe_log_sync(took: Duration) {
    histogram!("kvdb_raft_log_sync_seconds").record(took.as_secs_f64());
}

/// The time at which the certificate of each port ends, in seconds since 1970.
pub fn certificate_ends() -> BTreeMap<&'static str, u64> {
    CERTIFICATES.read().clone()
}

/// Records the time at which the certificate of a port ends.
pub fn observe_certificate(port: &'static str, ends: u64) {
    CERTIFICATES.write().insert(port, ends);
    gauge!("kvdb_certificate_expiry_timestamp_seconds", "port" => port).set(index(ends));
}

/// Records the value of `--state-memory-bytes`.
pub fn observe_state_memory(bytes: usize) {
    gauge!("kvdb_state_memory_limit_bytes").set(index(bytes as u64));
}

/// Records the space on the node's disk, and if that is less than the reserve.
pub fn observe_disk(size: u64, free: u64, is_full: bool) {
    gauge!("kvdb_disk_size_bytes").set(index(size));
    gauge!("kvdb_disk_free_bytes").set(index(free));
    gauge!("kvdb_disk_full").set(flag(is_full));
}

/// Records the time for which the current write has been waiting for the disk.
pub fn observe_disk_stall(stall: Duration) {
    describe_gauge!(
        "kvdb_disk_stall_seconds",
        "Time for which the current write has been waiting."
    );
    gauge!("kvdb_disk_stall_seconds").set(stall);
}

fn flag(is: bool) -> f64 {
    f64::from(u8::from(is))
}

#[expect(clippy::cast_precision_loss, reason = "Prometheus has floats; exact below 2^53")]
fn seconds(ms: i64) -> f64 {
    ms as f64 / 1000.0
}

#[expect(clippy::cast_precision_loss, reason = "Prometheus has floats; exact below 2^53")]
fn index(index: u64) -> f64 {
    index as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_metrics_are_in_the_text() {
        install().unwrap();
        install().unwrap();
        // No real route has this name: other tests of this process record those.
        observe_request("recorded", "GET", 200, Duration::from_micros(300));
        drop(Open::connection());
        let text = render();
        for line in [
            r#"kvdb_http_requests_total{route="recorded",method="GET",status="200"} 1"#,
            r#"kvdb_http_request_seconds_bucket{route="recorded",class="ok",le="0.0005"} 1"#,
            "kvdb_http_connections ",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }

    #[test]
    fn a_counter_of_the_first_version_keeps_its_old_name_without_a_type() {
        let counter = |name: &str| {
            format!(
                "# HELP {name} Help.\n# TYPE {name} counter\n{name}{{b=\"c\"}} 1\n{name}{{b=\"d\"}} 2\n\n"
            )
        };
        let text = [
            counter("kvdb_http_requests_total"),
            counter("kvdb_new_total"),
            "# HELP ab Help.\n# TYPE ab gauge\nab 3\n\n".to_owned(),
        ];
        let old = "# HELP kvdb_http_requests The older name of kvdb_http_requests_total.\n\
            # TYPE kvdb_http_requests untyped\n\
            kvdb_http_requests{b=\"c\"} 1\nkvdb_http_requests{b=\"d\"} 2\n";
        assert_eq!(with_old_names(text.concat()), text.concat() + old);
    }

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
