//! Jobs: rows that say to run a script or to send a request at some time.
//!
//! A job is written by the transaction that schedules it, and removed by the one that runs it. So both happen once, on
//! whichever leader. The scheduler only proposes *steps*, each for one version of one job: a step that is repeated or
//! late finds another version, and does nothing.
//!
//! | File | Contents |
//! |---|---|
//! | `model` | A job as it is stored |
//! | `spec` | A job as callers describe it, and its validation |
//! | `repeat` | Intervals and cron |
//! | `references` | Keeps the values of secrets out of descriptions |
//! | `table` | Keeps a job, its indexes and the totals in step |
//! | `change` | Scheduling, cancelling, retrying, pausing, and the jobs of a push |
//! | `step` | Fire, claim and settle |
//! | `request`, `eval`, `next_due` | The requests for those steps, their evaluation, and the time of the next |

pub mod api;
mod change;
pub(crate) mod eval;
pub(crate) mod lua;
mod model;
pub mod next_due;
pub mod parameters;
pub mod references;
mod repeat;
pub mod request;
mod spec;
pub mod step;
mod table;
#[cfg(test)]
mod tests;

pub use change::{Cancelled, Change, Overdue, cancel, declare, declared, schedule};
pub use model::{DECLARED_PREFIX, Job, JobId, Paused, Scheduler, State, Work};
pub use repeat::check_steps;
pub use spec::{DeclaredJob, JobInfo, JobSpec, Json, ResponseSpec};
pub use table::{
    Due, find_inconsistency, first_in_queue, in_order, is_script_lane, list, read, reset_times,
};
