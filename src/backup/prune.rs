//! Retention: deletes what only older points need, after verifying the base that takes its place.

use std::time::Duration;

use futures::{TryStreamExt, stream};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use super::catalog::{Base, Range, ReadError};
use super::store::{Object, Store};
use super::timeline::{Timeline, order};
use super::verify::Verifier;

/// An upload without progress for this long is abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);
const DELETES_AT_A_TIME: usize = 16;

/// The points to keep.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// The earliest time that stays restorable, in milliseconds since 1970.
    pub since: u64,
    /// True if the cluster is gone, so that its latest point expires too.
    pub retired: bool,
    /// True to change nothing.
    pub dry_run: bool,
}

/// The amount that was deleted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pruned {
    /// Objects.
    pub parts: usize,
    /// Their size.
    pub bytes: u64,
}

/// Prunes the backup of a cluster. Corrupt bases are reported to the verifier, and older ones stay in their place.
pub async fn prune(
    store: &Store,
    cluster: &str,
    keep: Retention,
    verifier: &mut Verifier<'_>,
) -> Result<Pruned> {
    let mut pruner = Pruner { store, keep, verifier, pruned: Pruned::default() };
    let mut timelines = Timeline::list(store, cluster).await?;
    for timeline in &mut timelines {
        timeline.read_bases(store, Some(keep.since)).await?;
        if !timeline.is_established() {
            pruner.remove_abandoned(&timeline.name).await?;
        } else if timeline.last_time() < keep.since {
            timeline.read_ranges(store, 0).await?;
        }
    }
    order(&mut timelines);
    let current = if keep.retired { None } else { timelines.pop() };
    let (expired, live): (Vec<_>, Vec<_>) =
        timelines.into_iter().partition(|timeline| timeline.last_time() < keep.since);
    if let Some(current) = &current
        && !expired.is_empty()
    {
        pruner.verified_base(current, u64::MAX).await?.ok_or_else(no_base)?;
    }
    for timeline in expired {
        pruner.remove(store.list(&timeline.name, "").await?).await?;
    }
    for timeline in live.iter().chain(&current) {
        if timeline.has_other_bases {
            pruner.trim(timeline).await?;
        }
    }
    Ok(pruner.pruned)
}

fn no_base() -> Error {
    Error::Conflict("the current timeline has no intact base, so older ones are kept: run `kvdb backup create --full`".to_owned())
}

struct Pruner<'p, 'v> {
    store: &'p Store,
    keep: Retention,
    verifier: &'p mut Verifier<'v>,
    pruned: Pruned,
}

impl Pruner<'_, '_> {
    /// The newest intact base that restores a time.
    async fn verified_base(&mut self, timeline: &Timeline, time: u64) -> Result<Option<Base>> {
        let mut timeline = timeline.unread();
        timeline.read_bases(self.store, None).await?;
        timeline.bases.retain(|base| base.manifest.time <= time);
        while let Some(base) = timeline.bases.pop() {
            match self.verifier.base(&base).await {
                Err(_) if mutant::is(Mutant::PruneUnverified) => return Ok(Some(base)),
                Ok(()) => return Ok(Some(base)),
                Err(ReadError::Damaged(damage)) if self.keep.dry_run => {
                    self.verifier.problems.push(damage.to_string())
                }
                Err(ReadError::Damaged(damage)) => self.verifier.report(&damage).await,
                Err(ReadError::Other(error)) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Deletes everything before the base that the retention needs, and abandoned uploads.
    async fn trim(&mut self, timeline: &Timeline) -> Result<()> {
        let mut complete = Vec::new();
        for folder in self.store.folders(&format!("{}/base", timeline.name)).await? {
            match self.store.exists(&Base::manifest_name(&folder)).await? {
                true => complete.push(folder),
                false => self.remove_abandoned(&folder).await?,
            }
        }
        if complete.first() == timeline.bases.first().map(|base| &base.name) {
            return Ok(());
        }
        let Some(kept) = self.verified_base(timeline, self.keep.since).await? else {
            return Ok(());
        };
        complete.retain(|folder| *folder < kept.name);
        let mut objects = self.store.list(&timeline.name, "").await?;
        objects.retain(|object| {
            let name = object.name.replacen("/corrupt/", "/", 1);
            let is_in = |folder: &String| {
                name.strip_prefix(folder)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            };
            Range::parse(&name, 0).is_some_and(|range| range.end.index <= kept.manifest.index)
                || complete.iter().any(is_in)
                || (name.contains('#') && object.age > ABANDONED_AFTER)
        });
        self.remove(objects).await
    }

    async fn remove_abandoned(&mut self, folder: &str) -> Result<()> {
        let objects = self.store.list(folder, "").await?;
        if objects.iter().all(|object| object.age > ABANDONED_AFTER) {
            self.remove(objects).await
        } else {
            Ok(())
        }
    }

    async fn remove(&mut self, objects: Vec<Object>) -> Result<()> {
        self.pruned.parts += objects.len();
        self.pruned.bytes += objects.iter().map(|object| object.bytes).sum::<u64>();
        if self.keep.dry_run {
            return Ok(());
        }
        // Descriptions last: by them, the next run finds what an interrupted one has left.
        let is_description = |name: &String| {
            name.ends_with("/manifest") || name.ends_with("/checked") || name.contains("/corrupt/")
        };
        let (descriptions, data): (Vec<_>, Vec<_>) =
            objects.into_iter().map(|object| object.name).partition(is_description);
        let store = self.store;
        for names in [data, descriptions] {
            let remove = |name: String| async move { store.remove(&name).await };
            stream::iter(names.into_iter().map(Ok))
                .try_for_each_concurrent(DELETES_AT_A_TIME, remove)
                .await?;
        }
        Ok(())
    }
}
