//! Chooses a successor, and hands leadership to it.
//!
//! A leader that could stay hands over only to a voter that is clearly better. Otherwise leadership would circle when all
//! disks are slow.

use std::time::{Duration, Instant};

use kvdb_replica::peer::NodeId;

use super::Node;
use super::members::poll_all;
use super::peer_messages::Condition;
use super::stall::STALLED_AFTER;
use crate::database::Next;

/// Time for one voter to take over.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// A successor's slowest recent write must be this many times shorter than the leader's stall.
const FASTER_BY: u32 = 3;
/// Pause between two searches for a successor.
const SEARCH_PAUSE: Duration = Duration::from_millis(500);
/// Pause after a failed handover that was not urgent. Each attempt interrupts writes.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Time without a completed write after which a leader resigns, whatever the cause.
const STUCK_AFTER: Duration = Duration::from_secs(8);
/// Pause before it does so again. If no leader can commit, elections do not help.
const RESIGN_PAUSE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// This node shuts down, or its data is corrupt.
    Leaving,
    /// Its disk has hung for this time.
    DiskStalled(Duration),
    /// It has completed no waiting write for too long.
    Stuck,
    AvoidsLeading,
}

/// Another voter, as it has described itself.
#[derive(Clone, Debug, Default)]
struct Voter {
    id: NodeId,
    distance: u128,
    /// True if it did not respond to the latest poll.
    is_silent: bool,
    is_corrupt: bool,
    /// True if it has lost entries, or is receiving a snapshot.
    cannot_store: bool,
    sync_ms: u64,
    condition: Condition,
}

/// The voters to try, best first.
fn successors(reason: Reason, others: &[Voter]) -> Vec<NodeId> {
    let stall = match reason {
        Reason::DiskStalled(stall) => stall,
        Reason::Stuck => STUCK_AFTER,
        _ => STALLED_AFTER,
    };
    let is_fast = |ms| Duration::from_millis(ms) < stall / FASTER_BY;
    let own_vote = usize::from(!matches!(reason, Reason::DiskStalled(_) | Reason::Stuck));
    let is_fit = |voter: &Voter| {
        let Condition { is_stopping, is_behind, disk_is_full, clock_is_off, .. } = voter.condition;
        let votes = others.iter().filter(|other| {
            !other.is_silent
                && other.condition.quarantine.is_none()
                && !(reason == Reason::Stuck
                    && (other.condition.disk_is_full || other.cannot_store))
                && is_fast(other.condition.stall_ms)
                && !voter.condition.unreachable.contains(&other.id)
        });
        !(voter.is_silent || is_stopping || is_behind || disk_is_full || clock_is_off)
            && is_fast(voter.condition.slowest_write_ms.max(voter.sync_ms))
            && 2 * (votes.count() + own_vote) > others.len() + 1
    };
    let mut voters: Vec<_> = others.iter().filter(|voter| !voter.is_corrupt).collect();
    voters.retain(|voter| match reason {
        Reason::Leaving => !voter.is_silent,
        Reason::DiskStalled(_) | Reason::Stuck => is_fit(voter),
        Reason::AvoidsLeading => is_fit(voter) && !voter.condition.avoids_leading,
    });
    voters.sort_by_key(|voter| (!is_fit(voter), voter.condition.avoids_leading, voter.distance));
    voters.into_iter().map(|voter| voter.id).collect()
}

impl Node {
    /// Hands over to any voter that can lead.
    pub(super) async fn hand_over(self) {
        let _no_sends = self.database().finish_sends().await;
        if self.database().leads() {
            self.transfer_to(
                Reason::Leaving,
                successors(Reason::Leaving, &self.poll_voters().await),
            )
            .await;
        }
    }

    /// Hands over if this leader is stuck, its disk is stalled or it avoids leading, and there is a better voter.
    /// Before `paused_until`, only a stalled disk counts.
    pub(super) async fn reconsider_leading(&self, paused_until: &mut Option<Instant>) -> Next {
        let is_paused = *paused_until > Some(Instant::now());
        let reason = || {
            self.reason_to_resign()
                .filter(|reason| !is_paused || matches!(reason, Reason::DiskStalled(_)))
        };
        if reason().is_none() {
            return Next::Interval;
        }
        let mut voters = self.poll_voters().await;
        // The disk may have recovered during the poll.
        let Some(reason) = reason() else { return Next::Interval };
        if reason == Reason::Stuck {
            if self.resign(&mut voters).await {
                *paused_until = Some(Instant::now() + RESIGN_PAUSE);
            }
            return Next::NotBefore(SEARCH_PAUSE);
        }
        let successors = successors(reason, &voters);
        if reason != Reason::AvoidsLeading {
            // A stalled leader may be unable to record the outcome of its sends, so it does not wait for them.
            self.transfer_to(reason, successors).await;
        } else if !successors.is_empty() {
            let _no_sends = self.database().finish_sends().await;
            self.transfer_to(reason, successors).await;
            *paused_until = self.database().leads().then(|| Instant::now() + RETRY_PAUSE);
        }
        Next::NotBefore(SEARCH_PAUSE)
    }

