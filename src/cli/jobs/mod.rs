//! `kvdb job`.

pub(super) mod client;
mod diagnosis;

use clap::{Args, Subcommand};
use futures::future::join_all;
use kvdb_engine::api::BucketSize;
use kvdb_engine::api::logs::one_line;
use kvdb_engine::api::time::show;
use kvdb_engine::features::jobs::api::{
    JobInfo, Overdue, Paused, PutJob, SchedulerChange, SchedulerInfo, State,
};
use kvdb_engine::features::jobs::{DECLARED_PREFIX, JobId};
use kvdb_rows::text::without_bom;

use self::diagnosis::{note_job, note_queues};
use super::logs::Logs;
use crate::cli::client::{Client, ClientError, ListFormat};
use crate::cli::jobs::client::JobQuery;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{StatusLine, confirm, count, note, print_json, read, report};
use crate::cli::terminal::table::{print_record, print_rows};

/// Requests that `cancel` has in flight, so that they share commits.
const CANCELS_AT_ONCE: usize = 64;
/// The options by which `cancel` selects jobs instead of by their IDs.
const SELECTORS: [&str; 3] = ["state", "prefix", "all"];

type Result<T> = std::result::Result<T, CliError>;

#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    /// List the jobs of a bucket.
    #[command(
        after_help = "Examples:\n  kvdb job list shop --key S\n  kvdb job list shop --state failed --key S"
    )]
    List {
        /// Name of the bucket.
        bucket: String,
        /// Only jobs in this state.
        #[arg(long, value_parser = ["scheduled", "queued", "sending", "failed"])]
        state: Option<String>,
        /// Only jobs whose ID begins with this.
        #[arg(long)]
        prefix: Option<String>,
        /// Print a JSON object on each line.
        #[arg(long)]
        json: bool,
    },
    /// Print a job as JSON, with its arguments and its last error.
    #[command(after_help = "Examples:\n  kvdb job show shop app:nightly --key S")]
    Show(Named),
    /// Print the recent attempts of jobs, with their outcomes.
    #[command(after_help = "Examples:
  kvdb job runs shop --key S
  kvdb job runs shop --job app:nightly --key S
  kvdb job runs shop --level error --follow --key S
Each node keeps the last mebibyte of a bucket's attempts in memory, until it restarts.")]
    Runs(Logs),
    /// Create or replace a job.
    #[command(after_help = r#"Examples:
  kvdb job put shop remind-7 '{"script":"remind","args":{"order":7},"delay":3600}' --key S
  kvdb job put shop ping '{"endpoint":"hooks","request":{"json":{"test":true}}}' --key S"#)]
    Put {
        #[command(flatten)]
        named: Named,
        /// The job as JSON; `-` reads standard input.
        json: String,
    },
    /// Remove jobs, even those whose request may have been sent.
    #[command(
        alias = "delete",
        after_help = "Examples:
  kvdb job cancel shop remind-7 remind-8 --key S
  kvdb job cancel shop --state failed --key S
  kvdb job cancel shop --prefix mailing- --yes --key S"
    )]
    Cancel(Cancel),
    /// Make a job due now, or retry failed ones. It does not wait for the result.
    #[command(
        alias = "retry",
        after_help = "Examples:\n  kvdb job run shop app:nightly --key S\n  kvdb job run shop --failed --key S"
    )]
    Run {
        /// Name of the bucket.
        bucket: String,
        /// ID of the job.
        #[arg(required_unless_present = "failed", conflicts_with = "failed", value_parser = job_id)]
        id: Option<String>,
        /// Retry all failed jobs.
        #[arg(long)]
        failed: bool,
    },
    /// Count the jobs of a bucket, and show whether they are paused or blocked.
    #[command(after_help = "Examples:\n  kvdb job status shop --key S")]
    Status {
        /// Name of the bucket.
        bucket: String,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Start no further job. Requests in flight still finish.
    #[command(
        after_help = "Examples:\n  kvdb job pause shop --key S\n  kvdb job pause --all --admin-key A"
    )]
    Pause(Buckets),
    /// Resume jobs after a pause, a restore or an import.
    #[command(
        after_help = "Examples:\n  kvdb job resume shop --key S\n  kvdb job resume --all --overdue run --admin-key A"
    )]
    Resume {
        #[command(flatten)]
        buckets: Buckets,
        /// Run the jobs that are due, or fail them for review. Default: fail in a restored or imported copy, else run.
        #[arg(long, value_parser = ["run", "fail"])]
        overdue: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// Name of the bucket.
    bucket: String,
    /// ID of the job.
    #[arg(value_parser = job_id)]
    id: String,
}

