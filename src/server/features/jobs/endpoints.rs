//! The endpoints of jobs.

use futures::FutureExt;
use http::Method;
use kvdb_engine::api::logs::LogEntry;
use kvdb_engine::api::parameters::*;
use kvdb_engine::features::jobs::api::{JobInfo, PutJob, SchedulerChange, SchedulerInfo};
use kvdb_engine::features::jobs::parameters::*;
use kvdb_engine::policy::role::Role;
use kvdb_engine::policy::role::Role::{Deploy, Jobs, Logs, Monitor, Operate};

use crate::features::jobs::handlers;
use crate::http::endpoints::logs::LOGS;
use crate::http::endpoints::model::{Endpoint, LINES, Needs, OWNER_READ, OWNER_WRITE, TEXT, json};
use crate::http::handlers::logs;
use crate::http::handlers::logs::Source;
use crate::http::request::body::BodyLimit;

const JOB: Endpoint = Endpoint {
    path: "/-/buckets/{bucket}/jobs/{job}",
    metric: "job",
    handler: |server, head, body| handlers::change(server, head, body).boxed(),
    ..OWNER_WRITE
};

const SCHEDULER: Endpoint = Endpoint {
    path: "/-/buckets/{bucket}/scheduler",
    parameters: &[],
    needs: Needs::OwnerOrAdmin,
    ..JOB
};

/// Room for arguments and a request or response, each escaped in JSON.
const JOB_BYTES_MAX: usize = 1 << 20;

pub(crate) const ENDPOINTS: &[Endpoint] = &[
    // Before the path of a job, which would match too.
    Endpoint {
        id: "listJobs",
        summary: "List the jobs by ID, without their payloads",
        roles: &[Deploy, Jobs],
        path: "/-/buckets/{bucket}/jobs/",
        parameters: &[JOB_STATE, JOB_PREFIX, JOB_LIMIT, CURSOR, FORMAT],
        returns: &[TEXT, json::<Vec<JobInfo>>("Jobs"), LINES],
        headers: &["X-Kvdb-Cursor", "X-Kvdb-Truncated"],
        metric: "job",
        handler: |server, head, _| handlers::list(server, head).boxed(),
        ..OWNER_READ
    },
    Endpoint {
        id: "listJobRuns",
        summary: "List recent attempts of jobs from all nodes, as log entries",
        roles: &[Jobs, Logs],
        path: "/-/buckets/{bucket}/runs",
        parameters: &[LOG_SCRIPT, LOG_REQUEST, LOG_LEVEL, LOG_TEXT, LOG_LIMIT, LOG_CURSOR, FORMAT],
        returns: &[TEXT, json::<Vec<LogEntry>>("LogEntries"), LINES],
        headers: &["X-Kvdb-Cursor", "X-Kvdb-Truncated"],
        handler: |server, head, _| logs::list(server, head, Source::JobRuns).boxed(),
        ..LOGS
    },
    Endpoint {
        id: "getJob",
        summary: "Get a job with its progress",
        roles: Role::FOR_JOBS,
        path: JOB.path,
        returns: &[json::<JobInfo>("Job")],
        metric: "job",
        handler: |server, head, _| handlers::read(server, head).boxed(),
        ..OWNER_READ
    },
    Endpoint {
        id: "putJob",
        summary: "Create or replace a job",
        roles: Role::FOR_CODE,
        body: &[json::<PutJob>("PutJob")],
        limit: BodyLimit::fixed("a job", JOB_BYTES_MAX),
        audit: Some("put a job"),
        ..JOB
    },
    Endpoint {
        id: "runJob",
        summary: "Run a job now, or retry a failed one",
        roles: Role::FOR_JOBS,
        method: Method::POST,
        audit: Some("run a job"),
        ..JOB
    },
    Endpoint {
        id: "cancelJob",
        summary: "Cancel a job",
        roles: Role::FOR_JOBS,
        method: Method::DELETE,
        audit: Some("cancel a job"),
        ..JOB
    },
    Endpoint {
        id: "getScheduler",
        summary: "Count the jobs, and tell whether they are paused",
        roles: &[Deploy, Jobs, Monitor, Operate],
        method: Method::GET,
        returns: &[json::<SchedulerInfo>("Scheduler")],
        handler: |server, head, _| handlers::status(server, head).boxed(),
        ..SCHEDULER
    },
    Endpoint {
        id: "changeScheduler",
        summary: "Pause or resume the jobs",
        roles: &[Jobs, Operate],
        body: &[json::<SchedulerChange>("SchedulerChange")],
        audit: Some("pause or resume jobs"),
        handler: |server, head, body| handlers::pause_or_resume(server, head, body).boxed(),
        ..SCHEDULER
    },
];
