//! Verifies a backup without disk space: checksums, the digests of all rows, and the chain of ranges.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use kvdb_replica::storage::{Pace, Paced};
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{APPLIED, is_meta, meta_bucket};
use kvdb_rows::kv::{BucketId, BucketMeta, Replaced, Row};

use super::catalog::{Base, Corruption, Range, Read, ReadError, blame, corrupt};
use super::parts::{Origin, Rows};
use super::store::Store;
use super::timeline::{Timeline, timelines};

/// Reads parts at a limited speed, and collects the problems.
pub struct Verifier<'v> {
    store: &'v Store,
    paced: Paced,
    bytes: u64,
    progress: &'v (dyn Fn(u64) + Sync),
    /// The problems so far.
    pub problems: Vec<String>,
}

/// Checks that all bases are complete, and reads the newest one and one that `turn` selects, each with its log. Returns the
/// problems.
pub async fn verify_sample(
    store: &Store,
    cluster: &str,
    bytes_per_second: u64,
    turn: usize,
) -> Result<Vec<String>> {
    let mut timelines = timelines(store, cluster).await?;
    let mut verifier = Verifier::new(store, bytes_per_second, &|_| ());
    if timelines.last().is_none_or(|current| current.bases.is_empty()) {
        return Ok(vec!["the backup has no usable base".to_owned()]);
    }
    for timeline in &timelines {
        // Marked parts were reported before.
        for damage in
            timeline.damaged.iter().filter(|damage| !timeline.marked.contains(&damage.name))
        {
            verifier.report(damage).await;
        }
        verifier
            .problems
            .extend(missing_first_base(timeline).filter(|_| timeline.damaged.is_empty()));
    }
    let mut bases: Vec<Base> =
        timelines.iter().flat_map(|timeline| timeline.bases.clone()).collect();
    let (newest, older) = (bases.pop(), bases.get(turn % bases.len().max(1)).cloned());
    for base in [newest, older] {
        if let Some(base) = base
            && let Some(timeline) =
                timelines.iter_mut().find(|timeline| timeline.bases.contains(&base))
        {
            verifier.span(timeline, &base).await?;
        }
    }
    Ok(verifier.problems)
}

fn missing_first_base(timeline: &Timeline) -> Option<String> {
    let has_log_before =
        |base: &Base| timeline.ranges.iter().any(|range| range.end.index <= base.manifest.index);
    timeline
        .bases
        .first()
        .is_none_or(has_log_before)
        .then(|| format!("the first base of timeline {} is missing", timeline.number))
}

impl<'v> Verifier<'v> {
    /// A verifier that reads at most so many bytes per second, or any number for 0. `progress` gets the bytes so far.
    pub fn new(
        store: &'v Store,
        bytes_per_second: u64,
        progress: &'v (dyn Fn(u64) + Sync),
    ) -> Self {
        Verifier {
            store,
            paced: Pace(bytes_per_second).begin(),
            bytes: 0,
            progress,
            problems: Vec::new(),
        }
    }

    /// Verifies every base and range of these timelines, and that there is no gap.
    pub async fn all(&mut self, timelines: &mut [Timeline]) -> Result<()> {
        for (earlier, timeline) in timelines.iter_mut().enumerate() {
            // A corrupt range matters only if no other replaces it, and then it is a gap.
            let bases = timeline.damaged.iter().filter(|damage| damage.name.contains("/base/"));
            self.problems.extend(bases.map(Corruption::to_string));
            let (number, first) =
                (timeline.number, timeline.bases.first().map(|base| &base.manifest));
            self.problems.extend(missing_first_base(timeline));
            if earlier > 0 && first.is_some_and(|base| base.origin == Some(Origin::Gap)) {
                self.problems.push(format!(
                    "the backup has a gap before timeline {number}: {}",
                    Origin::Gap
                ));
            }
            for base in timeline.bases.clone() {
                self.span(timeline, &base).await?;
            }
            // Spare ranges too: a later base or restore may need them.
            let Some(base) = timeline.bases.last().cloned() else { continue };
            let used: BTreeSet<_> = timeline
                .bases
                .iter()
                .flat_map(|base| timeline.log_of(base))
                .map(|range| &range.name)
                .collect();
            let spare: Vec<_> = timeline
                .ranges
                .iter()
                .filter(|range| !used.contains(&range.name))
                .cloned()
                .collect();
            for range in spare {
                self.passes(timeline, base.read_range(self.store, &range).await.map(drop)).await?;
            }
        }
        Ok(())
    }

