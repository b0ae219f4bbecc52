//! The endpoints of monitoring, backups and cluster administration.

use futures::FutureExt;
use futures::future::ready;
use http::Method;
use kvdb_engine::api;
use kvdb_engine::api::ErrorCode::{Conflict, Corrupt, MemberNotFound, NoLeader};
use kvdb_engine::api::parameters::{CURSOR, FORMAT, FROM, LIMIT, OPEN, PREFIX, RAFT, WAIT, WRITES};
use kvdb_engine::api::paths;
use kvdb_engine::policy::role::Role::{Backup, Logs, Monitor, Operate};

use super::model::{BYTES, DEFAULT, Endpoint, JSON, LINES, Media, Needs, Runs, TEXT, json};
use crate::http::handlers::{backup, bucket_list, cluster, health, root, usage};
use crate::http::request::names::Others;

const STATUS: &[Media] = &[json::<api::Status>("Status")];
const VERSIONS: &[Media] = &[json::<api::Versions>("Versions")];

const PROBE: Endpoint = Endpoint {
    others: Others::Ignored,
    runs: Runs::Probe,
    returns: &[TEXT],
    metric: "health",
    ..DEFAULT
};
const COPY: Endpoint = Endpoint {
    needs: Needs::Admin,
    runs: Runs::Replica,
    returns: &[Media { kind: "application/octet-stream", ..BYTES }],
    metric: "backup",
    ..DEFAULT
};
const USAGE: Endpoint =
    Endpoint { returns: &[json::<api::usage::Usage>("Usage")], metric: "usage", ..COPY };
const CHANGE: Endpoint = Endpoint {
    method: Method::POST,
    needs: Needs::Admin,
    runs: Runs::Cluster,
    returns: STATUS,
    errors: &[MemberNotFound],
    metric: "members",
    ..DEFAULT
};

