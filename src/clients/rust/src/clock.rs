//! A monotonic clock that counts suspension. On Linux, `Instant` does not, but a lease expires while a laptop sleeps.

use std::time::Duration;

#[cfg(test)]
pub(crate) use self::simulated::{now, suspend};

/// Timers stand still during a suspension, so a long wait reads the clock this often.
const STEP: Duration = Duration::from_millis(100);

/// The time since an arbitrary moment.
#[cfg(all(unix, not(test)))]
pub(crate) fn now() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let time = clock_gettime(ClockId::Monotonic);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

/// The time since an arbitrary moment.
#[cfg(all(not(unix), not(test)))]
pub(crate) fn now() -> Duration {
    static START: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    START.get_or_init(std::time::Instant::now).elapsed()
}

/// Waits until [`now`] has reached a time.
pub(crate) async fn sleep_until(time: Duration) {
    while now() < time {
        tokio::time::sleep(time.saturating_sub(now()).min(STEP)).await;
    }
}

/// Follows tokio's clock, which a test can pause.
#[cfg(test)]
mod simulated {
    use std::cell::Cell;
    use std::time::Duration;

    use tokio::time::Instant;

    thread_local! {
        static START: Instant = Instant::now();
        static SUSPENDED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    }

    pub(crate) fn now() -> Duration {
        START.with(Instant::elapsed) + SUSPENDED.get()
    }

    /// Advances this clock, but no timer.
    pub(crate) fn suspend(time: Duration) {
        SUSPENDED.set(SUSPENDED.get() + time);
    }
}
