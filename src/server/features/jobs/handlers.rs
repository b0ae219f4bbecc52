//! Lists and changes the jobs of a bucket, and pauses or resumes them.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{HeaderValue, Method};
use kvdb_engine::api::Applied;
use kvdb_engine::api::logs::one_line;
use kvdb_engine::api::time::show;
use kvdb_engine::eval::BucketRequest;
use kvdb_engine::features::jobs;
use kvdb_engine::features::jobs::api::{
    JobInfo, JobSpec, Json, Paused, SchedulerChange, SchedulerInfo, State,
};
use kvdb_engine::features::jobs::{Change, JobId, Scheduler, references};
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::secrets;
use kvdb_engine::transaction::Transaction;
use kvdb_engine::values::limits::LIST_LIMIT_DEFAULT;
use kvdb_engine::values::trace_context::TraceContext;
use kvdb_rows::error::{Error, Result};

use crate::http::frontend::state::ServerState;
use crate::http::handlers::cluster::parse_json;
use crate::http::handlers::owner::{check_owner, read_as_owner};
use crate::http::request::body::RequestBody;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::response;
use crate::http::response::format::{Format, format_rows};
use crate::http::response::{CURSOR, Outcome, TRUNCATED, from_result, with_applied};

const JOB_EXAMPLE: &str = r#"{"script":"NAME","delay":60}"#;

/// `GET /-/buckets/BUCKET/jobs/`. The cursor of a page is the first ID of the next one.
pub(crate) async fn list(server: &ServerState, head: &RequestHead) -> Outcome {
    let (format, asked) = (Format::of(head)?, head.query.count("limit", usize::MAX)?);
    let state =
        head.query.text("state").map(|state| serde_json::from_value::<State>(Json::from(&*state)));
    let state = state
        .transpose()
        .map_err(|_| Error::invalid("`state` is scheduled, queued, sending or failed"))?;
    let prefix = head.query.get("prefix").cloned().unwrap_or_default();
    let start =
        BASE64_URL_SAFE_NO_PAD.decode(head.query.get("cursor").cloned().unwrap_or_default());
    let start = start
        .map_err(|_| Error::invalid("`cursor` must be the X-Kvdb-Cursor of the previous page"))?;
    let limit = asked.min(LIST_LIMIT_DEFAULT);
    read_as_owner(server, head, |txn| {
        let is_wanted = |row: &Result<(JobId, jobs::Job)>| {
            row.as_ref().map_or(true, |(_, job)| state.is_none_or(|state| job.state == state))
        };
        let secrets = secrets::distinct(txn)?.iter().map(|(_, value)| value).collect();
        let rows = jobs::list(txn, &prefix, &start).filter(is_wanted).take(limit + 1);
        let mut rows: Vec<_> = rows
            .map(|row| {
                row.map(|(id, job)| {
                    references::mask_error(JobInfo::new(&id, job).brief(), &secrets)
                })
            })
            .collect::<Result<_>>()?;
        let next = rows.split_off(limit.min(rows.len())).pop();
        name_blockers(txn, &mut rows)?;
        let mut response = format_rows(&rows, format, line)?;
        if let Some(cursor) = next.and_then(|next| {
            HeaderValue::from_bytes(BASE64_URL_SAFE_NO_PAD.encode(next.id).as_bytes()).ok()
        }) {
            response.headers_mut().insert(CURSOR, cursor);
            if limit < asked {
                response.headers_mut().insert(TRUNCATED, HeaderValue::from_static("true"));
            }
        }
        Ok(response)
    })
    .await
}

/// Sets `blocked_by` of the queued jobs.
fn name_blockers(txn: &Transaction, jobs: &mut [JobInfo]) -> Result<()> {
    let mut firsts = BTreeMap::new();
    for info in jobs.iter_mut().filter(|info| info.state == State::Queued) {
        let Some(queue) = &info.job.queue else { continue };
        if !firsts.contains_key(queue) {
            firsts.insert(queue.clone(), jobs::first_in_queue(txn, queue, 0)?);
        }
        info.blocked_by = firsts.get(queue).and_then(Option::as_ref).map(JobId::to_string);
    }
    Ok(())
}

