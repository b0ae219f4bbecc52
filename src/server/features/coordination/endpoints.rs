//! The endpoints of locks, queues and rate limits.

use futures::FutureExt;
use http::Method;
use kvdb_engine::api::ErrorCode::Conflict;
use kvdb_engine::api::parameters::*;
use kvdb_engine::api::schema;
use kvdb_engine::features::coordination::api::{
    Allowance, Cancelled, Holder, Place, Pushed, Redriven, Released, Reset, Taken,
};
use kvdb_engine::features::coordination::inspect::{DeadLetters, Line, Names, QueueStatus};
use kvdb_engine::features::coordination::parameters::*;
use kvdb_engine::features::coordination::{Action, call, inspect};

use crate::features::coordination::handlers;
use crate::http::endpoints::model::{
    BINARY, BYTES, DEFAULT, Endpoint, JSON, Needs, Runs, Waits, json, media,
};
use crate::http::request::body::BodyLimit;

const LOCK: Endpoint = Endpoint {
    method: Method::POST,
    needs: Needs::Bucket("`read`, `write`, `enumerate` and `delete` below the name"),
    runs: Runs::Leader,
    returns: &[json::<Place>("LockPlace")],
    errors: &[Conflict],
    metric: "lock",
    ..DEFAULT
};
const QUEUE: Endpoint = Endpoint {
    returns: &[media(JSON, "Empty", || serde_json::json!({ "type": "object" }))],
    metric: "queue",
    ..LOCK
};

const READ: Endpoint = Endpoint {
    method: Method::GET,
    parameters: &[PAGE_CURSOR, PAGE_LIMIT],
    needs: Needs::Bucket("`read` and `enumerate` below the name"),
    runs: Runs::Replica,
    ..QUEUE
};
const NAMES: Endpoint = Endpoint {
    parameters: &[PREFIX, PAGE_CURSOR, PAGE_LIMIT],
    needs: Needs::Bucket("`enumerate`"),
    returns: &[json::<Names>("NamePage")],
    ..READ
};

