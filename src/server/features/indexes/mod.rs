//! Indexes and migrations: the task that builds them, and their endpoints.

pub(super) mod backfill;
pub(crate) mod endpoints;
mod handlers;
pub(crate) mod metrics;
mod migrations;
mod queries;
mod trial;
