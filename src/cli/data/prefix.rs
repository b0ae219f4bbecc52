//! `kvdb delete --prefix`: deletes any number of keys, a transaction at a time.

use crate::cli::client::{Client, Retry};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{StatusLine, confirm, note, print_line, unless_stopped};

/// A deletion by prefix.
pub(crate) struct Deletion<'d> {
    pub(crate) client: &'d Client,
    pub(crate) bucket: &'d str,
    pub(crate) prefix: &'d [u8],
}

impl Deletion<'_> {
    /// Prints the number of keys that were deleted, or that would be.
    pub(crate) async fn run(&self, dry_run: bool, yes: bool) -> Result<(), CliError> {
        if self.prefix.is_empty() {
            return Err(CliError::Usage("--prefix is empty: name the keys to delete".to_owned()));
        }
        let mut count = 0;
        if dry_run || !yes {
            self.walk(true, &mut count).await.map_err(CliError::before_any_write)?;
            if dry_run || count == 0 {
                return print_line(count.to_string().as_bytes());
            }
            let prefix = String::from_utf8_lossy(self.prefix);
            confirm(&format!(
                "Delete {count} keys that begin with `{}` from {}?",
                prefix.escape_debug(),
                self.bucket
            ))?;
            count = 0;
        }
        match unless_stopped(self.walk(false, &mut count)).await {
            Ok(()) => print_line(count.to_string().as_bytes()),
            Err(failure) if count == 0 => Err(failure),
            Err(
                failure @ CliError::Client(kvdb_client::ClientError::Refused {
                    status: 400, ..
                }),
            ) => Err(CliError::Other(format!(
                "{failure}. {count} keys were deleted before that: correct it, and run the command again"
            ))),
            Err(failure) => Err(CliError::Unknown(format!(
                "{failure}. At least {count} keys were deleted: run the command again to delete the rest"
            ))),
        }
    }

    async fn walk(&self, dry_run: bool, count: &mut u64) -> Result<(), CliError> {
        let (progress, mut cursor, mut may_miss) = (StatusLine::alone(), None, false);
        let mut limit = 1000;
        loop {
            let mut retry = Retry::default();
            let step = retry.run(async || {
                self.client
                    .delete_prefix(self.bucket, self.prefix, cursor.as_deref(), limit, dry_run)
                    .await
            });
            let step = step.await;
            may_miss |= retry.was_unknown();
            // The triggers of a whole page may exceed a limit of one transaction.
            if limit > 1
                && matches!(&step, Err(kvdb_client::ClientError::Refused { code, .. }) if code == "too_large" || code == "script_limit")
                && !retry.was_unknown()
            {
                limit /= 2;
                continue;
            }
            let step = step.map_err(|error| {
                match CliError::from(error) {
                    failure if dry_run || failure.is_unknown() || !retry.was_unknown() => failure,
                    failure => CliError::Unknown(format!(
                        "{failure}. The response to an earlier attempt was lost, so it may have deleted keys"
                    )),
                }
            })?;
            (*count, cursor) = (*count + step.deleted, step.cursor);
            if cursor.is_none() {
                break;
            }
            progress.show(&format!("{count} keys {}", if dry_run { "counted" } else { "deleted" }));
        }
        drop(progress);
        if may_miss && !dry_run {
            note("a response was lost, so the count may be too low");
        }
        Ok(())
    }
}
