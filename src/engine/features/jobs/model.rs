//! The stored types. bincode stores positions, so fields and variants must not change.

use std::fmt;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::{Row, ScriptName, Table};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::repeat::Repeat;
use crate::outbound::exchange::{Response, Send};
use crate::transaction::Transaction;
use crate::values::limits::JOB_NAME_BYTES_MAX;
use crate::values::trace_context::TraceContext;

/// Begins the ID of a job that `app.toml` declares.
pub const DECLARED_PREFIX: &str = "app:";
/// Attempts of a job that does not say.
pub(super) const ATTEMPTS_DEFAULT: u32 = 10;

/// The ID of a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId(String);

impl JobId {
    /// Checks an ID.
    pub fn parse(id: &str) -> Result<Self> {
        check_name("a job's ID", id).map(|()| JobId(id.to_owned()))
    }

    pub(super) fn of_row(name: &[u8]) -> Self {
        JobId(String::from_utf8_lossy(name).into_owned())
    }

    /// The ID as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The error for a job that does not exist.
    pub fn missing(&self) -> Error {
        let hint = if self.0.contains(':') {
            String::new()
        } else {
            format!(" (the ID of a job in app.toml begins with `{DECLARED_PREFIX}`)")
        };
        Error::not_found(Missing::Job, format!("{self}{hint}"))
    }

    pub(super) fn row(&self) -> Row {
        Row::named(Table::Job, &self.0)
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// No URL can name `.` and `..`, and a zero byte ends a name in an index.
pub(super) fn check_name(what: &str, name: &str) -> Result<()> {
    if matches!(name, "" | "." | "..")
        || name.len() > JOB_NAME_BYTES_MAX
        || name.contains(char::is_control)
    {
        return Err(Error::invalid(format!(
            "{what} is 1 to {JOB_NAME_BYTES_MAX} bytes of text, without control characters"
        )));
    }
    Ok(())
}

/// A job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// The revision of its last write.
    pub version: u64,
    /// Its number among the jobs that were scheduled or retried.
    pub(super) number: u64,
    /// The thing to do.
    pub work: Work,
    pub(super) repeat: Option<Repeat>,
    /// Its queue, and its position there.
    pub(super) queue: Option<(String, u64)>,
    /// The scheduled time.
    pub due: u64,
    /// The time of its next step: the scheduled time, a retry, or the end of a claim.
    pub wake: u64,
    pub state: State,
    /// The attempts that have begun.
    pub attempts: u32,
    pub(super) attempts_max: u32,
    /// The time of the first attempt to send.
    pub(super) first_claim: Option<u64>,
    /// The cause of the last failure.
    pub error: Option<String>,
    /// The request that created it, or that created the job that did.
    #[serde(skip)]
    pub cause: Option<TraceContext>,
    /// With `cause`: the route of that request, or the path of the script that it called.
    #[serde(skip)]
    pub route: Option<String>,
}

/// The thing that a job does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Work {
    /// Runs a script.
    Script {
        script: ScriptName,
        /// Its arguments, as JSON.
        args: Option<String>,
        /// Set for the reply to a send.
        response: Option<Response>,
    },
    /// Sends a request.
    Send(Send),
}

/// The marker of a job's references to secrets has no field in the stored types. A send has it as this header, which no
/// script can set. A script has it before its arguments, between two of this character, which JSON cannot contain.
const MARKER_HEADER: &str = ":secrets";
const MARKER_SIGN: char = '\u{1}';

impl Work {
    /// The marker of its references to secrets, if it has any.
    pub(super) fn marker(&self) -> Option<&str> {
        match self {
            Work::Script { args, .. } => {
                args.as_ref()?.strip_prefix(MARKER_SIGN)?.split(MARKER_SIGN).next()
            }
            Work::Send(send) => send.request.headers.get(MARKER_HEADER).map(String::as_str),
        }
    }

