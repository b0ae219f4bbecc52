//! Confirms leadership in one round trip, however many reads are waiting.
//!
//! openraft has one heartbeat in flight to each follower, so a read first waits for the previous one. That costs little between
//! neighbours, and a whole round trip across regions. There the leader asks the voters for their terms instead. Each question is
//! a stream of its own on an open HTTP/2 connection, so questions overlap, and no response can count for a later question.
//!
//! A newer leader needs the votes of a majority, and a voter's log has the new term before that vote leaves. So if a majority
//! has no newer term after a read has arrived, no other leader had committed anything by then. No clock is involved.
//!
//! This never fails a read. Whatever it cannot confirm is left to openraft.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use kvdb_rows::mutant::{self, Mutant};
use openraft::ServerState;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::replication::Context;
use super::state_machine::StateMachine;
use super::types::Raft;
use crate::peer::NodeId;

/// With a shorter round trip, waiting for the previous question costs less than asking more often.
const DISTANT: Duration = Duration::from_millis(2);
/// Reads share this many questions in each round trip.
const QUESTIONS_PER_TRIP: u32 = 16;
/// After a question has failed, openraft confirms reads for this long.
const PAUSE: Duration = Duration::from_secs(5);

/// Returns the time between two overlapping questions, or `None` if each should wait for the previous one.
pub fn question_spacing(round_trip: Duration) -> Option<Duration> {
    (round_trip >= DISTANT).then(|| round_trip / QUESTIONS_PER_TRIP)
}

pub(super) struct Confirmations {
    context: Context,
    /// The time for a majority to respond.
    pub(super) timeout: Duration,
    /// The end of the last question, and true if it has succeeded.
    last: Mutex<Option<(Instant, bool)>>,
}

impl Confirmations {
    pub(super) fn new(context: Context, timeout: Duration) -> Self {
        Confirmations { context, timeout, last: Mutex::default() }
    }

    /// Returns the index to read at and the term, if a majority confirms this leader from now on.
    pub(super) async fn read_index(&self, raft: &Raft<StateMachine>) -> Option<(u64, u64)> {
        let recent =
            self.last.lock().filter(|(at, _)| at.elapsed() < PAUSE).map(|(_, is_ok)| is_ok);
        if recent == Some(false) {
            return None;
        }
        let (index, term, others) = timeout(self.timeout, settled_leader(raft)).await.ok()??;
        if recent.is_some() && mutant::is(Mutant::ConfirmationReused) {
            return Some((index, term));
        }
        let voters = others.len() + 1;
        // The slower voters' requests run to their end: HTTP/2 closes a connection on which many are cancelled.
        let ask =
            |(id, instance)| tokio::spawn(self.context.clone().term_of(id, instance, self.timeout));
        let terms = others.into_iter().map(ask).collect::<FuturesUnordered<_>>();
        let is_confirmed = has_majority(term, voters, terms.map(|term| term.ok().flatten())).await;
        *self.last.lock() = Some((Instant::now(), is_confirmed));
        is_confirmed.then_some((index, term))
    }
}

/// Returns the commit index, the term and the other voters. A leader knows that index only once it has committed an entry of its
/// own, and a plain majority suffices only while the voters are not changing.
async fn settled_leader(raft: &Raft<StateMachine>) -> Option<(u64, u64, Vec<(NodeId, String)>)> {
    let own = *raft.node_id();
    let read = raft.with_raft_state(move |state| {
        let (committed, members) = (*state.cluster_committed()?, state.membership_state.effective());
        let term = state.vote_ref().leader_id.term;
        let is_settled = state.server_state == ServerState::Leader
            && committed.committed_leader_id().term == term
            && *members.log_id() <= Some(committed)
            && matches!(&members.membership().get_joint_config()[..], [voters] if voters.contains(&own));
        is_settled.then(|| (committed.index(), term, Arc::clone(members)))
    });
    let (index, term, members) = read.await.ok()??;
    let others = members
        .nodes()
        .filter(|(id, _)| **id != own && members.voter_ids().any(|voter| voter == **id));
    Some((index, term, others.map(|(id, peer)| (*id, peer.instance.clone())).collect()))
}

/// Returns true once a majority, with the leader, has no newer term than the leader's.
async fn has_majority(term: u64, voters: usize, others: impl Stream<Item = Option<u64>>) -> bool {
    let agrees = |other: u64| other <= term || mutant::is(Mutant::ConfirmationIgnoresVote);
    let agreeing = others.filter(|other| std::future::ready(other.is_some_and(agrees)));
    agreeing.take(voters / 2).count().await == voters / 2
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, stream};

    use super::*;

    #[test]
    fn questions_overlap_only_between_distant_nodes() {
        let spacings = [1, 2, 32].map(|ms| question_spacing(Duration::from_millis(ms)));
        let expected = [None, Some(Duration::from_micros(125)), Some(Duration::from_millis(2))];
        assert_eq!(spacings, expected);
    }

    #[test]
    fn a_majority_must_have_no_newer_term() {
        let cases: [(&[Option<u64>], bool); 9] = [
            (&[], true),
            (&[None], false),
            (&[None, Some(7)], true),
            (&[Some(8), Some(6)], true),
            (&[Some(8), None], false),
            (&[Some(8), Some(8)], false),
            (&[Some(7), None, None], false),
            (&[Some(7), Some(8), None, None], false),
            (&[Some(7), Some(8), None, Some(7)], true),
        ];
        for (others, expected) in cases {
            let found = has_majority(7, others.len() + 1, stream::iter(others.to_vec()));
            assert_eq!(found.now_or_never(), Some(expected), "the terms {others:?}");
        }
    }

    #[test]
    fn a_silent_minority_is_not_waited_for() {
        let one_responds = || stream::iter([Some(7)]).chain(stream::pending());
        assert_eq!(has_majority(7, 3, one_responds()).now_or_never(), Some(true));
        assert_eq!(has_majority(7, 5, one_responds()).now_or_never(), None);
    }
}
