//! Repeats a series of steps after a failure that may pass. Each attempt begins by reading the state, so none is applied twice.

use std::cell::Cell;
use std::time::Duration;

use kvdb_engine::api::ErrorCode;
use tokio::time::{Instant, sleep};

use super::Result;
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

/// Waits while the backup of the source or the target lacks a move. One that works may have a long interval, so only one that
/// fails ends the wait.
pub(super) async fn wait_for_backup(
    side: &str,
    lacks_move: impl AsyncFn() -> Result<bool>,
    failure: impl AsyncFn() -> Result<Option<String>>,
) -> Result<()> {
    note(&format!("waiting until the {side}'s backup has the move; `kvdb status` shows its state"));
    let mut worked_at = Instant::now();
    while Patience::default().repeat(&lacks_move).await? {
        match Patience::default().repeat(&failure).await? {
            None => worked_at = Instant::now(),
            Some(why) if worked_at.elapsed().as_secs() >= 60 * BACKUP_MINUTES_MAX => {
                return Err(CliError::Other(format!(
                    "the {side}'s backup has failed for {BACKUP_MINUTES_MAX} minutes, so nothing was deleted: {why}. Correct that, and run this command again"
                )));
            }
            Some(_) => {}
        }
        sleep(PAUSE_MAX).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_ends_only_for_a_backup_that_fails() {
        for (minutes, fails, succeeds) in [(29, true, true), (31, true, false), (120, false, true)]
        {
            let done = Instant::now() + Duration::from_secs(60 * minutes);
            let waited = wait_for_backup(
                "source",
                async || Ok(Instant::now() < done),
                async || Ok(fails.then(String::new)),
            )
            .await;
            assert_eq!((waited.is_ok(), Instant::now() >= done), (succeeds, succeeds));
        }
    }
}