    /// Sets or removes that marker.
    pub(super) fn with_marker(mut self, marker: Option<&str>) -> Self {
        match &mut self {
            Work::Script { args, .. } => {
                let json = args
                    .as_deref()
                    .and_then(|args| args.rsplit(MARKER_SIGN).next())
                    .unwrap_or_default();
                let marked = marker.map(|marker| format!("{MARKER_SIGN}{marker}{MARKER_SIGN}"));
                *args = Some(marked.unwrap_or_default() + json).filter(|args| !args.is_empty());
            }
            Work::Send(Send { request, .. }) => {
                request.headers.remove(MARKER_HEADER);
                request
                    .headers
                    .extend(marker.map(|marker| (MARKER_HEADER.to_owned(), marker.to_owned())));
            }
        }
        self
    }
}

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// It waits for its time, or for a retry.
    Scheduled,
    /// It waits for the job before it in its queue.
    Queued,
    /// Its request is claimed, and may be on its way.
    Sending,
    /// It has no attempt left. It blocks its queue until it is retried or cancelled.
    Failed,
}

impl State {
    /// The name, as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            State::Scheduled => "scheduled",
            State::Queued => "queued",
            State::Sending => "sending",
            State::Failed => "failed",
        }
    }
}

/// The layout of a row that has a [`TraceContext`] and a route after its job.
const WITH_CAUSE: u8 = 4;

impl Job {
    pub(super) fn encode(&self) -> Result<Vec<u8>> {
        encoding::encode_extended(WITH_CAUSE, self, self.cause.map(|cause| (cause, &self.route)))
    }

    /// Reads its row.
    pub fn decode(row: &[u8]) -> Result<Self> {
        let (job, added) = encoding::decode_extended("job", WITH_CAUSE, row)?;
        let (cause, route) = added.map_or((None, None), |(cause, route)| (Some(cause), route));
        Ok(Job { cause, route, ..job })
    }

    /// The name of its endpoint; empty for a script.
    pub fn lane(&self) -> &str {
        match &self.work {
            Work::Script { .. } => "",
            Work::Send(send) => &send.endpoint,
        }
    }

    /// Returns true if it runs again and again.
    pub fn repeats(&self) -> bool {
        self.repeat.is_some()
    }

    /// Returns true if a receiver may have seen its request.
    pub(super) fn has_started(&self) -> bool {
        self.first_claim.is_some() || matches!(self.work, Work::Script { response: Some(_), .. })
    }
}

/// The reason why a bucket's jobs do not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Paused {
    /// Somebody paused them.
    Request,
    /// The bucket is a restored or imported copy, whose jobs may have run in the original.
    Copy,
}

/// The totals and the settings of a bucket's jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduler {
    /// The number of jobs.
    pub jobs: u64,
    /// Of them, the failed ones.
    pub failed: u64,
    /// The bytes of their rows.
    pub bytes: u64,
    /// The last [`Job::number`].
    pub(super) sequence: u64,
    pub(super) paused: Option<Paused>,
    /// The cluster in which the jobs may run.
    pub(super) cluster: String,
    /// Jobs up to this number that were due by this time are not run: see `Overdue::Fail`.
    pub(super) cutoff: (u64, u64),
    /// True from an import's first job until its push.
    pub(super) is_importing: bool,
}

impl Scheduler {
    pub fn row() -> Row {
        Row::named(Table::Scheduler, "")
    }

    /// Reads it. A bucket that has none has no jobs.
    pub fn read(txn: &mut Transaction) -> Result<Self> {
        txn.row(&Scheduler::row())?
            .map_or(Ok(Scheduler::default()), |row| encoding::decode("scheduler", &row))
    }

    pub(super) fn write(&self, txn: &mut Transaction) -> Result<()> {
        txn.put_row(Scheduler::row(), Some(encoding::encode(self)?.into()))
    }

    /// Rewrites a copied row. Jobs that could run in the `source` cluster can run in this one. Without a source, they are paused
    /// like those of any restored copy.
    pub(crate) fn after_copy(row: &[u8], source: Option<&str>, cluster: &str) -> Result<Bytes> {
        let mut scheduler: Scheduler = encoding::decode("scheduler", row)?;
        match source {
            Some(source) if scheduler.cluster == source => {
                cluster.clone_into(&mut scheduler.cluster)
            }
            // Jobs that were paused as a copy stay so, even in the cluster that they came from.
            Some(_) if scheduler.cluster != cluster => {}
            _ => "restored".clone_into(&mut scheduler.cluster),
        }
        encoding::encode(&scheduler).map(Bytes::from)
    }

    /// The reason why no job runs in this cluster, if there is one.
    pub fn paused(&self, cluster: &str) -> Option<Paused> {
        let is_copy = !self.cluster.is_empty() && self.cluster != cluster;
        if is_copy { Some(Paused::Copy) } else { self.paused }
    }
}