#[derive(Debug, Args)]
pub(crate) struct Cancel {
    /// Name of the bucket.
    bucket: String,
    /// IDs of the jobs.
    #[arg(value_name = "ID", value_parser = job_id)]
    #[arg(required_unless_present_any = SELECTORS, conflicts_with_all = SELECTORS)]
    ids: Vec<String>,
    /// All jobs in this state.
    #[arg(long, value_parser = ["scheduled", "queued", "sending", "failed"])]
    state: Option<String>,
    /// All jobs whose ID begins with this.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// All jobs, except those of app.toml.
    #[arg(long, conflicts_with_all = ["state", "prefix"])]
    all: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Buckets {
    /// Name of the bucket.
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    bucket: Option<String>,
    /// All buckets. Needs the admin key, or a token with the role `operate`.
    #[arg(long)]
    all: bool,
}

fn job_id(text: &str) -> std::result::Result<String, String> {
    JobId::parse(text).map(|id| id.to_string()).map_err(|error| error.to_string())
}

impl JobCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        match self {
            JobCommand::List { bucket, state, prefix, json } => {
                let jobs = list(client, &bucket, JobQuery { state, prefix, cursor: None }).await?;
                match json {
                    true => jobs.iter().try_for_each(print_json),
                    false => print_rows(
                        &[
                            "id",
                            "state",
                            "target",
                            "next",
                            "attempted",
                            "queue",
                            "blocked_by",
                            "error",
                        ],
                        &jobs.iter().map(row).collect::<Vec<_>>(),
                    ),
                }?;
                note_standstill(client, &bucket).await;
                Ok(())
            }
            JobCommand::Show(Named { bucket, id }) => {
                let job = client.job(&bucket, &id).await?;
                print_json(&job)?;
                note_job(client, &bucket, &job).await;
                Ok(())
            }
            JobCommand::Runs(runs) => runs.print_job_runs(client).await,
            JobCommand::Put { named: Named { bucket, id }, json } => {
                let json = if json == "-" { read("-")? } else { json.into() };
                let job = serde_json::from_slice(without_bom(&json)).map_err(|error| {
                    CliError::Usage(format!(
                        r#"a job is JSON, such as {{"script":"NAME","delay":SECONDS}}: {error}"#
                    ))
                })?;
                client.put_job(&bucket, &id, &PutJob::New(job)).await?;
                note_standstill(client, &bucket).await;
                Ok(())
            }
            JobCommand::Cancel(cancel) => cancel.run(client).await,
            JobCommand::Run { bucket, id, .. } => run(client, &bucket, id).await,
            JobCommand::Status { bucket, json: true } => {
                print_json(&client.scheduler(&bucket).await?)
            }
            JobCommand::Status { bucket, json: false } => {
                let info = client.scheduler(&bucket).await?;
                let state = standstill(&bucket, &info).unwrap_or_else(|| "running".to_owned());
                let SchedulerInfo { jobs, failed, bytes, .. } = info;
                print_record(&[
                    ("state", state),
                    ("jobs", jobs.to_string()),
                    ("failed", failed.to_string()),
                    ("bytes", bytes.to_string()),
                ])?;
                note(&format!("this omits work queues: see `kvdb queue list {bucket}`"));
                note_queues(client, &bucket).await;
                Ok(())
            }
            JobCommand::Pause(buckets) => {
                buckets.change(client, SchedulerChange { paused: true, ..Default::default() }).await
            }
            JobCommand::Resume { buckets, overdue } => {
                let overdue = overdue
                    .map(|overdue| if overdue == "run" { Overdue::Run } else { Overdue::Fail });
                buckets.change(client, SchedulerChange { overdue, ..Default::default() }).await
            }
        }
    }
}

async fn list(client: &Client, bucket: &str, mut query: JobQuery) -> Result<Vec<JobInfo>> {
    let mut jobs = client.jobs(bucket, &mut query).await?;
    while query.cursor.is_some() {
        jobs.extend(client.jobs(bucket, &mut query).await?);
    }
    Ok(jobs)
}

