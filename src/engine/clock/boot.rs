//! A monotonic clock that runs while the machine is suspended. On Linux, `Instant` stands still meanwhile.

use std::time::Duration;

#[cfg(target_os = "linux")]
const CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;
/// On macOS, this one counts suspensions.
#[cfg(not(target_os = "linux"))]
const CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;

/// Replaces `Instant` wherever real time matters: for an expiry, or for an age that a client is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BootInstant(Duration);

impl BootInstant {
    /// The present moment.
    #[expect(unsafe_code, reason = "rustix bypasses the C library, in which tests move the clocks")]
    pub fn now() -> Self {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: the call writes only the structure.
        unsafe { libc::clock_gettime(CLOCK, &raw mut time) };
        let nanos = Duration::from_nanos(time.tv_nsec.unsigned_abs());
        BootInstant(Duration::from_secs(time.tv_sec.unsigned_abs()) + nanos)
    }

    /// The time since this moment.
    pub fn elapsed(self) -> Duration {
        Self::now().duration_since(self)
    }

    /// The time since an earlier moment.
    pub fn duration_since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl std::ops::Add<Duration> for BootInstant {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        BootInstant(self.0 + time)
    }
}
