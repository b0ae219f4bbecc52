//! The endpoints of named tokens and of key rotation. No role may use them, so no token can create another.

use futures::FutureExt;
use http::Method;
use kvdb_engine::access::rotation::Rotated;
use kvdb_engine::api::ErrorCode::TokenNotFound;
use kvdb_engine::api::access::{KeyRotation, NewNamedToken};
use kvdb_engine::api::parameters::{FORMAT, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL};
use kvdb_engine::api::{TokenInfo, TokenMinted, paths};

use super::model::{DEFAULT, Endpoint, FORM, LINES, Media, Needs, OWNER, Runs, TEXT, json};
use crate::http::handlers::access;
use crate::http::request::body::BodyLimit;

const CREATE: Endpoint = Endpoint {
    id: "createNamedToken",
    summary: "Create a named token, with roles or permissions in the bucket",
    method: Method::POST,
    path: "/-/buckets/{bucket}/tokens",
    needs: OWNER,
    runs: Runs::Leader,
    body: &[
        Media { kind: FORM, ..json::<NewNamedToken>("NewNamedToken") },
        json::<NewNamedToken>("NewNamedToken"),
    ],
    limit: BodyLimit::fixed("a token's request", 16 << 10),
    returns: &[Media { kind: FORM, ..TEXT }, json::<TokenMinted>("TokenCreated")],
    audit: Some("issue a named token"),
    metric: "token",
    handler: |server, head, body| access::create_token(server, head, body).boxed(),
    ..DEFAULT
};
const OF_CLUSTER: Endpoint =
    Endpoint { path: paths::CLUSTER_TOKENS, needs: Needs::Admin, body: &[], ..CREATE };

pub(super) const ENDPOINTS: &[Endpoint] = &[
    CREATE,
    Endpoint {
        id: "rotateKey",
        summary: "Replace an access key, and keep the previous one valid for a while",
        path: "/-/buckets/{bucket}/rotate",
        parameters: &[IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        body: &[
            Media { kind: FORM, ..json::<KeyRotation>("KeyRotation") },
            json::<KeyRotation>("KeyRotation"),
        ],
        limit: BodyLimit::fixed("a rotation", 16 << 10),
        returns: &[json::<Rotated>("Rotated")],
        audit: Some("rotate a key"),
        metric: "bucket",
        handler: |server, head, body| access::rotate(server, head, body).boxed(),
        ..CREATE
    },
    Endpoint {
        id: "createClusterToken",
        summary: "Create a named token with roles in the cluster",
        body: CREATE.body,
        audit: Some("issue a cluster token"),
        ..OF_CLUSTER
    },
    Endpoint {
        id: "listClusterTokens",
        summary: "List the valid tokens of the cluster, and the previous admin key",
        method: Method::GET,
        parameters: &[FORMAT],
        runs: Runs::Replica,
        returns: &[TEXT, json::<Vec<TokenInfo>>("Tokens"), LINES],
        headers: &["X-Kvdb-Truncated"],
        audit: None,
        handler: |server, head, _| access::list_cluster_tokens(server, head).boxed(),
        ..OF_CLUSTER
    },
    Endpoint {
        id: "revokeClusterToken",
        summary: "Revoke a token of the cluster",
        method: Method::DELETE,
        path: "/-/tokens/{token}",
        returns: &[],
        errors: &[TokenNotFound],
        audit: Some("revoke a cluster token"),
        handler: |server, head, _| access::revoke_cluster_token(server, head).boxed(),
        ..OF_CLUSTER
    },
];
