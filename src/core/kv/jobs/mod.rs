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
//! | `request`, `endpoint` | Outbound requests, and where an app may send them |
//! | `s3` | Signs requests to an object store |
//! | `references` | Keeps the values of secrets out of descriptions |
//! | `table` | Keeps a job, its indexes and the totals in step |
//! | `change` | Scheduling, cancelling, retrying, pausing, and the jobs of a push |
//! | `step` | Fire, claim and settle |

mod change;
mod endpoint;
mod model;
pub mod references;
mod repeat;
mod request;
pub mod s3;
mod spec;
pub mod step;
mod table;
#[cfg(test)]
mod tests;

pub use change::{Cancelled, Change, Overdue, cancel, declare, declared, schedule};
pub use endpoint::{Endpoint, EndpointConfig};
pub use model::{DECLARED_PREFIX, Job, JobId, Paused, Response, Scheduler, Send, State, Work};
pub use repeat::check_steps;
pub use request::{Request, RequestSpec};
pub use spec::{DeclaredJob, JobInfo, JobSpec, Json, ResponseSpec};
pub use table::{
    Due, find_inconsistency, first_in_queue, in_order, is_script_lane, list, read, reset_times,
};
