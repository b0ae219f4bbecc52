//! `kvdb queue` and `kvdb locks`. [`lock`] has `kvdb lock`.

mod client;
pub(super) mod lock;

use clap::{Args, Subcommand};
use http::Method;
use kvdb_engine::api::time::show;
use kvdb_engine::features::coordination::api::{Cancelled, Redriven};
use kvdb_engine::features::coordination::inspect::{DeadLetters, Line, Names, QueueStatus};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::client::Client;
use super::terminal::error::CliError;
use super::terminal::io::{count, note, print_json};
use super::terminal::progress::ProgressLine;
use super::terminal::table::print_rows;

type Result<T> = std::result::Result<T, CliError>;

pub(super) const LOCKS_EXAMPLES: &str = "\
Examples:
  kvdb locks shop                  all locks
  kvdb locks shop lock:deploy      one lock";

/// A table shows this many characters of a payload.
const PAYLOAD_CHARS_MAX: usize = 60;

#[derive(Debug, Subcommand)]
pub(super) enum Queue {
    /// Count the due, delayed, leased and dead jobs of each queue.
    #[command(after_help = "Examples:\n  kvdb queue list shop\n  kvdb queue list shop mail --json")]
    List(Selection),
    /// List the dead letters of a queue, with their errors.
    #[command(after_help = "Examples:\n  kvdb queue dead shop mail")]
    Dead {
        #[command(flatten)]
        queue: Named,
        /// Print a JSON object on each line, with the whole payload.
        #[arg(long)]
        json: bool,
    },
    /// Send dead letters back to their queue, with fresh attempts.
    #[command(after_help = "Examples:\n  kvdb queue redrive shop mail --id order-7")]
    Redrive {
        #[command(flatten)]
        queue: Named,
        /// Only this one. Default: all.
        #[arg(long)]
        id: Option<String>,
    },
    /// Delete a job that no worker has.
    #[command(after_help = "Examples:\n  kvdb queue cancel shop mail order-7")]
    Cancel {
        #[command(flatten)]
        queue: Named,
        /// ID of the job.
        id: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct Named {
    /// Name of the bucket.
    bucket: String,
    /// Name of the queue.
    name: String,
}

#[derive(Debug, Args)]
pub(super) struct Selection {
    /// Name of the bucket.
    bucket: String,
    /// Only this name. Without it, the command scans the bucket's keys for all names.
    name: Option<String>,
    /// Print a JSON object on each line.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct WithName<'n, T> {
    name: &'n str,
    #[serde(flatten)]
    fields: T,
}

/// Requests pages for as long as `read` returns a cursor.
async fn pages<T: DeserializeOwned>(
    client: &Client,
    path: &[&str],
    flag: Option<&str>,
    mut read: impl FnMut(T) -> Result<Option<String>>,
) -> Result<()> {
    let mut cursor = None;
    loop {
        let mut query = vec![("cursor", Option::as_deref(&cursor)), ("limit", Some("1000"))];
        query.extend(flag.map(|name| (name, Some("true"))));
        cursor = read(client.call_below(Method::GET, path, &query).await?)?;
        if cursor.is_none() {
            return Ok(());
        }
    }
}

impl Queue {
    pub(super) async fn run(self, client: &Client) -> Result<()> {
        match self {
            Queue::List(selection) => selection.print_queues(client).await,
            Queue::Dead { queue, json } => {
                pages(client, &queue.path("dead"), None, |page| print_dead_letters(page, json))
                    .await
            }
            Queue::Redrive { queue, id } => queue.redrive(client, id.as_deref()).await,
            Queue::Cancel { queue, id } => {
                let Cancelled { cancelled } = client
                    .call_below(Method::POST, &queue.path("cancel"), &[("id", Some(&id))])
                    .await?;
                let why = "nothing was cancelled: that job is leased, done, dead or unknown";
                cancelled.then_some(()).ok_or_else(|| CliError::Other(why.to_owned()))
            }
        }
    }
}

fn print_dead_letters(
    DeadLetters { jobs, cursor }: DeadLetters,
    json: bool,
) -> Result<Option<String>> {
    if jobs.is_empty() {
        note("no dead letters: `kvdb queue list` shows the names of the queues");
    }
    if json {
        return jobs.iter().try_for_each(print_json).map(|()| cursor);
    }
    let rows = jobs.into_iter().map(|job| {
        let payload = job.payload.map_or("binary".to_owned(), |text| {
            let start = String::from_iter(text.chars().take(PAYLOAD_CHARS_MAX));
            format!("{start:?}{}", if start == text { "" } else { "…" })
        });
        let known = [
            job.failed_at.map(show),
            job.attempts.map(|attempts| attempts.to_string()),
            Some(payload),
            job.error.map(|error| format!("{error:?}")),
        ];
        [job.id].into_iter().chain(known.map(Option::unwrap_or_default)).collect()
    });
    print_rows(&["id", "failed", "attempts", "payload", "error"], &Vec::from_iter(rows))
        .map(|()| cursor)
}

impl Named {
    fn path<'p>(&'p self, action: &'p str) -> [&'p str; 4] {
        [&self.bucket, "queues", &self.name, action]
    }

    async fn redrive(&self, client: &Client, id: Option<&str>) -> Result<()> {
        let (line, mut cursor, mut all) = (ProgressLine::new(), None::<String>, 0);
        let mut replaced = 0;
        loop {
            let query = [("id", id), ("cursor", cursor.as_deref())];
            let batch: Redriven =
                client.call_below(Method::POST, &self.path("redrive"), &query).await?;
            (all, cursor) = (all + batch.redriven, batch.cursor);
            replaced += batch.replaced.unwrap_or(0);
            if cursor.is_none() {
                break;
            }
            line.show(&format!("redrive: {all} sent back"));
        }
        if all == 0 && id.is_some() {
            return Err(CliError::Other(
                "no such dead letter: `kvdb queue dead` lists them".to_owned(),
            ));
        }
        note(&format!("sent back {}", count(all, "dead letter")));
        if replaced > 0 {
            note(&format!(
                "left {} that a later push has replaced: to run one anyway, name it with --id",
                count(replaced, "dead letter")
            ));
        } else if all == 0 {
            note("`kvdb queue list` shows the names of the queues");
        }
        Ok(())
    }
}

impl Selection {
    /// The selected names, and the counts of those that the node has listed with theirs.
    async fn names(
        &self,
        client: &Client,
        kind: &str,
        flag: Option<&str>,
    ) -> Result<Vec<(String, Option<QueueStatus>)>> {
        let mut all = Vec::from_iter(self.name.clone().map(|name| (name, None)));
        if all.is_empty() {
            let add = |Names { names, counts, cursor }| {
                let mut counts = counts.into_iter();
                all.extend(names.into_iter().map(|name| (name, counts.next())));
                Ok(cursor)
            };
            pages(client, &[&self.bucket, kind], flag, add).await?;
        }
        Ok(all)
    }

