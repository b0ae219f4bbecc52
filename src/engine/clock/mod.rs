//! The node's time and its randomness. No other module of the server reads a clock for a value that is stored,
//! and only the log's segments draw randomness of their own.
//!
//! Every command carries the leader's time, and a bucket's time never goes back: a single command stamped a year
//! ahead would end everything in its bucket that was to live for less than that. So no wall clock is trusted
//! alone.
//!
//! - **Time begins as the wall clock and is carried on by a monotonic one** ([`Clock`]), which also runs during a
//!   suspension. Small differences, as NTP makes them, are followed at once; time stands still rather than goes back.
//!   A step of the wall clock is not followed until [`Clock::follow`] is called.
//! - **Every second each node compares its clock with the voters'** ([`Comparison`]; `node/clock.rs` asks them). A
//!   node whose time is further than `--clock-skew-max-ms` from the median is *skewed*: as the leader it stamps
//!   nothing, and hands leadership to a voter whose clock is good.
//! - **A step is followed if a majority of the voters' wall clocks agrees with it**, or if there is no other voter.
//!   So a clock that was set right counts as good again, all clocks may be set together, and a virtual machine that
//!   was paused catches up. Only in this case does time go back. A step of more than a week must first last for an hour,
//!   unless it is evidently right (`node/clock_step.rs`).
//! - If the clocks of no majority are known, a clock counts as good. A new leader first waits a moment for them.
//!
//! Clocks are compared as their distances from this process's monotonic clock: a distance stays the same until
//! somebody sets the clock, however long ago it was measured.

mod boot;
mod comparison;
mod random;
#[cfg(test)]
mod tests;

use std::time::{SystemTime, UNIX_EPOCH};

pub use boot::BootInstant;
pub use comparison::{Comparison, ComparisonResult, Skew, is_skewed};
use parking_lot::{Mutex, MutexGuard};
pub use random::{ClockAndRandom, random_bucket_name, random_bytes, random_name};
use serde::{Deserialize, Serialize};

/// A difference between two clocks from which on it counts as a step.
const STEP_MS: i64 = 500;
/// A larger step is more likely a bad time server than a correction.
pub const TRUSTED_STEP_MS_MAX: i64 = 7 * 86_400_000;
/// A node doubts such a step, and keeps its old time, for this long.
pub const DOUBT_MS: i64 = 3_600_000;

/// The clocks of a machine; tests move clocks of their own.
pub trait ClockSource: Send + Sync + 'static {
    /// Milliseconds since 1970 by the wall clock, which may be set at any moment.
    fn wall_ms(&self) -> i64;
    /// Milliseconds since the start of the process, suspensions included.
    fn monotonic_ms(&self) -> i64;
}

/// The machine's wall clock, in milliseconds since 1970. Commands are stamped by [`Clock`] instead.
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The operating system's clocks.
#[derive(Clone)]
pub struct SystemClocks(BootInstant);

impl Default for SystemClocks {
    fn default() -> Self {
        SystemClocks(BootInstant::now())
    }
}

impl ClockSource for SystemClocks {
    fn wall_ms(&self) -> i64 {
        i64::try_from(wall_ms()).unwrap_or(i64::MAX)
    }

    fn monotonic_ms(&self) -> i64 {
        i64::try_from(self.0.elapsed().as_millis()).unwrap_or(i64::MAX)
    }
}

/// A node's clocks, as it tells them to its peers: milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clocks {
    /// The time with which it would stamp a command.
    pub time: i64,
    /// Its wall clock.
    pub wall: i64,
}

impl Clocks {
    /// Returns the same clocks as distances from a monotonic clock.
    #[must_use]
    pub fn from(self, monotonic_ms: i64) -> Self {
        let distance = |clock: i64| clock.saturating_sub(monotonic_ms);
        Clocks { time: distance(self.time), wall: distance(self.wall) }
    }

    /// Returns true if the wall clock has stepped away from the time.
    pub fn stepped(self) -> bool {
        apart(self.wall, self.time) >= STEP_MS
    }
}

/// The node's time. It starts as the wall clock and is carried on by the monotonic one.
pub struct Clock {
    source: Box<dyn ClockSource>,
    reading: Mutex<Reading>,
}

struct Reading {
    /// The distance of the time from the monotonic clock.
    ahead: i64,
    /// The last time that was returned.
    returned: i64,
}

impl Default for Clock {
    fn default() -> Self {
        Clock::new(SystemClocks::default())
    }
}

impl Clock {
    /// A clock that starts at the wall clock's time.
    pub fn new(source: impl ClockSource) -> Self {
        let ahead = source.wall_ms() - source.monotonic_ms();
        Clock {
            source: Box::new(source),
            reading: Mutex::new(Reading { ahead, returned: i64::MIN }),
        }
    }

    /// Milliseconds since 1970. They go back only where [`Clock::follow`] took them back.
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.read().0.time).unwrap_or(0)
    }

    /// Reads the clocks, and the monotonic one at the same moment.
    pub fn read(&self) -> (Clocks, i64) {
        let mut last = self.reading();
        let (wall, monotonic) = (self.source.wall_ms(), self.source.monotonic_ms());
        if apart(wall, last.ahead + monotonic) < STEP_MS {
            last.ahead = wall - monotonic;
        }
        last.returned = last.returned.max(last.ahead + monotonic);
        (Clocks { time: last.returned, wall }, monotonic)
    }

    /// Sets the time to the wall clock, wherever that has stepped.
    pub fn follow(&self) {
        let mut last = self.reading();
        let (wall, monotonic) = (self.source.wall_ms(), self.source.monotonic_ms());
        *last = Reading { ahead: wall - monotonic, returned: wall };
    }

    fn reading(&self) -> MutexGuard<'_, Reading> {
        self.reading.lock()
    }
}

/// The distance between two clocks.
pub fn apart(a: i64, b: i64) -> i64 {
    a.saturating_sub(b).saturating_abs()
}
