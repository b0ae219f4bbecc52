//! The endpoints of `kvdb bucket move` and `kvdb restore --in-place`. No role may use them, because rows include credentials.

use futures::FutureExt;
use http::Method;
use kvdb_engine::api::ErrorCode::Conflict;
use kvdb_engine::api::parameters::ABOVE;
use kvdb_engine::features::moves::api::{PROBE, ROOM, ROWS, STATUS, STEPS};
use kvdb_engine::values::limits::TRANSACTION_BYTES_MAX;

use crate::features::moves::handlers;
use crate::http::endpoints::model::{BINARY, DEFAULT, Endpoint, Needs, OWNER, Runs, TEXT};
use crate::http::request::body::BodyLimit;

/// The label of these endpoints in metrics. They reach a bucket in any state.
pub(crate) const METRIC: &str = "moves";

/// A step may have the largest row that a transaction can write, and two cursors.
const STEP_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + (64 << 10);

const POST: Endpoint = Endpoint {
    method: Method::POST,
    needs: Needs::Admin,
    runs: Runs::Leader,
    body: &[BINARY],
    limit: BodyLimit::fixed("a request about a move", 64 << 10).verbatim(),
    returns: &[BINARY],
    errors: &[Conflict],
    metric: METRIC,
    ..DEFAULT
};

pub(crate) const ENDPOINTS: &[Endpoint] = &[
    Endpoint {
        id: "moveStatus",
        summary: "Read the state of a bucket's move, in a private format",
        method: Method::GET,
        path: STATUS,
        runs: Runs::Replica,
        body: &[],
        errors: &[],
        handler: |server, head, _| handlers::status(server, head).boxed(),
        ..POST
    },
    Endpoint {
        id: "moveStep",
        summary: "Run a step of a move or an in-place restore, in a private format",
        path: STEPS,
        limit: BodyLimit::fixed("a step of a move", STEP_BYTES_MAX).verbatim(),
        handler: |server, head, body| handlers::step(server, head, body).boxed(),
        ..POST
    },
    Endpoint {
        id: "moveRows",
        summary: "Read the next rows of a move, in a private format",
        path: ROWS,
        handler: |server, head, body| handlers::rows(server, head, body).boxed(),
        ..POST
    },
    Endpoint {
        id: "moveProbe",
        summary: "Check that this node could forward a moved bucket's requests, in a private format",
        path: PROBE,
        runs: Runs::Node,
        handler: |server, head, body| handlers::probe(server, head, body).boxed(),
        ..POST
    },
    Endpoint {
        id: "moveRoom",
        summary: "Read how many bytes a copy may take on the disks, in a private format",
        method: Method::GET,
        path: ROOM,
        runs: Runs::Replica,
        body: &[],
        errors: &[],
        handler: |server, _, _| handlers::room(server).boxed(),
        ..POST
    },
    Endpoint {
        id: "raiseRevision",
        summary: "Make a copy's versions and lock tokens exceed those of its source",
        method: Method::POST,
        path: "/-/buckets/{bucket}/revision",
        parameters: &[ABOVE],
        needs: OWNER,
        runs: Runs::Leader,
        returns: &[TEXT],
        errors: &[Conflict],
        metric: "bucket",
        handler: |server, head, _| handlers::raise_revision(server, head).boxed(),
        ..DEFAULT
    },
];
