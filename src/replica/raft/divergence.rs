//! Notices that the leader's history lacks an entry that this node has applied.
//!
//! Raft rules that out only while voters keep what they have acknowledged. One that starts from an old copy of its disk can help
//! to elect a leader without those entries, and openraft does not compare committed entries.
//!
//! Terms never fall along a log, so two log IDs can contradict each other. A leader must name the place at which its entries follow
//! this node's, which reveals any contradiction. A snapshot has no entries, so the state records where the last terms began.

use kvdb_core::error::Result;
use kvdb_core::kv::store::cluster_version;
use kvdb_core::kv::{Get, Store};
use kvdb_core::mutant::{self, Mutant};
use kvdb_core::{encoding, version};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::wire::{LogId, Vote};

/// The row with the entries on both sides of each change of term. It sorts after all that a backup copies.
const TERM_CHANGES: &[u8] = b"\xffterms";
const LAYOUT: u8 = 8;
const CHANGES_MAX: usize = 1024;

/// The log IDs that a state knows of its history.
pub(super) fn term_changes(state: &(impl Get + ?Sized)) -> Result<Vec<LogId>> {
    state
        .get(TERM_CHANGES)?
        .map_or(Ok(Vec::new()), |row| encoding::decode_as("changes of term", LAYOUT, &row))
}

pub(super) fn record_term_change(state: &mut impl Store, entries: [LogId; 2]) -> Result<()> {
    if cluster_version(state)? >= version::TERM_CHANGES {
        let mut all = term_changes(state)?;
        all.extend(entries);
        all.drain(..all.len().saturating_sub(2 * CHANGES_MAX));
        state.put(TERM_CHANGES.to_vec(), encoding::encode_as(LAYOUT, &all)?.into());
    }
    Ok(())
}

#[derive(Default)]
pub(super) struct Divergence {
    pub(super) applied: Mutex<Option<LogId>>,
    /// The first contradiction. From then on, no leader's message is accepted.
    pub(super) found: watch::Sender<Option<String>>,
}

impl Divergence {
    /// Returns true if a leader with these entries may have all that this node has applied.
    pub(super) fn admits(
        &self,
        leader: Vote,
        mut entries: impl Iterator<Item = LogId>,
        own_vote: impl FnOnce() -> Option<Vote>,
    ) -> bool {
        let Some(own) = *self.applied.lock() else { return true };
        let contradicts = |other: &LogId| {
            other.term > own.term && other.index <= own.index
                || other.term < own.term && other.index >= own.index
        };
        // The vote is read last, because a leader that has been replaced may lack later commits.
        let why = match (entries.find(contradicts), own_vote()) {
            _ if mutant::is(Mutant::DivergenceIgnored) => None,
            (Some(LogId { term, index }), Some(vote)) if leader.term >= vote.term => {
                Some(format!("has entry {index} of term {term}"))
            }
            (_, Some(vote))
                if vote.committed
                    && vote.node != leader.node
                    && [vote.term, leader.term] == [own.term; 2] =>
            {
                Some("is the second leader of that term".to_owned())
            }
            _ => None,
        };
        if let Some(why) = why {
            let LogId { term, index } = own;
            let why = format!(
                "it has applied entry {index} of term {term}, but node {} {why}",
                leader.node
            );
            self.found.send_modify(|found| _ = found.get_or_insert(why));
        }
        self.found.borrow().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_changes_of_term_reveal_exactly_the_entries_that_a_log_lacks() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let mut terms: Vec<_> = (0..6).map(|_| random.u64(1..6)).chain([0, 9]).collect();
            terms.sort_unstable();
            let log: Vec<_> = (0..).zip(terms).map(|(index, term)| LogId { term, index }).collect();
            let changes =
                || log.windows(2).filter(|pair| pair[0].term < pair[1].term).flatten().copied();
            let applied = LogId { term: random.u64(1..6), index: random.u64(1..10) };
            let node = Divergence { applied: Mutex::new(Some(applied)), ..Divergence::default() };
            let vote = |term, node| Vote { term, node, committed: true };
            assert!(
                node.admits(vote(9, 1), changes(), || Some(vote(10, 2))),
                "a replaced leader proves nothing"
            );
            assert_eq!(
                node.admits(vote(9, 1), changes(), || Some(vote(8, 2))),
                log.contains(&applied)
            );
            assert!(
                !node.admits(vote(applied.term, 1), [].into_iter(), || Some(vote(applied.term, 2)))
            );
        }
    }
}