pub(crate) const ENDPOINTS: &[Endpoint] = &[
    Endpoint {
        id: "getLockHolder",
        summary: "Get the holder of a lock, or wait for another one",
        method: Method::GET,
        path: "/-/buckets/{bucket}/locks/{name}",
        parameters: &[AFTER_TOKEN, PATIENCE],
        needs: Needs::Bucket("`read` and `enumerate` below the name"),
        runs: Runs::Replica,
        returns: &[media(JSON, "LockHolder", schema::nullable::<Holder>)],
        handler: |server, head, _| handlers::holder(server, head).boxed(),
        ..LOCK
    },
    Endpoint {
        id: "acquireLock",
        summary: "Acquire a lock, with the body as its value; 409 if another still holds it after `wait`",
        path: "/-/buckets/{bucket}/locks/{name}/acquire",
        parameters: &[LEASE, PATIENCE, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL, CLIENT],
        body: &[BYTES, BINARY],
        waits: Some(Waits::Grant),
        handler: |server, head, body| handlers::acquire(server, head, body).boxed(),
        ..LOCK
    },
    Endpoint {
        id: "joinLock",
        summary: "Take a place in a lock's line, with the body as its value, and wait for its turn",
        path: "/-/buckets/{bucket}/locks/{name}/join",
        parameters: &[LEASE, PATIENCE, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL, CLIENT],
        body: &[BYTES, BINARY],
        waits: Some(Waits::Turn),
        handler: |server, head, body| handlers::run(server, head, body, Action::Join).boxed(),
        ..LOCK
    },
    Endpoint {
        id: "renewLock",
        summary: "Restart the lease of a place, and wait for its turn; 409 if it is lost",
        path: "/-/buckets/{bucket}/locks/{name}/renew",
        parameters: &[LOCK_TOKEN, LEASE, PATIENCE, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        waits: Some(Waits::Turn),
        handler: |server, head, body| handlers::run(server, head, body, Action::Renew).boxed(),
        ..LOCK
    },
    Endpoint {
        id: "releaseLock",
        summary: "Release a lock, or leave its line",
        path: "/-/buckets/{bucket}/locks/{name}/release",
        parameters: &[LOCK_TOKEN, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        returns: &[json::<Released>("LockReleased")],
        handler: |server, head, body| handlers::run(server, head, body, Action::Release).boxed(),
        ..LOCK
    },
    Endpoint {
        id: "pushToQueue",
        summary: "Add a job, with the body as its payload",
        path: "/-/buckets/{bucket}/queues/{name}/push",
        parameters: &[DELAY, ATTEMPTS, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL, OWN_ID, BACKOFF],
        needs: Needs::Bucket("`write` below the name"),
        body: &[BYTES, BINARY],
        limit: BodyLimit::fixed("a payload", 256 << 10),
        returns: &[json::<Pushed>("QueuePushed")],
        handler: |server, head, body| handlers::run(server, head, body, Action::Push).boxed(),
        ..QUEUE
    },
    Endpoint {
        id: "takeFromQueue",
        summary: "Lease the next job; 204 if there is none after `wait`",
        path: "/-/buckets/{bucket}/queues/{name}/take",
        parameters: &[LEASE, PATIENCE, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        waits: Some(Waits::Job),
        returns: &[json::<Taken>("QueueTaken")],
        handler: |server, head, body| handlers::run(server, head, body, Action::Take).boxed(),
        ..QUEUE
    },
    Endpoint {
        id: "ackInQueue",
        summary: "Delete a finished job",
        path: "/-/buckets/{bucket}/queues/{name}/ack",
        parameters: &[RECEIPT, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        handler: |server, head, body| handlers::run(server, head, body, Action::Ack).boxed(),
        ..QUEUE
    },
    Endpoint {
        id: "extendInQueue",
        summary: "Restart the lease of a job",
        path: "/-/buckets/{bucket}/queues/{name}/extend",
        parameters: &[RECEIPT, LEASE, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        handler: |server, head, body| handlers::run(server, head, body, Action::Extend).boxed(),
        ..QUEUE
    },
    Endpoint {
        id: "nackInQueue",
        summary: "Return a job that has failed",
        path: "/-/buckets/{bucket}/queues/{name}/nack",
        parameters: &[RECEIPT, DELAY, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL, ERROR],
        handler: |server, head, body| handlers::run(server, head, body, Action::Nack).boxed(),
        ..QUEUE
    },
    Endpoint {
        id: "takeFromLimit",
        summary: "Take an amount from a rate limit, unless that would exceed it",
        path: "/-/buckets/{bucket}/limits/{name}",
        parameters: &[RATE, PERIOD, COST, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        needs: Needs::Bucket("`read` and `write` below the name"),
        returns: &[json::<Allowance>("Allowance")],
        metric: "limit",
        handler: |server, head, body| handlers::run(server, head, body, Action::Consume).boxed(),
        ..LOCK
    },
    Endpoint {
        id: "resetLimit",
        summary: "Refill a rate limit",
        path: "/-/buckets/{bucket}/limits/{name}/reset",
        parameters: &[PERIOD, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        needs: Needs::Bucket("`delete` below the name"),
        returns: &[json::<Reset>("LimitReset")],
        metric: "limit",
        handler: |server, head, body| handlers::run(server, head, body, Action::Reset).boxed(),
        ..LOCK
    },
    Endpoint {
        id: "deferInQueue",
        summary: "Return a job without using an attempt",
        path: "/-/buckets/{bucket}/queues/{name}/defer",
        parameters: &[RECEIPT, DELAY, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        handler: |server, head, body| handlers::run(server, head, body, Action::Defer).boxed(),
        ..QUEUE
    },
    Endpoint {
        id: "cancelInQueue",
        summary: "Delete a job that no worker has",
        path: "/-/buckets/{bucket}/queues/{name}/cancel",
        parameters: &[CANCELLED_ID, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        returns: &[json::<Cancelled>("QueueCancelled")],
        handler: |server, head, body| handlers::run(server, head, body, Action::Cancel).boxed(),
        ..QUEUE
    },
    Endpoint {
        id: "redriveQueue",
        summary: "Send dead letters back to their queue",
        path: "/-/buckets/{bucket}/queues/{name}/redrive",
        parameters: &[DEAD_ID, PAGE_CURSOR, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
        returns: &[json::<Redriven>("QueueRedriven")],
        handler: |server, head, body| handlers::run(server, head, body, Action::Redrive).boxed(),
        ..QUEUE
    },
    Endpoint {
        id: "listQueues",
        summary: "List the names of the queues that have jobs or dead letters",
        path: "/-/buckets/{bucket}/queues",
        parameters: &[PREFIX, COUNTS, PAGE_CURSOR, PAGE_LIMIT],
        handler: |server, head, _| match head.query.flag("counts") {
            true => handlers::inspect(server, head, inspect::counted_queues).boxed(),
            false => {
                handlers::inspect(server, head, |txn, page| inspect::names(txn, page, call::QUEUE))
                    .boxed()
            }
        },
        ..NAMES
    },
    Endpoint {
        id: "getQueue",
        summary: "Count the jobs of a queue",
        path: "/-/buckets/{bucket}/queues/{name}",
        parameters: &[],
        needs: Needs::Bucket("`enumerate` below the name"),
        returns: &[media(JSON, "QueueStatus", schema::nullable::<QueueStatus>)],
        handler: |server, head, _| handlers::inspect(server, head, inspect::status).boxed(),
        ..READ
    },
    Endpoint {
        id: "listDeadLetters",
        summary: "List the dead letters of a queue",
        path: "/-/buckets/{bucket}/queues/{name}/dead",
        returns: &[media(JSON, "DeadLetters", schema::nullable::<DeadLetters>)],
        handler: |server, head, _| handlers::inspect(server, head, inspect::dead_letters).boxed(),
        ..READ
    },
    Endpoint {
        id: "listLocks",
        summary: "List the names of the locks that are held",
        path: "/-/buckets/{bucket}/locks",
        metric: "lock",
        handler: |server, head, _| {
            handlers::inspect(server, head, |txn, page| inspect::names(txn, page, call::LOCK))
                .boxed()
        },
        ..NAMES
    },
    Endpoint {
        id: "getLockLine",
        summary: "List the holder of a lock, and those who wait for it",
        path: "/-/buckets/{bucket}/locks/{name}/line",
        returns: &[media(JSON, "LockLine", schema::nullable::<Line>)],
        metric: "lock",
        handler: |server, head, _| handlers::inspect(server, head, inspect::line).boxed(),
        ..READ
    },
];

impl Endpoint {
    /// Returns true if it renews or ends a lease.
    pub(crate) fn continues_lease(&self) -> bool {
        matches!(self.metric, "lock" | "queue") && (self.takes(&LOCK_TOKEN) || self.takes(&RECEIPT))
    }
}
