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

        pub fn describe() {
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
    HANDLE.get().map(PrometheusHandle::render).unwrap_or_default()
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
