//! `kvdb load`: writes the rows of a file into an existing bucket.
//!
//! It reads the file twice, in constant memory. The first pass finds mistakes and conflicts before anything is written.
//! The second skips the keys that have their value already, so a rerun continues where an interrupted one stopped.
//!
//! If all keys are new, two batches are in flight. To keep the file's order, the later one checks that the last key of the earlier
//! one has the next revision as its version. That also fails if another client has written to the bucket in between.

mod coverage;
mod csv;
mod decoded;
mod duplicates;
mod input;
mod json;
mod json_fields;
mod json_source;
mod number;
mod quotes;
mod rows;
mod target;
mod template;
#[cfg(test)]
mod tests;
mod vacancy;
mod wrapped;

use clap::Args;
use futures::stream::{FuturesOrdered, StreamExt};

use self::coverage::Coverage;
use self::input::Input;
use self::rows::{Layout, Row};
use self::target::{Existing, Present, Target};
use self::vacancy::Vacancy;
use super::terminal::error::CliError;
use super::terminal::io::{StatusLine, note, report, unless_stopped};
use super::terminal::key_encoding::bucket_name;
use crate::cli::client::Client;

type Result<T> = std::result::Result<T, CliError>;

/// A batch that was sent ahead in vain costs as much credit as this many others earn. Without credit, none is sent ahead.
const MISS_COST: u64 = 4;
const CREDIT: u64 = 16 * MISS_COST;

