//! The state that a transaction derives from its writes for indexes, triggers and coordination.
//!
//! Every write must keep it current, so a transaction knows those features.

pub mod coordinated;
mod entries;
pub mod queue_counts;
pub mod rank_cache;
mod triggered;
