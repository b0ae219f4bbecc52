//! `kvdb delete --prefix`: deletes any number of keys, a transaction at a time.

use super::calls::until_answered;
use super::console::{StatusLine, confirm, note, print_line, unless_stopped};
use super::failure::Failure;
use crate::client::{Client, ClientError};

/// A deletion by prefix.
pub(super) struct Deletion<'d> {
    pub(super) client: &'d Client,
    pub(super) bucket: &'d str,
    pub(super) prefix: &'d [u8],
}

impl Deletion<'_> {
    /// Prints the number of keys that were deleted, or that would be.
    pub(super) async fn run(&self, dry_run: bool, yes: bool) -> Result<(), Failure> {
        if self.prefix.is_empty() {
            return Err(Failure::Usage("--prefix is empty: name the keys to delete".to_owned()));
        }
        let mut count = 0;
        if dry_run || !yes {
            self.walk(true, &mut count).await?;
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
            Err(failure) => Err(Failure::Unknown(format!(
                "{failure}. At least {count} keys were deleted: run the command again to delete the rest"
            ))),
        }
    }

    async fn walk(&self, dry_run: bool, count: &mut u64) -> Result<(), Failure> {
        let (progress, mut cursor, mut may_miss) = (StatusLine::alone(), None, false);
        loop {
            let step = until_answered(async || {
                let step = self
                    .client
                    .delete_prefix(self.bucket, self.prefix, cursor.as_deref(), dry_run)
                    .await;
                may_miss |=
                    step.as_ref().is_err_and(|error| Failure::from(error.clone()).code() == 4);
                step
            });
            let step = step.await.map_err(name_older_version)?;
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

fn name_older_version(failure: Failure) -> Failure {
    match &failure {
        Failure::Client(ClientError::Refused { code, .. }) if code == "path_not_found" => {
            Failure::Other("deleting by prefix needs version 0.3: upgrade all nodes".to_owned())
        }
        _ => failure,
    }
}
