//! The request and the report of a dry run.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::data::{Headers, KeyValue};
use crate::features::jobs::{JobSpec, Json, ResponseSpec};

/// The request and the report of a dry run.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct DryRun<'a> {
    /// The status of the script's response.
    pub status: u16,
    /// Its headers.
    #[serde(skip_deserializing)]
    pub headers: Headers<'a>,
    /// Its body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output: Option<Cow<'a, str>>,
    /// Its body, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output_base64: Option<String>,
    /// The message, if the script failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The keys that it read.
    pub reads: Vec<String>,
    /// The keys that it wrote.
    pub writes: Vec<KeyValue>,
    /// The jobs that it scheduled or cancelled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobWrite>,
    /// The lines that it logged.
    pub logs: Vec<String>,
    /// The first writes that were rejected, with the reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused_writes: Vec<String>,
    /// The cost.
    pub cost: DryRunCost,
    /// The most expensive lines, the slowest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lines: Vec<crate::values::line_cost::LineCost>,
    /// The modules that every call must evaluate, each with the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unkept_modules: Vec<String>,
    /// True if anything was left out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// The true sizes of the parts that limits may shorten.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totals: Option<DryRunTotals>,
}

/// The true sizes of the parts of a dry run's report.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DryRunTotals {
    /// Keys that it read.
    pub reads: u64,
    /// Keys that it wrote.
    pub writes: u64,
    /// Jobs that it scheduled or cancelled.
    pub jobs: u64,
    /// Lines in its log.
    pub logs: u64,
    /// Writes that were rejected.
    pub refused_writes: u64,
    /// Bytes of its body.
    pub output_bytes: u64,
}

/// The cost of a dry run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DryRunCost {
    /// Steps.
    pub fuel: u64,
    /// Microseconds.
    pub micros: u64,
    /// Bytes of memory.
    pub memory: u64,
}

/// A job that a dry run would write.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct JobWrite {
    /// Its ID.
    pub id: String,
    /// The job; absent if it would be cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobSpec>,
}

/// The body of `POST /-/buckets/BUCKET/dry-run`: a script, and the request that it sees.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DryRunRequest {
    /// The source.
    pub source: String,
    /// Its name, for error messages and relative `require`s. Default: `dry_run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,

    /// The method. Default: POST.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// A path within the app. With it, the source runs as `main` does on a bound host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The raw query.
    #[serde(default)]
    pub query: String,
    /// The headers.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// The body.
    #[serde(default)]
    pub body_base64: String,
    /// The key or token whose permissions the script gets, or `stranger`. Not with `path`.
    #[serde(default, rename = "as", skip_serializing_if = "Option::is_none")]
    pub caller: Option<String>,
    /// Runs the source as the script of this job. Not with `path` or `as`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<DryRunJob>,
}

/// The `kvdb.job` of a dry run.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DryRunJob {
    /// Its arguments.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub args: Option<Json>,
    /// The response, for a reply script.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response: Option<ResponseSpec>,
}
