//! Keeps a follower from receiving committed entries much faster than it applies them.
//!
//! openraft reads up to 1,024 entries ahead of the state machine, whatever their size. With large values, a follower that
//! catches up would need gigabytes of memory.

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;

use crate::raft::types::{TypeConfig, entry_bytes};

/// The backlog stays below twice this size.
const STEP_BYTES: usize = 32 << 20;

/// After each [`STEP_BYTES`], delays the requests until the committed entries of the step before are applied.
pub(super) fn limit_backlog(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>>,
    applied: watch::Receiver<u64>,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> {
    let (mut bytes, mut step_end) = (0, 0);
    requests.then(move |request| {
        bytes += request.entries.iter().map(entry_bytes).sum::<usize>();
        let wait = (bytes >= STEP_BYTES).then(|| {
            bytes = 0;
            let committed =
                request.last_log_id().min(request.leader_commit).map_or(0, |id| id.index());
            (applied.clone(), std::mem::replace(&mut step_end, committed))
        });
        async move {
            if let Some((mut applied, index)) = wait {
                // An error means that the node is shutting down.
                let _ = applied.wait_for(|applied| *applied >= index).await;
            }
            request
        }
    })
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, stream};

    use super::*;
    use crate::raft::testing::append;
    use crate::raft::types::{EntryPayload, log_id};

    /// The number of requests that pass, out of ten with half a step each.
    fn passing(committed: u64, applied: u64) -> usize {
        let requests = stream::iter(0..10).map(|prev| {
            let mut request = append(prev, prev + 1);
            request.entries[0].payload = EntryPayload::Normal(vec![0; STEP_BYTES / 2].into());
            AppendEntriesRequest { leader_commit: Some(log_id(1, committed)), ..request }
        });
        let applied = watch::Sender::new(applied);
        let mut requests = Box::pin(limit_backlog(requests, applied.subscribe()));
        std::iter::from_fn(|| requests.next().now_or_never().flatten()).count()
    }

    #[test]
    fn requests_wait_only_for_committed_entries() {
        assert_eq!([passing(10, 0), passing(10, 2), passing(0, 0)], [3, 5, 10]);
    }
}
