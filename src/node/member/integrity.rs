//! Decides if this node's data is sound, by what all voters found at the same mark.
//!
//! A node whose data differs from that of a sound majority answers no reads until it has a new copy: what it would answer
//! looks right and is wrong. It notes that on disk, so that a restart changes nothing. It goes on voting, since its log is
//! good. If there is no sound majority, nobody knows who is right: then the nodes only say so.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kvdb_engine::api::DataState;
use kvdb_replica::peer::NodeId;
use kvdb_rows::error::{Error, Result};

use super::Node;
use super::peer_messages::About;
use crate::database::{Check, Next};

/// Time from the start of a node to the first check that it begins as the leader.
const FIRST_AFTER: Duration = Duration::from_secs(600);
/// Maximum wait for the result of a voter that does not count its rows.
const STUCK_MAX: Duration = Duration::from_secs(10);
const HOUR: Duration = Duration::from_secs(3600);

/// The state of the checks on this node.
#[derive(Default)]
pub(super) struct Judgement {
    /// The mark of the last check that was judged.
    index: u64,
    pub(super) state: Option<DataState>,
    /// The time since which nobody counts any more whose result is missing.
    stuck_since: Option<Instant>,
    pub(super) renewal_failure: Option<String>,
}

/// The finding of a voter at a mark. `mismatch` is empty if its rows match their totals.
#[derive(Clone, Copy, Debug)]
struct Finding<'a> {
    digest: &'a str,
    mismatch: &'a str,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// This node agrees with a sound majority.
    Sound,
    /// A sound majority agrees, and this node differs, for this reason.
    Damaged(String),
    /// All voters have answered, and no majority of them is sound and agrees.
    Unclear,
    /// Some voters have not answered yet, and it depends on them.
    Open,
}

/// Judges this node's finding by those of all voters, itself included if it is one. A voter without an answer is `None`.
fn judge(own: Finding<'_>, voters: &[Option<Finding<'_>>]) -> Verdict {
    let mut agreeing: BTreeMap<&str, usize> = BTreeMap::new();
    for finding in voters.iter().flatten().filter(|finding| finding.mismatch.is_empty()) {
        *agreeing.entry(finding.digest).or_default() += 1;
    }
    let majority = agreeing.into_iter().find(|(_, count)| *count > voters.len() / 2);
    match majority {
        Some(_) if !own.mismatch.is_empty() => Verdict::Damaged(own.mismatch.to_owned()),
        Some((digest, _)) if own.digest == digest => Verdict::Sound,
        Some(_) => Verdict::Damaged("its data differs from that of a majority".to_owned()),
        None if voters.iter().all(Option::is_some) => Verdict::Unclear,
        None => Verdict::Open,
    }
}

/// The last check that this node saw, and the time of the next.
pub(super) struct Schedule {
    last_mark: u64,
    next: Instant,
}

impl Default for Schedule {
    fn default() -> Self {
        Schedule { last_mark: 0, next: Instant::now() + FIRST_AFTER }
    }
}

/// Has the leader begin a check that is due, judges the last one, and hands leadership on from a damaged node.
pub(super) async fn check(node: &Node, schedule: &mut Schedule) -> Next {
    let hours = node.0.check_hours;
    let next = Instant::now() + HOUR.saturating_mul(u32::try_from(hours).unwrap_or(u32::MAX));
    if let Some(check) =
        node.database().last_check().filter(|check| check.index > schedule.last_mark)
    {
        *schedule = Schedule { last_mark: check.index, next };
    }
    if hours > 0 && node.database().is_ready_leader() && Instant::now() >= schedule.next {
        schedule.next = next;
        // Another leader begins one if this fails.
        let _ = node.database().raft().scrub_marker().await;
    }
    node.judge();
    if node.database().corruption().is_some() && node.database().leads() {
        node.clone().hand_over().await;
    }
    Next::Interval
}

impl Node {
    /// The state of this node's data, as far as it is known.
    pub fn data_state(&self) -> Option<DataState> {
        if self.0.renewing.load(Ordering::Relaxed) {
            return Some(DataState::Renewing);
        }
        if self.database().corruption().is_some() {
            return Some(DataState::Damaged);
        }
        let judgement = self.0.judgement.lock();
        match self.database().last_check() {
            Some(check) if check.index > judgement.index => Some(DataState::Checking),
            _ => judgement.state,
        }
    }

    /// Quarantines this node, also for its next start, once its history contradicts the leader's.
    pub(super) async fn watch_divergence(self) {
        let mut found = self.database().raft().divergence();
        let evidence = tokio::select! {
            Ok(evidence) = found.wait_for(Option::is_some) => evidence.clone().unwrap_or_default(),
            () = self.stopping() => return,
        };
        if let Err(error) = self.0.stored_identity.data.set_divergence(Some(&evidence)) {
            tracing::error!(%error, "a restart will forget that this node has another history");
        }
        self.database().quarantine_diverged(&evidence).await;
    }

