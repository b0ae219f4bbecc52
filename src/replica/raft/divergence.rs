//! Notices that the leader's history lacks an entry that this node has applied.
//!
//! Raft rules that out only while voters keep what they have acknowledged. One that starts from an old copy of its disk can help
//! to elect a leader without those entries, and openraft does not compare committed entries.
//!
//! Terms never fall along a log, so two log IDs can contradict each other. A leader must name the place at which its entries follow
//! this node's, which reveals any contradiction. A snapshot has no entries, so the state records where the last terms began.
//!
//! A leader that starts from an old copy wins its earlier terms again, and reuses their IDs. Three more signs reveal that: it sends
//! another command under a known ID, its log ends before an applied ID, or it leads an earlier term than it has led before.

use kvdb_rows::error::Result;
use kvdb_rows::kv::store::cluster_version;
use kvdb_rows::kv::{Get, Store};
use kvdb_rows::mutant::{self, Mutant};
use kvdb_rows::{encoding, version};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::log::LogStore;
use super::wire::{AppendEntriesRequest, LogId, Vote};
use crate::peer::NodeId;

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
            self.report(own, leader.node, &why);
        }
        self.found.borrow().is_none()
    }

    /// Compares a leader's entries with those that this node has already. A leader rarely sends these again.
    pub(super) fn compare_commands(
        &self,
        request: &AppendEntriesRequest,
        log: &LogStore,
    ) -> Result<()> {
        if let Some(id) = log.first_differing(&request.entries)?
            && log.vote().is_some_and(|own| request.vote.term >= own.term)
        {
            self.report(id, request.vote.node, "has another command there");
        }
        Ok(())
    }

    /// Returns true if this node has applied entries of a later term, which the same leader has won. Such a message is either
    /// delayed or from an old copy, and must not depose its sender: this node could then win, and its history would be kept.
    pub(super) fn is_from_earlier_term(&self, leader: Vote, own_vote: Option<Vote>) -> bool {
        own_vote.is_some_and(|own| own.node == leader.node)
            && self.applied.lock().is_some_and(|applied| applied.term > leader.term)
    }

    /// Compares the end of a leader's log, which is of its own term, with this node's applied entry and vote before it asked.
    pub(super) fn compare_end(&self, applied: LogId, own_vote: Vote, leader: NodeId, end: LogId) {
        if own_vote.node != leader {
            return;
        }
        if applied.term > end.term {
            self.report(applied, leader, &format!("has gone back to term {}", end.term));
        } else if applied.term == end.term && applied.index > end.index {
            self.report(
                applied,
                leader,
                &format!("leads that term, and its log ends at entry {}", end.index),
            );
        }
    }

    fn report(&self, LogId { term, index }: LogId, leader: NodeId, why: &str) {
        if !mutant::is(Mutant::DivergenceIgnored) {
            let why = format!("it has entry {index} of term {term}, but node {leader} {why}");
            self.found.send_modify(|found| _ = found.get_or_insert(why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_that_has_lost_its_own_entries_is_evidence() {
        let id = |term, index| LogId { term, index };
        for (applied, voted_for, end, is_evidence) in [
            (id(4, 28), 1, id(4, 9), true),
            (id(4, 28), 1, id(2, 99), true),
            (id(4, 9), 1, id(4, 9), false),
            (id(3, 8), 1, id(4, 9), false),
            // This leader has been replaced, and does not know it yet.
            (id(4, 28), 2, id(3, 9), false),
        ] {
            let node = Divergence::default();
            node.compare_end(applied, Vote { term: 4, node: voted_for, committed: true }, 1, end);
            assert_eq!(node.found.borrow().is_some(), is_evidence, "{applied:?}, {end:?}");
        }
    }

    #[test]
    fn a_message_is_outdated_only_if_its_sender_has_led_a_later_term_of_which_entries_are_applied()
    {
        let vote = |term, node| Vote { term, node, committed: true };
        for (applied_term, voted_for, is_outdated) in [(4, 1, true), (3, 1, false), (4, 2, false)] {
            let applied = Mutex::new(Some(LogId { term: applied_term, index: 9 }));
            let node = Divergence { applied, ..Divergence::default() };
            let found = node.is_from_earlier_term(vote(3, 1), Some(vote(4, voted_for)));
            assert_eq!(found, is_outdated, "{applied_term}, {voted_for}");
        }
    }

    #[tokio::test]
    async fn another_command_under_a_known_id_is_evidence_unless_its_sender_was_replaced() {
        use openraft::storage::RaftLogStorage;

        use crate::raft::testing::append;
        use crate::raft::types::{self, EntryPayload, IOFlushed};

        let request = |command: u8| {
            let mut request = append(0, 1);
            request.entries[0].payload = EntryPayload::Normal(vec![command].into());
            request
        };
        for (own_term, command, is_evidence) in [(1, 0, false), (1, 1, true), (2, 1, false)] {
            let dir = tempfile::tempdir().unwrap();
            let mut log = LogStore::open(dir.path()).unwrap();
            log.save_vote(&types::Vote::new_committed(own_term, 1)).await.unwrap();
            log.append(request(0).entries, IOFlushed::noop()).await.unwrap();
            let node = Divergence::default();
            node.compare_commands(&request(command).into(), &log).unwrap();
            assert_eq!(node.found.borrow().is_some(), is_evidence, "{own_term} {command}");
        }
    }

    #[test]
    fn a_state_keeps_the_newest_changes_of_term() {
        use kvdb_rows::kv::{DIRECTORY, Row, memory::MemoryStore};

        let mut state = MemoryStore::default();
        state.put(
            Row::cluster_version().encode(DIRECTORY),
            version::TERM_CHANGES.to_string().into(),
        );
        let ids = Vec::from_iter(
            (0..2 * CHANGES_MAX as u64 + 2).map(|index| LogId { term: index.div_ceil(2), index }),
        );
        let (earlier, last) = ids.split_last_chunk().unwrap();
        state.put(TERM_CHANGES.to_vec(), encoding::encode_as(LAYOUT, &earlier).unwrap().into());
        record_term_change(&mut state, *last).unwrap();
        assert_eq!(term_changes(&state).unwrap(), ids[2..]);
    }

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
