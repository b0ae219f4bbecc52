//! `kvdb restore`.

use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use bytes::Bytes;
use clap::Args;
use kvdb_backup::{Restored, Until, export_restored};
use kvdb_engine::api::NewBucket;
use kvdb_engine::clock::wall_ms;
use kvdb_node::member::found_restored;
use kvdb_replica::storage::Workspace;
use kvdb_rows::kv::BucketName;
use tokio::sync::mpsc;

use super::access::{
    Result, Selection, next_write, note_corruption, print_restored, read_timelines, restore_into,
    scratch, wrong_directory,
};
use crate::cli::bucket::export::Lines;
use crate::cli::bucket::import::Import;
use crate::cli::client::Client;
use crate::cli::moves::in_place::{Arguments, InPlace, Saved};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::note;
use crate::cli::terminal::shell::{quoted, quoted_path};

/// Lines of a bucket that wait to be sent.
const LINES_MAX: usize = 1000;

#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// Directory with backups, or s3://BUCKET/PREFIX.
    #[arg(long, value_name = "STORE")]
    from: String,
    #[command(flatten)]
    selection: Selection,
    /// The timeline, as `kvdb backup list` shows it. Default: the newest that has the point.
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<u64>,
    /// New data directory for the first node of a new cluster.
    #[arg(long, value_name = "DIR", conflicts_with = "bucket")]
    data: Option<PathBuf>,
    /// Restore only this bucket, into the running cluster.
    #[arg(long, value_name = "NAME", value_parser = bucket_name)]
    bucket: Option<BucketName>,
    /// Its new name, if the old one is taken.
    #[arg(long = "as", value_name = "NAME", requires = "bucket", value_parser = bucket_name)]
    new_name: Option<BucketName>,
    /// Replace the existing bucket's data and app. Its hosts, access keys, tokens and secrets stay. Needs the admin key.
    #[arg(long, requires = "bucket", conflicts_with_all = ["new_name", "data"])]
    in_place: bool,
    /// Allow the data of another bucket that had the same name, or of another cluster.
    #[arg(long, requires = "in_place")]
    other_origin: bool,
    /// Begin although the uncompressed rows would not fit. The copy still stops before the disks are full.
    #[arg(long, requires = "in_place")]
    skip_space_check: bool,
    /// Do not ask for confirmation.
    #[arg(long, requires = "in_place")]
    yes: bool,
    /// Directory in which the bucket's data is restored first.
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    scratch: PathBuf,
    /// As it was at this RFC 3339 time: 2026-12-22T09:00:00Z. Default: the latest point.
    #[arg(long, value_name = "TIME", value_parser = moment, conflicts_with_all = ["ago", "revision", "index"])]
    at: Option<u64>,
    /// As it was this long ago: 10m, 2h.
    #[arg(long, value_name = "TIME", value_parser = crate::cli::terminal::time::seconds, conflicts_with_all = ["revision", "index"])]
    ago: Option<u64>,
    /// As it was after this revision of the bucket. With --data, name the bucket too: shop@812.
    #[arg(long, value_name = "[BUCKET@]REVISION", value_parser = revision, conflicts_with = "index")]
    revision: Option<Revision>,
    /// As it was after this entry of the log.
    #[arg(long, value_name = "INDEX")]
    index: Option<u64>,
    /// Id of the node that will start on the data.
    #[arg(long, value_name = "ID", default_value = "1", value_parser = clap::value_parser!(u64).range(1..))]
    node_id: u64,
}

/// A revision, and the bucket that counts it unless that is clear.
#[derive(Clone, Debug, PartialEq)]
struct Revision {
    bucket: Option<BucketName>,
    number: u64,
}

fn bucket_name(text: &str) -> std::result::Result<BucketName, String> {
    BucketName::parse(text).map_err(|error| error.to_string())
}

fn revision(text: &str) -> std::result::Result<Revision, String> {
    let (bucket, number) = match text.split_once('@') {
        Some((bucket, number)) => (Some(bucket_name(bucket)?), number),
        None => (None, text),
    };
    let number =
        number.parse().map_err(|_| "write a revision as a number, or as BUCKET@NUMBER".to_owned());
    Ok(Revision { bucket, number: number? })
}

/// Reads a time with its zone. Without one, it could be hours off.
fn moment(text: &str) -> std::result::Result<u64, String> {
    let time =
        text.parse::<jiff::Timestamp>().ok().and_then(|time| time.as_millisecond().try_into().ok());
    time.ok_or_else(|| {
        "write an RFC 3339 time with its zone, and at most nine decimals: 2026-12-22T09:00:00Z or 2026-12-22T10:00:00+01:00"
            .to_owned()
    })
}

