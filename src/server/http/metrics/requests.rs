//! The metrics of requests and connections.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use kvdb_replica::declare_metrics;
use kvdb_replica::metrics::{Open, is_installed};
use metrics::{Counter, Histogram, counter, histogram};

declare_metrics! {
    histogram HTTP_REQUEST_SECONDS = "kvdb_http_request_seconds":
        "Time to answer, by route and status class.";
    counter HTTP_REQUESTS = "kvdb_http_requests":
        "Requests answered, by route, method and status.";
    counter HTTP_STREAMED_CALLS = "kvdb_http_streamed_calls":
        "Calls that came as lines of a request.";
    counter HTTP_BATCH_LINES = "kvdb_http_batch_lines":
        "Lines of batches, by route and status.";
    counter LOG_DROPPED_LINES = "kvdb_log_dropped_lines":
        "Log lines lost to a stalled or failing stderr.";
    counter HTTP_REDIRECTS = "kvdb_http_redirects":
        "Script calls redirected to the leader.";
    counter HTTP_FORWARDS = "kvdb_http_forwards":
        "Requests proxied to the leader.";
    counter HTTP_ACCEPT_ERRORS = "kvdb_http_accept_errors":
        "Client connections that could not be accepted.";
    gauge HTTP_CONNECTIONS = "kvdb_http_connections":
        "Open client connections.";
    gauge HTTP_WATCHES = "kvdb_http_watches":
        "Open watches, and streams of live queries.";
    gauge HTTP_WAITING_REQUESTS = "kvdb_http_waiting_requests":
        "Requests that wait for a lock or a job.";
    counter MOVED_REQUESTS = "kvdb_moved_requests":
        "Requests forwarded to the cluster to which a bucket has moved.";
}

/// Route, method and status of an answer.
type ResponseKind = (&'static str, &'static str, u16);

thread_local! {
    /// The metrics of each kind of answer. The recorder could find them by their labels, but would allocate and
    /// hash all labels for each request.
    static ANSWERS: RefCell<BTreeMap<ResponseKind, (Counter, Histogram)>> = RefCell::default();
}

/// Starts the counters of failures at zero. Prometheus sees no increase in a series that begins with its first failures.
pub fn start_at_zero(routes: impl Iterator<Item = (&'static str, &'static str)>) {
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
    for name in [HTTP_ACCEPT_ERRORS, HTTP_REDIRECTS, HTTP_FORWARDS, LOG_DROPPED_LINES] {
        counter!(name).increment(0);
    }
    drop([open_watch(), open_waiting()]);
}

/// Records an answered request.
pub fn observe_request(route: &'static str, method: &'static str, status: u16, took: Duration) {
    if !is_installed() {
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
    let seconds = histogram!(HTTP_REQUEST_SECONDS, "route" => route, "class" => class);
    (request_counter((route, method, status)), seconds)
}

fn request_counter((route, method, status): ResponseKind) -> Counter {
    counter!(HTTP_REQUESTS, "route" => route, "method" => method, "status" => status.to_string())
}

/// Counts calls that came as lines of a request.
pub fn count_streamed_calls(calls: usize) {
    counter!(HTTP_STREAMED_CALLS).increment(calls as u64);
}

/// Counts lines of batches that were answered with this status.
pub fn count_batch_lines(route: &'static str, status: u16, lines: u64) {
    counter!(HTTP_BATCH_LINES, "route" => route, "status" => status.to_string()).increment(lines);
}

/// Counts a script call that was redirected to the leader.
pub fn count_redirect() {
    counter!(HTTP_REDIRECTS).increment(1);
}

/// Counts a request that this node forwarded to the leader.
pub fn count_forward() {
    counter!(HTTP_FORWARDS).increment(1);
}

/// Counts a connection that could not be accepted.
pub fn count_accept_error() {
    counter!(HTTP_ACCEPT_ERRORS).increment(1);
}

/// Counts a request for a bucket that has moved, and that this cluster forwards.
pub fn count_moved_request(bucket: u64) {
    counter!(MOVED_REQUESTS, "bucket_number" => bucket.to_string()).increment(1);
}

/// Counts a log line that could not be written.
pub fn count_dropped_log_line() {
    counter!(LOG_DROPPED_LINES).increment(1);
}

/// Counts a client's connection.
pub fn open_connection() -> Open {
    Open::count(HTTP_CONNECTIONS)
}

/// Counts a stream against the limit on watches.
pub fn open_watch() -> Open {
    Open::count(HTTP_WATCHES)
}

/// Counts a request that waits for a lock or a job.
pub fn open_waiting() -> Open {
    Open::count(HTTP_WAITING_REQUESTS)
}
