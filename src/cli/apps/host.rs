//! `kvdb host`.

use clap::Subcommand;

use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print_json};
use crate::cli::terminal::key_encoding::bucket_name;
use crate::cli::terminal::table::print_rows;

#[derive(Debug, Subcommand)]
pub(crate) enum Host {
    /// Serve a bucket's app at a host name. Needs the admin key.
    #[command(after_help = "\
Examples:
  kvdb host add shop.example.com shop
  kvdb host add shop.localhost shop        needs neither DNS nor a certificate

Only there can an app use cookies. DNS and certificates are yours to set up.")]
    Add {
        /// The host name, without scheme and port.
        host: String,
        /// Name of the bucket.
        #[arg(value_parser = bucket_name)]
        bucket: String,
    },
    /// List the bound hosts.
    #[command(after_help = "Examples:\n  kvdb host list")]
    List {
        /// Print a JSON object on each line.
        #[arg(long)]
        json: bool,
    },
    /// Stop serving an app at a host name. Remove its DNS record first.
    #[command(alias = "delete", after_help = "Examples:\n  kvdb host remove shop.example.com")]
    Remove {
        /// The host name.
        host: String,
    },
}

impl Host {
    pub(crate) async fn run(self, client: &Client) -> Result<(), CliError> {
        match self {
            Host::Add { host, bucket } => Ok(client.bind_host(&host, Some(&bucket)).await?),
            Host::List { json: true } => client.hosts().await?.iter().try_for_each(print_json),
            Host::List { json: false } => {
                let hosts = client.hosts().await?.into_iter();
                let rows = hosts.map(|entry| {
                    vec![entry.host, entry.bucket.unwrap_or_else(|| "(deleted)".to_owned())]
                });
                print_rows(&["host", "bucket"], &rows.collect::<Vec<_>>())
            }
            Host::Remove { host } => {
                client.bind_host(&host, None).await?;
                note(&format!(
                    "warning: {host} now serves the data API, where any bucket's scripts get the app's cookies: remove \
                     its DNS record"
                ));
                Ok(())
            }
        }
    }
}
