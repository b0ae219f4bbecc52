//! Waiting for a condition, never for luck.

use std::time::Duration;

/// Interval between two checks of a condition: well below every time that a test asserts.
pub(crate) const POLL: Duration = Duration::from_millis(20);

/// [`try_until`] with an expression in place of the closure. Faults need this form, because the compiler cannot prove
/// that the future of an async closure that borrows is [`Send`].
macro_rules! poll {
    ($limit:expr, $check:expr) => {{
        let deadline = std::time::Instant::now() + $limit;
        loop {
            let checked: Result<_, String> = async { $check }.await;
            if checked.is_ok() || std::time::Instant::now() >= deadline {
                break checked;
            }
            tokio::time::sleep($crate::wait::POLL).await;
        }
    }};
}
pub(crate) use poll;

/// Waits until the check is `Ok`, and returns what it found.
///
/// # Panics
/// When the limit is over, with what was waited for and why the check last said no.
pub async fn until<T>(
    what: &str,
    limit: Duration,
    check: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    match try_until(limit, check).await {
        Ok(found) => found,
        Err(last) => panic!("waited {limit:?} for {what}; last: {last}"),
    }
}

/// Waits until the check is `Ok`, or returns why it last said no.
pub async fn try_until<T>(
    limit: Duration,
    mut check: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    poll!(limit, check().await)
}

/// `Ok` where the condition holds, else the reason: for the checks above.
pub fn holds(condition: bool, reason: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(reason()) }
}
