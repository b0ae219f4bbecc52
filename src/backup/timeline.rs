//! A timeline: the usable bases and ranges of one history, and the points that they cover.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvdb_engine::clock::wall_ms;
use kvdb_rows::error::Result;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use serde::{Deserialize, Serialize};

use super::catalog::{Base, Corruption, Range, Read, ReadError, blame, corrupt};
use super::parts::{CLOCK_ERROR_MS, Manifest, Origin, Position, is_sealed, seal};
use super::store::Store;
use super::until::Moment;

/// A copy of the log has all writes that were acknowledged this many milliseconds before it.
const IN_FLIGHT_MS: u64 = 1000;
/// The length of a cluster's id.
const CLUSTER_ID_LENGTH: usize = 22;

/// The end of the log, and the node's time at which it had no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checked {
    #[serde(flatten)]
    pub(super) end: Position,
    pub(super) time: u64,
}

/// One history of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    /// The name of its folder.
    pub name: String,
    /// Its number; 0 for a backup of 0.2.
    pub number: u64,
    /// Usable bases, oldest first.
    pub bases: Vec<Base>,
    /// Bases and ranges that are left out.
    pub damaged: Vec<Corruption>,
    /// Usable ranges, in the order of their first entries.
    pub(super) ranges: Vec<Range>,
    pub(super) checked: Option<Checked>,
    /// The last position that any object names, usable or not.
    pub(super) last: Position,
    /// The public key that its manifests name.
    pub(super) recipient: Option<String>,
    /// The names of the bases and ranges that a verification has marked as corrupt.
    pub(super) marked: BTreeSet<String>,
    /// True if it has folders of bases that are unfinished or were not read.
    pub(super) has_other_bases: bool,
}

/// Splits a folder's name into cluster and number; `None` for others, such as `lost+found`.
fn parse_name(name: &str) -> Option<(&str, u64)> {
    let (cluster, rest) = name.split_once('.').unwrap_or((name, "0-"));
    let is_id = cluster.len() == CLUSTER_ID_LENGTH
        && cluster.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_id.then_some((cluster, rest.split_once('-')?.0.parse().ok()?))
}

/// The ids of the clusters that have a backup in a store.
pub async fn clusters(store: &Store) -> Result<BTreeSet<String>> {
    let mut clusters = BTreeSet::new();
    for name in store.folders("").await? {
        let Some((cluster, number)) =
            parse_name(&name).filter(|(cluster, _)| !clusters.contains(*cluster))
        else {
            continue;
        };
        let mut timeline = Timeline { name: name.clone(), number, ..Timeline::default() };
        timeline.read_bases(store, Some(u64::MAX)).await?;
        if timeline.is_established() {
            clusters.insert(cluster.to_owned());
        }
    }
    Ok(clusters)
}

/// Reads all timelines of a cluster, the current one last.
pub async fn timelines(store: &Store, cluster: &str) -> Result<Vec<Timeline>> {
    let mut timelines = Timeline::list(store, cluster).await?;
    for timeline in &mut timelines {
        timeline.read_bases(store, None).await?;
        timeline.read_ranges(store, 0).await?;
    }
    order(&mut timelines);
    Ok(timelines)
}

/// Drops unfinished timelines, and moves that of 0.2 to the end if it was written last, as after a downgrade.
pub(super) fn order(timelines: &mut Vec<Timeline>) {
    timelines.retain(Timeline::is_established);
    if let [first, .., last] = &timelines[..]
        && first.number == 0
        && first.last_time() > last.last_time()
    {
        timelines.rotate_left(1);
    }
}

impl Timeline {
    /// The timelines of a cluster in the order of their numbers, none of them read yet.
    pub(super) async fn list(store: &Store, cluster: &str) -> Result<Vec<Self>> {
        let own = |name: String| {
            let (_, number) = parse_name(&name).filter(|(id, _)| *id == cluster)?;
            Some(Timeline { name, number, ..Timeline::default() })
        };
        let mut timelines: Vec<_> = store.folders("").await?.into_iter().filter_map(own).collect();
        timelines.sort_by_key(|timeline| timeline.number);
        Ok(timelines)
    }

    /// The same timeline, not read yet.
    pub(super) fn unread(&self) -> Self {
        Timeline { name: self.name.clone(), number: self.number, ..Timeline::default() }
    }

    /// Returns false until its first base is complete.
    pub(super) fn is_established(&self) -> bool {
        self.checked.is_some() || !self.bases.is_empty() || !self.damaged.is_empty()
    }

    /// Returns true if it began with a fork, or if damage may hide that.
    pub(super) fn is_fork(&self) -> bool {
        !self.damaged.is_empty()
            || self.bases.iter().any(|base| base.manifest.origin == Some(Origin::Fork))
    }

