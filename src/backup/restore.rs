//! Restores a point into an empty data directory.

use std::cell::Cell;
use std::path::Path;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::LocalBoxFuture;
use kvdb_engine::clock::wall_ms;
use kvdb_replica::raft::wire::Body;
use kvdb_replica::raft::{Replay, applied_index};
use kvdb_replica::storage::{DataDir, Pace, PacedView, State, Tuning};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{
    BucketId, BucketMeta, BucketName, Command, Row, Store as _, Table, View, store,
};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use kvdb_rows::progress::{Progress, Run};

use super::catalog::{ADD_FIRST, Base, Corruption, Range, Read, ReadError, blame};
use super::cut::{Cut, check_clock_doubt};
use super::export::export;
use super::one_bucket::read_bucket;
use super::parts::{AHEAD_MS, CLOCK_ERROR_MS, Entries, ROWS_BYTES, Rows};
use super::revision::Sought;
use super::store::Store;
use super::timeline::{Timeline, describe_gap};
use super::until::{Moment, Until};
use super::verify::Totals;

/// A restored state.
#[derive(Clone, Debug)]
pub struct Restored {
    /// Its last entry, and the time of its latest write.
    pub last: Moment,
    /// The number of its timeline.
    pub timeline: u64,
    /// The last entry of that timeline.
    pub end: u64,
    /// The first command that was left out.
    pub left_out: Option<Moment>,
    /// The point, in milliseconds since 1970.
    pub time: u64,
    /// The number of buckets.
    pub buckets: usize,
    /// Their keys.
    pub keys: u64,
    /// Keys that have expired by now.
    pub ended: u64,
    /// The digest of all buckets, as `GET /-/digest` would show it.
    pub digest: String,
}

/// Restores a point as the state of a new data directory, and checks every row. No node can start on it yet: it has no log.
/// With `only`, all buckets but that one stay empty.
/// Corrupt parts are added to `found`, and others take their place. The future is boxed, so that this crate compiles it.
pub fn restore<'r>(
    from: &'r Store,
    timelines: &'r [Timeline],
    until: Until<'r>,
    only: Option<&'r BucketName>,
    data: &'r Path,
    found: &'r mut Vec<Corruption>,
    progress: &'r dyn Fn(&Progress),
) -> LocalBoxFuture<'r, Result<Restored>> {
    Box::pin(async move {
        let mut candidates = candidates(timelines, until).into_iter();
        let mut timeline = candidates
            .next()
            .ok_or_else(|| Error::Conflict("there is no backup".to_owned()))?
            .clone();
        let mut first_error = None;
        loop {
            let data = DataDir::open(data)?;
            let next = next_start(timelines, &timeline);
            match attempt(from, &timeline, next, (until, only), &data, progress).await {
                Ok(restored) => return Ok(restored),
                Err(ReadError::Damaged(damage)) => {
                    found.push(damage.clone());
                    timeline.exclude(damage);
                }
                Err(ReadError::Other(error @ Error::Conflict(_))) => {
                    let error = first_error.get_or_insert(error);
                    timeline = candidates.next().ok_or_else(|| error.clone())?.clone();
                }
                Err(ReadError::Other(error)) => return Err(error),
            }
            std::fs::remove_dir_all(data.state())?;
        }
    })
}

/// The timelines that may have a point, newest first.
fn candidates<'t>(timelines: &'t [Timeline], until: Until<'_>) -> Vec<&'t Timeline> {
    let mut candidates = Vec::new();
    for timeline in timelines.iter().rev() {
        if until == Until::End {
            return vec![timeline];
        }
        if timeline.bases.iter().any(|base| until.includes(base)) {
            candidates.push(timeline);
        }
        // Before a fork, the same index or revision may name an abandoned write.
        if timeline.is_fork() && !matches!(until, Until::Time(_)) {
            break;
        }
    }
    if candidates.is_empty() { timelines.last().into_iter().collect() } else { candidates }
}

/// The earliest point of the timelines that follow this one.
fn next_start(timelines: &[Timeline], timeline: &Timeline) -> Option<Moment> {
    let later = timelines.iter().skip_while(|other| other.name != timeline.name).skip(1);
    later.flat_map(|other| &other.bases).map(Moment::of).next()
}