    /// Judges the last check, once its result is there.
    fn judge(&self) {
        let Some(check) = self.database().last_check() else { return };
        let Some(mismatch) = check.mismatch.as_deref() else { return };
        if check.index <= self.0.judgement.lock().index {
            return;
        }
        let own = Finding { digest: &check.digest, mismatch };
        let members = self.database().raft().members();
        let reports: Vec<Option<About>> = members
            .iter()
            .filter(|member| member.voter && member.id != self.id())
            .map(|voter| self.last_response_of(voter.id).map(|response| response.about))
            .collect();
        let votes = members.iter().any(|member| member.voter && member.id == self.id());
        let others = reports.iter().map(|about| {
            let about = about.as_ref().filter(|about| about.checked_index == Some(check.index))?;
            let (digest, mismatch) = (about.digest.as_deref()?, about.mismatch.as_deref()?);
            Some(Finding { digest, mismatch })
        });
        let voters: Vec<_> = votes.then_some(Some(own)).into_iter().chain(others).collect();
        let state = match judge(own, &voters) {
            Verdict::Open => return self.give_up_waiting(&check, &reports),
            Verdict::Sound => {
                tracing::info!(index = check.index, "the data is sound");
                DataState::Sound
            }
            Verdict::Damaged(why) => {
                self.note_corruption(&why);
                DataState::Damaged
            }
            Verdict::Unclear => {
                tracing::error!(
                    index = check.index,
                    mismatch,
                    "the data is damaged or differs, and no sound majority agrees: take a backup before any restart, and \
                     compare GET /-/digest"
                );
                DataState::Unclear
            }
        };
        let mut judgement = self.0.judgement.lock();
        (judgement.index, judgement.state, judgement.stuck_since) =
            (check.index, Some(state), None);
    }

    /// Ends the wait for the results of others once no voter counts any more: one may be gone.
    fn give_up_waiting(&self, check: &Check, reports: &[Option<About>]) {
        let counts =
            |about: &About| about.checked_index == Some(check.index) && about.mismatch.is_none();
        let mut judgement = self.0.judgement.lock();
        if reports.iter().flatten().any(counts) {
            judgement.stuck_since = None;
            return;
        }
        if judgement.stuck_since.get_or_insert_with(Instant::now).elapsed() <= STUCK_MAX {
            return;
        }
        let mismatch = check.mismatch.clone().unwrap_or_default();
        let state = (!mismatch.is_empty()).then_some(DataState::Unclear);
        if state.is_some() {
            tracing::error!(
                mismatch,
                "the data of this node is damaged, and too few voters answer to say what is right: start them, and run \
                 `kvdb cluster check`"
            );
        }
        (judgement.index, judgement.state, judgement.stuck_since) = (check.index, state, None);
    }

    fn note_corruption(&self, why: &str) {
        tracing::error!(
            why,
            "the data of this node is damaged: it answers no reads until `kvdb cluster renew` has given it a new copy"
        );
        self.delete_unfinished_base();
        // If the disk refuses even this, the next check finds it again.
        if let Err(error) = self.0.stored_identity.data.set_corruption(Some(why)) {
            tracing::error!(%error, "a restart will forget that the data is damaged");
        }
        self.database().set_corruption(Some(why.to_owned()));
    }

    /// Fails if a member's data is damaged: it would hand leadership on at once.
    pub fn check_sound(&self, id: NodeId) -> Result<()> {
        match self.last_response_of(id).and_then(|response| response.about.data) {
            Some(DataState::Damaged | DataState::Renewing) => Err(Error::Conflict(format!(
                "the data of node {id} is corrupt, so it cannot lead: resync it with `kvdb cluster renew` first"
            ))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(digest: &'static str, mismatch: &'static str) -> Finding<'static> {
        Finding { digest, mismatch }
    }

    #[test]
    fn a_sound_majority_decides() {
        let (good, other, torn) = (found("a", ""), found("b", ""), found("a", "bucket 7"));
        for (own, others, expected) in [
            (good, [Some(good), Some(good)], Verdict::Sound),
            (good, [Some(good), None], Verdict::Sound),
            (good, [Some(good), Some(torn)], Verdict::Sound),
            (torn, [Some(good), Some(good)], Verdict::Damaged("bucket 7".to_owned())),
            (torn, [Some(good), None], Verdict::Open),
            (torn, [Some(good), Some(torn)], Verdict::Unclear),
            (torn, [Some(torn), Some(torn)], Verdict::Unclear),
            (good, [Some(other), Some(torn)], Verdict::Unclear),
            (good, [None, None], Verdict::Open),
        ] {
            let voters: Vec<_> = [Some(own)].into_iter().chain(others).collect();
            assert_eq!(judge(own, &voters), expected, "{own:?} {others:?}");
        }
        let differs = judge(other, &[Some(other), Some(good), Some(good)]);
        assert!(matches!(differs, Verdict::Damaged(_)), "{differs:?}");
        assert_eq!(judge(good, &[Some(good)]), Verdict::Sound, "alone");
        assert_eq!(judge(torn, &[Some(torn)]), Verdict::Unclear, "alone");
        assert!(matches!(judge(other, &[Some(good)]), Verdict::Damaged(_)), "a learner");
    }
}
