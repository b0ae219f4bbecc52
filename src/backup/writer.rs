//! Brings a backup up to date, one round at a time. Nodes and `kvdb backup create` run the same rounds.

mod base;

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};

use super::catalog::{Base, Range};
use super::parts::{Manifest, Origin, Position, pack};
use super::source::{Custodian, LogReader, Source};
use super::store::Store;
use super::timeline::{Checked, Timeline, clusters};

/// A new base is due once the log after the last one has half of its size, and at least this many bytes.
const LOG_BYTES_MIN: u64 = 256 << 20;
/// The same for the number of ranges: a restore reads each.
const RANGES_MAX: usize = 20_000;
/// Rounds between two listings of the newest base and its log. The others check only both ends.
const ROUNDS_PER_LISTING: u32 = 20;
/// Attempts of a round during which the store changes.
const ATTEMPTS_MAX: usize = 3;

/// The result of a round.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Added {
    /// The base, if there is a new one.
    pub base: Option<Manifest>,
    /// True if the store had no backup of this cluster.
    pub is_first: bool,
    /// True if nothing new is restorable, because that needs the base that another node is working on.
    pub is_waiting: bool,
    /// Entries of the log.
    pub entries: usize,
    /// Bytes in all.
    pub bytes: u64,
    /// The latest restorable time, in milliseconds since 1970.
    pub until: u64,
    /// The last log entry that is stored.
    pub index: u64,
    /// Losses that were found, and new timelines.
    pub warnings: Vec<String>,
}

/// The state between rounds.
pub struct Writer {
    store: Store,
    bytes_per_second: Option<u64>,
    /// The newest base and its log, as the last round left them; `None` after a failure.
    known: Option<Timeline>,
    rounds: u32,
    forked_at: Option<Instant>,
}

impl Writer {
    /// A writer that uploads at most so many bytes per second.
    pub fn new(store: Store, bytes_per_second: Option<u64>) -> Self {
        Writer { store, bytes_per_second, known: None, rounds: 0, forked_at: None }
    }

    /// Runs a round. On success, every write acknowledged before the call is restorable. `progress` gets the bytes so far.
    pub async fn add(
        &mut self,
        source: &impl Source,
        full: bool,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Added> {
        let cluster = source.cluster().await?;
        let mut round = Round {
            writer: self,
            source,
            cluster,
            progress,
            begun: Instant::now(),
            added: Added::default(),
        };
        round.continue_base().await?;
        for _ in 0..ATTEMPTS_MAX {
            if round.attempt(full && round.added.base.is_none()).await? {
                return Ok(round.added);
            }
        }
        Err(Error::Io(
            "the store keeps changing during the backup: check that nothing else deletes from it"
                .to_owned(),
        ))
    }
}

struct Round<'r, S> {
    writer: &'r mut Writer,
    source: &'r S,
    cluster: String,
    progress: &'r (dyn Fn(u64) + Sync),
    begun: Instant,
    added: Added,
}

/// The end of a copy of the log, or the reason why the log does not continue the timeline.
type Copied = std::result::Result<Checked, Origin>;

