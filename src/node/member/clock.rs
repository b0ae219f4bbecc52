//! Compares this node's clock with the voters' every second, and hands leadership on where it is off.
//! [`kvdb_engine::clock`] explains the rules.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use kvdb_engine::api::WarningKind;
use kvdb_engine::clock::{Clock, Clocks, Comparison, ComparisonResult, Skew, apart, is_skewed};
use kvdb_replica::peer::{MemberInfo, NodeId};
use kvdb_rows::kv::{SharedView, store};

use super::Node;
use super::clock_step::{LargeSteps, Readings};
use super::peer_messages::CLOCK;
use crate::database::Next;

/// Time for a voter to take leadership over.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for a voter's answer. The answer may be wrong by half of the time that it took.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for which the last answer of a silent voter counts.
const REMEMBERED_MS: i64 = 10_000;
/// Time for recording a doubt in the log. The next round tries again.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

impl Node {
    /// The node's clock.
    pub(super) fn clock(&self) -> &Clock {
        self.0.host.clock.clock()
    }
}

/// The time of the newest write in a state, if it has one.
pub(super) async fn newest_write(view: SharedView) -> Option<i64> {
    let scan = move || {
        let times = store::each_bucket(&*view).map_while(Result::ok).map(|(_, meta)| meta.now);
        times.filter(|time| *time > 0).max().map(u64::cast_signed)
    };
    tokio::task::spawn_blocking(scan).await.ok()?
}

/// The last answer of each voter, as distances from the monotonic clock, with its time.
#[derive(Default)]
struct Known(BTreeMap<NodeId, (Clocks, i64)>);

impl Known {
    fn note(&mut self, said: &[(NodeId, Clocks)], monotonic_ms: i64) {
        self.0.extend(said.iter().map(|(id, clocks)| (*id, (*clocks, monotonic_ms))));
    }

    fn forget(&mut self, voters: &[MemberInfo], monotonic_ms: i64) {
        self.0.retain(|id, (_, at)| {
            monotonic_ms - *at <= REMEMBERED_MS && voters.iter().any(|voter| voter.id == *id)
        });
    }

    fn clocks(&self) -> Vec<Clocks> {
        self.0.values().map(|(clocks, _)| *clocks).collect()
    }
}

/// State that one round of comparing leaves for the next.
#[derive(Default)]
pub(super) struct Rounds {
    known: Known,
    /// Attempts to hand over in a row.
    attempts: usize,
    /// True if the wall clock had stepped away in the last round.
    stepped: bool,
    large_steps: LargeSteps,
}

impl Rounds {
    pub(super) async fn compare(&mut self, node: &Node) -> Next {
        let own_id = node.0.host.identity.node_id;
        let voters: Vec<_> =
            node.database().raft().members().into_iter().filter(|m| m.voter).collect();
        let others = voters.iter().filter(|voter| voter.id != own_id);
        let said = join_all(others.map(|voter| poll(node, voter))).await;
        let said: Vec<_> = said.into_iter().flatten().collect();
        let (_, monotonic) = node.clock().read();
        self.known.note(&said, monotonic);
        self.known.forget(&voters, monotonic);
        let known = self.known.clocks();
        let compare = || {
            let (own, monotonic) = node.clock().read();
            let votes = voters.iter().any(|voter| voter.id == own_id);
            let (own, bound_ms) = (own.from(monotonic), node.0.clock_skew_max_ms);
            Comparison { own, votes, others: &known, voters: voters.len(), bound_ms }.result()
        };
        let mut now = compare();
        let waits = self.must_wait(node, now).await;
        now.follow &= !waits;
        self.stepped |= waits;
        self.heed_step(node, now.follow);
        if now.follow {
            now = compare();
        }
        tell(node, now.skew);
        if let Some(median) = now.median.filter(|_| node.database().leads() && is_skewed(now.skew))
        {
            self.hand_on(node, said, median).await;
            self.attempts += 1;
        } else {
            self.attempts = 0;
        }
        Next::Interval
    }

    /// Returns true if the node would follow a step, but doubts it. It then warns, and as the leader it records the doubt.
    async fn must_wait(&mut self, node: &Node, compared: ComparisonResult) -> bool {
        let (own, running_ms) = node.clock().read();
        let readings = Readings { own, running_ms, newest_write: node.0.newest_write_at_start };
        let doubt = self.large_steps.doubt(readings, compared);
        node.warn(WarningKind::ClockStep, doubt.as_ref().map(|doubt| doubt.warning(node.id())));
        let Some(doubt) = doubt else {
            self.withdraw_doubt(node).await;
            return false;
        };
        // A restore recognizes times that are ahead by itself.
        if doubt.step_ms > 0 && !doubt.is_recorded && node.database().leads() {
            let recorded =
                tokio::time::timeout(RECORD_TIMEOUT, node.database().set_clock_doubt(true));
            doubt.is_recorded = matches!(recorded.await, Ok(Ok(())));
        }
        true
    }

