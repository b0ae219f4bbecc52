//! The endpoints of buckets, keys and tokens.

use futures::FutureExt;
use http::Method;
use kvdb_engine::api;
use kvdb_engine::api::parameters::*;
use kvdb_engine::api::{ErrorCode, data, schema};
use kvdb_engine::operations::batch::Results;
use kvdb_engine::operations::prefix::Deleted;
use kvdb_engine::policy::role::Role;
use kvdb_engine::policy::role::Role::Export;
use kvdb_engine::values::limits::TRANSACTION_BYTES_MAX;

use super::model::{
    BINARY, BYTES, DEFAULT, Endpoint, FORM, JSON, LINES, Media, Needs, OWNER, Runs, TEXT, json,
    media,
};
use crate::http::handlers::{
    access, backup, buckets, keys, list, prefix, tokens, transaction, watch,
};
use crate::http::request::body::BodyLimit;
use crate::http::request::names::Others;

const READ: Endpoint = Endpoint { needs: OWNER, runs: Runs::Replica, ..DEFAULT };
const WRITE: Endpoint = Endpoint {
    method: Method::POST,
    parameters: &[IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
    runs: Runs::Leader,
    limit: BodyLimit::fixed("a policy", 16 << 10),
    ..READ
};
const SET_KEY: Endpoint = Endpoint {
    id: "setKey",
    summary: "Set a key to the body",
    method: Method::PUT,
    path: "/{bucket}/{key}",
    parameters: &[TTL, IF_MATCH, IF_ABSENT, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
    advice: "In a key, write `?` as %3F. Conditions are the headers If-Match and If-None-Match",
    needs: Needs::Bucket("`write`"),
    body: &[BYTES, BINARY],
    limit: BodyLimit::value("a value").verbatim(),
    headers: &["ETag"],
    errors: &[ErrorCode::PreconditionFailed, ErrorCode::Duplicate],
    metric: "key",
    handler: |server, head, body| keys::write(server, head, body).boxed(),
    ..WRITE
};
const KEYS: Endpoint = Endpoint { path: "/{bucket}/", metric: "list", ..READ };
const DELETE_PREFIX: Endpoint = Endpoint {
    id: "deletePrefix",
    summary: "Delete all keys that have a prefix; with `limit`, up to 1000 of them atomically",
    method: Method::DELETE,
    path: "/-/buckets/{bucket}/keys",
    parameters: &[DELETED_PREFIX, LIMIT, CURSOR, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],

    advice: "In a prefix, write `&` as %26. To only count the keys, add `dry_run`",
    needs: Needs::Bucket("`delete` and `enumerate`"),
    returns: &[json::<Deleted>("Deleted")],
    audit: Some("delete keys by prefix"),
    metric: "prefix",
    handler: |server, head, _| prefix::delete(server, head).boxed(),
    ..WRITE
};
const TOKENS: Endpoint = Endpoint {
    path: "/{bucket}/tokens/",
    limit: BodyLimit::fixed("a token's request", 16 << 10),
    metric: "token",
    ..WRITE
};

pub(super) const ENDPOINTS: &[Endpoint] = &[
    Endpoint {
        id: "getKey",
        summary: "Get a value, with the Content-Type of its upload",
        path: SET_KEY.path,
        parameters: &[IF_NONE_MATCH, CONSISTENCY, MIN_REVISION],
        others: Others::Ignored,
        needs: Needs::Bucket("`read`"),
        limit: SET_KEY.limit,
        returns: &[BYTES, BINARY],
        headers: &["ETag", "X-Kvdb-Expires-At"],
        errors: &[ErrorCode::KeyNotFound],
        metric: "key",
        handler: |server, head, _| keys::get(server, head).boxed(),
        ..READ
    },
    SET_KEY,
    Endpoint { id: "setKeyByPost", method: Method::POST, ..SET_KEY },
    Endpoint {
        id: "count",
        summary: "Add to a number and return the sum; a missing key counts as 0",
        parameters: &[TTL, INITIAL_TTL, IF_MATCH, IF_ABSENT, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        method: Method::PATCH,
        body: &[media("text/plain", "Number", schema::of::<String>), json::<f64>("Amount")],
        limit: BodyLimit::value("a value"),
        returns: &[TEXT],
        ..SET_KEY
    },
    Endpoint {
        id: "deleteKey",
        summary: "Delete a key, if it exists",
        method: Method::DELETE,
        parameters: &[IF_MATCH, IF_ABSENT, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],

        needs: Needs::Bucket("`delete`"),
        body: &[],
        headers: &[],
        ..SET_KEY
    },
    Endpoint {
        id: "listKeys",
        summary: "List keys in byte order",
        parameters: &[
            PREFIX,
            START,
            END,
            CURSOR,
            LIMIT,
            SKIP,
            REVERSE,
            VALUES,
            FORMAT,
            CONSISTENCY,
            MIN_REVISION,
        ],
        needs: Needs::Bucket("`enumerate`, and `read` for values"),
        returns: &[TEXT, media(JSON, "Keys", data::keys), LINES],
        handler: |server, head, _| list::list(server, head).boxed(),
        ..KEYS
    },
    Endpoint {
        id: "exportBucket",
        summary: "Export the bucket with its scripts",
        roles: &[Export],
        selected_by: &[EXPORT],
        parameters: &[QUARANTINED],
        audit: Some("export a bucket"),
        returns: &[LINES],
        handler: |server, head, _| backup::export(server, head).boxed(),
        ..KEYS
    },
    Endpoint {
        id: "watchKeys",
        summary: "Stream changes as server-sent events",
        selected_by: &[WATCH],
        parameters: &[PREFIX, SINCE, LAST_EVENT_ID],
        needs: Needs::Bucket("`enumerate` and `read`"),
        returns: &[media("text/event-stream", "Events", schema::of::<String>)],
        errors: &[ErrorCode::Behind, ErrorCode::RevisionGone],
        handler: |server, head, _| watch::watch(server, head).boxed(),
        ..KEYS
    },
    Endpoint {
        id: "deleteBucket",
        summary: "Delete the bucket with everything in it",
        method: Method::DELETE,
        path: KEYS.path,
        parameters: &[CONFIRM, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],

        advice: buckets::DELETION_ADVICE,
        audit: Some("delete a bucket"),
        metric: "list",
        handler: |server, head, body| buckets::delete(server, head, body).boxed(),
        ..WRITE
    },
    Endpoint {
        id: "browseKeys",
        summary: "List one level of keys with their size, version, type and expiry",
        path: DELETE_PREFIX.path,
        parameters: &[PREFIX, DELIMITER, TREE_LIMIT, CURSOR, CONSISTENCY, MIN_REVISION],
        needs: Needs::Bucket("`enumerate` and `read`"),
        returns: &[json::<api::tree::Level>("Level")],
        metric: DELETE_PREFIX.metric,
        handler: |server, head, _| list::tree::browse(server, head).boxed(),
        ..READ
    },
    DELETE_PREFIX,
    Endpoint {
        id: "countPrefix",
        summary: "Count the keys that a deletion by prefix would delete",
        selected_by: &[DRY_RUN],
        parameters: &[DELETED_PREFIX, LIMIT, CURSOR],
        audit: None,
        ..DELETE_PREFIX
    },
    Endpoint {
        id: "transact",
        summary: "Run up to 1000 operations atomically",
        path: "/{bucket}",
        needs: Needs::Bucket("the permissions of its operations"),
        parameters: &[IDEMPOTENCY_KEY, IDEMPOTENCY_TTL, BULK],
        body: &[media(JSON, "Transaction", data::transaction)],
        limit: BodyLimit::fixed("a transaction", TRANSACTION_BYTES_MAX),
        returns: &[json::<Results>("Results")],
        errors: &[ErrorCode::Duplicate],
        metric: "bucket",
        handler: |server, head, body| transaction::run(server, head, body).boxed(),
        ..WRITE
    },
    Endpoint {
        id: "showPolicy",
        summary: "Get the policy without its keys, and the size of the bucket",
        roles: Role::OF_BUCKET,
        path: "/{bucket}",
        parameters: &[POLICY],
        returns: &[json::<api::BucketInfo>("Policy")],
        metric: "bucket",
        handler: |server, head, _| buckets::read_policy(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "changePolicy",
        summary: "Change the fields of the policy that are in the body",
        method: Method::PATCH,
        path: "/{bucket}",
        needs: Needs::OwnerOrAdmin,
        body: &[
            media(FORM, "PolicyChangeForm", schema::of::<api::PolicyChange>),
            media(JSON, "PolicyChange", schema::nullable::<api::PolicyChange>),
        ],
        audit: Some("change a policy"),
        headers: &["X-Kvdb-Warning"],
        metric: "bucket",
        advice: buckets::POLICY_ADVICE,
        handler: |server, head, body| buckets::change_policy(server, head, body).boxed(),
        ..WRITE
    },
    Endpoint {
        id: "createBucket",
        summary: "Create a bucket",
        path: "/",
        parameters: &[CREATION_KEY, IDEMPOTENCY_TTL],
        needs: Needs::Creator,
        advice: buckets::POLICY_ADVICE,
        body: &[
            media(FORM, "NewBucketForm", schema::of::<api::NewBucket>),
            media(JSON, "NewBucket", schema::nullable::<api::NewBucket>),
        ],
        status: 201,
        returns: &[TEXT, json::<api::BucketCreated>("BucketCreated")],
        headers: &["Location", "X-Kvdb-Revision"],
        audit: Some("create a bucket"),
        metric: "bucket",
        handler: |server, head, body| buckets::create(server, head, body).boxed(),
        ..WRITE
    },
    Endpoint {
        id: "listTokens",
        summary: "List the valid tokens",
        path: TOKENS.path,
        parameters: &[FORMAT],
        returns: &[TEXT, json::<Vec<api::TokenInfo>>("Tokens"), LINES],
        headers: &["X-Kvdb-Truncated"],
        metric: "token",
        handler: |server, head, _| access::list_tokens(server, head).boxed(),
        ..READ
    },
    Endpoint {
        id: "createToken",
        summary: "Create an access token",
        body: &[
            Media { kind: FORM, ..json::<api::NewToken>("NewToken") },
            json::<api::NewToken>("NewToken"),
        ],
        returns: &[Media { kind: FORM, ..TEXT }, json::<api::TokenMinted>("TokenCreated")],
        audit: Some("issue a token"),
        handler: |server, head, body| tokens::mint(server, head, body).boxed(),
        ..TOKENS
    },
    Endpoint {
        id: "revokeToken",
        summary: "Revoke a token",
        method: Method::DELETE,
        path: "/{bucket}/tokens/{token}",
        errors: &[ErrorCode::TokenNotFound],
        audit: Some("revoke a token"),
        handler: |server, head, body| tokens::revoke(server, head, body).boxed(),
        ..TOKENS
    },
];