fn row(info: &JobInfo) -> Vec<String> {
    let next = if matches!(info.state, State::Scheduled | State::Sending) {
        show(info.next)
    } else {
        String::new()
    };
    let attempted = format!("{}/{}", info.attempted, info.job.attempts.unwrap_or_default());
    let (queue, error) = (
        info.job.queue.clone().unwrap_or_default(),
        one_line(info.error.as_deref().unwrap_or_default()),
    );
    vec![
        info.id.clone(),
        info.state.as_str().to_owned(),
        info.job.target(),
        next,
        attempted,
        queue,
        one_line(info.blocked_by.as_deref().unwrap_or_default()),
        error,
    ]
}

impl Cancel {
    async fn run(self, client: &Client) -> Result<()> {
        let Cancel { bucket, ids, state, prefix, yes, .. } = self;
        if !ids.is_empty() {
            return cancel_each(client, &bucket, &ids).await;
        }
        let mut jobs = list(client, &bucket, JobQuery { state, prefix, cursor: None }).await?;
        jobs.retain(|job| !job.id.starts_with(DECLARED_PREFIX));
        // Cancelling the first job of a queue would start the next one.
        jobs.sort_by_key(|job| job.state != State::Queued);
        if !yes && !jobs.is_empty() {
            confirm(&format!("Cancel {} of `{bucket}`?", count(jobs.len() as u64, "job")))?;
        }
        let (progress, mut cancelled) = (StatusLine::alone(), 0);
        let (queued, others) =
            jobs.split_at(jobs.partition_point(|job| job.state == State::Queued));
        for part in queued.chunks(CANCELS_AT_ONCE).chain(others.chunks(CANCELS_AT_ONCE)) {
            progress.show(&format!("{cancelled} of {} jobs", jobs.len()));
            for result in join_all(part.iter().map(|job| client.cancel_job(&bucket, &job.id))).await
            {
                match result {
                    Ok(()) => cancelled += 1,
                    // It has finished meanwhile.
                    Err(ClientError::Refused { status: 404, .. }) => {}
                    Err(error) => {
                        drop(progress);
                        note(&format!(
                            "cancelled at least {cancelled} of {}: run the command again",
                            jobs.len()
                        ));
                        return Err(error.into());
                    }
                }
            }
        }
        drop(progress);
        match jobs.len() as u64 - cancelled {
            0 => report(&format!("cancelled {}", count(cancelled, "job"))),
            gone => report(&format!(
                "cancelled {}; {gone} had finished meanwhile",
                count(cancelled, "job")
            )),
        }
    }
}

/// Tries every ID, because a job that has just finished must not keep the others alive.
async fn cancel_each(client: &Client, bucket: &str, ids: &[String]) -> Result<()> {
    let mut last_error = None;
    for id in ids {
        match client.cancel_job(bucket, id).await {
            Ok(()) if ids.len() > 1 => note(&format!("cancelled {}", one_line(id))),
            Ok(()) => {}
            Err(error) => last_error.replace(error).iter().for_each(|e| note(&e.to_string())),
        }
    }
    last_error.map_or(Ok(()), |error| Err(error.into()))
}

/// Runs one job, or else all failed ones.
async fn run(client: &Client, bucket: &str, id: Option<String>) -> Result<()> {
    let failed = JobQuery { state: Some(State::Failed.as_str().to_owned()), ..JobQuery::default() };
    let ids = match id {
        Some(id) => vec![id],
        None => list(client, bucket, failed).await?.into_iter().map(|job| job.id).collect(),
    };
    let progress = StatusLine::alone();
    for (done, id) in ids.iter().enumerate() {
        progress.show(&format!("{done} of {} jobs", ids.len()));
        client.run_job(bucket, id).await?;
    }
    drop(progress);
    report(&format!("jobs that are due now: {}; `kvdb logs {bucket}` shows failures", ids.len()))?;
    note_standstill(client, bucket).await;
    Ok(())
}

/// The reason why a bucket's jobs do not run, with the remedy.
fn standstill(bucket: &str, info: &SchedulerInfo) -> Option<String> {
    match info.paused {
        Some(Paused::Request) => Some(format!("paused: `kvdb job resume {bucket}` resumes them")),
        Some(Paused::Copy) => Some(format!(
            "paused, because this is a restored or imported copy, or was restored in place: once no other copy runs them, run `kvdb job resume {bucket}`"
        )),
        None if !info.enabled => Some("off: the leader runs with --jobs off".to_owned()),
        None if info.disk_full => {
            Some("stopped: the disks are full, so free space on them".to_owned())
        }
        None => None,
    }
}

