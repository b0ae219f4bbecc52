//! The scripts that are known to compute for long.
//!
//! Only the time on a core counts, not the time by the clock. Else a script that a busy machine delays would count as slow,
//! and the lower priority of slow scripts would delay it more and keep it slow.

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kvdb_rows::kv::BucketId;
use parking_lot::Mutex;

/// Maximum number of slow scripts. Beyond it, the one that ran least recently is forgotten, and found again when it runs.
const SCRIPTS_MAX: usize = 1024;
/// Number of runs over which a script's time is averaged, roughly.
const RUNS: u32 = 4;

pub(crate) struct SlowScripts {
    /// A script that computes for longer is slow, until its average is less than half of this.
    slow_after: Duration,
    /// Makes a key of bucket and name. Keys differ by process, so nobody can make two scripts collide.
    hasher: RandomState,
    scripts: Mutex<Scripts>,
    /// Number of slow scripts. It is mostly zero, and then no lock is taken.
    count: AtomicUsize,
}

#[derive(Default)]
struct Scripts {
    slow: HashMap<u64, Slow>,
    runs: u64,
}

struct Slow {
    /// Average time of its runs; later runs count more.
    time: Duration,
    /// The number of its last run.
    run: u64,
}

impl SlowScripts {
    pub(crate) fn new(slow_after: Duration) -> Self {
        let (hasher, scripts) = (RandomState::new(), Mutex::default());
        SlowScripts { slow_after, hasher, scripts, count: AtomicUsize::new(0) }
    }

    pub(crate) fn contains(&self, bucket: BucketId, name: &str) -> bool {
        self.exceeds(bucket, name, Duration::ZERO)
    }

    /// Returns true if a script is slow, and takes longer than this on average.
    pub(crate) fn exceeds(&self, bucket: BucketId, name: &str, time: Duration) -> bool {
        // A script that is being noted at this moment may be missed; its next run finds it again.
        self.count.load(Ordering::Relaxed) > 0
            && self
                .scripts
                .lock()
                .slow
                .get(&self.key(bucket, name))
                .is_some_and(|slow| slow.time >= time)
    }

    /// Notes the time that a script has computed.
    pub(crate) fn note(&self, bucket: BucketId, name: &str, computed: Duration) {
        let key = self.key(bucket, name);
        let scripts = &mut *self.scripts.lock();
        scripts.runs += 1;
        let run = scripts.runs;
        if let Some(slow) = scripts.slow.get_mut(&key) {
            *slow = Slow { time: (slow.time * (RUNS - 1) + computed) / RUNS, run };
            if slow.time < self.slow_after / 2 {
                scripts.slow.remove(&key);
            }
        } else if computed > self.slow_after {
            if scripts.slow.len() >= SCRIPTS_MAX {
                scripts.forget_one();
            }
            scripts.slow.insert(key, Slow { time: computed, run });
        }
        self.count.store(scripts.slow.len(), Ordering::Relaxed);
    }

    fn key(&self, bucket: BucketId, name: &str) -> u64 {
        self.hasher.hash_one((bucket, name))
    }
}

impl Scripts {
    fn forget_one(&mut self) {
        let oldest = self.slow.iter().min_by_key(|(_, slow)| slow.run).map(|(key, _)| *key);
        if let Some(key) = oldest {
            self.slow.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn name(name: &str) -> String {
        name.to_owned()
    }

    #[test]
    fn a_script_is_slow_from_its_first_long_run_until_it_has_been_quick_for_long() {
        let (slow_scripts, one, a) = (SlowScripts::new(5 * MS), BucketId(1), name("a"));
        slow_scripts.note(one, &a, 5 * MS);
        assert!(!slow_scripts.contains(one, &a));
        slow_scripts.note(one, &a, 50 * MS);
        assert!(slow_scripts.contains(one, &a));
        assert!(!slow_scripts.contains(BucketId(2), &a) && !slow_scripts.contains(one, &name("b")));
        slow_scripts.note(one, &a, MS / 10);
        assert!(slow_scripts.contains(one, &a), "a quick run between long ones");
        let quick = (0..100).take_while(|_| {
            slow_scripts.note(one, &a, MS / 10);
            slow_scripts.contains(one, &a)
        });
        assert!((5..20).contains(&quick.count()));
        slow_scripts.note(one, &a, 4 * MS);
        assert!(!slow_scripts.contains(one, &a), "not long enough to be slow again");
    }

    #[test]
    fn no_more_are_kept_than_fit_and_those_that_run_stay() {
        let (slow_scripts, one) = (SlowScripts::new(5 * MS), BucketId(1));
        let number = |number: usize| name(&format!("s{number}"));
        for script in 0..SCRIPTS_MAX {
            slow_scripts.note(one, &number(script), 6 * MS);
        }
        slow_scripts.note(one, &number(0), 6 * MS);
        slow_scripts.note(one, &name("another"), 6 * MS);
        assert_eq!(slow_scripts.scripts.lock().slow.len(), SCRIPTS_MAX);
        assert!(
            slow_scripts.contains(one, &name("another")) && slow_scripts.contains(one, &number(0))
        );
        assert!(!slow_scripts.contains(one, &number(1)));
    }
}
