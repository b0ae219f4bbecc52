//! The handlers of the endpoints.

pub(super) mod backup;
pub(super) mod batch;
pub(super) mod bucket_list;
pub(super) mod buckets;
pub(super) mod cluster;
pub(super) mod dry_request;
pub(super) mod dry_run;
pub(super) mod health;
pub(super) mod hosts;
pub(super) mod index;
pub(super) mod index_queries;
pub(super) mod indexes;
pub(super) mod jobs;
pub(super) mod keys;
pub(super) mod list;
pub(super) mod logs;
pub(super) mod migrations;
mod owner;
pub(super) mod prefix;
pub(super) mod push;
pub(super) mod script_call;
pub(super) mod scripts;
pub(super) mod secrets;
mod source;
pub(super) mod tokens;
pub(super) mod transaction;
pub(super) mod watch;
