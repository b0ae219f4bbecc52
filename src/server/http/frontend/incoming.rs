//! The requests that other nodes have forwarded to this one. They have no client connection here, but a stop must wait for them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::connections::FINISH_TIME;

/// After this time without one, the last response has left, and the followers know the new leader.
const QUIET_TIME: Duration = Duration::from_millis(250);

/// The number of running requests, and the end of the last one.
#[derive(Default)]
pub(crate) struct Incoming(Mutex<(usize, Option<Instant>)>);

pub(crate) struct Running<'i>(&'i Incoming);

impl Incoming {
    pub(crate) fn begin(&self) -> Running<'_> {
        self.0.lock().0 += 1;
        Running(self)
    }

    /// Waits until none has run for a while.
    pub(crate) async fn finished(&self) {
        let is_busy = || {
            let (running, last) = *self.0.lock();
            running > 0 || last.is_some_and(|last| last.elapsed() < QUIET_TIME)
        };
        let quiet = async {
            while is_busy() {
                sleep(QUIET_TIME / 10).await;
            }
        };
        _ = timeout(FINISH_TIME, quiet).await;
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let (running, last) = &mut *self.0.0.lock();
        (*running, *last) = (*running - 1, Some(Instant::now()));
    }
}
