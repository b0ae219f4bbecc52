//! The endpoints of scripts and batches.

use futures::FutureExt;
use http::Method;
use kvdb_engine::api;
use kvdb_engine::api::ErrorCode::{
    Duplicate, PreconditionFailed, ScriptError, ScriptLimit, ScriptNotFound, ScriptVersionNotFound,
};
use kvdb_engine::api::parameters::*;
use kvdb_engine::api::{data, schema};
use kvdb_engine::policy::role::Role;
use kvdb_engine::policy::role::Role::{Deploy, Export, Logs};
use kvdb_rows::kv::limits::SCRIPT_SOURCE_BYTES_MAX;
use serde_json::json;

use super::model::{
    BINARY, BYTES, DEFAULT, Endpoint, JSON, JSONL, LINES, Media, Needs, OWNER, Runs, TEXT, json,
    media,
};
use crate::http::handlers::{batch, dry_run, script_call, scripts};
use crate::http::request::body::BodyLimit;
use crate::http::request::names::Others;

const SOURCE_LIMIT: BodyLimit = BodyLimit::fixed("a script", SCRIPT_SOURCE_BYTES_MAX);
const LISTED: &[Media] = &[TEXT, json::<Vec<api::ScriptInfo>>("Scripts"), LINES];
const FAILURE_LINES: Media = media(JSONL, "ScriptFailure", schema::of::<api::ScriptFailure>);

const READ: Endpoint = Endpoint {
    path: "/{bucket}/scripts/{script}",
    needs: OWNER,
    runs: Runs::Replica,
    errors: &[ScriptNotFound],
    metric: "script",
    ..DEFAULT
};
const WRITE: Endpoint = Endpoint {
    method: Method::POST,
    parameters: &[IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
    runs: Runs::Leader,
    limit: BodyLimit::value("a request body"),
    ..READ
};
const RUN: Endpoint = Endpoint {
    id: "runScript",
    summary: "Run a script, which chooses the response; it finds the query in `kvdb.var`",
    method: Method::GET,
    parameters: &[CONSISTENCY, MIN_REVISION, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
    needs: Needs::Bucket(
        "`execute`, if a token restricts scripts; the script has the caller's permissions",
    ),
    others: Others::Passed,
    runs: Runs::Script,
    returns: &[
        BYTES,
        media(
            JSON,
            "ScriptAnswer",
            || json!({ "anyOf": [{ "$ref": "#/components/schemas/ScriptMetrics" }, {}] }),
        ),
        FAILURE_LINES,
    ],
    headers: &["X-Kvdb-Refused-Writes"],
    errors: &[ScriptNotFound, ScriptError, ScriptLimit, Duplicate],
    handler: |server, head, body| script_call::run(server, head, body).boxed(),
    ..WRITE
};
const SCRIPTS: Endpoint =
    Endpoint { path: "/{bucket}/scripts/", errors: &[], metric: "scripts", ..READ };

pub(super) const ENDPOINTS: &[Endpoint] = &[
    RUN,
    Endpoint {
        id: "runScriptByPost",
        summary: "Run a script, which chooses the response; it finds query and form in `kvdb.var`",
        method: Method::POST,
        body: &[BYTES, BINARY],
        ..RUN
    },
    Endpoint {
        id: "scriptSource",
        summary: "Get the source",
        roles: &[Deploy, Export],
        selected_by: &[SOURCE],
        parameters: &[SCRIPT_VERSION],
        errors: &[ScriptNotFound, ScriptVersionNotFound],
        returns: &[TEXT],
        handler: |server, head, _| scripts::read_source(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "scriptVersions",
        summary: "List the retained versions, oldest first",
        roles: &[Deploy, Export],
        selected_by: &[VERSIONS],
        parameters: &[FORMAT],
        returns: LISTED,
        handler: |server, head, _| scripts::list_versions(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "scriptMetrics",
        summary: "Get this node's statistics",
        roles: &[Logs],
        selected_by: &[METRICS],
        // Nodes collect `?failures` from each other this way.
        others: Others::Rejected(&["failures"]),
        returns: &[json::<api::ScriptMetrics>("ScriptMetrics")],
        handler: |server, head, _| scripts::read_metrics(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "scriptFailures",
        summary: "List recent failures on all nodes",
        roles: &[Logs],
        selected_by: &[FAILURES],
        parameters: &[FORMAT],
        returns: &[TEXT, json::<Vec<api::ScriptFailure>>("ScriptFailures"), FAILURE_LINES],
        headers: &["X-Kvdb-Truncated"],
        handler: |server, head, _| scripts::read_failures(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "putScript",
        summary: "Upload a script, and return its version",
        roles: Role::FOR_CODE,
        method: Method::PUT,
        parameters: &[READONLY, RUN_AS, IF_MATCH, IF_ABSENT, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        body: &[TEXT, BINARY],
        limit: SOURCE_LIMIT,
        returns: &[TEXT],
        headers: &["ETag", "X-Kvdb-Warning"],
        errors: &[PreconditionFailed],
        audit: Some("upload a script"),
        handler: |server, head, body| scripts::upload(server, head, body).boxed(),
        ..WRITE
    },
    Endpoint {
        id: "rollBackScript",
        summary: "Make an earlier version current",
        roles: Role::FOR_CODE,
        selected_by: &[ROLLBACK],
        returns: &[TEXT],
        errors: &[ScriptNotFound, ScriptVersionNotFound],
        audit: Some("roll back a script"),
        handler: |server, head, body| scripts::roll_back(server, head, body).boxed(),
        ..WRITE
    },
    Endpoint {
        id: "deleteScript",
        summary: "Delete a script",
        roles: Role::FOR_CODE,
        method: Method::DELETE,
        audit: Some("remove a script"),
        handler: |server, head, body| scripts::delete(server, head, body).boxed(),
        ..WRITE
    },
    Endpoint {
        id: "listScripts",
        summary: "List the scripts",
        roles: &[Deploy, Export],
        parameters: &[FORMAT],
        returns: LISTED,
        handler: |server, head, _| scripts::list(server, head).boxed(),
        ..SCRIPTS
    },
    Endpoint {
        id: "tryScript",
        summary: "Run the script in the body, and discard its writes",
        roles: Role::FOR_CODE,
        method: Method::POST,
        selected_by: &[DRY_RUN, DRY_RUN_AS],
        others: Others::Passed,
        body: &[TEXT, BINARY],
        limit: SOURCE_LIMIT,
        returns: &[json::<api::DryRun>("DryRun")],
        errors: &[ScriptError, ScriptLimit],
        handler: |server, head, body| dry_run::run(server, head, body).boxed(),
        ..SCRIPTS
    },
    Endpoint {
        id: "runBatch",
        summary: "Run each line of the body as a transaction of its own",
        method: Method::POST,
        needs: Needs::Bucket("the permissions of each line"),
        parameters: &[RESUMABLE, IDEMPOTENCY_TTL],
        others: Others::Passed,
        runs: Runs::Batch,
        body: &[Media { item: Some(("BatchRequest", data::batch_request)), ..LINES }],
        returns: &[Media {
            item: Some(("BatchResponse", schema::of::<api::BatchResponse>)),
            ..LINES
        }],
        handler: |server, head, body| batch::run(server, head, body).boxed(),
        ..SCRIPTS
    },
];