impl Restore {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        if self.at.is_some_and(|at| at > wall_ms()) {
            return Err(CliError::Usage("--at is in the future".to_owned()));
        }
        let until = self.until()?;
        if let (Some(_), Until::Time(time), false) = (self.ago, until, self.in_place) {
            let time = humantime::format_rfc3339_millis(kvdb_engine::api::time::moment(time));
            note(&format!("to repeat this restore, replace --ago with --at {time}"));
        }
        match (&self.data, &self.bucket) {
            (Some(data), _) => self.new_cluster(until, data).await,
            (None, Some(bucket)) if self.in_place => {
                self.replace_bucket(client, until, bucket).await
            }
            (None, Some(bucket)) => self.one_bucket(client, until, bucket).await,
            (None, None) => {
                let text = "say what to restore: --bucket NAME, or --data DIR for everything";
                Err(CliError::Usage(text.to_owned()))
            }
        }
    }

    fn until(&self) -> Result<Until<'_>> {
        Ok(match (self.at, self.ago, self.index, &self.revision) {
            (Some(time), ..) => Until::Time(time),
            (_, Some(ago), ..) => Until::Time(wall_ms().saturating_sub(ago.saturating_mul(1000))),
            (_, _, Some(index), _) => Until::Index(index),
            (.., Some(Revision { bucket, number })) => {
                let bucket = bucket.as_ref().or(self.bucket.as_ref()).ok_or_else(|| {
                    let text = format!(
                        "each bucket counts its own revisions: name one, as in --revision BUCKET@{number}"
                    );
                    CliError::Usage(text)
                })?;
                Until::Revision { bucket, number: *number, alone: self.bucket.is_some() }
            }
            (None, None, None, None) => Until::End,
        })
    }

    /// Also returns the ID of the backup's cluster.
    async fn restore(
        &self,
        until: Until<'_>,
        data: &Workspace,
        into: Option<(&Client, &BucketName)>,
    ) -> Result<(Restored, String)> {
        let (running, only) = into.unzip();
        let (store, cluster) = self.selection.open(&self.from, running).await?;
        let mut timelines = read_timelines(&store, &cluster).await?;
        let has_several = timelines.len() > 1;
        timelines.retain(|timeline| self.timeline.is_none_or(|number| number == timeline.number));
        if timelines.is_empty() {
            return Err(CliError::Other(
                "there is no such timeline: `kvdb backup list` shows them".to_owned(),
            ));
        }
        let (restored, found) =
            restore_into(&store, &timelines, until, only, data, "restore").await;
        found.iter().for_each(note_corruption);
        let restored = restored?;
        if has_several {
            note(&format!("using timeline {}", restored.timeline));
        }
        Ok((restored, cluster))
    }

    async fn new_cluster(&self, until: Until<'_>, data: &Path) -> Result<()> {
        let workspace = Workspace::claim(data).map_err(wrong_directory)?;
        let restored = self.restore(until, &workspace, None).await;
        let (restored, _) = restored
            .inspect_err(|_| note(&format!("nothing was restored into {}", data.display())))?;
        found_restored(data, self.node_id, restored.end).await?;
        // In this order, a restore that has printed nothing can always be repeated.
        let printed = print_restored(&restored);
        workspace.keep()?;
        printed?;
        note(&format!(
            "start it with the options of your first node, but with `--data {} --node-id {}`, and the other nodes on empty \
             directories with --voter. Access keys and tokens that were revoked since work again. Jobs are paused until `kvdb job resume --all`, but work queues are not",
            data.display(),
            self.node_id
        ));
        note("consumers of a feed must start over: their copies may have later changes");
        Ok(())
    }

    fn printed_arguments(&self) -> Arguments {
        let mut selection = self.selection.cluster_option();
        selection.extend(self.timeline.map(|number| format!(" --timeline {number}")));
        selection.extend(self.other_origin.then_some(" --other-origin"));
        selection.extend(self.skip_space_check.then_some(" --skip-space-check"));
        let is_url = self.from.contains("://");
        Arguments {
            store: if is_url { quoted(&self.from) } else { quoted_path(Path::new(&self.from)) },
            key_file: self.selection.key_option(),
            scratch: match self.scratch == std::env::temp_dir() {
                true => String::new(),
                false => format!(" --scratch {}", quoted_path(&self.scratch)),
            },
            selection,
        }
    }

    /// Restores the bucket aside, which verifies it, and only then touches the cluster.
    async fn replace_bucket(
        &self,
        client: &Client,
        mut until: Until<'_>,
        bucket: &BucketName,
    ) -> Result<()> {
        let in_place = InPlace::prepare(client, bucket.as_str(), self.printed_arguments()).await?;
        if in_place.is_resumed() && self.ago.is_some() {
            let remedy = in_place
                .unfinished()
                .map(|point| format!("to finish it, run `{}`", in_place.command(point.revision)));
            let remedy = remedy.as_deref().unwrap_or("pass --revision or --at");
            let cause =
                "an earlier restore of this bucket is unfinished, and --ago now means a later time";
            return Err(CliError::Usage(format!("{cause}: {remedy}")));
        }
        let resumed = in_place.unfinished().filter(|_| matches!(until, Until::End));
        if let Some(point) = resumed {
            note(&format!(
                "resuming the unfinished restore of revision {}, which needs the same --from and --cluster",
                point.revision
            ));
            until = Until::Revision { bucket, number: point.revision, alone: true };
        }
        loop {
            let data = scratch(&self.scratch)?;
            let (restored, cluster) = self.restore(until, &data, Some((client, bucket))).await?;
            let saved = Saved::open(data.path(), bucket)?;
            // When an interrupted restore is run again, a continuous backup already has its first steps.
            if let Some(number) = saved.revision_before_restore() {
                until = Until::Revision { bucket, number, alone: true };
                continue;
            }
            saved.check_current()?;
            if resumed.is_some_and(|point| point != saved.point()) {
                let remedy =
                    "pass its --from, --cluster and --timeline, or choose a point with --revision";
                return Err(CliError::Other(format!(
                    "the unfinished restore was from another backup: {remedy}"
                )));
            }
            if !self.other_origin && in_place.unfinished() != Some(saved.point()) {
                if cluster != in_place.cluster && self.selection.cluster_option().is_empty() {
                    return Err(CliError::Other(format!(
                        "this is the backup of another cluster, so nothing was replaced: check --from and --url, or confirm with --cluster {cluster}"
                    )));
                }
                in_place.check_origin(&saved, &cluster)?;
            }
            in_place.check_version(&saved)?;
            if !self.skip_space_check {
                in_place.check_room(&saved).await?;
            }
            if cluster != in_place.cluster {
                note(&format!("this is the backup of another cluster, {cluster}"));
            }
            note(&format!(
                "the backup is verified, as of {}. Next write: {}",
                restored.last,
                next_write(&restored)
            ));
            return in_place.run(&saved, self.yes).await;
        }
    }

    /// Restores a bucket aside, and brings it into a cluster that runs.
    async fn one_bucket(
        &self,
        client: &Client,
        until: Until<'_>,
        bucket: &BucketName,
    ) -> Result<()> {
        let new_name = self.new_name.as_ref().unwrap_or(bucket).as_str();
        let import =
            Import::prepare(client, new_name, NewBucket::default(), new_name != bucket.as_str())
                .await?;
        if import.is_taken().await? {
            let text = format!("the bucket `{new_name}` exists: choose a new name with --as");
            return Err(CliError::Other(text));
        }
        let data = scratch(&self.scratch)?;
        let (restored, _) = self.restore(until, &data, Some((client, bucket))).await?;
        Saved::open(data.path(), bucket)?.check_current()?;
        let (lines, reader) = lines_of(data.path().to_owned(), bucket.clone(), restored.time);
        let imported = import.run(lines).await;
        // It uses the directory until it has ended.
        drop(reader.join());
        imported?;
        note(&format!("as of {}. Next write: {}", restored.last, next_write(&restored)));
        Ok(())
    }
}

