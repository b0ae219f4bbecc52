//! The calls of each script, their cost and their failures, for its author.

pub mod failures;
pub mod logs;
pub mod stats;
pub mod usage;
