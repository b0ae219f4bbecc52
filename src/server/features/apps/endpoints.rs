//! The endpoints that manage apps and their hosts, and try a request.

use futures::FutureExt;
use http::Method;
use kvdb_engine::api::ErrorCode::{BucketNotFound, IndexNotReady, PreconditionFailed};
use kvdb_engine::api::dry_run::DryRunRequest;
use kvdb_engine::api::parameters::*;
use kvdb_engine::api::{DryRun, paths, schema};
use kvdb_engine::features::apps::api::{
    AppInfo, AppPush, BindHost, HostInfo, PUSH_BYTES_MAX, PastPush, Pushed,
};
use kvdb_engine::features::apps::parameters::*;
use kvdb_engine::policy::role::Role;
use kvdb_engine::policy::role::Role::{Deploy, Export, Logs, Monitor, Operate};

use crate::features::apps::{dry_run, hosts, push};
use crate::http::endpoints::model::{
    BYTES, Endpoint, JSON, LINES, Media, Needs, OWNER_READ, OWNER_WRITE, TEXT, json, media,
};
use crate::http::request::body::BodyLimit;

const READ: Endpoint = Endpoint { path: "/-/buckets/{bucket}/app", metric: "push", ..OWNER_READ };
const WRITE: Endpoint = Endpoint { path: READ.path, metric: READ.metric, ..OWNER_WRITE };
const HOST: Endpoint = Endpoint {
    path: "/-/hosts/{host}",
    parameters: &[],
    needs: Needs::Admin,
    metric: "host",
    ..WRITE
};

pub(crate) const ENDPOINTS: &[Endpoint] = &[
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
        handler: |server, head, body| dry_run::run(server, head, body).boxed(),
        ..READ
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