    /// Removes the marks of parts that are intact again, as after a copy from a replica of the store.
    pub async fn unmark_repaired(&mut self, cluster: &str) -> Result<()> {
        for mut timeline in Timeline::list(self.store, cluster).await? {
            timeline.read_bases(self.store, Some(u64::MAX)).await?;
            for name in timeline.marked.clone() {
                let is_intact = match (Range::parse(&name, 0), timeline.bases.last()) {
                    (Some(range), Some(base)) => base.read_range(self.store, &range).await.is_ok(),
                    (Some(_), None) => false,
                    (None, _) => match timeline.read_base(self.store, name.clone()).await {
                        Ok(Some(base)) => self.base(&base).await.is_ok(),
                        _ => false,
                    },
                };
                if is_intact {
                    Timeline::mark(self.store, &name, false).await?;
                }
            }
        }
        Ok(())
    }

    /// Verifies a base, and its log up to the next base.
    async fn span(&mut self, timeline: &mut Timeline, base: &Base) -> Result<()> {
        let next = timeline.bases.iter().skip_while(|other| other.name != base.name).nth(1);
        let end = next.map_or(timeline.last.index, |next| next.manifest.index);
        let read = self.base(base).await;
        self.passes(timeline, read).await?;
        loop {
            let ranges = timeline
                .log_of(base)
                .into_iter()
                .take_while(|range| range.first <= end)
                .cloned()
                .collect();
            let read = self.log(base, ranges).await;
            if self.passes(timeline, read).await? {
                break;
            }
        }
        self.problems
            .extend(timeline.gap_after(base).filter(|_| timeline.end_of(base).index < end));
        Ok(())
    }

    async fn passes(&mut self, timeline: &mut Timeline, read: Read<()>) -> Result<bool> {
        match read {
            Ok(()) => Ok(true),
            Err(ReadError::Other(error)) => Err(error),
            Err(ReadError::Damaged(damage)) => {
                self.report(&damage).await;
                timeline.exclude(damage);
                Ok(false)
            }
        }
    }

    /// Notes damage, and marks it in the store.
    pub async fn report(&mut self, damage: &Corruption) {
        self.problems.push(match Timeline::mark(self.store, &damage.name, true).await {
            Ok(()) => damage.to_string(),
            Err(error) => format!("{damage} (it could not be marked: {error})"),
        });
    }

    async fn log(&mut self, base: &Base, ranges: Vec<Range>) -> Read<()> {
        let mut log = base.read_log(self.store, ranges);
        while let Some((range, _)) = log.try_next().await.map_err(|own| unless_newer(base, own))? {
            self.count(range.bytes).await;
        }
        Ok(())
    }

    /// Compares all rows of a base with the totals of their buckets.
    pub(super) async fn base(&mut self, base: &Base) -> Read<()> {
        let mut totals = Totals::default();
        for (number, part) in (1..).zip(&base.manifest.parts) {
            totals
                .add(&base.read(self.store, number).await?)
                .map_err(|error| unless_newer(base, blame(&base.name, error)))?;
            self.count(part.bytes).await;
        }
        totals.check(base)
    }

    async fn count(&mut self, bytes: u64) {
        self.bytes += bytes;
        (self.progress)(self.bytes);
        let pause = self.paced.rest(bytes as usize);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

/// A newer release may have rows and commands that this one cannot read. That is no reason to mark its backup as corrupt.
fn unless_newer(base: &Base, error: ReadError) -> ReadError {
    kvdb_rows::version::check_known(base.manifest.cluster_version)
        .map_or_else(Into::into, |()| error)
}

/// For each bucket, the totals in its meta row and those of its rows.
#[derive(Default)]
pub(super) struct Totals(BTreeMap<BucketId, (Replaced, Replaced)>);

impl Totals {
    pub(super) fn check(&self, base: &Base) -> Read<()> {
        match self.0.iter().find(|(_, (expected, found))| expected != found) {
            Some((id, _)) => Err(corrupt(
                &base.name,
                format!("the rows of bucket {} do not match their digest", id.0),
            )),
            None => Ok(()),
        }
    }

    pub(super) fn add(&mut self, Rows(rows): &Rows) -> Result<()> {
        for (key, value) in rows {
            if is_meta(key) {
                let BucketMeta { counts, digest, .. } = BucketMeta::decode(value)?;
                self.0.entry(meta_bucket(key)?).or_default().0 = Replaced { counts, digest };
            } else if key != APPLIED {
                let (bucket, row) = Row::decode(key)?;
                self.0.entry(bucket).or_default().1.add(&row, value);
            }
        }
        Ok(())
    }
}