    async fn print_queues(&self, client: &Client) -> Result<()> {
        let mut rows = Vec::new();
        for (ref name, counts) in self.names(client, "queues", Some("counts")).await? {
            let fields: QueueStatus = match counts {
                Some(counts) => counts,
                None => {
                    client.call_below(Method::GET, &[&self.bucket, "queues", name], &[]).await?
                }
            };
            let counts = [fields.due, fields.delayed, fields.leased, fields.dead]
                .map(|count| count.to_string());
            let age = fields.oldest_due_age.map(|age| format!("{age:.0}s")).unwrap_or_default();
            rows.push(
                [name.escape_debug().to_string()].into_iter().chain(counts).chain([age]).collect(),
            );
            self.print_line(name, fields)?;
        }
        self.print_table(&["name", "due", "delayed", "leased", "dead", "oldest"], &rows)
    }

    pub(super) async fn print_locks(&self, client: &Client) -> Result<()> {
        let mut rows = Vec::new();
        for (name, _) in &self.names(client, "locks", None).await? {
            let mut line = Line { places: Vec::new(), cursor: None };
            let add = |Line { places, cursor }| {
                line.places.extend(places);
                Ok(cursor)
            };
            pages(client, &[&self.bucket, "locks", name, "line"], None, add).await?;
            rows.extend(line.places.iter().enumerate().map(|(position, place)| {
                vec![
                    name.escape_debug().to_string(),
                    if position == 0 { "held" } else { "waiting" }.to_owned(),
                    place.token.to_string(),
                    format!("{:.0}s", place.expires_in),
                    place.client.as_deref().unwrap_or_default().escape_debug().to_string(),
                    if place.value.is_empty() {
                        String::new()
                    } else {
                        format!("{:?}", place.value)
                    },
                ]
            }));
            self.print_line(name, line)?;
        }
        self.print_table(&["name", "state", "token", "expires", "client", "value"], &rows)
    }

    fn print_line(&self, name: &str, fields: impl Serialize) -> Result<()> {
        if self.json { print_json(&WithName { name, fields }) } else { Ok(()) }
    }

    fn print_table(&self, columns: &[&str], rows: &[Vec<String>]) -> Result<()> {
        if self.json { Ok(()) } else { print_rows(columns, rows) }
    }
}
