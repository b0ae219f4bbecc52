//! The recorder of all metrics, and the metrics of the replica. `GET /metrics` answers them in Prometheus' text format.
//!
//! Each layer has a module of this name, in which [`declare_metrics`](crate::declare_metrics) gives each metric its name and its description once.
//!
//! Names are `kvdb_<noun>_<unit>`; in the text, counters end with `_total`. A label has few possible values: never
//! the name of a bucket, a key or a script, or one client could fill the memory of every Prometheus that collects
//! them.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use kvdb_rows::error::{Error, Result};
use metrics::{counter, gauge, histogram};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use parking_lot::RwLock;

/// Declares a constant with the name of each metric, and a function `describe` that passes their descriptions to the recorder.
#[macro_export]
macro_rules! declare_metrics {
    (@describe counter $name:ident $help:literal) => { ::metrics::describe_counter!($name, $help) };
    (@describe gauge $name:ident $help:literal) => { ::metrics::describe_gauge!($name, $help) };
    (@describe histogram $name:ident $help:literal) => { ::metrics::describe_histogram!($name, $help) };
    ($($kind:ident $constant:ident = $name:literal: $help:literal;)+) => {
        $(const $constant: &str = $name;)+

        pub(super) fn describe() {
            $($crate::declare_metrics!(@describe $kind $constant $help);)+
        }
    };
}

declare_metrics! {
    counter HTTP_UNBATCHED_FORWARDS = "kvdb_http_unbatched_forwards":
        "Requests proxied individually, not in a batch.";
    histogram RAFT_LOG_SYNC_SECONDS = "kvdb_raft_log_sync_seconds":
        "Time of a sync of the log to disk.";
    counter RAFT_SNAPSHOT_SENT_BYTES = "kvdb_raft_snapshot_sent_bytes":
        "Bytes of snapshots sent to other nodes.";
    gauge CERTIFICATE_EXPIRY_TIMESTAMP_SECONDS = "kvdb_certificate_expiry_timestamp_seconds":
        "Time at which the node's certificate ends, in seconds since 1970, by port.";
    gauge BUILD_INFO = "kvdb_build_info":
        "Always 1; the label has the version of the binary.";
}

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

/// The end of each port's certificate, in seconds since 1970.
static CERTIFICATES: RwLock<BTreeMap<&'static str, u64>> = RwLock::new(BTreeMap::new());

/// Starts recording. Without this call, no metric is recorded. Further calls have no effect.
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
    describe();
    crate::platform::describe_process_metrics();
    counter!(HTTP_UNBATCHED_FORWARDS).increment(0);
    count_snapshot_bytes(0);
    gauge!(BUILD_INFO, "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    // Of two concurrent calls, only one gets here: `install_recorder` fails for the other.
    let _ = HANDLE.set(handle);
    Ok(())
}

/// The recorded metrics as text; empty if [`install`] was not called.
pub fn render() -> String {
    HANDLE.get().map(|handle| with_old_names(handle.render())).unwrap_or_default()
}

/// Returns true once [`install`] was called.
pub fn is_installed() -> bool {
    HANDLE.get().is_some()
}

/// The metrics that `record` sets, as text. They are kept nowhere, so no series outlives its member or its bucket.
pub fn render_once(record: impl FnOnce()) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, record);
    recorder.handle().render()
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

/// Counts a forwarded request that travelled alone, not on the shared stream.
pub fn count_unbatched_forward() {
    counter!(HTTP_UNBATCHED_FORWARDS).increment(1);
}

/// Adds one to a gauge until it is dropped.
#[must_use]
pub struct Open(&'static str);

impl Open {
    /// Counts something in the gauge of this name.
    pub fn count(name: &'static str) -> Self {
        gauge!(name).increment(1.0);
        Open(name)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        gauge!(self.0).decrement(1.0);
    }
}

/// Records memory, files, threads and processor time of the process.
pub fn observe_process() {
    crate::platform::collect_process_metrics();
}

/// Counts the bytes of a snapshot's files that this node has sent.
pub fn count_snapshot_bytes(bytes: usize) {
    counter!(RAFT_SNAPSHOT_SENT_BYTES).increment(bytes as u64);
}

/// Records the time of a sync of the log.
pub fn observe_log_sync(took: Duration) {
    histogram!(RAFT_LOG_SYNC_SECONDS).record(took.as_secs_f64());
}

/// The time at which the certificate of each port ends, in seconds since 1970.
pub fn certificate_ends() -> BTreeMap<&'static str, u64> {
    CERTIFICATES.read().clone()
}

/// Records the time at which the certificate of a port ends.
pub fn observe_certificate(port: &'static str, ends: u64) {
    CERTIFICATES.write().insert(port, ends);
    gauge!(CERTIFICATE_EXPIRY_TIMESTAMP_SECONDS, "port" => port).set(float(ends));
}

/// Converts a number for a gauge.
#[expect(clippy::cast_precision_loss, reason = "Prometheus has floats; exact below 2^53")]
pub fn float(number: u64) -> f64 {
    number as f64
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
