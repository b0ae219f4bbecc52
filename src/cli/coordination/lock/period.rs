//! `kvdb lock --once-per`. The key `NAME@once:LENGTH:START` marks each period in which the command has succeeded.

use std::io::IsTerminal;
use std::time::Duration;

use kvdb_engine::clock::wall_ms;
use kvdb_engine::features::coordination::call::ONCE;

use crate::cli::client::{Bucket, WriteOptions};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::note;
use crate::cli::terminal::time::seconds;

const DAY: u64 = 86_400;

pub(super) fn length(text: &str) -> Result<u64, String> {
    Some(seconds(text)?)
        .filter(|period| (1..=366 * DAY).contains(period))
        .filter(|period| *period < DAY || period % DAY == 0)
        .ok_or_else(|| {
            "a period is 1s to 24h, or up to 366 whole days; for a monthly job, use 1d".to_owned()
        })
}

pub(super) struct Period<'p> {
    bucket: &'p Bucket,
    key: String,
    length: u64,
}

impl<'p> Period<'p> {
    /// This uses the host's own clock, as cron does. So the hosts agree on the period even if their clocks differ.
    pub(super) fn current(bucket: &'p Bucket, name: &str, length: u64) -> Self {
        let start = wall_ms() / 1000 / length * length;
        Period { bucket, key: format!("{name}{ONCE}{length}:{start}"), length }
    }

    pub(super) async fn is_done(&self) -> Result<bool, CliError> {
        let is_done = self.bucket.get(&self.key).await?.is_some();
        // cron would mail any output.
        if is_done && std::io::stderr().is_terminal() {
            note(&format!(
                "the command has succeeded in this period: to repeat it, delete `{}`",
                self.key
            ));
        }
        Ok(is_done)
    }

    /// The mark outlasts its period, because another host may still be waiting for the lock.
    pub(super) async fn mark_done(&self) {
        let ttl = Duration::from_secs(self.length + DAY.min(60 * self.length));
        if let Err(error) =
            self.bucket.set_expiring(&self.key, "", ttl, &WriteOptions::default()).await
        {
            note(&format!(
                "warning: cannot record the success, so another host may repeat the command: {error}"
            ));
        }
    }
}
