//! Counts the load that each bucket puts on this node, and that of its scripts and routes. The counts live in memory only.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvdb_rows::kv::BucketId;
use parking_lot::Mutex;

use crate::script::ScriptCall;

/// With more buckets than this, the less busy half is forgotten.
const BUCKETS_MAX: usize = 10_000;
/// The scripts, and the routes, of one bucket that have counts of their own. Further ones only count for the bucket.
const PARTS_MAX: usize = 256;
/// The same for all buckets together. Each bucket gets its first few regardless.
const NODE_PARTS_MAX: usize = 20_000;
const PARTS_MIN: usize = 2;
/// A route with a longer pattern only counts for its bucket.
const NAME_BYTES_MAX: usize = 256;

/// A number that is counted.
#[derive(Clone, Copy)]
pub enum Figure {
    /// All requests, including the next three kinds.
    Requests,
    /// Responses with a status from 400 on, except rejections.
    Errors,
    /// Responses with 429 or 503.
    Rejected,
    /// Requests whose client left before the response.
    Abandoned,
    /// Microseconds in a queue.
    Waiting,
    /// Microseconds of execution.
    Running,
    /// Bytes of request bodies.
    BytesIn,
    /// Bytes of response bodies.
    BytesOut,
}

/// A counter for each [`Figure`].
#[derive(Default)]
pub struct Counters([AtomicU64; 8]);

impl Counters {
    fn add(&self, amounts: &[(Figure, u64)]) {
        for (figure, amount) in amounts.iter().filter(|(_, amount)| *amount > 0) {
            self.0
                .get(*figure as usize)
                .map(|counter| counter.fetch_add(*amount, Ordering::Relaxed));
        }
    }

    /// The current value.
    pub fn get(&self, figure: Figure) -> u64 {
        self.0.get(figure as usize).map_or(0, |counter| counter.load(Ordering::Relaxed))
    }
}

/// The counts of scripts or routes by name. Each holds a clone of the node's `parts`, which so counts them.
#[derive(Default)]
pub struct Parts(Mutex<BTreeMap<String, (Counters, Arc<()>)>>);

impl Parts {
    /// Converts each part.
    pub fn map<T>(&self, convert: impl Fn(&str, &Counters) -> T) -> Vec<T> {
        self.0.lock().iter().map(|(name, (counters, _))| convert(name, counters)).collect()
    }
}

/// The counts of one bucket.
#[derive(Default)]
pub struct BucketUsage {
    /// All its requests.
    pub total: Counters,
    /// The calls of each script.
    pub scripts: Parts,
    /// The requests of each of its app's routes.
    pub routes: Parts,
}

impl BucketUsage {
    fn part<'n>(
        &self,
        script: Option<&'n str>,
        route: Option<&'n str>,
    ) -> Option<(&Parts, &'n str)> {
        route.map(|name| (&self.routes, name)).or(script.map(|name| (&self.scripts, name)))
    }

    /// Counts for the bucket, and for a route or else a script that has run here. Without either, this takes no lock.
    pub fn add(&self, script: Option<&str>, route: Option<&str>, amounts: &[(Figure, u64)]) {
        self.total.add(amounts);
        if let Some((parts, name)) = self.part(script, route)
            && let Some((counters, _)) = parts.0.lock().get(name)
        {
            counters.add(amounts);
        }
    }
}

/// The counts of all buckets.
#[derive(Default)]
pub struct Usage {
    buckets: Mutex<BTreeMap<BucketId, Arc<BucketUsage>>>,
    parts: Arc<()>,
}

impl Usage {
    /// The counts of a bucket, which start at zero.
    pub fn of(&self, bucket: BucketId) -> Arc<BucketUsage> {
        let mut buckets = self.buckets.lock();
        if buckets.len() >= BUCKETS_MAX && !buckets.contains_key(&bucket) {
            let mut by_load: Vec<_> = buckets
                .iter()
                .map(|(id, usage)| (usage.total.get(Figure::Requests), *id))
                .collect();
            by_load.sort_unstable();
            by_load.iter().take(BUCKETS_MAX / 2).for_each(|(_, id)| _ = buckets.remove(id));
        }
        Arc::clone(buckets.entry(bucket).or_default())
    }

    /// All buckets that have counts.
    pub fn all(&self) -> BTreeMap<BucketId, Arc<BucketUsage>> {
        self.buckets.lock().clone()
    }

    /// Gives a script that has run, or its route, counts of its own. Names that callers invent get none.
    pub(super) fn register(&self, bucket: BucketId, call: &ScriptCall) {
        let usage = self.of(bucket);
        let Some((parts, name)) = usage.part(Some(call.name.as_str()), call.request.route()) else {
            return;
        };
        let mut parts = parts.0.lock();
        let max =
            if Arc::strong_count(&self.parts) < NODE_PARTS_MAX { PARTS_MAX } else { PARTS_MIN };
        if parts.len() < max && name.len() <= NAME_BYTES_MAX && !parts.contains_key(name) {
            parts.insert(name.to_owned(), (Counters::default(), Arc::clone(&self.parts)));
        }
    }

    /// Counts the run of a trigger for its script. The bucket's total has it already, as a part of its request.
    pub(crate) fn add_trigger(
        &self,
        bucket: BucketId,
        call: &ScriptCall,
        took: Duration,
        failed: bool,
    ) {
        let micros = u64::try_from(took.as_micros()).unwrap_or_default();
        if let Some((counters, _)) = self.of(bucket).scripts.0.lock().get(call.name.as_str()) {
            counters.add(&[
                (Figure::Requests, 1),
                (Figure::Errors, failed.into()),
                (Figure::Running, micros),
            ]);
        }
    }

    /// Counts the times of a run.
    /// A line of a batch counts as a request here, because the HTTP server sees only the whole batch.
    pub fn add_run(
        &self,
        bucket: BucketId,
        call: Option<&ScriptCall>,
        waited: Duration,
        took: Duration,
        is_line: bool,
    ) {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or_default();
        let times = [
            (Figure::Waiting, micros(waited)),
            (Figure::Running, micros(took)),
            (Figure::Requests, is_line.into()),
        ];
        self.of(bucket).add(
            call.map(|call| call.name.as_str()),
            call.and_then(|call| call.request.route()),
            &times,
        );
    }
}

#[cfg(test)]
mod tests {
    use kvdb_rows::kv::ScriptName;

    use super::*;

    #[test]
    fn the_counts_are_bounded_and_keep_the_busy_bucket() {
        let (usage, busy) = (Usage::default(), BucketId(1));
        for number in 0..2 * PARTS_MAX {
            let name = ScriptName::parse(&format!("s{number}")).unwrap();
            usage.register(
                busy,
                &ScriptCall::new(name.clone(), BTreeMap::new(), Default::default()),
            );
            usage.of(busy).add(Some(name.as_str()), None, &[(Figure::Requests, 1)]);
        }
        (2..3 * BUCKETS_MAX as u64).for_each(|id| drop(usage.of(BucketId(id))));
        assert!(usage.all().len() <= BUCKETS_MAX);
        assert_eq!(usage.of(busy).total.get(Figure::Requests), 2 * PARTS_MAX as u64);
        assert_eq!(
            usage.of(busy).scripts.map(|_, figures| figures.get(Figure::Requests)),
            [1; PARTS_MAX]
        );
    }
}
