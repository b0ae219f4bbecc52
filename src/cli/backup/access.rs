//! Options and steps that the backup commands share.

use std::path::{Path, PathBuf};

use clap::Args;
use kvdb_backup::store::{Store, prefix_warning};
use kvdb_backup::{Corruption, Keys, Restored, Timeline, Until, clusters, restore, timelines};
use kvdb_engine::clock::random_name;
use kvdb_replica::storage::Workspace;
use kvdb_rows::error::Error;
use kvdb_rows::kv::BucketName;
use kvdb_rows::progress::Progress;

use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, unless_stopped};
use crate::cli::terminal::progress::ProgressLine;
use crate::cli::terminal::shell::{path_option, quoted};
use crate::cli::terminal::table::print_record;

pub(super) type Result<T> = std::result::Result<T, CliError>;

#[derive(Debug, Args)]
pub(crate) struct KeyFile {
    /// Key file of an encrypted backup, from `kvdb backup keygen`.
    #[arg(long, env = "KVDB_BACKUP_KEY_FILE", value_name = "FILE", hide_env_values = true)]
    backup_key_file: Option<PathBuf>,
}

impl KeyFile {
    pub(super) fn open(&self, place: &str, create: bool) -> Result<Store> {
        let keys = Keys::load(self.backup_key_file.as_deref())?;
        prefix_warning(place)
            .filter(|_| create)
            .inspect(|warning| note(&format!("warning: {warning}")));
        Ok(Store::open(place, create, keys.into(), |error| {
            note(&format!("retrying: {}", CliError::from(error.clone())))
        })?)
    }
}

#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// The cluster, if there are backups of several: an id that `kvdb backup list` shows.
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    #[command(flatten)]
    key_file: KeyFile,
}

impl Selection {
    /// Returns ` --cluster ID` for a printed command, or nothing.
    pub(super) fn cluster_option(&self) -> String {
        self.cluster.iter().map(|id| format!(" --cluster {}", quoted(id))).collect()
    }

    /// Returns ` --backup-key-file FILE` for a printed command, or nothing.
    pub(super) fn key_option(&self) -> String {
        path_option("--backup-key-file", self.key_file.backup_key_file.as_deref())
    }

    /// Opens a store and selects the named cluster, the only one, or that of a running node.
    pub(super) async fn open(
        &self,
        place: &str,
        running: Option<&Client>,
    ) -> Result<(Store, String)> {
        let store = self.key_file.open(place, false)?;
        let known = Vec::from_iter(clusters(&store).await?);
        let chosen = match (&self.cluster, &known[..], running) {
            (_, [], _) => return Err(CliError::Other(format!("there is no backup in {place}"))),
            (Some(cluster), ..) | (None, [cluster], _) => Some(cluster.clone()),
            (None, _, Some(client)) => {
                note(
                    "using the backup of the running cluster; --cluster selects that of a former one",
                );
                Some(client.status().await?.cluster_id)
            }
            (None, _, None) => None,
        };
        let problem = match (chosen.filter(|cluster| known.contains(cluster)), &self.cluster) {
            (Some(cluster), _) => return Ok((store, cluster)),
            (None, Some(name)) => format!("no backup of `{name}`; there are"),
            (None, None) => {
                "the store has backups of several clusters; choose one with --cluster".to_owned()
            }
        };
        Err(CliError::Other(format!("{problem}: {}", known.join(", "))))
    }
}

pub(super) async fn read_timelines(store: &Store, cluster: &str) -> Result<Vec<Timeline>> {
    let timelines = timelines(store, cluster).await?;
    timelines.iter().flat_map(|timeline| &timeline.damaged).for_each(note_corruption);
    if timelines.iter().any(|timeline| timeline.lacks_encryption(store)) {
        note(
            "warning: a key file is given, but the backup has bases that are not encrypted: check who wrote them",
        );
    }
    Ok(timelines)
}

pub(super) fn note_corruption(damage: &Corruption) {
    note(&format!("warning: skipped {damage}"));
}

pub(super) fn scratch(parent: &Path) -> Result<Workspace> {
    Workspace::scratch(parent, &random_name()).map_err(wrong_directory)
}

pub(super) fn wrong_directory(error: Error) -> CliError {
    match error {
        Error::Invalid(text) => CliError::Usage(text),
        error => error.into(),
    }
}

/// Restores with a progress line that names a task. Also returns the corrupt parts that it met.
pub(super) async fn restore_into(
    store: &Store,
    timelines: &[Timeline],
    until: Until<'_>,
    only: Option<&BucketName>,
    data: &Workspace,
    task: &str,
) -> (Result<Restored>, Vec<Corruption>) {
    let (line, mut found) = (ProgressLine::new(), Vec::new());
    let progress =
        |progress: &Progress| line.show(&Progress { task: task.to_owned(), ..progress.clone() });
    let restored = unless_stopped(async {
        Ok(restore(store, timelines, until, only, data.path(), &mut found, &progress).await?)
    })
    .await;
    (restored, found)
}

pub(super) fn next_write(restored: &Restored) -> String {
    restored.left_out.map_or("none in the backup".to_owned(), |next| next.to_string())
}

pub(super) fn print_restored(restored: &Restored) -> Result<()> {
    let mut fields = vec![
        ("buckets", restored.buckets.to_string()),
        ("keys", restored.keys.to_string()),
        ("restored until", restored.last.to_string()),
        ("next write", next_write(restored)),
    ];
    if restored.ended > 0 {
        fields.push(("expired since", format!("{} of the keys", restored.ended)));
    }
    print_record(&fields)
}

pub(super) fn mebibytes(bytes: u64) -> String {
    // A small backup must not look empty.
    let least = if bytes > 0 { 0.1 } else { 0.0 };
    format!("{:.1} MiB", (bytes as f64 / f64::from(1 << 20)).max(least))
}