/// Warns if a bucket's jobs do not run. It follows a command that has succeeded, and so cannot fail.
pub(crate) async fn note_standstill(client: &Client, bucket: &str) {
    if let Some(reason) =
        client.scheduler(bucket).await.ok().and_then(|info| standstill(bucket, &info))
    {
        note(&format!("warning: the jobs are {reason}"));
    }
}

/// Warns if jobs need a script that has just been removed. Like [`note_standstill`], it cannot fail.
pub(crate) async fn note_orphans(client: &Client, bucket: &str, script: &str) {
    let jobs = match list(client, bucket, JobQuery::default()).await {
        Ok(jobs) => jobs,
        Err(failure) => {
            return note(&format!(
                "warning: could not check whether jobs need this script: {failure}"
            ));
        }
    };
    let needs = |info: &&JobInfo| {
        [&info.job.script, &info.job.reply].iter().any(|name| name.as_deref() == Some(script))
    };
    let mut orphans = jobs.iter().filter(needs);
    if let Some(first) = orphans.next() {
        note(&format!(
            "warning: jobs that need this script will fail: {}, such as `{}`. Upload it again, or cancel them with `kvdb job cancel`",
            orphans.count() + 1,
            one_line(&first.id)
        ));
    }
}

impl Buckets {
    /// One bucket's failure does not keep the others from changing.
    async fn change(self, client: &Client, change: SchedulerChange) -> Result<()> {
        let Some(bucket) = self.bucket else {
            let mut failures = 0;
            for bucket in all_buckets(client).await? {
                if let Err(failure) = change_one(client, &bucket, change, true).await {
                    note(&format!("{bucket}: {failure}"));
                    failures += 1;
                }
            }
            return if failures == 0 {
                Ok(())
            } else {
                Err(CliError::Other(format!("buckets that were not changed: {failures}")))
            };
        };
        change_one(client, &bucket, change, false).await
    }
}

async fn change_one(
    client: &Client,
    bucket: &str,
    change: SchedulerChange,
    is_quiet: bool,
) -> Result<()> {
    let before = client.scheduler(bucket).await?;
    if !change.paused && !before.enabled && (!is_quiet || before.jobs > 0) {
        note("warning: the leader runs with --jobs off");
    }
    let (state, unchanged) =
        if change.paused { ("paused", "paused already") } else { ("resumed", "not paused") };
    if before.paused.is_some() == change.paused && change.overdue != Some(Overdue::Run) {
        return if is_quiet { Ok(()) } else { report(&format!("{bucket}: {unchanged}")) };
    }
    client.change_scheduler(bucket, &change).await?;
    report(&format!("{bucket}: {state}, with {}", count(before.jobs, "job")))?;
    let fails = change
        .overdue
        .map_or(before.paused == Some(Paused::Copy), |overdue| overdue == Overdue::Fail);
    if fails && before.jobs > 0 {
        note(&format!(
            "overdue jobs fail instead of running: review them with `kvdb job list {bucket} --state failed`. \
             A repeating job skips its overdue run, and shows that as its error in `kvdb job list {bucket}`"
        ));
    } else if !change.paused && before.failed > 0 {
        note(&format!(
            "{} will stay failed, which blocks a job's queue: retry with `kvdb job run {bucket} --failed`",
            count(before.failed, "job")
        ));
    }
    Ok(())
}

async fn all_buckets(client: &Client) -> Result<Vec<String>> {
    let (mut names, mut cursor) = (Vec::new(), None);
    loop {
        let page;
        (page, cursor) =
            client.buckets("", false, ListFormat::JsonLines, cursor.as_deref()).await?;
        for bucket in serde_json::Deserializer::from_slice(&page).into_iter::<BucketSize>() {
            let bucket =
                bucket.map_err(|error| CliError::Other(format!("the list of buckets: {error}")))?;
            // A bucket with a state is not served here, and has no scheduler.
            names.extend(bucket.state.is_none().then_some(bucket.id));
        }
        if cursor.is_none() {
            return Ok(names);
        }
    }
}