    /// Reads the bases from the newest back to the one that restores a time, or all.
    pub(super) async fn read_bases(&mut self, store: &Store, back_to: Option<u64>) -> Result<()> {
        // Before the listings, so that they have everything that it names.
        self.checked = self.read_checked(store).await?;
        self.last = self.checked.map(|checked| checked.end).unwrap_or_default();
        let marks = store.list(&format!("{}/corrupt", self.name), "").await?;
        self.marked = marks.iter().map(|mark| mark.name.replacen("/corrupt/", "/", 1)).collect();
        let mut folders = store.folders(&format!("{}/base", self.name)).await?;
        while self.bases.first().is_none_or(|base| Some(base.manifest.time) > back_to)
            && let Some(folder) = folders.pop()
        {
            match self.read_base(store, folder).await {
                Ok(Some(base)) if self.marked.contains(&base.name) => self.note_marked(base.name),
                Ok(Some(base)) => self.bases.insert(0, base),
                Ok(None) => self.has_other_bases = true,
                Err(ReadError::Damaged(damage)) => self.damaged.push(damage),
                Err(ReadError::Other(error)) => return Err(error),
            }
        }
        self.has_other_bases |= !folders.is_empty();
        Ok(())
    }

    /// Reads a manifest, and checks that its parts exist; `None` if the base is unfinished.
    pub(super) async fn read_base(&mut self, store: &Store, name: String) -> Read<Option<Base>> {
        let Some(text) = store.read(&Base::manifest_name(&name)).await? else { return Ok(None) };
        if self.number > 0 && !is_sealed(&text) {
            return Err(corrupt(&name, "checksum mismatch in the manifest"));
        }
        let manifest = Manifest::parse(&text).map_err(|error| blame(&name, error))?;
        self.last = self.last.max(manifest.position());
        self.recipient.clone_from(&manifest.recipient);
        let parts = store.list(&name, "").await?;
        let written_at =
            wall_ms().saturating_sub(parts.first().map_or(0, |part| part.age.as_millis() as u64));
        let sizes: BTreeMap<_, _> = parts.into_iter().map(|part| (part.name, part.bytes)).collect();
        for (number, part) in (1..).zip(&manifest.parts) {
            if sizes.get(&Base::part_name(&name, number)) != Some(&part.bytes) {
                return Err(corrupt(&name, format!("part {number} is missing or truncated")));
            }
        }
        Ok(Some(Base { name, manifest, written_at }))
    }

    /// Lists the ranges that begin after an entry.
    pub(super) async fn read_ranges(&mut self, store: &Store, after: u64) -> Result<()> {
        let folder = format!("{}/log", self.name);
        for object in store.list(&folder, &format!("{folder}/{:020}", after + 1)).await? {
            match Range::parse(&object.name, object.bytes) {
                Some(range) if self.marked.contains(&range.name) => {
                    self.last = self.last.max(range.end);
                    self.note_marked(range.name);
                }
                Some(range) => self.add_range(range),
                None => {}
            }
        }
        if self.number == 0 { self.read_times(store).await } else { Ok(()) }
    }

    /// Finds the times that names of 0.2 lack, in the last range with a command before each gap.
    async fn read_times(&mut self, store: &Store) -> Result<()> {
        let Some(base) = self.bases.last() else { return Ok(()) };
        let mut covered_from = u64::MAX;
        for range in self.ranges.iter_mut().rev() {
            let is_last = range.end.index + 1 < covered_from;
            if is_last {
                range.until = match base.read_range(store, range).await {
                    Ok(entries) => entries.until(),
                    Err(ReadError::Damaged(_)) => 0,
                    Err(ReadError::Other(error)) => return Err(error),
                };
            }
            if !is_last || range.until > 0 {
                covered_from = range.first;
            }
        }
        Ok(())
    }

    pub(super) fn add_range(&mut self, range: Range) {
        self.last = self.last.max(range.end);
        self.ranges.insert(self.ranges.partition_point(|other| other.first <= range.first), range);
    }

    pub(super) fn checked_name(&self) -> String {
        format!("{}/checked", self.name)
    }

    /// Returns true if the store was opened with a key, and a base is plain. Anybody who can write to the store can add one.
    pub fn lacks_encryption(&self, store: &Store) -> bool {
        store.keys.recipient().is_some()
            && self.bases.iter().any(|base| base.manifest.recipient.is_none())
    }

    /// Reads `checked`. Without it, coverage ends with the last command.
    pub(super) async fn read_checked(&self, store: &Store) -> Result<Option<Checked>> {
        let text = store
            .read(&self.checked_name())
            .await?
            .filter(|text| self.number == 0 || is_sealed(text));
        Ok(text.and_then(|text| serde_json::from_slice(&text).ok()))
    }

    pub(super) async fn write_checked(&mut self, store: &Store, checked: Checked) -> Result<()> {
        self.checked = Some(checked);
        store.write(&self.checked_name(), seal(&checked)?).await
    }

    fn note_marked(&mut self, name: String) {
        self.damaged.push(Corruption { name, why: "a verification found it corrupt".to_owned() });
    }

