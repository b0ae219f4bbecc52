//! Fills a database with keys, many in one call.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::clients::{BALANCE, RandomData, VALUE_BYTES, account, key};
use crate::progress::print_progress;

/// Number of concurrent calls.
const CALLS: usize = 8;
/// Time between two progress messages.
const PROGRESS_PERIOD: Duration = Duration::from_secs(10);

/// Keys and values to fill a database with.
#[derive(Clone, Debug)]
pub struct Dataset {
    /// The bucket, for KVdb.
    pub bucket: &'static str,
    /// Range of the keys' numbers.
    pub keys: Range<u64>,
    /// Kind of the values.
    pub kind: ValueKind,
}

/// Kind of the values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// Random characters, this many bytes.
    Random(usize),
    /// The balance of an account.
    Balance,
}

impl Dataset {
    /// Keys with random values of the usual size.
    pub fn values(bucket: &'static str, keys: Range<u64>) -> Self {
        Dataset { bucket, keys, kind: ValueKind::Random(VALUE_BYTES) }
    }

    /// Accounts, numbered from 0.
    pub fn accounts(bucket: &'static str, accounts: u64) -> Self {
        Dataset { bucket, keys: 0..accounts, kind: ValueKind::Balance }
    }

    /// Returns the keys and values of a part of the range.
    pub fn pairs(&self, part: Range<u64>) -> impl Iterator<Item = (String, String)> {
        let kind = self.kind;
        let mut random = RandomData::new(seed(part.start), 0);
        part.map(move |number| match kind {
            ValueKind::Random(bytes) => (key(number), random.value_of(bytes).to_owned()),
            ValueKind::Balance => (account(number), BALANCE.to_string()),
        })
    }
}

/// Differs for each part and each run: a value that is written twice would otherwise be the same.
fn seed(part: u64) -> u64 {
    let time = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    part ^ time.map_or(0, |time| u64::try_from(time.as_nanos() % (1 << 60)).unwrap_or_default())
}

/// Calls `send` for batches of a range of keys, several at a time, until all are done.
///
/// # Errors
/// The first failure.
pub(super) async fn in_batches<F, S>(keys: &Range<u64>, size: u64, send: S) -> Result<(), String>
where
    S: Fn(Range<u64>) -> F + Clone + Send + 'static,
    F: Future<Output = Result<(), String>> + Send,
{
    let next = Arc::new(AtomicU64::new(keys.start));
    let end = keys.end;
    let mut tasks = JoinSet::new();
    for _ in 0..CALLS {
        let (next, send) = (next.clone(), send.clone());
        tasks.spawn(async move {
            loop {
                let first = next.fetch_add(size, Ordering::Relaxed);
                if first >= end {
                    return Ok(());
                }
                send(first..end.min(first + size)).await?;
            }
        });
    }
    let begun = Instant::now();
    let mut tick = tokio::time::interval(PROGRESS_PERIOD);
    loop {
        tokio::select! {
            ended = tasks.join_next() => match ended {
                None => return Ok(()),
                Some(ended) => ended.map_err(|e| e.to_string()).flatten()?,
            },
            _ = tick.tick() => log_position(begun, next.load(Ordering::Relaxed).min(end), keys),
        }
    }
}

fn log_position(begun: Instant, reached: u64, keys: &Range<u64>) {
    if begun.elapsed() >= PROGRESS_PERIOD {
        let (done, all) = (reached - keys.start, keys.end - keys.start);
        print_progress(&format!("   loaded {done} keys of {all}"));
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn batches_cover_the_range_exactly_once() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let send = {
            let seen = seen.clone();
            move |part: Range<u64>| {
                seen.lock().extend(part);
                async { Ok(()) }
            }
        };
        in_batches(&(5..1234), 100, send).await.unwrap();
        let mut seen = seen.lock().clone();
        seen.sort_unstable();
        assert_eq!(seen, Vec::from_iter(5..1234));
    }

    #[tokio::test]
    async fn first_failure_ends_a_load() {
        let send = |part: Range<u64>| async move {
            if part.contains(&500) { Err("full".to_owned()) } else { Ok(()) }
        };
        assert_eq!(in_batches(&(0..1000), 10, send).await, Err("full".to_owned()));
    }

    #[test]
    fn pairs_are_keys_with_content() {
        let pairs: Vec<_> = Dataset::values("b", 0..9).pairs(3..5).collect();
        assert_eq!((pairs.len(), pairs[0].0.as_str()), (2, "k000000000000003"));
        assert_eq!(pairs[1].1.len(), VALUE_BYTES);
        let accounts: Vec<_> = Dataset::accounts("b", 1).pairs(0..1).collect();
        assert_eq!(accounts, [("a000000000000000".to_owned(), "1000000".to_owned())]);
    }
}
