//! `kvdb index`. [`migrate`] has `kvdb migrate`.

pub(super) mod builds;
pub(super) mod client;
pub(super) mod migrate;
mod query;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::{Args, Subcommand};
use kvdb_engine::clock::random_name;
use kvdb_engine::features::indexes::{Definition, Field, IndexInfo, IndexName, Rules};
use kvdb_rows::error::Error;

use self::query::{Matching, Query};
use super::terminal::error::CliError;
use super::terminal::io::{StatusLine, note, print_json, report};
use super::terminal::key_encoding::bucket_name;
use super::terminal::table::print_rows;
use crate::cli::client::{Client, retry};

type Result<T> = std::result::Result<T, CliError>;

#[derive(Debug, Subcommand)]
pub(crate) enum Index {
    /// List the indexes of a bucket, with their states.
    #[command(after_help = "Examples:\n  kvdb index list shop --key S")]
    List {
        /// Name of the bucket.
        bucket: String,
        /// Print a JSON object on each line.
        #[arg(long)]
        json: bool,
    },
    /// Create or replace an index, and wait until it is built. Apps declare theirs in app.toml.
    #[command(after_help = "Examples:
  kvdb index create shop user_by_email 'fold(email)' --prefix user: --unique
  kvdb index create shop orders status created --prefix order: --counted
  kvdb index create shop search 'words(unaccent(title, body))' --prefix article:

The build continues if this command is interrupted.")]
    Create {
        #[command(flatten)]
        named: Named,
        /// The fields to sort by: PATH, fold(PATH), each(PATH), each(fold(PATH)) or words(PATH, …). To ignore accents:
        /// unaccent(PATH), each(unaccent(PATH)) or words(unaccent(PATH, …)).
        #[arg(required = true, value_name = "FIELD", value_parser = Field::parse)]
        fields: Vec<Field>,
        /// Index the keys that begin with this.
        #[arg(long)]
        prefix: String,
        /// Reject a record with the same values as another.
        #[arg(long)]
        unique: bool,
        /// Count, rank and skip in logarithmic time.
        #[arg(long)]
        counted: bool,
        /// The rules for paths and words: 1 or 2. Default: an existing index keeps its rules, and a new one gets the newest.
        #[arg(long, value_parser = Rules::parse)]
        rules: Option<Rules>,
    },
    /// List the matching keys in the order of an index.
    #[command(after_help = r#"Examples:
  kvdb index query shop orders open --reverse --limit 10 --values
  kvdb index query shop orders open --start 1798761600000 --json
  kvdb index query shop by_zip '"10115"'      a string that looks like a number"#)]
    Query(Query),
    /// Print the first record with a value for each field.
    #[command(after_help = "Examples:\n  kvdb index get shop user_by_email kim@example.com")]
    Get {
        #[command(flatten)]
        named: Named,
        /// The values of all fields. Each is JSON, or else a string.
        #[arg(required = true, value_name = "VALUE", allow_negative_numbers = true)]
        values: Vec<String>,
    },
    /// Count the matches.
    #[command(after_help = "Examples:\n  kvdb index count shop orders open")]
    Count {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        matching: Matching,
    },
    /// Print the position of a key among the matches, from 1.
    #[command(after_help = "Examples:\n  kvdb index rank game scores player:kim --reverse")]
    Rank {
        #[command(flatten)]
        named: Named,
        /// The key of the record.
        #[arg(value_name = "KEY")]
        of: OsString,
        #[command(flatten)]
        matching: Matching,
        /// Count from the highest value.
        #[arg(long)]
        reverse: bool,
    },
    /// Compare an index with its records. Writes may continue meanwhile.
    #[command(after_help = "Examples:\n  kvdb index verify shop orders --key S")]
    Verify(Named),
    /// Build an index again. Queries use the old one until that is complete.
    #[command(after_help = "Examples:\n  kvdb index rebuild shop orders --key S")]
    Rebuild(Named),
    /// Remove an index, and any unfinished build of it. The records stay.
    #[command(alias = "delete", after_help = "Examples:\n  kvdb index drop shop orders --key S")]
    Drop(Named),
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// Name of the bucket.
    #[arg(value_parser = bucket_name)]
    bucket: String,
    /// Name of the index.
    #[arg(value_parser = index_name)]
    name: String,
}

