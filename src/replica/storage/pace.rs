//! Limits the speed of background work, in bytes per second, so that it leaves the disk and the network to
//! clients.

use std::time::{Duration, Instant};

/// Bytes from one pause to the next.
const STRIDE_BYTES: u64 = 1 << 20;

/// A node that applies so many entries a second is busy.
const BUSY_PER_SECOND: f64 = 4000.0;
/// Maximum time of a pause for clients: far less than a receiver waits.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Pauses background work while clients write much, and lets it run at full speed otherwise.
#[derive(Debug)]
pub struct Throttle {
    factor: u32,
    applied: u64,
    pause: Duration,
}

impl Throttle {
    /// Begins at an applied index. A busy node pauses `factor` times as long as it has worked.
    pub fn new(factor: u32, applied: u64) -> Self {
        Throttle { factor, applied, pause: Duration::ZERO }
    }

    /// Returns the pause after some time of work since the last one.
    pub fn pause(&mut self, worked: Duration, applied: u64) -> Duration {
        let entries = applied.saturating_sub(std::mem::replace(&mut self.applied, applied));
        let is_busy = entries as f64 > BUSY_PER_SECOND * (self.pause + worked).as_secs_f64();
        self.pause = if is_busy { (self.factor * worked).min(PAUSE_MAX) } else { Duration::ZERO };
        self.pause
    }
}

/// Maximum speed in bytes per second; 0: no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace(pub u64);

impl Pace {
    /// Begins work at this speed.
    pub fn begin(self) -> Paced {
        Paced { pace: self.0, stride: 0, begun: Instant::now() }
    }
}

/// Work with a maximum speed.
#[derive(Debug)]
pub struct Paced {
    pace: u64,
    /// Bytes since the last pause.
    stride: u64,
    begun: Instant,
}

impl Paced {
    /// Counts further bytes, and returns the time for which to pause now. Work that was slower than the limit
    /// does not go faster later, because that would be a burst.
    pub fn rest(&mut self, bytes: usize) -> Duration {
        self.stride += bytes as u64;
        if self.pace == 0 || self.stride < STRIDE_BYTES {
            return Duration::ZERO;
        }
        let due = Duration::from_secs_f64(self.stride as f64 / self.pace as f64);
        let rest = due.saturating_sub(self.begun.elapsed());
        (self.stride, self.begun) = (0, Instant::now() + rest);
        rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_after_each_stride_if_the_work_was_too_fast() {
        let mut paced = Pace(STRIDE_BYTES).begin();
        assert_eq!(paced.rest(STRIDE_BYTES as usize - 1), Duration::ZERO);
        let rest = paced.rest(1);
        assert!(rest > Duration::from_millis(500) && rest <= Duration::from_secs(1), "{rest:?}");
        paced.begun -= Duration::from_secs(60);
        assert_eq!(paced.rest(STRIDE_BYTES as usize), Duration::ZERO, "slow by itself");
        let rest = paced.rest(STRIDE_BYTES as usize);
        assert!(rest > Duration::from_millis(500), "and nothing is made up for: {rest:?}");
    }

    #[test]
    fn a_throttle_pauses_only_while_the_node_is_busy() {
        let (mut throttle, ms) = (Throttle::new(10, 1000), Duration::from_millis);
        assert_eq!(throttle.pause(ms(10), 1030), Duration::ZERO);
        assert_eq!(throttle.pause(ms(10), 1100), ms(100));
        assert_eq!(throttle.pause(ms(10), 1500), Duration::ZERO, "the pause counts as time");
        assert_eq!(throttle.pause(ms(500), 9000), PAUSE_MAX);
    }

    #[test]
    fn without_a_limit_there_are_no_pauses() {
        let mut paced = Pace(0).begin();
        assert_eq!(paced.rest(usize::MAX / 2), Duration::ZERO);
    }
}
