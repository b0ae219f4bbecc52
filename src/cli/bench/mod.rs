//! `kvdb bench`: puts load on a cluster and reports throughput and latency.
//!
//! Without `--bucket` it creates a bucket, and deletes it at the end, also after Ctrl-C; only `kill -9`
//! leaves it. Every answer is checked, and the sum of all keys too, if it is known.

mod bucket;
mod calls;
pub mod generator;
mod options;
mod output;
mod stages;

use std::process::ExitCode;

use parking_lot::Mutex;

use self::bucket::BenchBucket;
use self::calls::ClientCalls;
pub(super) use self::options::{Bench, EXAMPLES};
use super::terminal::error::CliError;
use super::terminal::{connection, io};
use crate::cli::bench::generator::http::{Connection, HttpClient, LineClient};
use crate::cli::bench::generator::{Plan, Progress, Report};

/// Runs the benchmark.
pub(super) fn run(
    connection: &connection::Connection,
    bench: &Bench,
) -> Result<ExitCode, CliError> {
    let plans = bench.plans()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::Other(format!("the runtime: {error}")))?;
    let bucket = runtime.block_on(BenchBucket::prepare(connection, bench))?;
    let _guard = bucket.delete_when_interrupted();
    let result = measure(bench, &bucket, &plans, &runtime);
    let deleted = runtime.block_on(bucket.delete());
    let code = result?;
    deleted?;
    Ok(code)
}

/// Fills the bucket, makes the calls, prints the report, and checks the contents of the bucket.
fn measure(
    bench: &Bench,
    bucket: &BenchBucket,
    plans: &[Plan],
    runtime: &tokio::runtime::Runtime,
) -> Result<ExitCode, CliError> {
    runtime.block_on(bucket.fill(bench))?;
    let report = drive(bucket, plans, bench.in_flight).map_err(CliError::Other)?;
    let stages = bucket.calls.stages.as_ref().map(|stages| stages.lock());
    let stages = stages.as_deref();
    io::print(output::report(bench, &bucket.note(), &report, stages).as_bytes())?;
    runtime.block_on(bucket.check(&report))?;
    if report.done + report.failed == 0 {
        io::note("no response arrived in time: try a longer --duration");
    }
    Ok(ExitCode::from(u8::from(report.failed > 0 || report.done == 0)))
}

/// Runs a share of the clients on each thread; the first thread prints the progress of all.
fn drive(bucket: &BenchBucket, plans: &[Plan], in_flight: u64) -> Result<Report, String> {
    let all = Mutex::new(vec![Progress::default(); plans.len()]);
    let mut line = output::ProgressLine::new(&format!("measuring in {}", bucket.note()));
    let (first, others) = plans.split_first().ok_or("no clients")?;
    std::thread::scope(|scope| {
        let mut before = first.clients;
        let mut threads = Vec::new();
        for (thread, plan) in (1..).zip(others) {
            let (base, all) = (before, &all);
            before += plan.clients;
            threads.push(scope.spawn(move || {
                run_plan(bucket, plan, base, in_flight, |progress| record(all, thread, progress))
            }));
        }
        let result = run_plan(bucket, first, 0, in_flight, |progress| {
            record(&all, 0, progress);
            line.show(&all.lock());
        });
        let mut report = result?;
        for thread in threads {
            report.merge(&thread.join().map_err(|_| "a thread has failed")??);
        }
        Ok(report)
    })
}

/// Runs the clients from this number on.
fn run_plan(
    bucket: &BenchBucket,
    plan: &Plan,
    base: usize,
    in_flight: u64,
    progress: impl FnMut(Progress),
) -> Result<Report, String> {
    if in_flight == 1 {
        let connect = async |index| {
            let calls = ClientCalls::new(&bucket.calls, base + index);
            Ok(HttpClient::new(connect(bucket, base + index).await?, calls))
        };
        return crate::cli::bench::generator::run(plan, connect, progress);
    }
    let connect = async |index| {
        let calls = ClientCalls::new(&bucket.calls, base + index);
        Ok(LineClient::new(connect(bucket, base + index).await?, bucket.scripts_path(), calls))
    };
    crate::cli::bench::generator::run_streams(
        plan,
        usize::try_from(in_flight).unwrap_or(1),
        connect,
        progress,
    )
}

/// Records the progress of one thread.
fn record(all: &Mutex<Vec<Progress>>, thread: usize, progress: Progress) {
    if let Some(slot) = all.lock().get_mut(thread) {
        *slot = progress;
    }
}

async fn connect(bucket: &BenchBucket, client: usize) -> Result<Connection, String> {
    let headers: Vec<_> =
        bucket.headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    Connection::with_tls(&bucket.urls, client, &headers, bucket.tls.clone()).await
}