    /// Leaves a base or range out from now on.
    pub(super) fn exclude(&mut self, damage: Corruption) {
        self.bases.retain(|base| base.name != damage.name);
        self.ranges.retain(|range| range.name != damage.name);
        self.damaged.push(damage);
    }

    /// Records in the store whether a base or range is corrupt, so that writers replace it and listings omit it.
    pub(super) async fn mark(store: &Store, name: &str, is_corrupt: bool) -> Result<()> {
        let mark = name.replacen('/', "/corrupt/", 1);
        if is_corrupt { store.write(&mark, Bytes::new()).await } else { store.remove(&mark).await }
    }

    /// The ranges that continue a base without a gap, in order.
    pub fn log_of(&self, base: &Base) -> Vec<&Range> {
        let (mut reached, mut chosen) = (base.manifest.index, Vec::new());
        let mut ranges = self.ranges.iter().peekable();
        loop {
            let candidates =
                std::iter::from_fn(|| ranges.next_if(|range| range.first <= reached + 1));
            match candidates.max_by_key(|range| range.end.index) {
                Some(range) if range.end.index > reached => {
                    reached = range.end.index;
                    chosen.push(range);
                }
                _ => return chosen,
            }
        }
    }

    /// The position to which the log brings a base.
    pub(super) fn end_of(&self, base: &Base) -> Position {
        self.log_of(base).last().map_or(base.manifest.position(), |range| range.end)
    }

    /// The latest point that a base restores. Listings, status and restores all go by this.
    pub fn reach(&self, base: &Base) -> Moment {
        let index = self.end_of(base).index;
        let checked = self.checked.filter(|checked| checked.end.index <= index);
        let quiet = checked.map(|checked| checked.time.saturating_sub(IN_FLIGHT_MS));
        let times = self.log_of(base).into_iter().map(|range| range.until).chain(quiet);
        let horizon = self.horizon();
        Moment {
            index,
            time: times.filter(|time| *time <= horizon).fold(base.manifest.time, u64::max),
        }
    }

    /// Later times have not come yet, by this machine's clock or the cluster's. So a clock that was ahead has written them.
    pub(super) fn horizon(&self) -> u64 {
        wall_ms().max(self.checked.map_or(0, |checked| checked.time)) + CLOCK_ERROR_MS
    }

    /// Returns true if the log leads from one base to another without a gap.
    pub fn leads(&self, from: &Base, to: &Base) -> bool {
        self.end_of(from).index >= to.manifest.index
    }

    /// Describes the gap that ends the log of a base, if the timeline had later entries.
    pub(super) fn gap_after(&self, base: &Base) -> Option<String> {
        let end = self.reach(base);
        if end.index >= self.last.index || mutant::is(Mutant::BackupEndIgnored) {
            return None;
        }
        let next = self.bases.iter().map(Moment::of).find(|next| next.index > end.index);
        let next =
            next.map_or(format!("its end (entry {})", self.last.index), |next| next.to_string());
        Some(describe_gap(end, &next))
    }

    /// The latest time that any object names.
    pub(super) fn last_time(&self) -> u64 {
        let times = self
            .bases
            .iter()
            .map(|base| base.manifest.time)
            .chain(self.ranges.iter().map(|range| range.until));
        times.chain(self.checked.map(|checked| checked.time)).max().unwrap_or(0)
    }

    /// The last entry that a restore reaches; `None` without a usable base.
    pub fn end(&self) -> Option<Moment> {
        self.bases.last().map(|base| self.reach(base))
    }

    /// The same with one base only.
    pub fn with_base(&self, base: &Base) -> Self {
        Timeline { bases: vec![base.clone()], ..self.clone() }
    }
}

/// Describes a period that cannot be restored.
pub(super) fn describe_gap(from: Moment, to: &str) -> String {
    format!("the backup has a gap from {from} to {to}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coverage_ends_at_a_gap_and_ranges_may_overlap() {
        let mut timeline = Timeline::default();
        for (first, last) in [(1, 10), (11, 15), (5, 20), (21, 30), (32, 40)] {
            timeline.add_range(
                Range::parse(&format!("c/log/{first}-{last}-{last}00-hash-1-2-3"), 1).unwrap(),
            );
        }
        timeline.checked = Some(Checked { end: timeline.last, time: 9000 });
        let covered = |index| {
            let base = Base {
                name: String::new(),
                written_at: 0,
                manifest: Manifest { index, ..Manifest::default() },
            };
            let firsts: Vec<_> = timeline.log_of(&base).iter().map(|range| range.first).collect();
            (firsts, timeline.reach(&base).time, timeline.gap_after(&base).is_some())
        };
        assert_eq!(covered(0), (vec![1, 5, 21], 3000, true));
        assert_eq!(covered(12), (vec![5, 21], 3000, true));
        assert_eq!(covered(30), (vec![], 0, true));
        assert_eq!(covered(31), (vec![32], 8000, false));
        assert_eq!(Range::parse("c/log/1-2-3-hash-1-2-3#partial", 1), None);
    }
}
