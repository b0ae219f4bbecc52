//! The endpoints of indexes and migrations.

use futures::FutureExt;
use http::Method;
use kvdb_engine::api::ErrorCode::{
    Conflict, IndexNotFound, IndexNotReady, KeyNotFound, MigrationNotFound, ScriptNotFound,
};
use kvdb_engine::api::parameters::*;
use kvdb_engine::api::schema;
use kvdb_engine::features::indexes::api::{TriedPage, TryMigration};
use kvdb_engine::features::indexes::migration::{Migration, Start};
use kvdb_engine::features::indexes::parameters::*;
use kvdb_engine::features::indexes::{Definition, IndexInfo, Verified};
use kvdb_engine::policy::role::Role;

use crate::features::indexes::{handlers, migrations, queries};
use crate::http::endpoints::model::{
    BINARY, BYTES, DEFAULT, Endpoint, JSON, LINES, Needs, OWNER, Runs, TEXT, json, media,
};
use crate::http::request::body::BodyLimit;

const READ: Endpoint = Endpoint { needs: OWNER, runs: Runs::Replica, metric: "indexes", ..DEFAULT };
const WRITE: Endpoint = Endpoint {
    path: "/-/buckets/{bucket}/indexes/{index}",
    parameters: &[IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
    runs: Runs::Leader,
    errors: &[Conflict, IndexNotFound],
    handler: |server, head, body| handlers::change(server, head, body).boxed(),
    ..READ
};
const QUERY: Endpoint = Endpoint {
    needs: Needs::Bucket("`enumerate` and `read` on the index's prefix"),
    returns: &[json::<u64>("Count")],
    errors: &[IndexNotFound, IndexNotReady, KeyNotFound],

    metric: "index_query",
    ..READ
};
const MIGRATE: Endpoint = Endpoint {
    path: "/-/buckets/{bucket}/migrations/{migration}",
    returns: &[json::<Migration>("Migration")],
    errors: &[Conflict, MigrationNotFound, ScriptNotFound],
    metric: "migration",
    handler: |server, head, body| migrations::change(server, head, body).boxed(),
    ..WRITE
};
const BODY: BodyLimit = BodyLimit::fixed("a definition", 32 << 10);

pub(crate) const ENDPOINTS: &[Endpoint] = &[
    // Before the path of an index, which would match too.
    Endpoint {
        id: "listIndexes",
        summary: "List the indexes with their states",
        roles: Role::FOR_INDEXES,
        path: "/-/buckets/{bucket}/indexes/",
        parameters: &[FORMAT],
        returns: &[TEXT, json::<Vec<IndexInfo>>("Indexes"), LINES],
        handler: |server, head, _| handlers::list(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "createIndex",
        summary: "Start to build an index, unless it has this definition already",
        roles: Role::FOR_INDEXES,
        method: Method::PUT,
        parameters: &[STAGED, DEFAULT_RULES, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        body: &[media(JSON, "IndexDefinition", schema::nullable::<Definition>)],
        limit: BODY,
        returns: &[json::<IndexInfo>("Index")],
        audit: Some("create an index"),
        ..WRITE
    },
    Endpoint {
        id: "rebuildIndex",
        summary: "Start to build an index again, beside the one in use",
        roles: Role::FOR_INDEXES,
        method: Method::POST,
        returns: &[json::<IndexInfo>("Index")],
        audit: Some("rebuild an index"),
        ..WRITE
    },
    Endpoint {
        id: "dropIndex",
        summary: "Drop an index",
        roles: Role::FOR_INDEXES,
        method: Method::DELETE,
        audit: Some("drop an index"),
        ..WRITE
    },
    Endpoint {
        id: "verifyIndex",
        summary: "Compare a part of an index with its records",
        roles: Role::FOR_INDEXES,
        path: "/-/buckets/{bucket}/indexes/{index}/verify",
        parameters: &[CURSOR],
        returns: &[json::<Verified>("Verified")],
        errors: &[IndexNotFound, IndexNotReady],
        handler: |server, head, _| handlers::verify(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "listIndexKeys",
        summary: "List a page of the matching keys, in the order of the index",
        path: "/-/buckets/{bucket}/indexes/{index}/keys",
        parameters: &[
            MATCH,
            PARTIAL,
            INDEX_START,
            INDEX_END,
            REVERSE,
            INDEX_LIMIT,
            SKIP,
            CURSOR,
            VALUES,
            FORMAT,
            CONSISTENCY,
            MIN_REVISION,
        ],
        returns: &[
            TEXT,
            media(JSON, "IndexPage", || serde_json::json!({ "type": "array", "items": {} })),
            LINES,
        ],
        headers: &["X-Kvdb-Cursor", "X-Kvdb-Truncated"],
        handler: |server, head, _| queries::run(server, head, queries::list).boxed(),
        ..QUERY
    },
    Endpoint {
        id: "getIndexRecord",
        summary: "Get the first record with a value for each field",
        path: "/-/buckets/{bucket}/indexes/{index}/record",
        parameters: &[MATCH, CONSISTENCY, MIN_REVISION],
        returns: &[BYTES, BINARY],
        headers: &["ETag", "X-Kvdb-Key"],
        handler: |server, head, _| queries::run(server, head, queries::get).boxed(),
        ..QUERY
    },
    Endpoint {
        id: "countIndex",
        summary: "Count the matches",
        path: "/-/buckets/{bucket}/indexes/{index}/count",
        parameters: &[MATCH, PARTIAL, INDEX_START, INDEX_END, CONSISTENCY, MIN_REVISION],
        handler: |server, head, _| queries::run(server, head, queries::count).boxed(),
        ..QUERY
    },
    Endpoint {
        id: "rankInIndex",
        summary: "Get the position of a key among the matches, from 1",
        path: "/-/buckets/{bucket}/indexes/{index}/rank",
        parameters: &[RANKED, MATCH, INDEX_START, INDEX_END, REVERSE, CONSISTENCY, MIN_REVISION],
        handler: |server, head, _| queries::run(server, head, queries::rank).boxed(),
        ..QUERY
    },
    // Before the path of a migration, which would match too.
    Endpoint {
        id: "listMigrations",
        summary: "List the migrations with their progress",
        roles: Role::FOR_CODE,
        path: "/-/buckets/{bucket}/migrations/",
        parameters: &[FORMAT],
        returns: &[TEXT, json::<Vec<Migration>>("Migrations"), LINES],
        metric: "migration",
        handler: |server, head, _| migrations::list(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "getMigration",
        summary: "Get the progress of a migration",
        roles: Role::FOR_CODE,
        method: Method::GET,
        parameters: &[],
        runs: Runs::Replica,
        handler: |server, head, _| migrations::read(server, head).boxed(),
        ..MIGRATE
    },
    Endpoint {
        id: "startMigration",
        summary: "Start or resume running a script once for each key under a prefix",
        roles: Role::FOR_CODE,
        method: Method::PUT,
        body: &[media(JSON, "StartMigration", schema::nullable::<Start>)],
        limit: BODY,
        audit: Some("start a migration"),
        ..MIGRATE
    },
    Endpoint {
        id: "tryMigration",
        summary: "Try a migration's script on a page of keys, and discard its writes",
        roles: Role::FOR_CODE,
        method: Method::POST,
        path: "/-/buckets/{bucket}/migrations/{migration}/dry-run",
        body: &[json::<TryMigration>("TryMigration")],
        limit: BODY,
        returns: &[json::<TriedPage>("TriedPage")],
        errors: &[ScriptNotFound],
        metric: "dry_run",
        handler: |server, head, body| migrations::dry_run(server, head, body).boxed(),
        ..READ
    },
    Endpoint {
        id: "stopMigration",
        summary: "Stop a migration, and keep its progress",
        roles: Role::FOR_CODE,
        method: Method::DELETE,
        audit: Some("stop a migration"),
        ..MIGRATE
    },
];