fn index_name(text: &str) -> std::result::Result<String, Error> {
    IndexName::parse(text).map(|_| text.to_owned())
}

impl Index {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        let once = client.with_idempotency_key(Some(random_name()));
        match self {
            Index::List { bucket, json: true } => {
                client.indexes(&bucket).await?.iter().try_for_each(print_json)
            }
            Index::List { bucket, json: false } => {
                let rows: Vec<_> = client.indexes(&bucket).await?.iter().map(row).collect();
                print_rows(&["name", "state", "entries", "skipped", "definition", "error"], &rows)
            }
            Index::Create {
                named: Named { bucket, name },
                fields,
                prefix,
                unique,
                counted,
                rules,
            } => {
                let definition = Definition { prefix, fields, unique, counted, rules };
                definition.check().map_err(|error| CliError::Usage(error.to_string()))?;
                builds::create(client, &bucket, &[(name.clone(), definition)].into(), false, None)
                    .await?;
                report(&format!("index `{name}` is ready"))
            }
            Index::Query(query) => query.run(client).await,
            Index::Get { named, values } => {
                query::print(client, &named, "record", &Matching::of(values).query()).await
            }
            Index::Count { named, matching } => {
                query::print(client, &named, "count", &matching.query()).await
            }
            Index::Rank { named, of, matching, reverse } => {
                let mut query = matching.query();
                query.set("of", Some(of.into_vec()));
                query.set("reverse", reverse.then_some("true"));
                query::print(client, &named, "rank", &query).await
            }
            Index::Verify(named) => verify(client, &named).await,
            Index::Rebuild(Named { bucket, name }) => {
                let started = retry(async || once.rebuild_index(&bucket, &name).await).await?;
                let state = builds::wait(client, &bucket, started).await?.state;
                report(&format!("index `{name}` is {state}"))
            }
            Index::Drop(Named { bucket, name }) => {
                retry(async || once.drop_index(&bucket, &name).await).await?;
                let left = retry(async || client.indexes(&bucket).await).await?;
                if left.iter().any(|index| index.name == name && index.in_app) {
                    note(&format!(
                        "warning: only the unfinished replacement of index `{name}` was dropped. app.toml declares the index itself: to drop it, remove it there and push"
                    ));
                }
                Ok(())
            }
        }
    }
}

fn row(info: &IndexInfo) -> Vec<String> {
    let scanned = info.scanned.map(|scanned| format!(" ({scanned} records)")).unwrap_or_default();
    vec![
        info.name.clone(),
        format!("{}{scanned}", info.state),
        info.entries.map(|entries| entries.to_string()).unwrap_or_default(),
        info.skipped.to_string(),
        info.definition.to_string(),
        info.error.clone().unwrap_or_default(),
    ]
}

async fn verify(client: &Client, Named { bucket, name }: &Named) -> Result<()> {
    /// Maximum problems that are printed.
    const SHOWN_MAX: u64 = 100;
    const SKIPPED_MAX: usize = 10;
    let (mut records, mut entries, mut problems, mut cursor) = (0, 0, 0, None);
    let (progress, mut skipped) = (StatusLine::alone(), Vec::new());
    loop {
        let part =
            retry(async || client.verify_index(bucket, name, cursor.as_deref()).await).await?;
        part.examples.iter().filter(|_| problems < SHOWN_MAX).for_each(|problem| note(problem));
        (records, entries, problems) =
            (records + part.records, entries + part.entries, problems + part.problems);
        progress.show(&format!("{records} records and {entries} entries"));
        skipped.extend(part.skipped.into_iter().take(SKIPPED_MAX - skipped.len()));
        cursor = part.cursor;
        if cursor.is_none() {
            break;
        }
    }
    drop(progress);
    if !skipped.is_empty() {
        note(&format!("the first keys that it skips for their type: {skipped:?}"));
    }
    match problems {
        0 => report(&format!(
            "index `{name}` matches its records: {records} records, {entries} entries"
        )),
        _ => Err(CliError::Other(format!(
            "problems in index `{name}`: {problems}. Run `kvdb index rebuild {bucket} {name}`"
        ))),
    }
}
