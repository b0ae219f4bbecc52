//! Keeps the recent log lines, failures and slow calls of each bucket on this node, for its owner.

use std::collections::{HashMap, VecDeque};

use kvdb_rows::kv::BucketId;
use parking_lot::Mutex;

use crate::clock::wall_ms;
use crate::script::ScriptCall;
use crate::values::trace_context::TraceContext;

/// Maximum bytes of a bucket's entries: about 5,000 short lines.
const BUCKET_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes and buckets of a node. Beyond them, the bucket that logged least recently is evicted.
const BYTES_MAX: usize = 32 << 20;
const BUCKETS_MAX: usize = 1000;

/// The kind of a [`Logged`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogKind {
    /// A line of `kvdb.log` or `print`.
    Line,
    /// A failed call, with its traceback.
    Failure(Option<String>),
    /// A call that took at least `--script-slow-ms`.
    Slow,
}

/// An entry of a bucket's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logged {
    /// The time of the call, in Unix milliseconds.
    pub time: u64,
    /// The script that was called; empty for a send.
    pub script: String,
    /// The ID of the request, or of the one that created the job; empty if there is none.
    pub request: String,
    /// The ID of the job; empty if there is none.
    pub job: String,
    /// The pattern of the app's route; empty if there is none.
    pub route: String,
    pub kind: LogKind,
    /// The text.
    pub message: String,
}

impl Logged {
    /// An entry about a call.
    pub fn new(call: &ScriptCall, time: u64, kind: LogKind, message: String) -> Self {
        Logged {
            time,
            script: call.name.to_string(),
            request: call.request.id(),
            job: call.kind.job().map(|job| job.id.clone()).unwrap_or_default(),
            route: call.request.route().unwrap_or_default().to_owned(),
            kind,
            message,
        }
    }

    /// A line about many calls of a script.
    pub fn of_script(script: String, time: u64, message: String) -> Self {
        let (request, job, route) = Default::default();
        Logged { time, script, request, job, route, kind: LogKind::Line, message }
    }

    /// An attempt to send.
    pub fn of_send(
        (job, cause): (&str, Option<TraceContext>),
        time: u64,
        kind: LogKind,
        message: String,
    ) -> Self {
        let request = cause.map(|cause| cause.request.to_string()).unwrap_or_default();
        let (script, route) = Default::default();
        Logged { time, script, request, job: job.to_owned(), route, kind, message }
    }

    fn bytes(&self) -> usize {
        let traceback = if let LogKind::Failure(Some(text)) = &self.kind { text.len() } else { 0 };
        let texts = [&self.script, &self.request, &self.job, &self.route, &self.message];
        size_of::<Self>() + texts.into_iter().map(String::len).sum::<usize>() + traceback
    }
}

/// A reader's place in a bucket's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    /// Identifies the buffer. A restart or an eviction begins another.
    pub epoch: u64,
    /// The number of entries before this place.
    pub next: u64,
}

/// The entries after a [`LogPosition`].
#[derive(Debug, Default)]
pub struct LogPage {
    /// Oldest first.
    pub entries: Vec<Logged>,
    /// The number of entries that were dropped before the reader got them.
    pub dropped: u64,
    /// The place after them.
    pub position: LogPosition,
}

/// A ring buffer for each bucket.
#[derive(Default)]
pub struct Logs(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    rings: HashMap<BucketId, Ring>,
    bytes: usize,
    /// Counts up from the wall clock in microseconds, so that a restarted node repeats no epoch.
    ticks: u64,
}

#[derive(Default)]
struct Ring {
    entries: VecDeque<Logged>,
    bytes: usize,
    end: LogPosition,
    written: u64,
    /// The time of each script's line about rejected input, for a minute.
    rejected: std::collections::BTreeMap<String, u64>,
}

