//! The queries of `kvdb index`.

use clap::Args;
use kvdb_engine::features::indexes::Scalar;
use kvdb_engine::values::limits::LIST_LIMIT_DEFAULT;

use super::{Named, Result};
use crate::cli::client::Client;
use crate::cli::indexes::client::{IndexPage, IndexQuery};
use crate::cli::terminal::io::{note, print_lines};
use crate::cli::terminal::revisions::Revisions;

/// Selects the entries of an index.
#[derive(Debug, Default, Args)]
pub(crate) struct Matching {
    /// The values of the leading fields. Each is JSON, or else a string.
    #[arg(id = "leading", value_name = "VALUE", allow_negative_numbers = true)]
    values: Vec<String>,
    /// The lowest value of the next field.
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    start: Option<String>,
    /// Only lower values of the next field than this.
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    end: Option<String>,
    /// The last word of a search matches all words that begin with it.
    #[arg(long)]
    partial: bool,
    /// Read from this node, not the leader: faster, maybe stale.
    #[arg(long)]
    stale: bool,
}

impl Matching {
    pub(super) fn of(values: Vec<String>) -> Self {
        Matching { values, ..Matching::default() }
    }

    pub(super) fn query(&self) -> IndexQuery {
        let json = |text: &String| match Scalar::parse(text.as_bytes()) {
            Some(_) => text.clone(),
            None => serde_json::Value::from(text.as_str()).to_string(),
        };
        let mut query = IndexQuery::default();
        query.set(
            "match",
            Some(format!("[{}]", self.values.iter().map(json).collect::<Vec<_>>().join(","))),
        );
        query.set("start", self.start.as_ref().map(json));
        query.set("end", self.end.as_ref().map(json));
        query.set("partial", self.partial.then_some("true"));
        query.set("consistency", self.stale.then_some("stale"));
        query
    }
}

#[derive(Debug, Args)]
pub(crate) struct Query {
    #[command(flatten)]
    named: Named,
    #[command(flatten)]
    matching: Matching,
    /// Print the records too, as KEY=VALUE.
    #[arg(long)]
    values: bool,
    /// Maximum number of keys; without it, all are listed.
    #[arg(long)]
    limit: Option<usize>,
    /// Leave out this many matches first.
    #[arg(long)]
    skip: Option<u64>,
    /// List in descending order.
    #[arg(long)]
    reverse: bool,
    /// Print a JSON text on each line: "KEY", or with --values ["KEY",VALUE].
    #[arg(long)]
    json: bool,
}

impl Query {
    pub(super) async fn run(self, client: &Client) -> Result<()> {
        let (mut query, mut left) = (self.matching.query(), self.limit.unwrap_or(usize::MAX));
        query.set("values", self.values.then_some("true"));
        query.set("reverse", self.reverse.then_some("true"));
        query.set("format", Some(if self.json { "jsonl" } else { "text" }));
        query.set("skip", self.skip.map(|skip| skip.to_string()));
        let mut revisions = Revisions::default();
        let mut is_first = true;
        loop {
            query.set("limit", Some(left.min(LIST_LIMIT_DEFAULT).to_string()));
            let IndexPage { body, cursor, revision, warnings } =
                client.index_page(&self.named.bucket, &self.named.name, "keys", &query).await?;
            if std::mem::take(&mut is_first) {
                warn(&warnings);
            }
            let lines = body?;
            revisions.note(revision);
            print_lines(&lines)?;
            left = left.saturating_sub(memchr::memchr_iter(b'\n', &lines).count());
            if cursor.is_none() || left == 0 {
                return Ok(());
            }
            query.set("skip", None::<String>);
            query.set("cursor", cursor);
        }
    }
}

/// Prints a record, a count or a rank.
pub(super) async fn print(
    client: &Client,
    named: &Named,
    part: &str,
    query: &IndexQuery,
) -> Result<()> {
    let page = client.index_page(&named.bucket, &named.name, part, query).await?;
    warn(&page.warnings);
    print_lines(&[page.body?.trim_ascii_end(), b"\n"].concat())
}

/// A shell removes the quotes that the node's warnings ask for.
fn warn(warnings: &[String]) {
    for warning in warnings {
        note(&format!("warning: {warning}. In a shell, write '\"7\"' for text"));
    }
}
