//! Parses requests: head, path, query, body and credentials.

pub(super) mod body;
pub(super) mod chunks;
pub(super) mod encoding;
pub(super) mod fields;
pub(super) mod head;
pub(super) mod idempotency;
pub(super) mod names;
pub(super) mod path;
pub(super) mod query;
pub(super) mod site;
pub(super) mod text;
pub(super) mod ticket;
pub(super) mod trace_context;
pub(super) mod websocket;
