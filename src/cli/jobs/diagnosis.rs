//! Explains why jobs do not finish. The notes follow a command that has succeeded, so they cannot fail.

use std::collections::BTreeMap;

use kvdb_engine::api::logs::one_line;
use kvdb_engine::api::time::show;
use kvdb_engine::features::jobs::api::{JobInfo, State};
use kvdb_engine::script::tools::location::Location;

use crate::cli::client::{Client, ClientError};
use crate::cli::jobs::client::JobQuery;
use crate::cli::terminal::io::note;

/// Maximum queues that are explained.
const QUEUES_MAX: usize = 10;

/// Names the job that each of the longest queues waits for.
pub(super) async fn note_queues(client: &Client, bucket: &str) {
    let mut query =
        JobQuery { state: Some(State::Queued.as_str().to_owned()), ..JobQuery::default() };
    let mut waiting = BTreeMap::<String, usize>::new();
    let queued = match client.jobs(bucket, &mut query).await {
        Ok(queued) => queued,
        Err(error) => return note(&format!("warning: could not look for blocked queues: {error}")),
    };
    for job in queued {
        job.blocked_by.into_iter().for_each(|first| *waiting.entry(first).or_default() += 1);
    }
    let mut waiting: Vec<_> = waiting.into_iter().collect();
    waiting.sort_by_key(|(_, jobs)| std::cmp::Reverse(*jobs));
    let at_least = if query.cursor.is_some() { "at least " } else { "" };
    for (first, jobs) in waiting.iter().take(QUEUES_MAX) {
        match client.job(bucket, first).await {
            Ok(first) => {
                let queue = one_line(first.job.queue.as_deref().unwrap_or_default());
                let first = describe(bucket, &first);
                note(&format!("queue `{queue}`: {at_least}{jobs} waiting for {first}"));
            }
            // It has finished meanwhile.
            Err(ClientError::Refused { status: 404, .. }) => {}
            Err(error) => note(&format!(
                "{at_least}{jobs} waiting for `{}`, which could not be read: {error}",
                one_line(first)
            )),
        }
    }
    if waiting.len() > QUEUES_MAX {
        note(&format!(
            "more queues are waiting: `kvdb job list {bucket} --state queued` shows all"
        ));
    }
}

/// Names the job that this one waits for, the line of its error, and the request that created it.
pub(super) async fn note_job(client: &Client, bucket: &str, job: &JobInfo) {
    let mut itself = JobQuery { prefix: Some(job.id.clone()), ..JobQuery::default() };
    if job.state == State::Queued
        && let Ok(listed) = client.jobs(bucket, &mut itself).await
        && let Some(first) = listed
            .into_iter()
            .find(|listed_job| listed_job.id == job.id)
            .and_then(|listed_job| listed_job.blocked_by)
        && let Ok(first) = client.job(bucket, &first).await
    {
        note(&format!("it waits for {}", describe(bucket, &first)));
    }
    if let Some(Location { script, line, .. }) = job.error.as_deref().and_then(Location::of) {
        match client.script_source(bucket, script).await {
            Ok(source) => {
                let source = String::from_utf8_lossy(&source);
                let text = source.lines().nth(line.saturating_sub(1)).unwrap_or_default();
                note(&format!("line {line} of `{script}` is now: {}", one_line(text.trim())));
            }
            Err(error) => {
                note(&format!("line {line} of `{}` cannot be shown: {error}", one_line(script)))
            }
        }
    }
    if let Some(request) = job.request_id.as_ref().filter(|_| job.error.is_some()) {
        let route =
            job.route.as_ref().map(|route| format!(" to {}", one_line(route))).unwrap_or_default();
        note(&format!(
            "request {request}{route} created it: `kvdb logs {bucket} --request {request}`"
        ));
    }
}

fn describe(bucket: &str, job: &JobInfo) -> String {
    let (id, next) = (one_line(&job.id), show(job.next));
    match (job.state, job.error.as_deref().map(one_line)) {
        (State::Failed, error) => format!(
            "`{id}`, which has failed: {}. Retry it with `kvdb job run {bucket} ID`, or cancel it",
            error.unwrap_or_default()
        ),
        (State::Sending, _) => format!("`{id}`, whose request is being sent"),
        (_, Some(error)) => format!("`{id}`, which is retried at {next} after: {error}"),
        (_, None) => format!("`{id}`, which is due at {next}"),
    }
}
