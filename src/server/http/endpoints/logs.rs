//! The endpoints of a bucket's log.

use futures::FutureExt;
use kvdb_engine::api::logs::LogEntry;
use kvdb_engine::api::parameters::*;
use kvdb_engine::api::schema;
use kvdb_engine::policy::role::Role::Logs;

use super::model::{Endpoint, LINES, OWNER_READ, TEXT, json, media};
use crate::http::handlers::logs;
use crate::http::handlers::logs::Source;

pub(crate) const LOGS: Endpoint =
    Endpoint { path: "/-/buckets/{bucket}/logs", metric: "logs", ..OWNER_READ };

pub(crate) const ENDPOINTS: &[Endpoint] = &[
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
];
