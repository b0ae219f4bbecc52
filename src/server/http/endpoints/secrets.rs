//! The endpoints of secrets.

use futures::FutureExt;
use http::Method;
use kvdb_engine::api::parameters::*;
use kvdb_engine::policy::role::Role;
use kvdb_engine::values::limits::SECRET_BYTES_MAX;

use super::model::{BINARY, BYTES, Endpoint, LINES, OWNER_READ, OWNER_WRITE, TEXT, json};
use crate::http::handlers::secrets;
use crate::http::request::body::BodyLimit;

const SECRET: Endpoint =
    Endpoint { path: "/-/buckets/{bucket}/secrets/{secret}", metric: "secret", ..OWNER_WRITE };

pub(crate) const ENDPOINTS: &[Endpoint] = &[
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
        ..OWNER_READ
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
];
