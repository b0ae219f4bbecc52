//! Runs load on a database and accepts only right answers.

use std::io::IsTerminal;
use std::rc::Rc;

use kvdb::cli::bench::generator::http::{Connection, HttpClient, Request, Response};
use kvdb::cli::bench::generator::{Client, Plan, Progress, Report, StreamClient, run, run_streams};
use kvdb_replica::tls::ClientTls;

use crate::clients::etcd_grpc::{Channels, EtcdClient};
use crate::clients::kvdb_http::{self, KvdbRequests};
use crate::clients::{Operation, RandomData};
use crate::settings::IN_FLIGHT;

/// Maximum share of missed calls in an open loop: calls that were due and never made.
const MISSED_MAX: f64 = 0.01;
/// The error of a run in which no call failed, but none was counted either.
pub const NO_CALLS: &str = "not one call was done";

/// Runs load on KVdb nodes.
pub fn run_kvdb_load(
    plan: &Plan,
    urls: &[String],
    seed: u64,
    operation: Operation,
) -> Result<Report, String> {
    run_encrypted_load(plan, urls, &ClientTls::default(), seed, operation)
}

/// The same, with CAs for `https`.
pub fn run_encrypted_load(
    plan: &Plan,
    urls: &[String],
    tls: &ClientTls,
    seed: u64,
    operation: Operation,
) -> Result<Report, String> {
    run_load(plan, async |index| {
        let requests = KvdbRequests::new(operation, RandomData::new(seed, index));
        kvdb_http::connect(urls, tls, index, requests).await
    })
}

/// Runs load on KVdb nodes, with so many calls of each client in flight.
pub fn run_kvdb_streams(
    plan: &Plan,
    in_flight: usize,
    urls: &[String],
    seed: u64,
    operation: Operation,
) -> Result<Report, String> {
    let connect = async |index| {
        let requests = KvdbRequests::new(operation, RandomData::new(seed, index));
        kvdb_http::connect_stream(urls, index, requests).await
    };
    checked(run_streams(plan, in_flight, connect, show_progress)?)
}

/// Runs load on members of etcd, over gRPC.
pub fn run_etcd_load(
    plan: &Plan,
    urls: Vec<String>,
    seed: u64,
    operation: Operation,
) -> Result<Report, String> {
    let channels = Channels::new(urls, plan.clients);
    run_load(plan, async |index| {
        Ok(EtcdClient::new(channels.of(index)?, operation, RandomData::new(seed, index)))
    })
}

/// Requests these paths in turn. Each response must have the status 200.
pub fn load_paths(
    plan: &Plan,
    urls: &[String],
    method: &'static str,
    paths: &[String],
) -> Result<Report, String> {
    let paths = Rc::<[String]>::from(paths);
    run_load(plan, async |index| {
        let paths = paths.clone();
        let next = move |serial: u64, request: &mut Request| {
            request.method = method;
            request.path.extend(paths.get(serial as usize % paths.len()).map(String::as_str));
        };
        let check = |answer: &Response<'_>| answer.expect(200);
        Ok(HttpClient::new(Connection::new(urls, index, &[]).await?, (next, check)))
    })
}

/// Runs two loads at the same time, the first on a thread of its own.
pub fn beside<T>(
    background: impl FnOnce() -> Result<Report, String> + Send,
    load: impl FnOnce() -> Result<T, String>,
) -> Result<(Report, T), String> {
    std::thread::scope(|scope| {
        let (background, result) = (scope.spawn(background), load());
        let report = background.join().map_err(|_| "the background load ended early")?;
        Ok((report.map_err(|reason| format!("in the background: {reason}"))?, result?))
    })
}

/// Runs a plan, all of whose answers must be right.
///
/// # Errors
/// When a call failed, or the rate was not kept up.
pub fn run_load<C: Client + 'static>(
    plan: &Plan,
    connect: impl AsyncFn(usize) -> Result<C, String>,
) -> Result<Report, String> {
    checked(run(plan, connect, show_progress)?)
}

/// The same, with many calls of each client in flight.
pub fn run_stream_load<C: StreamClient + 'static>(
    plan: &Plan,
    connect: impl AsyncFn(usize) -> Result<C, String>,
) -> Result<Report, String> {
    checked(run_streams(plan, IN_FLIGHT, connect, show_progress)?)
}

fn checked(report: Report) -> Result<Report, String> {
    match (report.failed, &report.first_failure) {
        (0, _) if report.done == 0 => Err(NO_CALLS.to_owned()),
        (0, _) if report.missed as f64 > report.done as f64 * MISSED_MAX => {
            Err(format!("the rate was not kept up: {} calls were never made", report.missed))
        }
        (0, _) => Ok(report),
        (failed, why) => {
            Err(format!("{failed} calls failed, the first: {}", why.as_deref().unwrap_or("-")))
        }
    }
}

/// Prints progress on a line that it rewrites, if stderr is a terminal.
pub fn show_progress(progress: Progress) {
    if std::io::stderr().is_terminal() {
        let seconds = progress.elapsed.as_secs();
        eprint!("\r   {seconds} s, {} calls, {} failed \r", progress.done, progress.failed);
    }
}
