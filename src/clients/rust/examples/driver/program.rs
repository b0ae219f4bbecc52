//! The counterpart of the tests' `worker.py`. usage: client-driver MODE URLS BUCKET KEY GATE OPTIONS

use std::io::{self, Write};
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use kvdb_client::{Bucket, Client, ErrorCode, Job, JobError, LockOptions, Result, WorkOptions};
use serde_json::Value as Json;
use tokio::signal::unix::{SignalKind, signal};

use crate::{duration, show_error, text};

pub(crate) async fn run([mode, urls, name, key, gate, options]: [String; 6]) -> io::Result<()> {
    std::panic::set_hook(Box::new(|_| {}));
    let mut signals = signal(SignalKind::terminate())?;
    let stop = signals.recv().map(|_| say("stopping"));
    let connect = || {
        Client::new(&urls)
            .map(|client| client.bucket(&name).with_key(&key))
            .map_err(io::Error::other)
    };
    match perform(
        &mode,
        [connect()?, connect()?],
        gate.into(),
        &serde_json::from_str(&options)?,
        stop,
    )
    .await
    {
        Ok(()) => say("ended"),
        // The other clients have a code of their own for a wait that was stopped.
        Err(error) if error.code() == Some(ErrorCode::Conflict) => say("raised aborted"),
        Err(error) => say(&format!("raised {}", text(&show_error(&error)["code"]))),
    }
    Ok(())
}

async fn perform(
    mode: &str,
    [bucket, other]: [Bucket; 2],
    gate: PathBuf,
    options: &Json,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let bucket = if options["unattended"] == true { bucket.unattended() } else { bucket };
    let (queue, ttl) = (bucket.queue("q"), options["ttl"].as_u64().unwrap_or(30));
    let handler = |job| handle([bucket.clone(), other.clone()], gate.clone(), job);
    match mode {
        "jobs" => {
            let stop = stop.shared();
            while let Some(job) = queue.take_until(ttl, stop.clone()).await? {
                drop(handler(job).await);
            }
            Ok(())
        }
        "lead" => lead(&bucket, stop).await,
        _ => {
            let queue = match duration(&options["max_time"])? {
                Some(limit) => queue.with_max_time(limit),
                None => queue,
            };
            let options = WorkOptions {
                concurrency: options["concurrency"].as_u64().unwrap_or(1) as usize,
                ttl,
                backoff: duration(&options["backoff"])?.unwrap_or(WorkOptions::default().backoff),
                on_error,
            };
            queue.work(&options, stop, handler).await
        }
    }
}

async fn lead(bucket: &Bucket, stop: impl Future<Output = ()>) -> Result<()> {
    let mut stop = pin!(stop);
    loop {
        let lease = bucket.lock_until("l", &LockOptions::default(), &mut stop).await?;
        say("leading");
        tokio::select! {
            _ = lease.lost() => say("lost"),
            () = &mut stop => return lease.release().await,
        }
    }
}

/// Calls the script `judge` in one of the ways to send a receipt.
async fn judge([bucket, other]: [&Bucket; 2], job: &Job, way: &str, verdict: &str) -> Result<()> {
    let args = [("verdict", verdict), ("receipt", &*job.receipt)];
    match way {
        "form" => bucket.run("judge", &args).await.map(drop),
        "other" => other.run("judge", &args).await.map(drop),
        "unrelated" => bucket.run("judge", &[("verdict", verdict)]).await.map(drop),
        "settle" => bucket.queue("q").ack(&job.receipt).await.map(drop),
        _ => {
            let body = serde_json::json!({"receipt": job.receipt}).to_string();
            bucket
                .run_with_body("judge", &[("verdict", verdict)], "application/json", body)
                .await
                .map(drop)
        }
    }
}

async fn handle(
    [bucket, other]: [Bucket; 2],
    gate: PathBuf,
    job: Job,
) -> std::result::Result<(), JobError> {
    let words = String::from_utf8_lossy(&job.payload);
    say(&format!("run {words}"));
    for call in words.strip_prefix("try ").unwrap_or_default().split_whitespace() {
        let (way, verdict) = call.split_once(':').unwrap_or((call, ""));
        drop(judge([&bucket, &other], &job, way, verdict).await);
    }
    if words.contains("ack") {
        bucket.queue("q").ack(&job.receipt).await?;
    }
    if words.contains("pay") {
        let args = [("receipt", &*job.receipt), ("attempt", &job.attempt.to_string())];
        bucket.run("finish", &args).await?.check()?;
    }
    if words.contains("hang") {
        let _witness = Cancellation;
        std::future::pending::<()>().await;
    }
    if words.contains("slow") {
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    if words.contains("crash") {
        tokio::time::sleep(Duration::from_millis(500)).await;
        std::process::exit(9);
    }
    if words.contains("defer") && !gate.exists() {
        return Err(JobError::Defer(Duration::from_millis(250)));
    }
    while words.contains("wait") && !gate.exists() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(!words.contains("oddly"), "boom");
    if words.contains("fail") {
        return Err(format!("boom {}", "é".repeat(9000)).into());
    }
    Ok(())
}

struct Cancellation;

impl Drop for Cancellation {
    fn drop(&mut self) {
        say("cancelled");
    }
}

fn on_error(text: &str, _: Option<&Job>) {
    say(match text {
        _ if text.contains("boom") => "error handler",
        _ if text.contains("try later") => "error http_error",
        _ if text.contains("time limit") => "error timeout",
        _ if text.contains("lease is lost") => "error lease_lost",
        _ if text.contains("may not be recorded") => "error unrecorded",
        _ => "error connection",
    });
    panic!("the reporter is broken");
}

fn say(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}
