//! The order in which waiting work runs. Every queue of the executor is built from these parts.
//!
//! | Type | Decides |
//! |---|---|
//! | [`WaitQueue`] | Which caller is next, and who is rejected under overload |
//! | [`FairQueue`] | Which bucket gets the next thread of a pool |
//! | [`BucketOrder`] | How a bucket's single calls, batches and administration share its time |
//!
//! They take the time as an argument, so that a simulation can drive them.

mod bucket_order;
mod fair_queue;
mod idle_threads;
#[cfg(test)]
mod tests;
mod wait_queue;

pub(super) use bucket_order::{BucketOrder, Class};
pub(super) use fair_queue::{FairQueue, Queues};
pub(super) use idle_threads::{KEPT_THREADS, park};
pub(super) use wait_queue::{WaitQueue, Waiter};