    /// Removes the record of a doubt about a step that was wrong. If that fails, a restore only rejects more times than it must.
    async fn withdraw_doubt(&mut self, node: &Node) {
        if self.large_steps.take_correction() && node.database().leads() {
            let withdrawn =
                tokio::time::timeout(RECORD_TIMEOUT, node.database().set_clock_doubt(false));
            if matches!(withdrawn.await, Ok(Ok(()))) {
                tracing::info!("the wall clock is right again");
            }
        }
    }

    /// Follows a step of the wall clock if that is right; logs once if it is not.
    fn heed_step(&mut self, node: &Node, follow: bool) {
        let (own, _) = node.clock().read();
        let by_ms = own.wall.saturating_sub(own.time);
        if follow {
            node.clock().follow();
            self.large_steps.note_followed();
            tracing::warn!(by_ms, "the wall clock has stepped, and is followed");
        } else if own.stepped() && !self.stepped {
            tracing::warn!(
                by_ms,
                "the wall clock has stepped: not followed until a majority agrees"
            );
        }
        self.stepped = own.stepped() && !follow;
    }

    /// Hands leadership to a voter whose clock is good. Each try takes another voter, since one may be unable to lead.
    async fn hand_on(&self, node: &Node, mut said: Vec<(NodeId, Clocks)>, median: i64) {
        let away = |clocks: &Clocks| apart(clocks.time, median);
        said.retain(|(_, clocks)| away(clocks) <= node.0.clock_skew_max_ms);
        said.sort_by_cached_key(|(id, clocks)| {
            (node.0.host.avoids_leading(*id), node.database().raft().distance(*id), away(clocks))
        });
        let Some((to, _)) = said.get(self.attempts % said.len().max(1)) else { return };
        let moved = node.database().raft().transfer_leader(*to);
        match tokio::time::timeout(node.database().raft().with_distance(HANDOVER_TIMEOUT), moved)
            .await
        {
            Ok(Ok(())) => {
                tracing::info!(to, "handed over leadership to a better clock")
            }
            _ => {
                tracing::warn!(to, "could not hand over leadership to a better clock yet")
            }
        }
    }
}

/// Asks a voter for its clocks. Returns them as distances from this process's monotonic clock at half of the round trip.
async fn poll(node: &Node, voter: &MemberInfo) -> Option<(NodeId, Clocks)> {
    let (_, sent) = node.clock().read();
    let asked = node.0.host.peers.request_member::<_, Clocks>(voter, CLOCK, &());
    let response = tokio::time::timeout(node.database().raft().with_distance(ASK_TIMEOUT), asked)
        .await
        .ok()?
        .ok()?;
    let (_, received) = node.clock().read();
    Some((voter.id, response.from(sent.midpoint(received))))
}

fn tell(node: &Node, skew: Option<Skew>) {
    let was_skewed = is_skewed(node.0.host.skew.send_replace(skew));
    let offset_ms = skew.unwrap_or_default().offset_ms;
    match (was_skewed, is_skewed(skew)) {
        (false, true) => tracing::error!(
            offset_ms,
            "this node's clock is too far from the others': set it right, it stamps no commands"
        ),
        (true, false) => {
            tracing::info!(offset_ms, "this node's clock counts as good again")
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use kvdb_replica::peer::Peer;

    use super::*;

    fn at(ms: i64) -> Clocks {
        Clocks { time: ms, wall: ms }
    }

    #[test]
    fn what_was_said_long_ago_is_forgotten() {
        let voter = |id| MemberInfo { id, peer: Peer::default(), voter: true };
        let mut known = Known::default();
        known.note(&[(2, at(1)), (3, at(2))], 1000);
        known.note(&[(3, at(5))], 2000);
        known.forget(&[voter(2), voter(3)], 1000 + REMEMBERED_MS);
        assert_eq!(known.clocks(), [at(1), at(5)]);
        known.forget(&[voter(2), voter(3)], 1001 + REMEMBERED_MS);
        assert_eq!(known.clocks(), [at(5)]);
        known.forget(&[voter(2)], 2000);
        assert!(known.clocks().is_empty(), "no voter any more");
    }
}
