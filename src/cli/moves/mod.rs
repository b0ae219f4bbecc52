//! `kvdb bucket move` and `kvdb restore --in-place`. Neither stores anything locally: when run again, they read where they are.

mod checks;
mod client;
mod driver;
mod forced;
pub(super) mod in_place;
mod patience;
mod phase;

use std::cell::Cell;

use clap::Args;
use kvdb_node::config::Secret;

use self::driver::Mover;
use super::terminal::error::CliError;
use super::terminal::io::note;
use super::terminal::signals::Stop;
use crate::cli::client::{Client, parse_urls};

type Result<T> = std::result::Result<T, CliError>;

pub(super) const EXAMPLES: &str = "\
Examples:
  export KVDB_URL=https://old1:7400,https://old2:7400 KVDB_ADMIN_KEY=A KVDB_TO_ADMIN_KEY=B
  kvdb bucket move shop --to https://new1:7400,https://new2:7400 --forward     start, or resume
  kvdb bucket move shop --to https://new1:7400,https://new2:7400 --finish      delete the old rows
  kvdb bucket move shop --to https://new1:7400,https://new2:7400 --abort       before the cutover
  kvdb bucket move shop --forget                                               free the old name

Clients keep writing during the copy, and pause briefly at the cutover.";

#[derive(Debug, Args)]
pub(crate) struct MoveBucket {
    /// Name of the bucket.
    bucket: String,
    /// URLs of the target cluster's nodes, with commas.
    #[arg(long, value_name = "URLS", required_unless_present = "forget")]
    to: Option<String>,
    /// Admin key of the target cluster.
    #[arg(long, env = "KVDB_TO_ADMIN_KEY", hide_env_values = true, value_name = "KEY")]
    to_admin_key: Option<Secret>,
    /// Afterwards, pass on the requests that still arrive at the source. Without it, they get 421.
    #[arg(long, group = "action")]
    forward: bool,
    /// Stop forwarding for a bucket that has moved.
    #[arg(long, group = "action")]
    no_forward: bool,
    /// Undo a move whose target has not opened yet.
    #[arg(long, group = "action")]
    abort: bool,
    /// With --abort or --finish: act although the target is lost or no longer has the bucket.
    #[arg(long, requires = "action", conflicts_with_all = ["forward", "no_forward", "forget"])]
    force: bool,
    /// With --abort --force: act although the target has passed the bucket on. Make sure that no cluster has it.
    #[arg(long, requires_all = ["abort", "force"])]
    ignore_later_moves: bool,
    /// Delete the rows that the source has kept, once the backups of both clusters have the move.
    #[arg(long, group = "action")]
    finish: bool,
    /// After --finish: free the name at the source, and end forwarding. At a target: delete a partial copy.
    #[arg(long, group = "action")]
    forget: bool,
    /// Copy without TLS, although the rows include secrets and key hashes.
    #[arg(long)]
    allow_http: bool,
    /// Begin although the uncompressed rows would not fit. The copy still stops before the disks are full.
    #[arg(long)]
    skip_space_check: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

impl MoveBucket {
    pub(super) async fn run(self, source: &Client) -> Result<()> {
        let Some(to) = self.to.as_deref().filter(|_| !self.forget) else {
            return driver::forget(source, &self.bucket, self.yes).await;
        };
        let urls = parse_urls(to)?;
        let key = self.to_admin_key.as_ref().map(|key| key.expose().trim().to_owned());
        if key.is_none() && !self.force {
            return Err(CliError::Usage(
                "pass the target's admin key in KVDB_TO_ADMIN_KEY or --to-admin-key".to_owned(),
            ));
        }
        let mover = Mover {
            bucket: &self.bucket,
            source,
            target: source.of_cluster(urls.clone(), key),
            urls,
            forwards: (self.forward || self.no_forward).then_some(self.forward),
            is_confirmed: self.yes,
            is_closing: Cell::new(false),
        };
        match self {
            MoveBucket { force: true, finish: true, .. } => mover.force_finish().await,
            MoveBucket { force: true, .. } => mover.force_abort(self.ignore_later_moves).await,
            MoveBucket { abort: true, .. } => mover.abort().await,
            MoveBucket { finish: true, .. } => mover.finish().await,
            _ => {
                checks::before_move(&mover, self.allow_http, !self.skip_space_check).await?;
                run_to_an_end(&mover).await
            }
        }
    }
}

/// Moves the bucket. Neither an error nor Ctrl-C leaves it closed, as long as both clusters respond.
async fn run_to_an_end(mover: &Mover<'_>) -> Result<()> {
    let mut stop = Stop::listen()?;
    let stopped = async {
        stop.received().await;
        if mover.is_closing.get() {
            note("completing the cutover; press Ctrl-C again to undo the move instead");
            stop.received().await;
        }
        Err(CliError::Other("stopped".to_owned()))
    };
    let result = tokio::select! {
        result = mover.complete() => result,
        result = stopped => result,
    };
    let Err(error) = result else { return Ok(()) };
    if !mover.is_closing.get() {
        note(
            "the source serves the bucket as before. Run the command again to resume, or with --abort to delete the copy",
        );
        return Err(error);
    }
    note(&format!("the cutover did not complete: {error}"));
    let settled = tokio::select! {
        settled = mover.settle() => settled,
        () = stop.received() => Err(CliError::Other("stopped".to_owned())),
    };
    match settled {
        Ok(true) => Ok(()),
        Ok(false) => {
            Err(CliError::Other("the move was undone, and the source serves the bucket".to_owned()))
        }
        Err(error) => Err(CliError::Unknown(format!(
            "{error}. The bucket may be closed in both clusters: run the command again, or with --abort"
        ))),
    }
}
