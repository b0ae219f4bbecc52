//! The JSON bodies of jobs and of a bucket's scheduler.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::features::jobs::{JobInfo, JobSpec, Json, Overdue, Paused, ResponseSpec, State};

/// The body of `PUT /-/buckets/BUCKET/jobs/ID`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum PutJob {
    /// A new job.
    New(JobSpec),
    /// A job of an export, with its progress. The bucket must be paused as a copy.
    Exported(JobInfo),
}

/// The jobs of a bucket in total.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchedulerInfo {
    /// The number of jobs.
    pub jobs: u64,
    /// Of them, the failed ones.
    pub failed: u64,
    /// Their size.
    pub bytes: u64,
    /// The reason for a pause; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Paused>,
    /// False if the leader runs with `--jobs off`.
    pub enabled: bool,
    /// True while no job starts because the disks are full.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
}

/// The body of `PUT /-/buckets/BUCKET/scheduler`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SchedulerChange {
    /// True pauses the jobs, and false resumes them.
    pub paused: bool,
    /// When pausing: marks the bucket as a copy, as an import does.
    #[serde(default)]
    pub copy: bool,
    /// When resuming: the treatment of jobs that are due. Default: `fail` for a copy, else `run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overdue: Option<Overdue>,
}