pub(super) const EXAMPLES: &str = "\
Examples:
  kvdb load shop prices.csv --dry-run                   the columns `key` and `value`
  kvdb load shop users.csv --key-field id --prefix user:     each row as a JSON object
  kvdb load shop settings.json                          {\"KEY\": VALUE, …}
  kvdb load shop sales.csv --key-template '{year}:{city}' --number total --null NA
  kvdb load shop log.csv --key-template 'row:{####}'    row:0001, row:0002, …
  kvdb load shop map.geojson --records features --key-template '{properties.code}'
  etcdctl get '' --prefix -w json | kvdb load shop - --format etcd
  consul kv export | kvdb load shop - --format consul

The whole file is checked before anything is written. If a load is interrupted, run it again.";

#[derive(Debug, Args)]
pub(super) struct Load {
    /// Name of the bucket.
    #[arg(value_parser = bucket_name)]
    bucket: String,
    /// The file; `-` reads standard input.
    file: String,
    #[command(flatten)]
    layout: Layout,
    /// Replace keys that have another value. Of rows with the same key, the last wins.
    #[arg(long)]
    overwrite: bool,
    /// Leave keys that have another value as they are.
    #[arg(long, conflicts_with = "overwrite")]
    keep_existing: bool,
    /// Check the file, say what would change, and write nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Rows, by what the bucket has under their keys.
#[derive(Default)]
struct Tally {
    rows: u64,
    new: u64,
    equal: u64,
    different: u64,
    first_different: Option<Row>,
}

impl Tally {
    fn add(&mut self, rows: &[Row], present: &[Present]) {
        self.rows += rows.len() as u64;
        for (row, present) in rows.iter().zip(present) {
            match present {
                Present::No => self.new += 1,
                Present::Equal => self.equal += 1,
                Present::Different => {
                    self.different += 1;
                    self.first_different.get_or_insert_with(|| row.clone());
                }
            }
        }
    }
}

impl Load {
    pub(super) async fn run(self, client: &Client) -> Result<()> {
        let (input, target) =
            (Input::open(&self.file, &self.layout)?, Target { client, bucket: &self.bucket });
        let checked = self.check(&input, &target).await.map_err(CliError::before_any_write)?;
        if self.dry_run {
            // Only some credentials may read the app.
            if !client
                .app(&self.bucket)
                .await
                .is_ok_and(|app| app.is_none_or(|app| app.config.triggers.is_empty()))
            {
                note(
                    "a dry run runs no triggers: if the bucket has any, they may still reject rows",
                );
            }
            return report(&format!("{}; nothing was written", self.summary(&checked)));
        }
        let mut done = Tally::default();
        unless_stopped(self.write(&input, &target, &checked, &mut done)).await.map_err(
            |failure| {
                let (loaded, command) = match done.different {
                    conflicts @ 1.. if !self.keep_existing => {
                        (done.rows - conflicts, "it again with one of those")
                    }
                    _ => (done.rows, "the same command again"),
                };
                let text = format!(
                    "{failure}. At least {loaded} of {} rows are loaded: run {command} to continue",
                    checked.rows
                );
                if failure.is_unknown() { CliError::Unknown(text) } else { CliError::Other(text) }
            },
        )?;
        report(&self.summary(&done))
    }

    async fn check(&self, input: &Input, target: &Target<'_>) -> Result<Tally> {
        let mut indexes = Coverage::of_bucket(target.client, target.bucket, self.dry_run).await?;
        let (mut batches, progress) = (input.read(true)?, StatusLine::alone());
        let (mut tally, mut first, mut largest) = (Tally::default(), None, None::<Row>);
        let mut vacancy = Vacancy::default();
        while let Some(rows) = batches.next().await {
            let present = if self.overwrite && !self.dry_run {
                Vec::new()
            } else {
                vacancy.compare(target, &rows).await?
            };
            tally.add(&rows, &present);
            indexes.iter_mut().for_each(|index| index.add(&rows));
            first = first.or_else(|| rows.first().cloned());
            largest = largest.into_iter().chain(rows).max_by_key(|row| row.value.len());
            progress.show(&format!("checking: {} rows", tally.rows));
        }
        drop(progress);
        let read = batches.finish().await?;
        read.remarks.iter().for_each(|remark| note(remark));

        let duplicates = match read.duplicates {
            Some(found) => Some(input.describe(&found).await?),
            None => None,
        };
        match duplicates {
            Some(found) if self.overwrite => note(&format!("warning: {found}; the last wins")),
            Some(found) => {
                return Err(input
                    .error(format!("{found}: remove them, or let the last win with --overwrite. To keep all rows, build distinct keys with --key-template")));
            }
            None => {}
        }
        let (Some(first), Some(largest)) = (first, largest) else {
            return Err(input.error("it has no rows to load"));
        };
        indexes.iter().flat_map(|index| index.warnings(self.dry_run)).for_each(|text| note(&text));
        target.probe(&largest).await?;
        if self.dry_run {
            note(&format!("the first row is {}", first.describe()));
        }
        match tally.first_different.as_ref().filter(|_| !self.overwrite && !self.keep_existing) {
            Some(row) => Err(conflict(&tally, row, "nothing was written: ")),
            None => Ok(tally),
        }
    }

    async fn write(
        &self,
        input: &Input,
        target: &Target<'_>,
        checked: &Tally,
        tally: &mut Tally,
    ) -> Result<()> {
        let total = checked.rows;
        let existing = match self.overwrite {
            true => Existing::Overwritten,
            false if checked.new == total => Existing::Unexpected,
            false => Existing::Compared,
        };
        let (mut batches, progress) = (input.read(false)?, StatusLine::alone());
        let (mut sent, mut last_row, mut revision) = (FuturesOrdered::new(), None, None::<u64>);
        let mut credit = if existing == Existing::Unexpected { CREDIT } else { 0 };
        loop {
            while (sent.is_empty() || (sent.len() == 1 && revision.is_some()))
                && let Some(rows) = batches.next().await
            {
                let expected = revision.filter(|_| !sent.is_empty()).map(|known| known + 1);
                let after = std::mem::replace(&mut last_row, rows.last().cloned()).zip(expected);
                sent.push_back(async move {
                    (
                        if credit > 0 { target.try_insert(&rows, after).await } else { Ok(None) },
                        rows,
                    )
                });
            }
            let Some((inserted, rows)) = sent.next().await else { break };
            revision = inserted?;
            if revision.is_some() {
                credit += 1;
                tally.add(&rows, &vec![Present::No; rows.len()]);
            } else {
                credit = credit.min(CREDIT).saturating_sub(MISS_COST);
                target
                    .write(&rows, existing, &mut |rows, present| tally.add(rows, present))
                    .await?;
            }
            progress.show(&format!("loading: {} of {total} rows", tally.rows));
            if let Some(row) = tally.first_different.as_ref().filter(|_| !self.keep_existing) {
                return Err(conflict(tally, row, "the bucket has changed meanwhile: "));
            }
        }
        batches.finish().await.map(drop)
    }

    fn summary(&self, Tally { rows, new, equal, different, .. }: &Tally) -> String {
        let rows = if *rows == 1 { "1 row".to_owned() } else { format!("{rows} rows") };
        match (self.overwrite, self.dry_run) {
            (true, false) => format!("{rows}: all written"),
            (true, true) => {
                format!("{rows}: {new} new, {equal} unchanged, {different} to overwrite")
            }
            (false, _) if self.keep_existing => {
                format!("{rows}: {new} new, {equal} unchanged, {different} kept with another value")
            }
            (false, _) => format!("{rows}: {new} new, {equal} unchanged"),
        }
    }
}

fn conflict(tally: &Tally, first: &Row, context: &str) -> CliError {
    CliError::Other(format!(
        "{context}{} of the keys exist with another value, first {} in line {}. Choose --overwrite or --keep-existing",
        tally.different,
        rows::excerpt(&first.key),
        first.line
    ))
}
