//! The endpoints that manage apps, their secrets, jobs and hosts, and help their authors.

use futures::FutureExt;
use http::Method;
use kvdb_core::api::ErrorCode::{BucketNotFound, IndexNotReady, PreconditionFailed};
use kvdb_core::api::app::{
    AppInfo, AppPush, BindHost, DryRunRequest, HostInfo, PUSH_BYTES_MAX, PastPush, Pushed,
};
use kvdb_core::api::jobs::{JobInfo, PutJob, SchedulerChange, SchedulerInfo};
use kvdb_core::api::logs::LogEntry;
use kvdb_core::api::parameters::*;
use kvdb_core::api::{DryRun, paths, schema};
use kvdb_core::kv::Role::{self, Deploy, Export, Jobs, Logs, Monitor, Operate};
use kvdb_core::kv::limits::SECRET_BYTES_MAX;

use super::model::{
    BINARY, BYTES, DEFAULT, Endpoint, JSON, LINES, Media, Needs, OWNER, Runs, TEXT, json, media,
};
use crate::handlers::logs::Source;
use crate::handlers::{dry_request, hosts, jobs, logs, push, secrets};
use crate::request::body::BodyLimit;

const READ: Endpoint = Endpoint {
    path: "/-/buckets/{bucket}/app",
    needs: OWNER,
    runs: Runs::Replica,
    metric: "push",
    ..DEFAULT
};
const WRITE: Endpoint = Endpoint {
    method: Method::PUT,
    parameters: &[IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
    runs: Runs::Leader,
    ..READ
};
const SECRET: Endpoint =
    Endpoint { path: "/-/buckets/{bucket}/secrets/{secret}", metric: "secret", ..WRITE };
const LOGS: Endpoint = Endpoint { path: "/-/buckets/{bucket}/logs", metric: "logs", ..READ };
const JOB: Endpoint = Endpoint {
    path: "/-/buckets/{bucket}/jobs/{job}",
    metric: "job",
    handler: |server, head, body| jobs::change(server, head, body).boxed(),
    ..WRITE
};
const SCHEDULER: Endpoint = Endpoint {
    path: "/-/buckets/{bucket}/scheduler",
    parameters: &[],
    needs: Needs::OwnerOrAdmin,
    ..JOB
};
/// Room for arguments and a request or response, each escaped in JSON.
const JOB_BYTES_MAX: usize = 1 << 20;
const HOST: Endpoint = Endpoint {
    path: "/-/hosts/{host}",
    parameters: &[],
    needs: Needs::Admin,
    metric: "host",
    ..WRITE
};

pub(super) const ENDPOINTS: &[Endpoint] = &[
    Endpoint {
        id: "pushApp",
        summary: "Replace the scripts, files and settings of the app in one transaction",
        roles: Role::FOR_CODE,
        parameters: &[IF_APP_VERSION, IF_NO_APP, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        body: &[media(JSON, "AppPush", schema::nullable::<AppPush>)],
        limit: BodyLimit::fixed("a push", PUSH_BYTES_MAX),
        returns: &[json::<Pushed>("Pushed")],
        headers: &["ETag", "X-Kvdb-Warning"],
        errors: &[PreconditionFailed, IndexNotReady],
        audit: Some("push an app"),
        handler: |server, head, body| push::push(server, head, body).boxed(),
        ..WRITE
    },
    Endpoint {
        id: "getApp",
        summary: "Get the settings of the app, and the hashes of its scripts and files",
        roles: &[Deploy, Export],
        returns: &[json::<AppInfo>("App")],
        headers: &["ETag"],
        handler: |server, head, _| push::describe(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "listPushes",
        summary: "List the last pushes, oldest first, with the credential that made each",
        roles: &[Deploy, Logs],
        path: "/-/buckets/{bucket}/app/history",
        returns: &[json::<Vec<PastPush>>("Pushes")],
        handler: |server, head, _| push::history(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "getAppFile",
        summary: "Get the content of a static file",
        roles: &[Deploy, Export],
        path: "/-/buckets/{bucket}/app/files/{file}",
        returns: &[Media { kind: "application/octet-stream", ..BYTES }],
        handler: |server, head, _| push::read_file(server, head).boxed(),
        ..READ
    },
    // Before the path of a secret, which would match too.
    Endpoint {
        id: "listSecrets",
        summary: "List the names of the secrets",
        roles: Role::FOR_CODE,
        path: "/-/buckets/{bucket}/secrets/",
        parameters: &[FORMAT],
        returns: &[TEXT, json::<Vec<String>>("Names"), LINES],
        metric: "secret",
        handler: |server, head, _| secrets::list(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "setSecret",
        summary: "Set a secret to the body",
        roles: Role::FOR_CODE,
        body: &[BYTES, BINARY],
        limit: BodyLimit::fixed("a secret", SECRET_BYTES_MAX),
        audit: Some("set a secret"),
        handler: |server, head, body| secrets::change(server, head, body).boxed(),
        ..SECRET
    },
    Endpoint {
        id: "deleteSecret",
        summary: "Delete a secret",
        roles: Role::FOR_CODE,
        method: Method::DELETE,
        audit: Some("delete a secret"),
        handler: |server, head, body| secrets::change(server, head, body).boxed(),
        ..SECRET
    },
    Endpoint {
        id: "listLogs",
        summary: "List recent log lines, failures and slow calls from all nodes",
        roles: &[Logs],
        parameters: &[LOG_SCRIPT, LOG_REQUEST, LOG_LEVEL, LOG_TEXT, LOG_LIMIT, LOG_CURSOR, FORMAT],
        returns: &[TEXT, json::<Vec<LogEntry>>("LogEntries"), LINES],
        headers: &["X-Kvdb-Cursor", "X-Kvdb-Truncated"],
        handler: |server, head, _| logs::list(server, head, Source::Log).boxed(),
        ..LOGS
    },
    Endpoint {
        id: "followLogs",
        summary: "Stream them as server-sent events",
        roles: &[Logs],
        selected_by: &[FOLLOW],
        parameters: &[
            LOG_SCRIPT,
            LOG_REQUEST,
            LOG_LEVEL,
            LOG_TEXT,
            LOG_LIMIT,
            LOG_CURSOR,
            LOG_EVENT_ID,
        ],
        returns: &[media("text/event-stream", "Events", schema::of::<String>)],
        handler: |server, head, _| logs::follow(server, head).boxed(),
        ..LOGS
    },
    Endpoint {
        id: "tryRequest",
        summary: "Run a source with a request, and discard its writes",
        roles: Role::FOR_CODE,
        method: Method::POST,
        path: "/-/buckets/{bucket}/dry-run",
        body: &[json::<DryRunRequest>("DryRunRequest")],
        limit: BodyLimit::fixed("a dry run", PUSH_BYTES_MAX),
        returns: &[json::<DryRun>("DryRun")],
        metric: "dry_run",
        handler: |server, head, body| dry_request::run(server, head, body).boxed(),
        ..READ
    },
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
        handler: |server, head, _| jobs::list(server, head).boxed(),
        ..READ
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
        handler: |server, head, _| jobs::read(server, head).boxed(),
        ..READ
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
        handler: |server, head, _| jobs::status(server, head).boxed(),
        ..SCHEDULER
    },
    Endpoint {
        id: "changeScheduler",
        summary: "Pause or resume the jobs",
        roles: &[Jobs, Operate],
        body: &[json::<SchedulerChange>("SchedulerChange")],
        audit: Some("pause or resume jobs"),
        handler: |server, head, body| jobs::pause_or_resume(server, head, body).boxed(),
        ..SCHEDULER
    },
    Endpoint {
        id: "listHosts",
        summary: "List the bound hosts",
        roles: &[Monitor, Operate],
        path: paths::HOSTS,
        parameters: &[FORMAT],
        needs: Needs::Admin,
        returns: &[TEXT, json::<Vec<HostInfo>>("Hosts"), LINES],
        metric: "host",
        handler: |server, head, _| hosts::list(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "bindHost",
        summary: "Serve a bucket's app at a host",
        body: &[json::<BindHost>("BindHost")],
        errors: &[BucketNotFound],
        audit: Some("bind a host"),
        handler: |server, head, body| hosts::bind(server, head, body).boxed(),
        ..HOST
    },
    Endpoint {
        id: "removeHost",
        summary: "Remove a host, which then serves the data API",
        method: Method::DELETE,
        audit: Some("remove a host"),
        handler: |server, head, _| hosts::remove(server, head).boxed(),
        ..HOST
    },
];