/// The lines of a restored bucket.
fn lines_of(data: PathBuf, bucket: BucketName, time: u64) -> (Lines, JoinHandle<()>) {
    let (sent, lines) = mpsc::channel(LINES_MAX);
    let reader = std::thread::spawn(move || {
        let mut send = |text: Bytes| {
            let mut lines = text.split_inclusive(|byte| *byte == b'\n');
            lines.all(|line| sent.blocking_send(Ok(text.slice_ref(line))).is_ok())
        };
        if let Err(error) = export_restored(&data, &bucket, time, wall_ms(), &mut send) {
            // Fails only if nobody wants the lines any more.
            let _ = sent.blocking_send(Err(error.into()));
        }
    });
    (Lines::new(lines), reader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_without_a_zone_is_refused() {
        assert_eq!(moment("2001-09-09T01:46:40Z"), Ok(1_000_000_000_000));
        assert_eq!(moment("2001-09-09 01:46:40Z"), Ok(1_000_000_000_000));
        assert_eq!(moment("2001-09-09T02:46:40.123+01:00"), Ok(1_000_000_000_123));
        assert_eq!(moment("2001-09-09T00:46:40,123456789-01:00"), Ok(1_000_000_000_123));
        for bad in ["09:00", "2001-09-09T01:46:40", "2001-09-09", "now", ""] {
            assert!(moment(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_revision_may_name_its_bucket() {
        let read = |text| revision(text).map(|Revision { bucket, number }| (bucket, number));
        assert_eq!(read("812"), Ok((None, 812)));
        assert_eq!(read("shop@812"), Ok((Some(BucketName::parse("shop").unwrap()), 812)));
        for bad in ["", "shop", "shop@", "@812", "812@shop", "-1", "a b@1"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
