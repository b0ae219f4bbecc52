//! Counts the leader's open sends and the calls that have fetched, so that a planned handover or a move can wait for them. On
//! the next leader, their requests would be repeated.

use std::collections::HashMap;
use std::time::Duration;

use kvdb_rows::kv::BucketId;
use tokio::sync::watch;

/// Maximum wait: the default timeout of an endpoint, and a moment to settle. A follower that forwards a transfer of
/// leadership waits a little longer.
const FINISH_TIME_MAX: Duration = Duration::from_secs(16);

/// The number of [`Counted`] holders for each bucket that has any. `None` stands for all buckets.
#[derive(Clone, Default)]
struct Counts(watch::Sender<HashMap<Option<BucketId>, usize>>);

/// Lowers its count again when it is dropped.
pub struct Counted(Counts, Option<BucketId>);

impl Counts {
    fn raise(&self, bucket: Option<BucketId>) -> Counted {
        self.0.send_modify(|counts| *counts.entry(bucket).or_default() += 1);
        Counted(self.clone(), bucket)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.0.send_modify(|counts| {
            let left = counts.remove(&self.1).filter(|count| *count > 1);
            counts.extend(left.map(|count| (self.1, count - 1)));
        });
    }
}

/// The counts of open sends and of handovers.
#[derive(Default)]
pub struct OpenSends {
    sends: Counts,
    handovers: Counts,
}

impl OpenSends {
    /// Counts a send from before its claim until it is settled, or a call from its first fetch until its response. Returns
    /// `None` during a handover.
    pub fn begin(&self, bucket: BucketId) -> Option<Counted> {
        // Counted first: a handover that begins meanwhile then waits for it.
        let (send, handovers) = (self.sends.raise(Some(bucket)), self.handovers.0.borrow());
        (!handovers.contains_key(&None) && !handovers.contains_key(&Some(bucket))).then_some(send)
    }

    /// Waits for the open sends of one bucket or of all, for a limited time. No other begins while the result lives.
    pub async fn finish(&self, bucket: Option<BucketId>) -> Counted {
        let (handover, mut sends) = (self.handovers.raise(bucket), self.sends.0.subscribe());
        let count = |sends: &HashMap<_, usize>| -> usize {
            sends
                .iter()
                .filter(|(owner, _)| bucket.is_none() || **owner == bucket)
                .map(|(_, count)| count)
                .sum()
        };
        let open = count(&sends.borrow());
        if open > 0 {
            tracing::info!(open, "waiting for open sends before the handover");
        }
        if tokio::time::timeout(FINISH_TIME_MAX, sends.wait_for(|open| count(open) == 0))
            .await
            .is_err()
        {
            let open = count(&self.sends.0.borrow());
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
        let (sends, own, other) = (OpenSends::default(), BucketId(1), BucketId(2));
        for scope in [None, Some(own)] {
            let open = sends.begin(own).unwrap();
            let mut finishing = Box::pin(sends.finish(scope));
            assert!((&mut finishing).now_or_never().is_none() && sends.begin(own).is_none());
            let unrelated = sends.begin(other);
            assert_eq!(unrelated.is_some(), scope.is_some());
            drop(open);
            let handover = finishing.now_or_never().unwrap();
            assert!(sends.begin(own).is_none());
            drop(handover);
            assert!(sends.begin(own).is_some(), "after a handover that failed");
        }
    }
}
