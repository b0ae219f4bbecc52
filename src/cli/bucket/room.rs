//! Checks the disk space for the parts of an import that are not keys: files, jobs, scripts and indexes.

use crate::cli::client::{BULK_BYTES_MIN, Client, ROOM_WAIT};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::progress::POLL;

/// The space is checked whenever this many more bytes of the export are read.
const UNCHECKED_BYTES_MAX: usize = 256 << 10;

/// Stops an import before the writes of other buckets would fail.
pub(super) struct RoomCheck<'r> {
    client: &'r Client,
    bucket: &'r str,
    bytes: usize,
    checked_bytes: usize,
}

impl<'r> RoomCheck<'r> {
    pub(super) fn new(client: &'r Client, bucket: &'r str) -> Self {
        RoomCheck { client, bucket, bytes: 0, checked_bytes: 0 }
    }

    /// Counts a line before it is written. A key needs no check here, because its transaction has one.
    pub(super) async fn before_line(&mut self, bytes: usize, is_key: bool) -> Result<(), CliError> {
        self.bytes += bytes;
        if is_key || self.bytes - self.checked_bytes < UNCHECKED_BYTES_MAX {
            return Ok(());
        }
        self.checked_bytes = self.bytes;
        self.wait_for_room().await
    }

    async fn wait_for_room(&self) -> Result<(), CliError> {
        if self.check().await.is_ok() {
            return Ok(());
        }
        tokio::time::sleep(ROOM_WAIT).await;
        self.check().await
    }

    /// Waits for work that the cluster does by itself. That cannot pause, so this fails as soon as space is short, and the
    /// deletion of the partial bucket then ends the work.
    pub(super) async fn during(
        &self,
        work: impl Future<Output = Result<(), CliError>>,
    ) -> Result<(), CliError> {
        if self.bytes < BULK_BYTES_MIN {
            return work.await;
        }
        self.wait_for_room().await?;
        let watch = async {
            loop {
                tokio::time::sleep(POLL).await;
                self.check().await?;
            }
        };
        tokio::select! {
            result = work => result,
            result = watch => result,
        }
    }

    async fn check(&self) -> Result<(), CliError> {
        self.client.lack_of_room(self.bucket).await.map_or(Ok(()), |error| Err(error.into()))
    }
}
