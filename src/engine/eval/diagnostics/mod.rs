//! The calls of each script, their cost and their failures, for its author.

pub(super) mod failures;
pub(super) mod logs;
pub(super) mod stats;
pub(super) mod usage;
