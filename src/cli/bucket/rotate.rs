//! `kvdb bucket rotate`.

use clap::Args;
use kvdb_engine::api::Applied;
use kvdb_engine::api::access::KeyRotation;
use kvdb_engine::clock::random_name;

use crate::cli::client::{Client, Retry};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print_line};
use crate::cli::terminal::time;

pub(super) const EXAMPLES: &str = "\
Examples:
  kvdb bucket rotate shop write --key S                  print a new write key
  kvdb bucket rotate shop secret --to NEW --overlap 7d --key S
`kvdb token list` shows when the previous key was last used, and `kvdb token revoke` ends it early.
For a key that has leaked, use `kvdb bucket change`, which has no overlap.";

#[derive(Debug, Args)]
pub(in crate::cli) struct Rotate {
    /// Name of the bucket.
    bucket: String,
    /// The key to replace.
    #[arg(value_name = "KIND", value_parser = ["secret", "write", "read"])]
    kind: String,
    /// The new key. Without it, a random one is generated and printed.
    #[arg(long, value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// Time for which the previous key stays valid: seconds, or as in 1h.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = time::seconds)]
    overlap: u64,
}

impl Rotate {
    pub(super) async fn run(self, client: &Client) -> Result<(), CliError> {
        let Rotate { bucket, kind, to, overlap } = self;
        let is_generated = to.is_none();
        let rotation = KeyRotation { replace: kind, with: to.unwrap_or_else(random_name), overlap };
        if is_generated {
            // Fails early for a wrong key or bucket, so that usually no unused key is printed.
            client.bucket(&bucket).await?;
            // Before the rotation, so that the key is never in use without being saved.
            print_line(rotation.with.as_bytes()).map_err(|error| {
                CliError::Other(format!(
                    "{error}; the new key was not saved, so nothing was changed"
                ))
            })?;
        }
        let once = client.with_idempotency_key(Some(random_name()));
        let mut attempts = Retry::default();
        let rotated = attempts.run(async || once.rotate_key(&bucket, &rotation).await).await;
        match &rotated {
            // Even after a definite error, an earlier attempt may have been applied.
            Err(error) if attempts.was_unknown() || error.applied() != Some(Applied::No) => {
                note(match is_generated {
                    true => {
                        "the key may have been replaced: keep the printed key, and repeat the command with it as --to"
                    }
                    false => {
                        "the key may have been replaced: repeat the command with the same --to"
                    }
                })
            }
            Err(_) if is_generated => note("the printed key is not in use"),
            _ => {}
        }
        let replaced = rotated?.replaced.join(" and ");
        let overlap = humantime::format_duration(std::time::Duration::from_secs(overlap));
        note(&match replaced.is_empty() {
            true => format!(
                "the {} key has this value already, so nothing was changed",
                rotation.replace
            ),
            false => format!(
                "the previous {replaced} key stays valid for {overlap}; `kvdb token list {bucket}` shows its last use"
            ),
        });
        Ok(())
    }
}
