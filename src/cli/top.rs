//! `kvdb top`: the buckets, or one bucket's scripts and routes, that cause the most load.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;
use kvdb_engine::api::logs::one_line;
use kvdb_engine::api::usage::{Usage, UsageRow};

use super::client::Client;
use super::terminal::error::CliError;
use super::terminal::io::{note, print_json};
use super::terminal::key_encoding::bucket_name;
use super::terminal::table::print_rows;
use super::terminal::time::seconds;

pub(super) const EXAMPLES: &str = "\
Examples:
  kvdb top --admin-key A          all buckets; a cluster token with `monitor` works too
  kvdb top shop --key S           the scripts and routes of one bucket
  kvdb top --interval 10s --follow

All figures are summed over the nodes. The last three are what a bucket holds now, and the others
are per second. A bucket's writes run one at a time, so it is saturated when they reach a
running_ms of 1000.";

/// The columns after the name and the kind, with the divisors of their counts.
const COLUMNS: [(&str, f64); 11] = [
    ("running_ms", 1e3),
    ("waiting_ms", 1e3),
    ("requests", 1.0),
    ("errors", 1.0),
    ("rejected", 1.0),
    ("abandoned", 1.0),
    ("kib_in", 1024.0),
    ("kib_out", 1024.0),
    ("held_kib", 1024.0),
    ("connections", 1.0),
    ("watches", 1.0),
];
/// The first columns are rates, and the others are current amounts.
const RATES: usize = 8;
/// A bucket without requests is shown if it holds more idle connections than this, or anything else.
const IDLE_CONNECTIONS_MAX: u64 = 100;
type Counts = [u64; COLUMNS.len()];

#[derive(Debug, Args)]
pub(super) struct Top {
    /// Show the scripts and routes of this bucket.
    #[arg(value_parser = bucket_name)]
    bucket: Option<String>,
    /// Time over which the load is measured.
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = seconds)]
    interval: u64,
    /// Keep measuring, until Ctrl-C.
    #[arg(long, short)]
    follow: bool,
    /// Show at most this many rows.
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20)]
    limit: usize,
    /// Print a JSON object on each line.
    #[arg(long)]
    json: bool,
}

impl Top {
    pub(super) async fn run(self, client: &Client) -> Result<(), CliError> {
        if self.interval == 0 {
            return Err(CliError::Usage("--interval is at least 1s".to_owned()));
        }
        let sample = async || {
            client.usage(self.bucket.as_deref()).await.map(|usage| (Instant::now(), usage))
        };
        let mut before = sample().await?;
        loop {
            tokio::time::sleep(Duration::from_secs(self.interval)).await;
            let after = sample().await?;
            if before.1.partial || after.1.partial {
                note("a node did not respond , so its load is missing; `kvdb status` shows which");
            }
            self.print(&increase(&before.1, &after.1), (after.0 - before.0).as_secs_f64())?;
            if !self.follow {
                return Ok(());
            }
            before = after;
        }
    }

    fn print(&self, load: &[([&str; 2], Counts)], seconds: f64) -> Result<(), CliError> {
        let mut rows = Vec::new();
        for ([name, kind], counts) in load.iter().take(self.limit) {
            let rate = |(at, ((column, unit), count)): (usize, ((_, f64), &u64))| {
                let seconds = if at < RATES { seconds } else { 1.0 };
                (column, (*count as f64 / unit / seconds * 10.0).round() / 10.0)
            };
            let rates = COLUMNS.into_iter().zip(counts).enumerate().map(rate);
            if self.json {
                let names = [("name", serde_json::Value::from(*name)), ("kind", (*kind).into())];
                print_json(
                    &rates
                        .map(|(column, rate)| (column, rate.into()))
                        .chain(names)
                        .collect::<BTreeMap<_, _>>(),
                )?;
            } else {
                rows.push(
                    [one_line(name), one_line(kind)]
                        .into_iter()
                        .chain(rates.map(|(_, rate)| rate.to_string()))
                        .collect(),
                );
            }
        }
        if !rows.is_empty() {
            print_rows(&[&["name", "kind"][..], &COLUMNS.map(|(name, _)| name)].concat(), &rows)?;
        }
        match load.len() {
            0 => note(&format!(
                "no requests within {} s; `GET /-/usage` has the totals of earlier ones",
                self.interval
            )),
            all if all > self.limit => {
                note(&format!("{} of {all} rows; --limit shows more", self.limit))
            }
            _ => {}
        }
        Ok(())
    }
}

fn counts(row: &UsageRow) -> Counts {
    [
        row.running_us,
        row.waiting_us,
        row.requests,
        row.errors,
        row.rejected,
        row.abandoned,
        row.bytes_in,
        row.bytes_out,
        row.held_bytes,
        row.connections,
        row.watches,
    ]
}

/// The increase of each name and kind on the nodes that have responded both times. Rejections come first, then running time.
fn increase<'u>(before: &Usage, after: &'u Usage) -> Vec<([&'u str; 2], Counts)> {
    let totals = |row| {
        std::array::from_fn::<_, { COLUMNS.len() }, _>(|at| {
            counts(row).into_iter().take(RATES).nth(at).unwrap_or(0)
        })
    };
    let earlier: BTreeMap<_, _> =
        before.rows.iter().map(|row| ((row.node, &row.name, &row.kind), totals(row))).collect();
    let mut sums = BTreeMap::<_, Counts>::new();
    for row in after.rows.iter().filter(|row| before.nodes.contains(&row.node)) {
        // The counts start again when their node does.
        let old = earlier
            .get(&(row.node, &row.name, &row.kind))
            .filter(|old| old.iter().zip(counts(row)).all(|(old, new)| *old <= new));
        let pairs = counts(row).into_iter().zip(old.copied().unwrap_or_default());
        sums.entry([&*row.name, &*row.kind])
            .or_default()
            .iter_mut()
            .zip(pairs)
            .for_each(|(sum, (new, old))| *sum += new - old);
    }
    let is_shown = |[rates @ .., held, connections, watches]: &Counts| {
        *rates != [0; RATES] || held + watches > 0 || *connections > IDLE_CONNECTIONS_MAX
    };
    let mut sums: Vec<_> = sums.into_iter().filter(|(_, figures)| is_shown(figures)).collect();
    sums.sort_by_key(|&(_, figures @ [_, _, _, _, rejected, ..])| {
        std::cmp::Reverse((rejected > 0, figures))
    });
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_restarts_or_returns_does_not_distort_the_rates() {
        let usage = |rows: &[(u64, &str, u64)]| Usage {
            rows: rows
                .iter()
                .map(|&(node, name, requests)| UsageRow {
                    node,
                    name: name.to_owned(),
                    requests,
                    ..UsageRow::default()
                })
                .collect(),
            nodes: rows.iter().map(|row| row.0).collect(),
            partial: false,
        };
        let before = usage(&[(1, "a", 10), (2, "a", 500), (1, "idle", 7)]);
        let after =
            usage(&[(1, "a", 13), (2, "a", 2), (3, "a", 900), (1, "idle", 7), (1, "new", 6)]);
        let found: Vec<_> =
            increase(&before, &after).iter().map(|(key, figures)| (key[0], figures[2])).collect();
        assert_eq!(found, [("new", 6), ("a", 5)]);
        let mut holding = after;
        holding.rows[3].held_bytes = 9;
        assert_eq!(
            increase(&holding, &holding),
            [(["idle", ""], [0, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0])]
        );
    }
}