fn line(JobInfo { id, state, next, attempted, job, error, .. }: &JobInfo) -> String {
    let error =
        error.as_ref().map(|error| format!(" error={}", one_line(error))).unwrap_or_default();
    format!(
        "{id} state={} target={} next={} attempted={attempted}{error}",
        state.as_str(),
        job.target(),
        show(*next)
    )
}

/// `GET /-/buckets/BUCKET/jobs/ID`.
pub(crate) async fn read(server: &ServerState, head: &RequestHead) -> Outcome {
    let id = JobId::parse(placeholder(&head.args.name)?)?;
    read_as_owner(server, head, |txn| {
        let job = jobs::read(txn, &id)?.ok_or_else(|| id.missing())?;
        let marker = server.node.random_bucket_name();
        response::json(&references::describe(&id, job, &secrets::distinct(txn)?, marker.as_str())?)
    })
    .await
}

/// `PUT`, `POST` and `DELETE /-/buckets/BUCKET/jobs/ID`.
pub(crate) async fn change(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let (id, body) = (JobId::parse(placeholder(&head.args.name)?)?, body.read().await?);
    let change = match head.method {
        Method::PUT => parse_job(id, &body, head.cause)?,
        Method::DELETE => Change::Cancel(id),
        _ => Change::Run(id),
    };
    from_result(server.execute(head, &body, Operation::ChangeJobs(Box::new(change))).await)
}

/// Tells the two forms apart first, so that an error names the field.
fn parse_job(id: JobId, body: &Bytes, cause: TraceContext) -> Result<Change> {
    match parse_json::<serde_json::Map<String, Json>>(body, JOB_EXAMPLE)?.contains_key("job") {
        true => Ok(Change::Restore(id, parse_json(body, r#"{"id":…,"state":…,"job":{…}}"#)?)),
        false => {
            Ok(Change::Put(id, JobSpec { cause: Some(cause), ..parse_json(body, JOB_EXAMPLE)? }))
        }
    }
}

/// `GET /-/buckets/BUCKET/scheduler`, on the leader: its `--jobs` counts.
pub(crate) async fn status(server: &ServerState, head: &RequestHead) -> Outcome {
    let (bucket, is_admin) = (head.bucket()?, server.is_operator(head).await?);
    let database = server.node.database();
    let mut txn =
        if is_admin { database.read(bucket).await? } else { check_owner(server, head).await? };
    let scheduler = Scheduler::read(&mut txn)?;
    let Scheduler { jobs, failed, bytes, .. } = scheduler;
    let info = SchedulerInfo {
        jobs,
        failed,
        bytes,
        paused: scheduler.paused(database.cluster_id()),
        enabled: server.features.jobs.runs_jobs(),
        disk_full: database.rejects_writes(),
    };
    Ok(with_applied(response::json(&info)?, Applied::No))
}

/// `PUT /-/buckets/BUCKET/scheduler`.
pub(crate) async fn pause_or_resume(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let (bucket, body) = (head.bucket()?, body.read().await?);
    let database = server.node.database();
    let cluster = database.cluster_id().to_owned();
    let change = Box::new(match parse_json(&body, r#"{"paused":true}"#)? {
        SchedulerChange { paused: true, copy, overdue: None } => {
            Change::Pause(if copy { Paused::Copy } else { Paused::Request }, cluster)
        }
        SchedulerChange { paused: false, copy: false, overdue } => Change::Resume(overdue, cluster),
        _ => return Err(Error::invalid("`copy` is for pausing, and `overdue` for resuming").into()),
    });
    from_result(match server.is_operator(head).await? {
        true => database.execute(bucket, BucketRequest::ChangeJobs(change), None).await,
        false => server.execute(head, &body, Operation::ChangeJobs(change)).await,
    })
}