impl<S: Source> Round<'_, S> {
    /// Returns false if the store changed meanwhile.
    async fn attempt(&mut self, full: bool) -> Result<bool> {
        let mut timeline = self.current().await?;
        let copied = self.catch_up(&mut timeline).await?;
        let is_claimed = self.source.custodian().is_some_and(Custodian::is_base_claimed);
        let is_due = full || (has_long_log(&timeline) && !is_claimed);
        let checked = match copied {
            Ok(checked) if !is_due && !has_gap(&timeline) => checked,
            _ if is_claimed => {
                self.added.is_waiting = true;
                return Ok(true);
            }
            copied => self.add_base(&mut timeline, copied.err()).await?,
        };
        if !self.is_intact(&timeline).await? {
            return Ok(false);
        }
        timeline.write_checked(&self.writer.store, checked).await?;
        self.added.index = checked.end.index;
        self.added.until = timeline.bases.last().map_or(0, |base| timeline.reach(base).time);
        self.writer.known = Some(timeline);
        Ok(true)
    }

    /// The newest timeline, from its newest usable base on; an empty one if there is none.
    async fn current(&mut self) -> Result<Timeline> {
        let Writer { store, known, rounds, .. } = &mut *self.writer;
        *rounds = (*rounds + 1) % ROUNDS_PER_LISTING;
        let known = known.take().filter(|known| known.name.starts_with(&self.cluster));
        let existed = known.is_some();
        if let Some(known) = known.filter(|_| *rounds > 0)
            && known.read_checked(store).await? == known.checked
        {
            return Ok(known);
        }
        let mut timelines = Timeline::list(store, &self.cluster).await?;
        while let Some(mut timeline) = timelines.pop_if(|timeline| timeline.number > 0) {
            timeline.read_bases(store, Some(u64::MAX)).await?;
            if let Some(base) = timeline.bases.last() {
                timeline.read_ranges(store, base.manifest.index).await?;
            }
            if timeline.is_established() {
                return Ok(timeline);
            }
        }
        match existed {
            true => Err(Error::Io(
                "the backup has disappeared from its store: check the mount. A new one is started"
                    .to_owned(),
            )),
            false => reject_plain_beside_encrypted(store).await.map(|()| Timeline::default()),
        }
    }

    /// Copies the new entries, and those that the store has lost if the node still has them.
    async fn catch_up(&mut self, timeline: &mut Timeline) -> Result<Copied> {
        let keys = &self.writer.store.keys;
        // A forgotten key must not turn encryption off.
        keys.find(timeline.recipient.as_deref())?;
        let Some(base) = timeline.bases.last() else { return Ok(Err(Origin::Corruption)) };
        if timeline.recipient != keys.recipient() {
            return Ok(Err(Origin::NewKey));
        }
        let (end, last) = (timeline.end_of(base), timeline.last);
        let copied = self.copy_log(timeline, last, u64::MAX).await?;
        if copied.is_ok() && end.index < last.index {
            let outcome = match self.copy_log(timeline, end, last.index).await? {
                Ok(_) => "they were copied again",
                Err(_) => "the node no longer has them, so that period cannot be restored",
            };
            self.added.warnings.push(format!(
                "log entries after {} were missing or corrupt in the store: {outcome}",
                end.index
            ));
        }
        Ok(copied)
    }

    async fn copy_log(
        &mut self,
        timeline: &mut Timeline,
        mut end: Position,
        through: u64,
    ) -> Result<Copied> {
        let Some(mut log) = LogReader::open(self.source, end).await? else {
            return Ok(Err(Origin::Gap));
        };
        if !log.is_at(end) {
            return Ok(Err(Origin::Fork));
        }
        while let Some(entries) = log.next_through(through).await? {
            let stored = self.writer.store.keys.encrypt(pack(&entries)?.into())?;
            let range = Range::new(&timeline.name, end, &entries, &stored);
            self.upload(&range.name, stored).await?;
            self.added.entries += entries.entries.len();
            end = range.end;
            timeline.add_range(range);
            self.hold_log(timeline);
        }
        self.hold_log(timeline);
        Ok(Ok(Checked { end, time: log.pending.copied_at }))
    }

    fn hold_log(&self, timeline: &Timeline) {
        self.source.custodian().inspect(|custodian| custodian.hold_log(timeline.last.index));
    }

    async fn upload(&mut self, name: &str, bytes: Bytes) -> Result<()> {
        self.added.bytes += bytes.len() as u64;
        self.writer.store.write(name, bytes).await?;
        (self.progress)(self.added.bytes);
        if let Some(rate) = self.writer.bytes_per_second {
            let due = Duration::from_secs_f64(self.added.bytes as f64 / rate.max(1) as f64);
            tokio::time::sleep(due.saturating_sub(self.begun.elapsed())).await;
        }
        Ok(())
    }

    /// Returns true if the base and the last ranges are in the store, and no other writer has started a later timeline.
    async fn is_intact(&self, timeline: &Timeline) -> Result<bool> {
        let store = &self.writer.store;
        let mut needed: Vec<_> =
            timeline.ranges.iter().rev().take(2).map(|range| range.name.clone()).collect();
        needed.extend(
            timeline
                .bases
                .iter()
                .flat_map(|base| [Base::manifest_name(&base.name), Base::part_name(&base.name, 1)]),
        );
        for name in needed {
            if !store.exists(&name).await? {
                return Ok(false);
            }
        }
        let mut all = Timeline::list(store, &self.cluster).await?;
        while let Some(mut later) = all.pop_if(|other| other.name != timeline.name) {
            later.read_bases(store, Some(u64::MAX)).await?;
            if later.is_established() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// A restored cluster has no timeline of its own that would reveal a forgotten key.
async fn reject_plain_beside_encrypted(store: &Store) -> Result<()> {
    if store.keys.recipient().is_some() {
        return Ok(());
    }
    for cluster in clusters(store).await? {
        for mut timeline in Timeline::list(store, &cluster).await? {
            timeline.read_bases(store, Some(u64::MAX)).await?;
            if timeline.recipient.is_some() {
                return Err(Error::invalid(
                    "the store holds encrypted backups, and no key was given: set --backup-key-file, or use another store",
                ));
            }
        }
    }
    Ok(())
}

fn has_long_log(timeline: &Timeline) -> bool {
    timeline.bases.last().is_some_and(|base| {
        let log = timeline.log_of(base);
        let bytes: u64 = log.iter().map(|range| range.bytes).sum();
        bytes > LOG_BYTES_MIN.max(base.bytes() / 2) || log.len() > RANGES_MAX
    })
}

fn has_gap(timeline: &Timeline) -> bool {
    timeline.bases.last().is_none_or(|base| timeline.end_of(base).index < timeline.last.index)
}
