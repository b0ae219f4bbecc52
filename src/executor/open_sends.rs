//! Counts the leader's open sends and the calls that have fetched, so that a planned handover can wait for them. On the next
//! leader, their requests would be repeated.

use std::time::Duration;

use tokio::sync::watch;

/// Maximum wait: the default timeout of an endpoint, and a moment to settle. A follower that forwards a transfer of
/// leadership waits a little longer.
const FINISH_TIME_MAX: Duration = Duration::from_secs(16);

/// A count that each holder of a [`Counted`] raises by one.
#[derive(Default)]
struct Count(watch::Sender<usize>);

/// Lowers its count again when it is dropped.
pub struct Counted(watch::Sender<usize>);

impl Count {
    fn raise(&self) -> Counted {
        self.0.send_modify(|count| *count += 1);
        Counted(self.0.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// The counts of open sends and of handovers.
#[derive(Default)]
pub struct OpenSends {
    sends: Count,
    handovers: Count,
}

impl OpenSends {
    /// Counts a send from before its claim until it is settled, or a call from its first fetch until its response. Returns
    /// `None` during a handover.
    #[must_use]
    pub fn begin(&self) -> Option<Counted> {
        // Counted first: a handover that begins meanwhile then waits for it.
        Some(self.sends.raise()).filter(|_| *self.handovers.0.borrow() == 0)
    }

    /// Waits for the open sends, for a limited time. No other begins while the result lives.
    pub async fn finish(&self) -> Counted {
        let (handover, mut sends) = (self.handovers.raise(), self.sends.0.subscribe());
        let open = *sends.borrow();
        if open > 0 {
            tracing::info!(open, "waiting for open sends before the handover");
        }
        if tokio::time::timeout(FINISH_TIME_MAX, sends.wait_for(|open| *open == 0)).await.is_err() {
            let open = *self.sends.0.borrow();
            tracing::warn!(open, "sends are still open, and the next leader may repeat them");
        }
        handover
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_handover_waits_for_open_sends_and_lets_no_other_begin() {
        let sends = OpenSends::default();
        let open = sends.begin().unwrap();
        let mut finishing = Box::pin(sends.finish());
        assert!((&mut finishing).now_or_never().is_none() && sends.begin().is_none());
        drop(open);
        let handover = finishing.now_or_never().unwrap();
        assert!(sends.begin().is_none());
        drop(handover);
        assert!(sends.begin().is_some(), "after a handover that failed");
    }
}
