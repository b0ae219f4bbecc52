//! Keeps this node from starting an election while another one is about to succeed.
//!
//! An election takes two syncs and a round trip, and the winner's first heartbeat takes more. On slow disks or long links
//! that exceeds the election timeout, so each attempt would interrupt the one before. This node therefore ignores granted
//! pre-votes for a time that follows the measured sync and round trip. That affects only when it becomes a candidate, never
//! who can win.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::peer::NodeId;
use crate::raft::io_timer::IoTimer;
use crate::raft::types::Term;

/// Time that the other voters give a leader's chosen successor to win.
pub(in crate::raft) const HANDOVER_TIME: Duration = Duration::from_secs(3);
/// Limits the wait after a disk has hung.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The recent events that suggest an election in progress.
pub(in crate::raft) struct Candidacy {
    votes: Arc<IoTimer>,
    /// The voters that this node has asked for a vote. An entry has other owners while a request is in flight.
    asked: Mutex<BTreeMap<NodeId, Arc<()>>>,
    conceded: Mutex<Option<(Term, Instant)>>,
    handed_over: Mutex<Option<(Term, Instant)>>,
    resigned_at: Mutex<Option<Instant>>,
}

impl Candidacy {
    /// `votes` times the syncs of this node's votes.
    pub(in crate::raft) fn new(votes: Arc<IoTimer>) -> Self {
        Candidacy {
            votes,
            asked: Mutex::default(),
            conceded: Mutex::default(),
            handed_over: Mutex::default(),
            resigned_at: Mutex::default(),
        }
    }

    /// Records a request for a vote, until the result is dropped.
    pub(in crate::raft) fn request(&self, voter: NodeId) -> Arc<()> {
        Arc::clone(self.asked.lock().entry(voter).or_default())
    }

    /// Returns true while a voter may still be syncing its vote for this node.
    pub(in crate::raft) fn awaits(&self, voter: NodeId) -> bool {
        self.asked.lock().get(&voter).is_some_and(|request| Arc::strong_count(request) > 1)
    }

    /// Records a pre-vote granted to a lower node ID. Of two nodes that ask at once, the lower one goes first. Only the first
    /// grant of a term counts, because that node may be unable to win.
    pub(in crate::raft) fn concede(&self, term: Term) {
        let mut conceded = self.conceded.lock();
        if conceded.is_none_or(|(last, _)| last < term) {
            *conceded = Some((term, Instant::now()));
        }
    }

    /// Records the term in which the leader's chosen successor campaigns, or `None` if the handover has failed.
    pub(in crate::raft) fn note_handover(&self, term: Option<Term>) {
        *self.handed_over.lock() = term.map(|term| (term, Instant::now()));
    }

    /// Leaves the next election to the others. A leader that has resigned has the longest log, and would win it.
    pub(in crate::raft) fn abstain(&self) {
        *self.resigned_at.lock() = Some(Instant::now());
    }

    /// Returns true if a pre-vote for a term, which took `round_trip`, must not lead to an election yet.
    pub(in crate::raft) fn must_wait(&self, term: Term, round_trip: Duration) -> bool {
        let vote = self.votes.last();
        let sync = vote.map_or(Duration::ZERO, |(_, took)| took);
        let wait = (2 * sync).min(WAIT_MAX) + 2 * round_trip;
        let is_recent = |event: Option<(Term, Instant)>, time| {
            event.is_some_and(|(of, at)| of == term && at.elapsed() < time)
        };
        vote.is_some_and(|(ended, _)| ended.elapsed() < wait)
            || self.resigned_at.lock().is_some_and(|at| at.elapsed() < 3 * HANDOVER_TIME)
            || is_recent(*self.conceded.lock(), wait)
            || is_recent(*self.handed_over.lock(), HANDOVER_TIME)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn the_wait_after_a_vote_follows_the_disk_and_the_distance() {
        for (sync, round_trip, wait) in [(1, 1, 4), (450, 0, 900), (0, 300, 600), (60_000, 0, 3000)]
        {
            let candidacy = Candidacy::new(Arc::default());
            assert!(!candidacy.must_wait(2, round_trip * MS));
            let saving = candidacy.votes.start();
            advance(sync * MS).await;
            drop(saving);
            advance((wait - 1) * MS).await;
            assert!(candidacy.must_wait(2, round_trip * MS));
            advance(MS).await;
            assert!(!candidacy.must_wait(2, round_trip * MS));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_rival_gets_one_chance_in_each_term() {
        let candidacy = Candidacy::new(Arc::default());
        for (term, waits) in [(2, true), (2, false), (3, true)] {
            candidacy.concede(term);
            assert_eq!(candidacy.must_wait(term, 300 * MS), waits);
            advance(600 * MS).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_has_resigned_abstains_for_a_limited_time() {
        let candidacy = Candidacy::new(Arc::default());
        candidacy.abstain();
        advance(3 * HANDOVER_TIME - MS).await;
        assert!(candidacy.must_wait(2, MS) && candidacy.must_wait(3, MS));
        advance(MS).await;
        assert!(!candidacy.must_wait(2, MS));
    }

    #[test]
    fn a_voter_is_awaited_only_while_a_request_for_its_vote_is_in_flight() {
        let candidacy = Candidacy::new(Arc::default());
        let request = candidacy.request(2);
        assert_eq!([2, 3].map(|voter| candidacy.awaits(voter)), [true, false]);
        drop(request);
        assert!(!candidacy.awaits(2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_waits_for_its_successor_for_a_limited_time() {
        let candidacy = Candidacy::new(Arc::default());
        candidacy.note_handover(Some(2));
        assert!(candidacy.must_wait(2, MS) && !candidacy.must_wait(3, MS));
        advance(HANDOVER_TIME).await;
        assert!(!candidacy.must_wait(2, MS));
    }
}
