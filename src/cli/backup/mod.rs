//! `kvdb backup …` and `kvdb restore`.

mod access;
mod create;
mod restore;
mod verify;

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use access::{KeyFile, Result, Selection, mebibytes, read_timelines};
use clap::Subcommand;
use kvdb_backup::{Keys, Retention, Verifier, clusters, prune};
use kvdb_engine::api::time::show_exactly;
use kvdb_engine::clock::wall_ms;
pub(super) use restore::Restore;

use super::terminal::error::CliError;
use super::terminal::io::{StatusLine, note, print_line};
use super::terminal::table::print_rows;
use crate::cli::client::{Client, ClientError};

#[derive(Debug, Subcommand)]
pub(super) enum Backup {
    /// Create or update a backup of the cluster. Needs the admin key, or a token with the role `backup`.
    #[command(after_help = "\
Examples:
  kvdb backup create /backups                 once, as from cron
  kvdb backup create /backups --follow        continuously
  kvdb backup create s3://backups/shop        to S3

S3 needs AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
The first run copies all data, later ones only the log since. Any point in between can be restored.")]
    Create(create::Create),
    /// List the periods that can be restored, one for each base.
    #[command(after_help = "Examples:\n  kvdb backup list /backups")]
    List {
        /// Directory with backups, or s3://BUCKET/PREFIX.
        store: String,
        #[command(flatten)]
        key_file: KeyFile,
    },
    /// Test a restore of the latest point, or check the data directory of a stopped node.
    #[command(after_help = "\
Examples:
  kvdb backup verify /backups
  kvdb backup verify /backups --all
  kvdb backup verify /var/lib/kvdb            the data of a stopped node")]
    Verify(verify::Verify),
    /// Delete what only points before the retention period need. Verifies the base that stays first.
    #[command(after_help = "\
Examples:
  kvdb backup prune /backups --keep 30d --dry-run
  kvdb backup prune /backups --keep 30d
  kvdb backup prune /backups --keep 30d --cluster ID --retired")]
    Prune {
        /// Directory with backups, or s3://BUCKET/PREFIX.
        store: String,
        #[command(flatten)]
        selection: Selection,
        /// The retention period, such as 12h or 30d.
        #[arg(long, value_name = "TIME", value_parser = retention)]
        keep: u64,
        /// Only show how much would be deleted.
        #[arg(long)]
        dry_run: bool,
        /// The cluster no longer exists: delete its latest point too, if that is older than --keep.
        #[arg(long, requires = "cluster")]
        retired: bool,
    },
    /// Generate a key for encrypted backups.
    #[command(after_help = "\
Examples:
  kvdb backup keygen backup.key
  kvdb backup create /backups --backup-key-file backup.key")]
    Keygen {
        /// The new key file.
        file: PathBuf,
    },
}

impl Backup {
    pub(super) async fn run(self, client: &Client) -> Result<()> {
        match self {
            Backup::Create(create) => create.run(client).await,
            Backup::List { store, key_file } => list(&store, &key_file).await,
            Backup::Verify(verify) => verify.run().await,
            Backup::Prune { store, selection, keep, dry_run, retired } => {
                let since = wall_ms().saturating_sub(keep.saturating_mul(1000));
                apply_retention(client, &store, &selection, Retention { since, retired, dry_run })
                    .await
            }
            Backup::Keygen { file } => keygen(&file),
        }
    }
}

async fn list(place: &str, key_file: &KeyFile) -> Result<()> {
    let (store, mut rows) = (key_file.open(place, false)?, Vec::new());
    for cluster in clusters(&store).await? {
        for timeline in read_timelines(&store, &cluster).await? {
            rows.extend(timeline.bases.iter().map(|base| {
                let until = timeline.reach(base).time;
                // The base of an empty cluster may have no time.
                let from = if base.manifest.time == 0 {
                    until.min(base.written_at)
                } else {
                    base.manifest.time
                };
                vec![
                    cluster.clone(),
                    show_exactly(from),
                    show_exactly(until),
                    mebibytes(base.bytes()),
                    mebibytes(timeline.log_of(base).iter().map(|range| range.bytes).sum()),
                    timeline.number.to_string(),
                    if base.manifest.recipient.is_some() { "yes" } else { "no" }.to_owned(),
                    timeline.reach(base).index.to_string(),
                ]
            }));
        }
    }
    if rows.is_empty() {
        note(&format!("{place} holds no restorable backup"));
    }
    print_rows(
        &["cluster", "from", "until", "rows", "log", "timeline", "encrypted", "index"],
        &rows,
    )
}

/// Parses `--keep`. A small number without a unit is probably meant as days, and as seconds would delete the history.
fn retention(text: &str) -> std::result::Result<u64, String> {
    match text.parse() {
        Ok(1..1000_u64) => Err(format!("add a unit: {text}d for days, {text}s for seconds")),
        _ => super::terminal::time::seconds(text),
    }
}

async fn apply_retention(
    client: &Client,
    place: &str,
    selection: &Selection,
    keep: Retention,
) -> Result<()> {
    let (store, cluster) = selection.open(place, None).await?;
    if keep.retired {
        match client.status().await {
            Ok(status) if status.cluster_id == cluster => {
                return Err(CliError::Usage(format!(
                    "the cluster {cluster} is running: --retired is for former ones"
                )));
            }
            Ok(_) => {}
            Err(error @ ClientError::Unreachable { tls: None, .. }) => {
                note(&format!("warning: could not check that the cluster has stopped: {error}"))
            }
            // A server has responded, so the mistake may be in --url or --ca.
            Err(error) => {
                return Err(CliError::Other(format!("the cluster may still be running: {error}")));
            }
        }
    }
    let line = StatusLine::alone();
    let progress = |bytes| line.show(&format!("{} verified", mebibytes(bytes)));
    let mut verifier = Verifier::new(&store, 0, &progress);
    let pruned = prune(&store, &cluster, keep, &mut verifier).await;
    line.show("");
    verifier.problems.iter().for_each(|problem| note(problem));
    let pruned = pruned?;
    let done = if keep.dry_run {
        format!("would be deleted ({})", mebibytes(pruned.bytes))
    } else {
        "deleted".to_owned()
    };
    print_line(format!("{} parts {done}", pruned.parts).as_bytes())?;
    match verifier.problems.is_empty() {
        true => Ok(()),
        false => Err(CliError::Other(
            "a base is corrupt, so older parts were kept: run `kvdb backup create --full`"
                .to_owned(),
        )),
    }
}

fn keygen(path: &Path) -> Result<()> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| {
        file.write_all(Keys::generate().as_bytes()).and_then(|()| file.sync_all())
    });
    written.map_err(|error| {
        CliError::Other(match error.kind() {
            ErrorKind::AlreadyExists => {
                format!("{} exists, and backups may need it: choose another name", path.display())
            }
            _ => format!("{}: {error}", path.display()),
        })
    })?;
    note(
        "keep a copy of this file away from the cluster: without it, the backup cannot be restored",
    );
    Ok(())
}
