//! Measures a running script, and moves its thread out of the way of others.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_engine::script::Watchdog;
use kvdb_rows::error::Result;

use super::time_limit::TimeLimit;
use super::{Lane, threads};
use crate::executor::proposals::TurnProposals;

/// The time of one request.
pub(crate) struct Stopwatch {
    proposals: Arc<TurnProposals>,
    lane: Rc<Cell<Lane>>,
    time: TimeLimit,
    credit: Duration,
    /// The last time at which the thread let others have its core.
    yielded: Cell<Instant>,
    /// The beginning of the period over which the script's share of a core is counted, and its time on a core until then.
    share_since: Cell<(Instant, Duration)>,
}

impl Stopwatch {
    pub(crate) fn start(
        proposals: &Arc<TurnProposals>,
        lane: &Rc<Cell<Lane>>,
        credit: Duration,
    ) -> Self {
        let (proposals, lane) = (Arc::clone(proposals), Rc::clone(lane));
        let time = TimeLimit::start(&proposals.executor.settings.limits.script);
        let now = time.begun;
        Stopwatch {
            time,
            credit,
            proposals,
            lane,
            yielded: Cell::new(now),
            share_since: Cell::new((now, Duration::ZERO)),
        }
    }

    pub(crate) fn begun(&self) -> Instant {
        self.time.begun
    }

    /// The script's time on a core.
    pub(crate) fn computed(&self) -> Duration {
        self.time.computed()
    }

    /// Lets others have the core now and then, if the script has had its share.
    fn yield_core(&self) {
        if self.yielded.get().elapsed() < threads::YIELD_EVERY {
            return;
        }
        let (since, computed_by_then) = self.share_since.get();
        let (length, computed) = (since.elapsed(), self.computed());
        let has_had_share = computed.saturating_sub(computed_by_then) > length / threads::SHARE;
        if has_had_share {
            std::thread::yield_now();
        }
        let now = Instant::now();
        self.yielded.set(now);
        // On a busy machine one yield outlasts the period. A new one would forget that wait, and starve the script.
        if has_had_share && length > threads::SHARE_TIME {
            self.share_since.set((now, computed));
        }
    }

    /// Gives the thread's place in the fast lane to another, and moves the thread to the slow lane if the script spends
    /// its time computing.
    fn leave_fast_lane(&self, elapsed: Duration) -> Result<()> {
        let executor = &self.proposals.executor;
        if self.lane.get() == Lane::Fast
            && (elapsed > self.credit || !executor.pool.has_idle_thread())
        {
            executor.pool.step_aside()?;
            self.lane.set(Lane::Aside);
        }
        if self.lane.get() == Lane::Aside
            && self.computed() > executor.settings.slow_after.max(self.credit)
        {
            executor.pool.enter_slow_lane();
            self.lane.set(Lane::Slow);
            threads::lower_priority();
        }
        Ok(())
    }
}

impl Watchdog for Stopwatch {
    fn check(&self) -> Result<()> {
        let elapsed = self.time.elapsed();
        let settings = &self.proposals.executor.settings;
        // The commands before this script do not wait for it.
        if elapsed > self.proposals.patience() {
            self.proposals.send();
        }
        self.time.check_at(elapsed)?;
        if elapsed > settings.slow_after {
            self.leave_fast_lane(elapsed)?;
        }
        if self.lane.get() == Lane::Slow {
            self.yield_core();
        }
        Ok(())
    }
}
