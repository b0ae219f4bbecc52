//! `kvdb backup verify`.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use clap::Args;
use kvdb_backup::store::Store;
use kvdb_backup::{Timeline, Until, Verifier, is_data_of_node, verify_stopped};
use kvdb_engine::api::time::show_exactly;

use super::access::{
    Result, Selection, mebibytes, print_restored, read_timelines, restore_into, scratch,
};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{StatusLine, note, print_line};
use crate::cli::terminal::table::print_record;

#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// Directory with backups, or s3://BUCKET/PREFIX.
    store: String,
    #[command(flatten)]
    selection: Selection,
    /// Also check every older base, and that its log leads to the next one.
    #[arg(long)]
    all: bool,
    /// Directory for the restored data, which is deleted afterwards.
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    scratch: PathBuf,
}

impl Verify {
    pub(super) async fn run(self) -> Result<()> {
        if is_data_of_node(Path::new(&self.store)) {
            return check_stopped(self.store.into()).await;
        }
        let (store, cluster) = self.selection.open(&self.store, None).await?;
        let line = StatusLine::alone();
        let progress = |bytes| line.show(&format!("{} verified", mebibytes(bytes)));
        let mut verifier = Verifier::new(&store, 0, &progress);
        verifier.unmark_repaired(&cluster).await?;
        let (mut timelines, mut linked) = (read_timelines(&store, &cluster).await?, Vec::new());
        if self.all {
            verifier.all(&mut timelines).await?;
            for timeline in &timelines {
                linked.extend(self.replay_between_bases(&store, timeline).await?);
            }
        }
        let (latest, found) =
            restore_into(&store, &timelines, Until::End, None, &scratch(&self.scratch)?, "verify")
                .await;
        for damage in &found {
            verifier.report(damage).await;
        }
        verifier.problems.iter().for_each(|problem| note(problem));
        // A closed pipe must not turn a failure into exit code 0.
        let printed = print_restored(&latest?)
            .and_then(|()| linked.iter().try_for_each(|line| print_line(line.as_bytes())));
        if verifier.problems.is_empty() {
            if std::io::stderr().is_terminal() {
                note(if self.all {
                    "verified: every listed period is restorable"
                } else {
                    "verified: the latest point is restorable"
                });
            }
            return printed;
        }
        let text = "the backup is corrupt or incomplete, but its latest point is restorable. `kvdb backup list` shows the \
            restorable periods, and `kvdb backup create --full` adds a new base";
        Err(CliError::Other(text.to_owned()))
    }

    /// Checks that each base and its log give the same state as the next base. Returns a line for each.
    async fn replay_between_bases(
        &self,
        store: &Store,
        timeline: &Timeline,
    ) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        let pairs = timeline.bases.iter().zip(timeline.bases.iter().skip(1));
        for (from, to) in pairs.filter(|(from, to)| timeline.leads(from, to)) {
            let digest = async |base| {
                let until = Until::Index(to.manifest.index);
                let (restored, _) = restore_into(
                    store,
                    &[timeline.with_base(base)],
                    until,
                    None,
                    &scratch(&self.scratch)?,
                    "verify",
                )
                .await;
                restored.map(|restored| restored.digest)
            };
            let name = show_exactly(to.manifest.time);
            if digest(from).await? != digest(to).await? {
                return Err(CliError::Other(format!(
                    "DAMAGED: the log does not lead to the base of {name}"
                )));
            }
            lines.push(format!("the log leads to the base of {name}"));
        }
        Ok(lines)
    }
}

/// Checks every row in the data directory of a stopped node.
async fn check_stopped(data: PathBuf) -> Result<()> {
    let line = StatusLine::alone();
    line.show("counting rows");
    let checked = tokio::task::spawn_blocking(move || verify_stopped(&data)).await;
    let checked = checked.map_err(|error| CliError::Other(error.to_string()))??;
    drop(line);
    print_record(&[
        ("buckets", checked.buckets.to_string()),
        ("keys", checked.keys.to_string()),
        ("last entry", checked.last.to_string()),
        ("data", "sound".to_owned()),
    ])
}