impl Logs {
    pub fn push(&self, bucket: BucketId, entry: Logged) {
        let inner = &mut *self.0.lock();
        inner.ticks = (inner.ticks + 1).max(wall_ms() * 1000);
        let end = LogPosition { epoch: inner.ticks, next: 0 };
        let ring = inner.rings.entry(bucket).or_insert_with(|| Ring { end, ..Ring::default() });
        if entry.message.starts_with(crate::script::REJECTED_INPUT) {
            ring.rejected.retain(|_, time| time.abs_diff(entry.time) < 60_000);
            if ring.rejected.contains_key(&entry.script) {
                return;
            }
            ring.rejected.insert(entry.script.clone(), entry.time);
        }
        inner.bytes -= ring.bytes;
        ring.bytes += entry.bytes();
        ring.entries.push_back(entry);
        (ring.end.next, ring.written) = (ring.end.next + 1, inner.ticks);
        while ring.bytes > BUCKET_BYTES_MAX
            && let Some(oldest) = ring.entries.pop_front()
        {
            ring.bytes -= oldest.bytes();
        }
        inner.bytes += ring.bytes;
        while (inner.bytes > BYTES_MAX || inner.rings.len() > BUCKETS_MAX)
            && let Some((&idle, _)) = inner.rings.iter().min_by_key(|(_, ring)| ring.written)
        {
            inner.bytes -= inner.rings.remove(&idle).map_or(0, |ring| ring.bytes);
        }
    }

    /// Returns the entries after a position, or all that are kept.
    pub fn read(&self, bucket: BucketId, after: Option<LogPosition>) -> LogPage {
        let inner = self.0.lock();
        let Some(ring) = inner.rings.get(&bucket) else { return LogPage::default() };
        let first = ring.end.next - ring.entries.len() as u64;
        let next =
            after.map_or(first, |after| if after.epoch == ring.end.epoch { after.next } else { 0 });
        let seen = usize::try_from(next.saturating_sub(first)).unwrap_or(usize::MAX);
        LogPage {
            entries: ring.entries.iter().skip(seen).cloned().collect(),
            dropped: first.saturating_sub(next),
            position: ring.end,
        }
    }
}

#[cfg(test)]
mod tests {
    use kvdb_rows::kv::ScriptName;

    use super::*;

    fn line(time: u64, bytes: usize) -> Logged {
        let call = ScriptCall::new(
            ScriptName::parse("s").unwrap(),
            Default::default(),
            Default::default(),
        );
        Logged::new(&call, time, LogKind::Line, "x".repeat(bytes))
    }

    #[test]
    fn a_reader_gets_or_counts_every_entry_once() {
        let (logs, bucket) = (Logs::default(), BucketId(1));
        let (mut position, mut written, mut dropped) = (logs.read(bucket, None).position, 0, 0);
        for burst in [1, 0, 500, 5000, 3] {
            (written..written + burst).for_each(|time| logs.push(bucket, line(time, 1000)));
            let page = logs.read(bucket, Some(position));
            let times: Vec<_> = page.entries.iter().map(|entry| entry.time).collect();
            assert_eq!(times, (written + page.dropped..written + burst).collect::<Vec<_>>());
            (position, written, dropped) = (page.position, written + burst, dropped + page.dropped);
        }
        assert!((4000..4200).contains(&dropped), "{dropped}");
        assert_eq!(logs.read(bucket, None).dropped, 0);
    }

    #[test]
    fn idle_buckets_are_evicted_and_their_readers_start_over() {
        for (buckets, lines) in [(BUCKETS_MAX as u64, 1), (40, 1000)] {
            let logs = Logs::default();
            logs.push(BucketId(0), line(1, 1));
            let position = logs.read(BucketId(0), None).position;
            for bucket in 1..=buckets {
                (0..lines).for_each(|time| logs.push(BucketId(bucket), line(time, 1000)));
            }
            assert!(
                logs.0.lock().bytes <= BYTES_MAX && logs.read(BucketId(0), None).entries.is_empty()
            );
            logs.push(BucketId(0), line(2, 1));
            assert_eq!(logs.read(BucketId(0), Some(position)).entries, [line(2, 1)]);
        }
    }
}
