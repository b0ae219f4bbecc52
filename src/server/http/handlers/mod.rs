//! The handlers of the endpoints.

pub(super) mod access;
pub(super) mod backup;
pub(super) mod batch;
pub(super) mod bucket_list;
pub(super) mod buckets;
pub(crate) mod cluster;
pub(crate) mod dry_run;
pub(super) mod health;
pub(super) mod keys;
pub(crate) mod list;
pub(crate) mod logs;
mod operation_fields;
pub(crate) mod owner;
pub(super) mod prefix;
pub(super) mod readonly_call;
pub(super) mod root;
pub(crate) mod script_call;
pub(crate) mod scripts;
pub(super) mod secrets;
mod source;
pub(super) mod tokens;
pub(super) mod transaction;
pub(super) mod usage;
pub(crate) mod watch;
