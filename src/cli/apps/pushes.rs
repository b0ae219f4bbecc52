//! `kvdb pushes`.

use clap::Args;
use kvdb_engine::api::logs::one_line;
use kvdb_engine::api::time::show;
use kvdb_engine::features::apps::api::PastPush;

use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print_json};
use crate::cli::terminal::table::print_rows;

#[derive(Debug, Args)]
pub(crate) struct Pushes {
    /// Name of the bucket.
    bucket: String,
    /// Print a JSON object on each line.
    #[arg(long)]
    json: bool,
}

impl Pushes {
    pub(crate) async fn run(self, client: &Client) -> Result<(), CliError> {
        let pushes = client.pushes(&self.bucket).await?;
        if pushes.is_empty() {
            note("no pushes are recorded");
        }
        if self.json {
            return pushes.iter().try_for_each(print_json);
        }
        let row = |PastPush { version, time, by, message }: &PastPush| {
            vec![version.to_string(), show(*time), by.clone(), one_line(message)]
        };
        print_rows(
            &["version", "time", "by", "message"],
            &pushes.iter().map(row).collect::<Vec<_>>(),
        )
    }
}
