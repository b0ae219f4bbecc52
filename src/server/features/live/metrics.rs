//! The metrics of live queries.

use std::time::Duration;

use kvdb_replica::declare_metrics;
use kvdb_replica::metrics::Open;
use metrics::{Counter, counter, histogram};

declare_metrics! {
    gauge LIVE_STREAMS = "kvdb_live_streams":
        "Open streams of live queries.";
    gauge LIVE_QUERIES = "kvdb_live_queries":
        "Live queries; streams that share their runs have one.";
    counter LIVE_RERUNS = "kvdb_live_reruns":
        "Reruns of live queries, by outcome.";
    histogram LIVE_RERUN_SECONDS = "kvdb_live_rerun_seconds":
        "Time that the script of a rerun took.";
    histogram LIVE_WAIT_SECONDS = "kvdb_live_wait_seconds":
        "Time that a rerun waited for its bucket's turn.";
}

pub(crate) fn start_at_zero() {
    drop([open_live_stream(), open_live_query()]);
    for outcome in [RerunOutcome::Changed, RerunOutcome::Unchanged, RerunOutcome::Ended] {
        rerun_counter(outcome).increment(0);
    }
    let _ = (histogram!(LIVE_WAIT_SECONDS), histogram!(LIVE_RERUN_SECONDS));
}

/// Counts the stream of a live query.
pub(crate) fn open_live_stream() -> Open {
    Open::count(LIVE_STREAMS)
}

/// Counts a live query.
pub(crate) fn open_live_query() -> Open {
    Open::count(LIVE_QUERIES)
}

/// The result of running a live query again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RerunOutcome {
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
    counter!(LIVE_RERUNS, "outcome" => outcome)
}

/// Records a rerun of a live query, and how long it waited for its turn.
pub(crate) fn observe_rerun(outcome: RerunOutcome, waited: Duration, took: Duration) {
    rerun_counter(outcome).increment(1);
    histogram!(LIVE_WAIT_SECONDS).record(waited);
    histogram!(LIVE_RERUN_SECONDS).record(took);
}