pub(super) const ENDPOINTS: &[Endpoint] = &[
    Endpoint {
        id: "index",
        summary: "Say what this is, and how to start",
        path: "/",
        others: Others::Ignored,
        returns: &[TEXT],
        metric: "bucket",
        handler: |server, head, _| ready(Ok(root::root(server, head))).boxed(),
        ..DEFAULT
    },
    Endpoint {
        id: "console",
        summary: "Name the command that starts the web console",
        path: paths::CONSOLE,
        returns: &[TEXT],
        metric: "console",
        handler: |server, head, _| ready(Ok(root::console(server, head))).boxed(),
        ..DEFAULT
    },
    Endpoint {
        id: "live",
        summary: "Return 200 while the process runs",
        path: paths::LIVEZ,
        parameters: &[RAFT],
        errors: &[NoLeader],
        handler: |server, head, _| {
            let response = health::livez(server, head.query.flag("raft"));
            ready(Ok(health::with_identity(server, head, response))).boxed()
        },
        ..PROBE
    },
    Endpoint {
        id: "ready",
        summary: "Return 200 if this node is ready for clients, else 503",
        path: paths::READYZ,
        parameters: &[WRITES],
        errors: &[NoLeader],
        handler: |server, head, _| {
            ready(Ok(health::readyz(server, head.query.flag("writes")))).boxed()
        },
        ..PROBE
    },
    Endpoint {
        id: "metrics",
        summary: "Get metrics in Prometheus' text format",
        path: paths::METRICS,
        metric: "metrics",
        handler: |server, _, _| ready(Ok(health::render_metrics(server))).boxed(),
        ..PROBE
    },
    Endpoint {
        id: "openapi",
        summary: "Get the OpenAPI document",
        path: paths::OPENAPI,
        returns: &[Media { kind: JSON, ..BYTES }],
        metric: "openapi",
        handler: |server, _, _| ready(Ok(health::openapi(server))).boxed(),
        ..DEFAULT
    },
    Endpoint {
        id: "clusterStatus",
        summary: "Get members, leader and log indexes, as this node sees them",
        path: paths::CLUSTER,
        returns: STATUS,
        metric: "cluster",
        handler: |server, _, _| ready(cluster::status(server)).boxed(),
        ..DEFAULT
    },
    Endpoint {
        id: "digest",
        summary: "Get checksums of this node's state; bucket names only with the admin key or a cluster token",
        roles: &[Monitor, Operate],
        path: paths::DIGEST,
        returns: &[json::<api::Digest>("Digest")],
        errors: &[Corrupt],
        metric: "digest",
        handler: |server, head, _| cluster::digest(server, head).boxed(),
        ..DEFAULT
    },
    Endpoint {
        id: "listBuckets",
        summary: "List all buckets by name, with their sizes",
        roles: &[Monitor, Operate],
        path: paths::BUCKETS,
        parameters: &[PREFIX, OPEN, CURSOR, LIMIT, FORMAT],
        returns: &[TEXT, json::<Vec<api::BucketSize>>("Buckets"), LINES],
        metric: "buckets",
        handler: |server, head, _| bucket_list::list(server, head).boxed(),
        ..COPY
    },
    Endpoint {
        id: "getUsage",
        summary: "Get the load of each bucket from all nodes",
        roles: &[Monitor, Operate],
        path: paths::USAGE,
        handler: |server, head, _| usage::of_buckets(server, head).boxed(),
        ..USAGE
    },
    Endpoint {
        id: "getBucketUsage",
        summary: "Get the load of one bucket's scripts and routes",
        roles: &[Logs, Monitor, Operate],
        needs: Needs::OwnerOrAdmin,
        path: "/-/buckets/{bucket}/usage",
        handler: |server, head, _| usage::of_bucket(server, head).boxed(),
        ..USAGE
    },
    Endpoint {
        id: "copyState",
        summary: "Copy all rows of this node for a backup, as length-prefixed parts",
        roles: &[Backup],
        path: paths::BACKUP_STATE,
        audit: Some("copy all data"),
        handler: |server, head, _| backup::state(server, head).boxed(),
        ..COPY
    },
    Endpoint {
        id: "copyLog",
        summary: "Copy the applied log entries of this node for a backup, as length-prefixed parts",
        roles: &[Backup],
        path: paths::BACKUP_LOG,
        parameters: &[FROM],
        errors: &[Conflict],
        audit: Some("copy the log"),
        handler: |server, head, _| backup::log(server, head).boxed(),
        ..COPY
    },
    Endpoint {
        id: "addMember",
        summary: "Add a node as a learner",
        // No role: the leader sends all data to the address that the caller names.
        path: paths::MEMBERS,
        body: &[json::<api::AddMember>("AddMember")],
        audit: Some("add a member"),
        handler: |server, _, body| cluster::add_member(server, body).boxed(),
        ..CHANGE
    },
    Endpoint {
        id: "removeMember",
        summary: "Remove a node; its ID cannot be reused",
        roles: &[Operate],
        method: Method::DELETE,
        path: "/-/cluster/members/{node}",
        audit: Some("remove a member"),
        handler: |server, head, _| cluster::remove_member(server, head).boxed(),
        ..CHANGE
    },
    Endpoint {
        id: "promote",
        summary: "Make a learner a voter",
        roles: &[Operate],
        path: "/-/cluster/members/{node}/promote",
        parameters: &[WAIT],
        audit: Some("promote a member"),
        handler: |server, head, _| cluster::promote(server, head).boxed(),
        ..CHANGE
    },
    Endpoint {
        id: "canStop",
        summary: "Test whether writes would continue without a member; 409 if not",
        roles: &[Monitor, Operate],
        path: "/-/cluster/members/{node}/can-stop",
        audit: Some("test if a member can stop"),
        handler: |server, head, _| cluster::can_stop(server, head).boxed(),
        ..CHANGE
    },
    Endpoint {
        id: "transferLeader",
        summary: "Transfer leadership to a voter",
        roles: &[Operate],
        path: paths::LEADER,
        body: &[json::<api::TransferLeader>("TransferLeader")],
        audit: Some("move leadership"),
        metric: "leader",
        handler: |server, _, body| cluster::transfer_leader(server, body).boxed(),
        ..CHANGE
    },
    Endpoint {
        id: "snapshot",
        summary: "Take a snapshot on this node",
        roles: &[Operate],
        path: paths::SNAPSHOT,
        runs: Runs::Node,
        audit: Some("take a snapshot"),
        metric: "snapshot",
        handler: |server, _, _| cluster::snapshot(server).boxed(),
        ..CHANGE
    },
    Endpoint {
        id: "checkData",
        summary: "Start a scrub on all members; the status shows the results",
        roles: &[Operate],
        path: paths::CHECK,
        audit: Some("check the data"),
        metric: "integrity",
        handler: |server, _, _| cluster::check(server).boxed(),
        ..CHANGE
    },
    Endpoint {
        id: "compact",
        summary: "Start to erase deleted values from the files of all members; the status shows the results",
        roles: &[Operate],
        path: paths::COMPACT,
        body: &[json::<api::maintenance::Compact>("Compact")],
        returns: &[json::<api::maintenance::Compaction>("Compaction")],
        audit: Some("compact the files"),
        metric: "snapshot",
        handler: |server, _, body| cluster::compact(server, body).boxed(),
        ..CHANGE
    },
    Endpoint {
        id: "resetTime",
        summary: "Return the buckets whose time is ahead of the clock to the present",
        roles: &[Operate],
        path: paths::RESET_TIME,
        returns: &[json::<api::maintenance::TimeResets>("TimeResets")],
        audit: Some("reset the time of buckets"),
        metric: "cluster",
        handler: |server, _, _| cluster::reset_time(server).boxed(),
        ..CHANGE
    },
    Endpoint {
        id: "renewData",
        summary: "Resync this node from the leader; the status shows when it is done",
        roles: &[Operate],
        path: paths::RENEW,
        runs: Runs::Node,
        audit: Some("get a new copy of the data"),
        metric: "integrity",
        handler: |server, _, _| cluster::resync(server).boxed(),
        ..CHANGE
    },
    Endpoint {
        id: "versions",
        summary: "Get the cluster version, and those of the members",
        path: paths::VERSION,
        returns: VERSIONS,
        metric: "version",
        handler: |server, _, _| cluster::versions(server).boxed(),
        ..DEFAULT
    },
    Endpoint {
        id: "raiseVersion",
        summary: "Raise the cluster version as far as all members allow; older binaries cannot rejoin",
        roles: &[Operate],
        path: paths::VERSION,
        // The leader may be too old to know this path.
        runs: Runs::Node,
        returns: VERSIONS,
        audit: Some("raise the cluster's version"),
        metric: "version",
        handler: |server, _, _| cluster::raise_version(server).boxed(),
        ..CHANGE
    },
];
