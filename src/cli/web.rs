//! `kvdb console`: serves the web console.

use std::net::SocketAddr;

use clap::Args;

use super::terminal::error::CliError;
use super::terminal::io::{note, report};
use super::terminal::signals::Stop;
use crate::cli::client::{Client, ClientError};
use crate::cli::console::Console;

pub(super) const EXAMPLES: &str = "\
Examples:
  kvdb console
  kvdb console shop --key S
  kvdb console --url https://db.example.com:7400 --ca ca.pem --admin-key A

Open the address that it prints, and keep it private: its token gives access to the keys that you passed. \
The admin key lists buckets but opens none. The page asks for any key that it lacks.";

#[derive(Debug, Args)]
pub(super) struct Web {
    /// The bucket to open first.
    bucket: Option<String>,
    /// The loopback address to serve on; port 0 chooses a free one.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:0")]
    listen: SocketAddr,
}

impl Web {
    pub(super) async fn run(self, client: &Client) -> Result<(), CliError> {
        let console = Console::bind(self.listen, client.clone(), self.bucket).await;
        let console = console
            .map_err(|error| CliError::Other(format!("--listen {}: {error}", self.listen)))?;
        match client.status().await {
            // A proxy may block the admin API, and still serve buckets.
            Err(error @ ClientError::Refused { .. }) => {
                note(&format!("warning: no cluster status: {error}"))
            }
            status => drop(status?),
        }
        let mut stop = Stop::listen()?;
        report(&format!("the console is at {}", console.url()))?;
        note("Ctrl-C stops it");
        tokio::select! {
            () = console.serve() => {}
            () = stop.received() => {}
        }
        Ok(())
    }
}
