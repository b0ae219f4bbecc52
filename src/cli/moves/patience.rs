//! Repeats a series of steps after a failure that may pass. Each attempt begins by reading the state, so none is applied twice.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Result;
use crate::api::ErrorCode;
use crate::cli::client::{ClientError, ROOM_WAIT};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::note;

/// Maximum time without progress.
const STALL_MAX: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A step whose outcome was unknown can be applied late, and make the next one conflict. More have another cause.
const CONFLICTS_MAX: u32 = 2;
const BACKUP_MINUTES_MAX: u64 = 30;

/// The failures since the last progress.
#[derive(Clone, Copy)]
struct Failures {
    since: Instant,
    pause: Duration,
    conflicts: u32,
}

/// Decides how long to keep trying.
#[derive(Default)]
pub(super) struct Patience(Cell<Option<Failures>>);

impl Patience {
    pub(super) fn note_progress(&self) {
        self.0.set(None);
    }

    pub(super) async fn repeat<T>(&self, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        loop {
            let error = match attempt().await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            let first = Failures { since: Instant::now(), pause: PAUSE_MIN, conflicts: 0 };
            let Failures { since, pause, conflicts } = self.0.get().unwrap_or(first);
            let is_conflict = matches!(&error, CliError::Client(error) if error.code() == Some(ErrorCode::Conflict));
            let lacks_room = matches!(&error, CliError::Client(error) if error.code() == Some(ErrorCode::DiskFull));
            let fails_tls =
                matches!(&error, CliError::Client(ClientError::Unreachable { tls: Some(_), .. }));
            let may_pass = (error.is_retryable() && !fails_tls)
                || (lacks_room && since.elapsed() < ROOM_WAIT)
                || error.is_unknown()
                || (is_conflict && conflicts < CONFLICTS_MAX);
            if !may_pass || since.elapsed() > STALL_MAX {
                return Err(error);
            }
            if !lacks_room && pause < PAUSE_MAX && pause * 2 >= PAUSE_MAX {
                note(&format!("retrying for up to a minute: {error}"));
            }
            self.0.set(Some(Failures {
                since,
                pause: (pause * 2).min(PAUSE_MAX),
                conflicts: conflicts + u32::from(is_conflict),
            }));
            sleep(pause).await;
        }
    }
}

/// Waits while the backup of the source or the target lacks a move.
pub(super) async fn wait_for_backup(
    side: &str,
    lacks_move: impl AsyncFn() -> Result<bool>,
) -> Result<()> {
    note(&format!("waiting until the {side}'s backup has the move; `kvdb status` shows its state"));
    let deadline = Instant::now() + Duration::from_secs(60 * BACKUP_MINUTES_MAX);
    while Patience::default().repeat(&lacks_move).await? {
        if Instant::now() >= deadline {
            return Err(CliError::Other(format!(
                "the {side}'s backup lacks the move after {BACKUP_MINUTES_MAX} minutes, so nothing was deleted: check `kvdb status` there, and run this command again"
            )));
        }
        sleep(PAUSE_MAX).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_backup_ends() {
        for (minutes, succeeds) in [(29, true), (31, false)] {
            let done = Instant::now() + Duration::from_secs(60 * minutes);
            let waited = wait_for_backup("source", async || Ok(Instant::now() < done)).await;
            assert_eq!((waited.is_ok(), Instant::now() >= done), (succeeds, succeeds));
        }
    }
}