async fn attempt(
    from: &Store,
    timeline: &Timeline,
    next: Option<Moment>,
    (until, only): (Until<'_>, Option<&BucketName>),
    data: &DataDir,
    progress: &dyn Fn(&Progress),
) -> Read<Restored> {
    let (base, mut cut) = find_base(from, timeline, until).await?;
    // Only the log itself tells where a revision is.
    if !matches!(until, Until::Revision { .. }) {
        check_reach(timeline, base, next, until, &cut)?;
    }
    let ranges: Vec<Range> = timeline.log_of(base).into_iter().cloned().collect();
    let all = base.bytes() + ranges.iter().map(|range| range.bytes).sum::<u64>();
    let state = State::open(data, Tuning::default())?;
    // Unlike a node, a restore loses nothing by failing on a full disk.
    state.stop_waiting();
    let run = Run::new("restore", Some(all));
    let count = |bytes| {
        run.add(bytes);
        progress(&run.progress());
    };
    load(from, base, only, &state, count).await?;
    let (mut bounds, horizon) = (upper_bounds(timeline, &ranges), timeline.horizon());
    let (mut replay, mut log) = (Replay::new(&state)?.only(only), base.read_log(from, ranges));
    let mut is_inexact = false;
    while cut.left_out.is_none()
        && let Some((range, Entries { mut entries, copied_at, .. })) = log.try_next().await?
    {
        if let Until::Index(last) = until {
            // Only a command ends the replay, and a later membership would change the digest.
            entries.retain(|entry| {
                entry.log_id.index <= last || matches!(entry.body, Body::Command(_))
            });
        }
        let bound = bounds.pop().unwrap_or(u64::MAX);
        replay.apply(&entries, |index, command: &Command, meta: &BucketMeta| {
            let time = command.now.min(copied_at);
            // Of a command with an impossible time, only the latest possible one is known.
            let is_wrong = time > horizon
                || copied_at + CLOCK_ERROR_MS < cut.time.max(base.manifest.time).min(horizon);
            is_inexact = is_wrong
                || command.now > copied_at + AHEAD_MS
                || time.saturating_sub(CLOCK_ERROR_MS) > bound;
            cut.takes(
                Moment { index, time: if is_wrong { bound.min(horizon) } else { time } },
                command,
                meta,
            )
        })?;
        count(range.bytes);
    }
    cut.check_time(is_inexact)?;
    if cut.left_out.is_none() {
        check_reach(timeline, base, next, until, &cut)?;
    }
    cut.check_revision()?;
    let view = state.view();
    let last = Moment { index: applied_index(&*view)?, time: cut.time.max(base.manifest.time) };
    check_clock_doubt(&*view, last, until)?;
    verify(&*view, progress)?;
    let buckets = store::buckets(&*view)?;
    let ended = count_ended(&*view, &buckets)?;
    drop(view);
    state.close()?;
    Ok(Restored {
        last,
        timeline: timeline.number,
        end: timeline.last.index,
        left_out: cut.left_out,
        time: if let Until::Time(time) = until { time } else { last.time },
        buckets: buckets.len().saturating_sub(1),
        keys: buckets.iter().map(|(_, meta)| meta.counts.keys).sum(),
        ended,
        digest: store::digest(&buckets)?,
    })
}

/// For each range from the last to the first, the earliest time that the backup has after it.
fn upper_bounds(timeline: &Timeline, ranges: &[Range]) -> Vec<u64> {
    let mut earliest = u64::MAX;
    let bound = |range: &Range| {
        let checked = timeline.checked.filter(|checked| checked.end.index >= range.end.index);
        let bound = checked.map_or(earliest, |checked| earliest.min(checked.time));
        earliest = if range.until > 0 { bound.min(range.until) } else { bound };
        bound
    };
    ranges.iter().rev().map(bound).collect()
}

fn verify(view: &dyn View, progress: &dyn Fn(&Progress)) -> Result<()> {
    let (run, pending) = (Run::new("check", Some(store::estimate_bytes(view)?)), Cell::new(0));
    let count = |bytes| {
        pending.set(pending.get() + bytes);
        if pending.get() >= ROWS_BYTES as u64 {
            run.add(pending.take());
            progress(&run.progress());
        }
    };
    store::verify(&PacedView::new(view, Pace::default(), &AtomicBool::new(false), &count))
}

/// Fails if writes before the requested point may be missing. `next` is the start of the following timeline.
fn check_reach(
    timeline: &Timeline,
    base: &Base,
    next: Option<Moment>,
    until: Until<'_>,
    cut: &Cut<'_>,
) -> Result<()> {
    let end = timeline.reach(base);
    let is_past_end = until.is_after(end) && !mutant::is(Mutant::RestorePastEnd);
    let within = timeline.gap_after(base).filter(|_| cut.wants_more(end));
    let between = || next.filter(|_| is_past_end).map(|next| describe_gap(end, &next.to_string()));
    if let Some(gap) = within.or_else(between) {
        return Err(Error::Conflict(format!(
            "{gap}: choose a point outside of it, such as --index {}",
            end.index
        )));
    }
    if is_past_end {
        return Err(Error::Conflict(format!(
            "the backup ends at {end}: choose that or an earlier point, or {ADD_FIRST}"
        )));
    }
    Ok(())
}

/// Finds the newest base before a point.
async fn find_base<'t, 'b>(
    from: &Store,
    timeline: &'t Timeline,
    until: Until<'b>,
) -> Read<(&'t Base, Cut<'b>)> {
    let unavailable = |why: &str| {
        Error::Conflict(format!("{why}: `kvdb backup list` shows the restorable periods"))
    };
    let Some(first) = timeline.bases.first().map(Moment::of) else {
        return Err(unavailable(&format!(
            "timeline {} has no intact base, and --timeline selects another",
            timeline.number
        ))
        .into());
    };
    if let Until::Revision { bucket, number, alone } = until {
        let (base, sought) = Sought::find_base(from, timeline, (bucket, number, alone)).await?;
        return Ok((base, Cut::new(until, Some(sought))));
    }
    let base = timeline.bases.iter().rfind(|base| until.includes(base));
    Ok((
        base.ok_or_else(|| {
            unavailable(&format!(
                "the backup begins later (timeline {} at {first})",
                timeline.number
            ))
        })?,
        Cut::new(until, None),
    ))
}

/// Counts the keys whose time to live has ended by now.
fn count_ended(view: &(impl View + ?Sized), buckets: &[(BucketId, BucketMeta)]) -> Result<u64> {
    let now = wall_ms();
    let mut ended = 0;
    for (id, _) in buckets {
        for row in store::rows(view, *id, Table::Expiry, b"", None, false) {
            let (at, row) = Row::expiring(&row?.0)?;
            if at > now {
                break;
            }
            ended += u64::from(row.table == Table::Key);
        }
    }
    Ok(ended)
}

/// Loads the rows of a base, and checks them.
async fn load(
    from: &Store,
    base: &Base,
    only: Option<&BucketName>,
    state: &State,
    count: impl Fn(u64),
) -> Read<()> {
    let (mut totals, mut uncounted) =
        (Totals::default(), (1..).zip(&base.manifest.parts).peekable());
    let mut put = |number: usize, rows: Rows| -> Read<()> {
        totals.add(&rows).map_err(|error| blame(&base.name, error))?;
        let mut batch = state.batch();
        rows.0.into_iter().for_each(|(key, value)| batch.put(key.into(), value));
        batch.commit()?;
        while let Some((_, part)) = uncounted.next_if(|(own, _)| *own <= number) {
            count(part.bytes);
        }
        Ok(())
    };
    if let Some(name) = only {
        read_bucket(from, base, name, put).await?;
    } else {
        for number in 1..=base.manifest.parts.len() {
            put(number, base.read(from, number).await?)?;
        }
    }
    uncounted.for_each(|(_, part)| count(part.bytes));
    totals.check(base)
}

/// Hands over the lines of a bucket in a restored data directory, until `send` returns false. Keys live as long as they had
/// left at the restored `time`: those that would have expired meanwhile are what people come back for.
pub fn export_restored(
    data: &Path,
    bucket: &BucketName,
    time: u64,
    now: u64,
    send: &mut dyn FnMut(Bytes) -> bool,
) -> Result<()> {
    let state = State::open(&DataDir::open(data)?, Tuning::default())?;
    let view = state.view();
    let missing = || {
        Error::Conflict(format!(
            "the backup has no bucket `{bucket}` at that restore point: if it was deleted, choose an earlier one"
        ))
    };
    let id = store::bucket_id(&*view, bucket)?.ok_or_else(missing)?;
    export(&view, id, time, now.saturating_sub(time), send)
}
