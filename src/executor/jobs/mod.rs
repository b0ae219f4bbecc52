//! The steps of an app's scheduled jobs, and news of them for the scheduler.

pub(super) mod runner;
pub(super) mod step;
pub(super) mod wakeups;
