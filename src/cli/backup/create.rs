//! `kvdb backup create`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Args;
use kvdb_backup::{PartStream, Source, Writer};
use kvdb_engine::api::ErrorReason;
use kvdb_engine::api::time::{show, show_exactly};
use kvdb_engine::clock::wall_ms;
use kvdb_node::config::{Intervals, Task};
use kvdb_rows::error;
use kvdb_rows::error::Error;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::access::{KeyFile, Result, mebibytes};
use crate::cli::client::{Client, ClientError, Parts};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{StatusLine, note, print_line};

/// Retries of a request while the node is still closing earlier copies, and the pause before each.
const BUSY_RETRIES: usize = 20;
const BUSY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Directory for backups, on another disk than the nodes', or s3://BUCKET/PREFIX.
    store: String,
    /// Copy all data as a new base, even if the log would do.
    #[arg(long)]
    full: bool,
    /// Run until Ctrl-C, and copy new entries every three seconds.
    #[arg(long)]
    follow: bool,
    /// Upload at most this many bytes per second; 0 for no limit.
    #[arg(long, value_name = "BYTES")]
    bytes_per_second: Option<u64>,
    #[command(flatten)]
    key_file: KeyFile,
}

impl Create {
    pub(super) async fn run(mut self, client: &Client) -> Result<()> {
        let rate = self.bytes_per_second.filter(|rate| *rate > 0);
        let mut writer = Writer::new(self.key_file.open(&self.store, true)?, rate);
        let node = Remote::new(client.clone(), Arc::default());
        if !self.follow {
            // An unreachable node has its own exit code and advice.
            client.status().await?;
            let result = self.round(&node, &mut writer).await;
            if result.is_err()
                && node.has_failed.load(Ordering::Relaxed)
                && let Err(error @ ClientError::Unreachable { .. }) = client.status().await
            {
                return Err(error.into());
            }
            return result;
        }
        loop {
            match self.round(&node, &mut writer).await {
                Ok(()) | Err(CliError::Closed) => self.full = false,
                Err(error) => note(&format!("retrying: {error}")),
            }
            tokio::time::sleep(Intervals::default().of(Task::Backup)).await;
        }
    }

    async fn round(&self, node: &Remote, writer: &mut Writer) -> Result<()> {
        let line = StatusLine::alone();
        let progress = |bytes| line.show(&format!("{} copied", mebibytes(bytes)));
        let added = writer.add(node, self.full, &progress).await?;
        drop(line);
        // This tells the node what is stored. If it fails, `kvdb cluster compact` only keeps waiting, and says so.
        let _ = node.copy_log(added.index + 1).await;
        added.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
        let time = if self.follow { format!("{} ", show(wall_ms())) } else { String::new() };
        if let Some(base) = &added.base {
            print_line(format!("{time}all rows as of {}", show_exactly(base.time)).as_bytes())?;
        }
        if added.entries > 0 || !self.follow {
            let bytes = mebibytes(added.bytes);
            let text = format!("{time}{} entries of the log; {bytes} in all", added.entries);
            print_line(text.as_bytes())?;
        }
        if added.is_first {
            note(&format!("started a new backup in {}", self.store));
        }
        Ok(())
    }
}

/// A node, as the command line reaches it.
struct Remote {
    client: Client,
    /// The node that sent the last base. No other can confirm that the base's data was not damaged.
    base_node: Mutex<Option<Client>>,
    /// Tells an error of the node from one of the store: the writer reports both as text.
    has_failed: Arc<AtomicBool>,
}

impl Source for Remote {
    async fn cluster(&self) -> error::Result<String> {
        Ok(self.client.status().await.map_err(|error| self.failed(error))?.cluster_id)
    }

    async fn copy_state(&self) -> error::Result<PartStream> {
        let parts = self.client.copy_state().await.map_err(|error| self.failed(error))?;
        *self.base_node.lock() = Some(self.client.only_sender_of(&parts));
        Ok(self.forward(parts))
    }

    async fn copy_log(&self, from: u64) -> error::Result<Option<PartStream>> {
        let mut retries = 0..BUSY_RETRIES;
        loop {
            match self.client.copy_log(from).await {
                Err(ClientError::Refused { status: 409, .. }) => return Ok(None),
                Err(ClientError::Refused { code, .. })
                    if code == "overloaded" && retries.next().is_some() =>
                {
                    tokio::time::sleep(BUSY_PAUSE).await;
                }
                Err(error) => return Err(self.failed(error)),
                Ok(parts) => return Ok(Some(self.forward(parts))),
            }
        }
    }

    fn state_sender(&self) -> Option<Self> {
        let client = self.base_node.lock().clone()?;
        Some(Remote::new(client, Arc::clone(&self.has_failed)))
    }
}

impl Remote {
    fn new(client: Client, has_failed: Arc<AtomicBool>) -> Self {
        Remote { client, base_node: Mutex::default(), has_failed }
    }

    fn failed(&self, error: ClientError) -> Error {
        self.has_failed.store(true, Ordering::Relaxed);
        let (reason, text) = (error.reason(), CliError::from(error).to_string());
        match reason {
            // The error adds these words again.
            Some(ErrorReason::Election) => Error::NoLeader(text.replacen("no leader: ", "", 1)),
            _ => Error::Io(text),
        }
    }

    /// Passes parts on as they arrive.
    fn forward(&self, mut parts: Parts) -> PartStream {
        let ((passed, taken), has_failed) = (mpsc::channel(1), Arc::clone(&self.has_failed));
        tokio::spawn(async move {
            loop {
                let part = match parts.next().await {
                    Ok(part) => part.unwrap_or_default(),
                    Err(error) => {
                        has_failed.store(true, Ordering::Relaxed);
                        return note(&error.to_string());
                    }
                };
                let is_last = part.is_empty();
                if passed.send(part).await.is_err() || is_last {
                    return;
                }
            }
        });
        taken
    }
}
