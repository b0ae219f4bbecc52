//! Measures how long no write succeeds after the leader was killed.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use kvdb::cli::bench::generator::http::RequestGenerator;
use kvdb::cli::bench::generator::{Pace, Plan, run};

use super::row::Measured;
use crate::clients::etcd_gateway::GatewayPuts;
use crate::clients::failover_writer::{FailoverWriter, WriteLog};
use crate::clients::kvdb_http::KvdbRequests;
use crate::clients::{Operation, RandomData};
use crate::databases::DatabaseCluster;
use crate::load::show_progress;
use crate::processes::kill_now;
use crate::settings::KEYS;
use crate::testbed::Testbed;

/// Number of writers, spread over the nodes.
const WRITERS: usize = 16;
/// Time from the start of a run to the kill.
const BEFORE: Duration = Duration::from_secs(2);
/// Time from the kill to the end: longer than any outage to be measured.
const AFTER: Duration = Duration::from_secs(5);
/// Resolution of the plot.
const SLOT: Duration = Duration::from_millis(50);
/// Time before and after the kill that the plot shows.
const SHOWN: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(4));

pub(super) fn outage(testbed: &mut Testbed) -> Result<Measured, String> {
    let rounds = testbed.settings.rounds;
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| {
            let seed = testbed.seed();
            let put = |index| KvdbRequests::new(Operation::Put(KEYS), RandomData::new(seed, index));
            let times = kill_leader(testbed.kvdb()?, put)?;
            testbed.series.failover.add_round("KVdb", times.timeline());
            Ok(times.outage().as_secs_f64())
        },
        |testbed| {
            let seed = testbed.seed();
            let put = |index| GatewayPuts::new(KEYS, RandomData::new(seed, index));
            let times = kill_leader(testbed.etcd()?, put)?;
            testbed.series.failover.add_round("etcd", times.timeline());
            Ok(times.outage().as_secs_f64())
        },
    )?;
    Ok(rounds.into())
}

/// The times of successful writes in order, of the kill, and of the end.
struct WriteTimes {
    writes: Vec<Instant>,
    killed: Instant,
    ended: Instant,
}

/// Writes all the time, kills the leader in the middle, and starts it again at the end.
fn kill_leader<R: RequestGenerator + 'static>(
    cluster: &mut dyn DatabaseCluster,
    requests: impl Fn(usize) -> R,
) -> Result<WriteTimes, String> {
    let leader = cluster.leader()?;
    let pid = cluster.pids().get(leader).copied().ok_or("the leader does not run")?;
    let urls = cluster.urls();
    let log: WriteLog = Rc::new(RefCell::new(Vec::new()));
    let plan = Plan {
        clients: WRITERS,
        pace: Pace::Closed,
        warmup: Duration::ZERO,
        duration: BEFORE + AFTER,
    };
    let killer = std::thread::spawn(move || {
        std::thread::sleep(BEFORE);
        kill_now(pid);
        Instant::now()
    });
    let connect =
        async |index| Ok(FailoverWriter::new(urls.clone(), index, requests(index), log.clone()));
    let ran = run(&plan, connect, show_progress);
    let killed = killer.join().map_err(|_| "nobody killed the leader".to_owned())?;
    let ended = Instant::now();
    cluster.start_and_wait()?;
    ran?;
    let writes = log.take();
    Ok(WriteTimes { writes, killed, ended })
}

impl WriteTimes {
    /// Returns the longest time without a write that ends after the kill.
    fn outage(&self) -> Duration {
        let ends = self.writes.iter().copied().chain([self.ended]);
        let begins = self.writes.iter().copied();
        let gaps = begins.zip(ends.skip(1)).filter(|(_, end)| *end > self.killed);
        gaps.map(|(begin, end)| end - begin).max().unwrap_or(self.ended - self.killed)
    }

    /// Returns the write rate around the kill, which is at 0 s.
    fn timeline(&self) -> Vec<(f64, f64)> {
        let (before, after) = SHOWN;
        let slots = (before + after).as_millis() / SLOT.as_millis();
        let mut counts = vec![0.0; usize::try_from(slots).unwrap_or_default()];
        for write in &self.writes {
            let since = (*write + before).saturating_duration_since(self.killed);
            let slot = usize::try_from(since.as_millis() / SLOT.as_millis()).unwrap_or(usize::MAX);
            if !since.is_zero()
                && let Some(count) = counts.get_mut(slot)
            {
                *count += 1.0 / SLOT.as_secs_f64();
            }
        }
        let time = |slot: usize| slot as f64 * SLOT.as_secs_f64() - before.as_secs_f64();
        counts.into_iter().enumerate().map(|(slot, count)| (time(slot), count)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(writes: &[u64], killed: u64) -> WriteTimes {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let writes = writes.iter().map(|ms| at(*ms)).collect();
        WriteTimes { writes, killed: at(killed), ended: at(7000) }
    }

    #[test]
    fn outage_is_the_longest_gap_that_ends_after_the_kill() {
        // A pause before the kill, one across it, a shorter one after it.
        let times = times(&[0, 1500, 1990, 2600, 2700, 3000, 6999], 2000);
        assert_eq!(times.outage(), Duration::from_millis(3999));
        let times = super::tests::times(&[0, 1500, 1990, 2600, 6900], 2000);
        assert_eq!(times.outage(), Duration::from_millis(4300));
    }

    #[test]
    fn outage_that_never_ends_lasts_until_the_end() {
        assert_eq!(times(&[100, 1990], 2000).outage(), Duration::from_millis(5010));
        assert_eq!(times(&[], 2000).outage(), Duration::from_millis(5000));
    }

    #[test]
    fn timeline_counts_around_the_kill() {
        let timeline = times(&[900, 1010, 1020, 2500, 6900], 2000).timeline();
        assert_eq!(timeline.len(), 100);
        assert_eq!(timeline[0], (-1.0, 40.0));
        let sum: f64 = timeline.iter().map(|(_, rate)| rate * SLOT.as_secs_f64()).sum();
        assert!((sum - 3.0).abs() < 1e-9, "two before, one after: {sum}");
    }
}
