//! Parses requests: head, path, query, body and credentials.

pub(crate) mod body;
pub(super) mod chunks;
pub(crate) mod encoding;
pub(super) mod fields;
pub(crate) mod head;
pub(crate) mod idempotency;
pub(crate) mod names;
pub(crate) mod path;
pub(crate) mod query;
pub(crate) mod site;
pub(crate) mod stream;
pub(super) mod text;
pub(super) mod ticket;
pub(super) mod trace_context;
pub(crate) mod websocket;