    /// Lets the others elect a leader, if they can and no large entry is on its way to them. Returns true if so.
    async fn resign(&self, voters: &mut [Voter]) -> bool {
        let (raft, status) = (self.database().raft(), self.database().raft().status());
        let receives = |voter: &Voter| !voter.is_silent && voter.condition.is_receiving;
        if status.committed_index == status.applied_index && voters.iter().any(receives) {
            return false;
        }
        // The fault may also drop the voters' reports, which are larger than pings.
        voters.iter_mut().for_each(|voter| voter.is_silent = !raft.answers_pings(voter.id));
        let best = successors(Reason::Stuck, voters)
            .into_iter()
            .rev()
            .max_by_key(|id| raft.acknowledged_by(*id));
        let Some(to) = best else { return false };
        tracing::warn!(
            to,
            "this leader completes no writes, and resigns: check its disk, its inodes and its network's MTU"
        );
        raft.resign(to).await.is_ok()
    }

    fn reason_to_resign(&self) -> Option<Reason> {
        let avoids = self.0.avoids_leading && self.database().is_ready_leader();
        let reason = self
            .disk_stall()
            .map(Reason::DiskStalled)
            .or((self.database().write_stall() > Some(STUCK_AFTER)).then_some(Reason::Stuck))
            .or(avoids.then_some(Reason::AvoidsLeading));
        reason.filter(|_| self.database().leads())
    }

    async fn poll_voters(&self) -> Vec<Voter> {
        let (raft, began) = (self.database().raft(), Instant::now());
        poll_all(self).await;
        let others =
            raft.members().into_iter().filter(|member| member.voter && member.id != self.id());
        let describe = |id| {
            let report = self.last_response_of(id);
            let is_silent = report.as_ref().is_none_or(|report| report.at < began);
            let about = report.map(|report| report.about).unwrap_or_default();
            Voter {
                id,
                distance: raft.distance(id),
                is_silent,
                is_corrupt: self.check_sound(id).is_err(),
                cannot_store: self.reverted_members().contains(&id) || about.receives_snapshot(),
                sync_ms: about.sync_ms.unwrap_or_default(),
                condition: about.condition,
            }
        };
        others.map(|member| describe(member.id)).collect()
    }

    async fn transfer_to(&self, reason: Reason, successors: Vec<NodeId>) {
        let raft = self.database().raft();
        for to in successors {
            let moved = tokio::time::timeout(
                raft.with_distance(HANDOVER_TIMEOUT),
                raft.transfer_leader(to),
            );
            if matches!(moved.await, Ok(Ok(()))) {
                return tracing::info!(to, ?reason, "handed over leadership");
            }
            tracing::warn!(to, ?reason, "could not hand over leadership");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALLED: Reason = Reason::DiskStalled(STALLED_AFTER);

    /// The successors for each reason, if node 2 is far and node 3 is near.
    fn choices(change: impl Fn(&mut [Voter; 2])) -> [Vec<NodeId>; 3] {
        let mut voters =
            [(2, 7), (3, 0)].map(|(id, distance)| Voter { id, distance, ..Voter::default() });
        change(&mut voters);
        [Reason::Leaving, STALLED, Reason::AvoidsLeading].map(|reason| successors(reason, &voters))
    }

    #[test]
    fn the_nearest_voter_comes_first_unless_it_avoids_leading_or_is_unfit() {
        assert_eq!(choices(|_| {}), [[3, 2]; 3]);
        assert_eq!(
            choices(|[_, near]| near.condition.avoids_leading = true),
            [vec![2, 3], vec![2, 3], vec![2]]
        );
        assert_eq!(
            choices(|[_, near]| near.condition.clock_is_off = true),
            [vec![2, 3], vec![2], vec![2]]
        );
        assert_eq!(choices(|[_, near]| near.is_corrupt = true), [[2]; 3]);
    }

    #[test]
    fn a_stalled_leader_stays_if_the_others_cannot_elect_anybody() {
        assert_eq!(choices(|[_, near]| near.is_silent = true), [vec![2], vec![], vec![2]]);
        assert!(choices(|[far, _]| far.condition.stall_ms = 2500)[1].is_empty());
    }

    #[test]
    fn slow_disks_get_leadership_only_from_a_much_slower_one() {
        let condition = Condition { slowest_write_ms: 4000, ..Condition::default() };
        let voters =
            [2, 3].map(|id| Voter { id, condition: condition.clone(), ..Voter::default() });
        let after =
            |seconds| successors(Reason::DiskStalled(Duration::from_secs(seconds)), &voters);
        assert_eq!([after(4), after(12), after(13)], [vec![], vec![], vec![2, 3]]);
        assert!(successors(Reason::AvoidsLeading, &voters).is_empty());
    }
}
