//! `kvdb logs`.

use std::time::Duration;

use clap::Args;

use crate::cli::client::{Client, LogQuery};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print_json, print_line};
use crate::cli::terminal::key_encoding::bucket_name;

/// The interval at which `--follow` polls.
const POLL: Duration = Duration::from_millis(200);

pub(crate) const EXAMPLES: &str = "\
Examples:
  kvdb logs shop --key S
  kvdb logs shop --follow --script api
  kvdb logs shop --request 5f0c1e9a7b3d2c48     the X-Kvdb-Request-Id of a response
  kvdb logs shop --level error --contains timeout

Each node keeps the last mebibyte of a bucket's entries in memory, until it restarts.";

#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// Name of the bucket.
    #[arg(value_parser = bucket_name)]
    bucket: String,
    /// Keep printing new entries, until Ctrl-C.
    #[arg(long, short)]
    follow: bool,
    /// Only entries of calls of this script. For an app, that is its `main`.
    #[arg(long, value_name = "NAME")]
    script: Option<String>,
    /// Only entries of this request or job.
    #[arg(long, visible_alias = "job", value_name = "ID")]
    request: Option<String>,
    /// Only entries of this level or a higher one. Failures are error, slow calls warn, and all others info.
    #[arg(long, value_parser = ["info", "warn", "error"])]
    level: Option<String>,
    /// Only entries whose message or route contains this text, in any letter case.
    #[arg(long, alias = "grep", value_name = "TEXT")]
    contains: Option<String>,
    /// Begin with this many recent entries.
    #[arg(long, short = 'n', alias = "tail", value_name = "N", default_value_t = 100)]
    limit: usize,
    /// Print a JSON object on each line.
    #[arg(long)]
    json: bool,
}

impl Logs {
    pub(crate) async fn run(self, client: &Client) -> Result<(), CliError> {
        self.print(client, false).await
    }

    /// Prints the attempts of jobs instead of the log.
    pub(super) async fn print_job_runs(self, client: &Client) -> Result<(), CliError> {
        self.print(client, true).await
    }

    async fn print(self, client: &Client, job_runs: bool) -> Result<(), CliError> {
        let has_filter = [&self.script, &self.request, &self.level, &self.contains]
            .into_iter()
            .any(Option::is_some);
        let mut query = LogQuery {
            script: self.script,
            // A pasted ID often comes with a line ending.
            request: self.request.map(|id| id.trim_end_matches(['\r', '\n']).to_owned()),
            level: self.level,
            contains: self.contains,
            job_runs,
            limit: Some(self.limit),
            cursor: None,
        };
        // Each problem is reported once, when it begins.
        let mut last_problem = None;
        loop {
            let (entries, problem) = match client
                .logs(&self.bucket, &mut query)
                .await
                .map_err(CliError::from)
            {
                Ok((entries, true)) => (entries, None),
                Ok((entries, false)) => (
                    entries,
                    Some(
                        "a node did not respond, so its entries are missing; `kvdb status` shows which",
                    ),
                ),
                Err(failure) if failure.is_retryable() && query.cursor.is_some() => {
                    (Vec::new(), Some("the cluster is unavailable; retrying"))
                }
                Err(failure) => return Err(failure),
            };
            for entry in &entries {
                if self.json {
                    print_json(entry)
                } else {
                    print_line(entry.to_string().as_bytes())
                }?;
            }
            if problem != last_problem {
                note(problem.unwrap_or("all nodes respond again"));
                last_problem = problem;
            }
            if !self.follow {
                if entries.is_empty() && has_filter {
                    note("no recent entry matches the filter");
                } else if entries.is_empty() {
                    note(
                        "no entries: a node keeps only recent ones, and none from before its restart",
                    );
                }
                return Ok(());
            }
            tokio::time::sleep(POLL).await;
        }
    }
}
