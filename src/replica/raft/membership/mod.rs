//! The members of a group: voters, which count for a quorum, and learners, which only receive the log.
//!
//! Adding or removing one voter takes one entry, because the old and the new majorities overlap.
//! Replacing one can take two entries of the log: first one with the old and the new voters, under which every
//! decision needs a majority of both, then one with the new voters alone. So two majorities never decide
//! without each other.
//!
//! A change that could end the cluster's writes is refused at once: [`Members`] knows who answers.

mod followers;
mod guards;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::storage::RaftLogStorage;
use openraft::type_config::TypeConfigExt;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

pub use self::followers::Follower;
pub use self::guards::LAG_MAX;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::mutant::{self, Mutant};

use self::guards::{Fitness, Members};
use super::errors::{not_leader, raft_failed};
use super::log::LogStore;
use super::raft_group::RaftGroup;
use super::types::{Entry, EntryPayload, IOFlushed, Membership, Metrics, TypeConfig, log_id};
use crate::peer::MemberInfo;
use crate::peer::{NodeId, Peer};

/// Maximum time for a change of membership or leadership.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Minimum time for a member to answer a heartbeat before a change of members counts it as silent.
const PATIENCE: Duration = Duration::from_millis(700);
/// Pause between two looks at the members.
const LOOK_EVERY: Duration = Duration::from_millis(50);

impl RaftGroup {
    /// All members, ordered by id, each at the address where it is now.
    pub fn members(&self) -> Vec<MemberInfo> {
        let membership = Arc::clone(&self.raft.metrics().borrow_watched().membership_config);
        let voters: Vec<_> = membership.voter_ids().collect();
        membership
            .nodes()
            .map(|(id, peer)| MemberInfo {
                id: *id,
                peer: self.addresses.moved(*id).unwrap_or_else(|| Peer::clone(peer)),
                voter: voters.contains(id),
            })
            .collect()
    }

    /// Returns true if a node is a member, as far as this node knows.
    pub fn has_member(&self, id: NodeId) -> bool {
        let membership = Arc::clone(&self.raft.metrics().borrow_watched().membership_config);
        membership.nodes().any(|(other, _)| *other == id)
    }

    /// Returns the member with this id, at the address where it is now.
    pub fn member(&self, id: NodeId) -> Result<MemberInfo> {
        let MemberInfo { peer, voter, .. } = self.recorded_member(id)?;
        let peer = self.addresses.moved(id).unwrap_or(peer);
        Ok(MemberInfo { id, peer, voter })
    }

    /// Returns the member with this id, as the membership has it.
    pub fn recorded_member(&self, id: NodeId) -> Result<MemberInfo> {
        let membership = Arc::clone(&self.raft.metrics().borrow_watched().membership_config);
        let found = membership.nodes().find(|(other, _)| **other == id);
        let (_, peer) = found.ok_or_else(|| Error::not_found(Missing::Member, id.to_string()))?;
        let voter = membership.voter_ids().any(|voter| voter == id);
        Ok(MemberInfo { id, peer: Peer::clone(peer), voter })
    }

    /// Adds a learner. Returns once the membership is committed, before the learner has caught up.
    pub async fn add_learner(&self, id: NodeId, peer: Peer) -> Result<()> {
        let (turn, raft) = (self.begin_change().await?, self.raft.clone());
        self.change(turn, async move { raft.add_learner(id, peer.into(), false).await }).await
    }

    /// Has the membership take the new addresses of a member. openraft would let this replace a member by another node:
    /// the caller has reached this very member there.
    pub async fn set_addresses(&self, id: NodeId, peer: Peer) -> Result<()> {
        if self.recorded_member(id)?.peer == peer && self.has_applied_members() {
            return Ok(());
        }
        let turn = self.begin_change().await?;
        self.change_voters(turn, ChangeMembers::SetNodes([(id, peer.into())].into()), true).await
    }

    /// Makes a learner a voter. Waits so long for it to catch up.
    pub async fn promote(&self, id: NodeId, wait: Duration) -> Result<()> {
        self.promote_instead_of(None, id, wait).await
    }

    /// Makes a learner a voter that has asked for it. If another member has the same address, that one is gone: the learner
    /// answers there. Then the learner takes its place.
    pub async fn promote_successor(&self, id: NodeId) -> Result<()> {
        let address = self.member(id)?.peer.peer_addr;
        let mut others = self.members().into_iter().filter(|other| other.id != id);
        let gone = others.find(|other| other.peer.peer_addr == address).map(|other| other.id);
        self.promote_instead_of(gone, id, Duration::ZERO).await?;
        if let Some(gone) = gone {
            tracing::info!(id, gone, "took the place of a member that was gone");
        }
        Ok(())
    }

    async fn promote_instead_of(
        &self,
        gone: Option<NodeId>,
        id: NodeId,
        wait: Duration,
    ) -> Result<()> {
        if self.member(id)?.voter && self.is_settled() && self.has_applied_members() {
            return Ok(());
        }
        let (begin, turn) = (Instant::now(), self.begin_change().await?);
        self.check(id, wait, |members| {
            let remedy =
                "nothing was changed. Start it if it is down, and retry once it has caught up";
            let mut voters = members.voters.clone();
            voters.insert(id);
            voters.retain(|voter| Some(*voter) != gone);
            members.check_fit(id, remedy).and_then(|()| members.check_quorum(&voters))
        })
        .await?;
        // Waits for the last entries: commits would have to wait for a voter that lacks them.
        let caught_up = self.raft.add_learner(id, self.member(id)?.peer.into(), true);
        let rest = wait.saturating_sub(begin.elapsed()).max(self.with_distance(PATIENCE));
        match tokio::time::timeout(rest, caught_up).await {
            Ok(caught_up) => caught_up.map(|_| ()).map_err(|error| rejected(error, false))?,
            Err(_) => {
                return Err(Error::Conflict(format!(
                    "node {id} has not caught up yet: nothing was changed; retry"
                )));
            }
        }
        let mut changes = vec![ChangeMembers::AddVoterIds([id].into())];
        if let Some(gone) = gone {
            changes.push(match self.member(gone)?.voter {
                true => ChangeMembers::RemoveVoters([gone].into()),
                false => ChangeMembers::RemoveNodes([gone].into()),
            });
        }
        self.change_voters(turn, ChangeMembers::Batch(changes), false).await
    }

    /// Removes a member, voter or learner.
    pub async fn remove(&self, id: NodeId) -> Result<()> {
        let member = self.member(id)?;
        let turn = self.begin_change().await?;
        if !member.voter {
            self.check(id, Duration::ZERO, |_| Ok(())).await?;
            let learner = ChangeMembers::RemoveNodes([id].into());
            return self.change_voters(turn, learner, false).await;
        }
        self.check(id, Duration::ZERO, |members| {
            let voters: BTreeSet<_> =
                members.voters.iter().copied().filter(|voter| *voter != id).collect();
            match voters.is_empty() {
                true => Err(Error::Conflict("the only voter cannot be removed".to_owned())),
                false => members.check_quorum(&voters),
            }
        })
        .await?;
        self.change_voters(turn, ChangeMembers::RemoveVoters([id].into()), false).await
    }

    /// Waits until a check of the members holds: for a moment, or for `wait` if member `id` has to catch up. Only answers to
    /// what the leader sends from now on count, so that a member that has just died does not become needed. Only the leader
    /// can check.
    async fn check(
        &self,
        id: NodeId,
        wait: Duration,
        check: impl Fn(&Members) -> Result<()>,
    ) -> Result<()> {
        let begin = Instant::now();
        let moment = self.with_distance(PATIENCE.max(self.answer_time));
        loop {
            let members = self.judge_members(begin.elapsed())?;
            let patience = match members.fitness(id) {
                Fitness::Behind(_) => wait.max(moment),
                _ => moment,
            };
            match members.check_present().and_then(|()| check(&members)) {
                Err(_) if begin.elapsed() < patience => tokio::time::sleep(LOOK_EVERY).await,
                checked => return checked,
            }
        }
    }

    /// The members, judged by what they have answered recently.
    fn judge_members(&self, recently: Duration) -> Result<Members> {
        if self.leadership.borrow().own_term.is_none() {
            return Err(Error::NotLeader { leader: self.status().leader });
        }
        let voters = self.members().into_iter().filter(|member| member.voter);
        let voters = voters.map(|member| member.id).collect();
        Ok(Members::judge(self.identity.node_id, &self.followers(), voters, recently))
    }

    /// Waits until no other change is under way. Each change is checked against the members that the one before it left: two
    /// at once could each be harmless, and together end the writes.
    async fn begin_change(&self) -> Result<OwnedMutexGuard<()>> {
        let turn = Arc::clone(&self.changes).lock_owned();
        tokio::time::timeout(self.with_distance(PATIENCE), turn).await.map_err(|_| {
            Error::NoLeader("another membership change is in progress: retry".to_owned())
        })
    }

    async fn change_voters(
        &self,
        turn: OwnedMutexGuard<()>,
        members: ChangeMembers<NodeId, Arc<Peer>>,
        keep_removed: bool,
    ) -> Result<()> {
        let raft = self.raft.clone();
        self.change(turn, async move { raft.change_membership(members, keep_removed).await }).await
    }

    /// Makes a change of membership in a task of its own, so that it is completed even if the caller stops
    /// waiting. It may take two entries, and between them the cluster needs two majorities for every decision.
    async fn change(
        &self,
        turn: OwnedMutexGuard<()>,
        change: impl Future<Output = std::result::Result<Changed, ChangeError>> + Send + 'static,
    ) -> Result<()> {
        let raft = self.raft.clone();
        let task = tokio::spawn(async move {
            let changed = change.await?;
            // The next change is checked by openraft's metrics, which come a little later.
            let known =
                |metrics: &Metrics| *metrics.membership_config.log_id() >= Some(changed.log_id);
            let _ = raft.wait(Some(PATIENCE)).metrics(known, "the new members").await;
            drop(turn);
            Ok(())
        });
        match tokio::time::timeout(CHANGE_TIMEOUT, task).await {
            Ok(Ok(Ok(()))) => Ok(()),
            Ok(Ok(Err(error))) => Err(rejected(error, true)),
            Ok(Err(error)) => Err(Error::Unknown(error.to_string())),
            Err(_) => {
                Err(Error::Unknown("the change of membership is not committed yet".to_owned()))
            }
        }
    }

    /// Appends the second entry of a change of voters that another leader began.
    pub async fn finish_change(&self) {
        if self.is_settled() || mutant::is(Mutant::JointLeft) {
            return;
        }
        let Ok(turn) = Arc::clone(&self.changes).try_lock_owned() else { return };
        match self.change_voters(turn, ChangeMembers::AddVoterIds(BTreeSet::new()), false).await {
            Ok(()) => {
                tracing::info!("finished an interrupted membership change")
            }
            Err(error) => {
                tracing::warn!(%error, "an interrupted membership change is not finished yet")
            }
        }
    }

    /// Returns true if the membership is one set of voters, and not in transition between two.
    fn is_settled(&self) -> bool {
        let metrics = self.raft.metrics();
        let membership = Arc::clone(&metrics.borrow_watched().membership_config);
        membership.membership().get_joint_config().len() == 1
    }

    /// Returns true if the newest membership is committed. Until then it can be lost, so a repeated change has not succeeded yet.
    fn has_applied_members(&self) -> bool {
        let newest = *self.raft.metrics().borrow_watched().membership_config.log_id();
        newest.is_none_or(|id| id.index() <= *self.applied_index().borrow())
    }

    /// Hands leadership over to a voter, and waits until somebody leads.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<()> {
        if !self.member(to)?.voter {
            return Err(Error::Conflict(format!("node {to} is a learner: promote it first")));
        }
        if self.leadership.borrow().own_term.is_none() {
            return Err(Error::NotLeader { leader: self.status().leader });
        }
        if to == self.identity.node_id {
            // It may have been replaced without knowing it.
            return self.read_index().await.map(drop);
        }
        self.check(to, Duration::ZERO, |members| {
            members.check_fit(to, "it cannot lead now, choose another voter")
        })
        .await?;
        self.raft.trigger().transfer_leader(to).await.map_err(raft_failed)?;
        let own = self.identity.node_id;
        let mut leadership = self.leadership.subscribe();
        let moved = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != own));
        match tokio::time::timeout(CHANGE_TIMEOUT, moved).await {
            Ok(Ok(now)) if now.leader == Some(to) => Ok(()),
            Ok(Ok(now)) => Err(Error::Conflict(format!(
                "node {to} did not take over: node {} leads",
                now.leader.unwrap_or_default()
            ))),
            _ => Err(Error::Unknown(format!("node {to} has not become the leader"))),
        }
    }
}

/// Appends a membership with one voter to the log of a node that is not running.
/// openraft would ask a majority of the old voters.
pub(super) async fn append_sole_voter(log: &LogStore, id: NodeId, peer: Peer) -> Result<()> {
    let mut log = log.clone();
    let failed = |error: std::io::Error| Error::Io(format!("raft log: {error}"));
    let last = log.get_log_state().await.map_err(failed)?.last_log_id;
    let last = last.ok_or_else(|| Error::Conflict("the log is empty".to_owned()))?;
    let nodes = BTreeMap::from([(id, Arc::new(peer))]);
    let membership = Membership::new(vec![BTreeSet::from([id])], nodes)
        .map_err(|error| Error::Internal(format!("a membership: {error}")))?;
    let entry = Entry {
        log_id: log_id(last.committed_leader_id().term, last.index() + 1),
        payload: EntryPayload::Membership(membership),
    };
    let (written, synced) = TypeConfig::oneshot();
    log.append([entry], IOFlushed::signal(written)).await.map_err(failed)?;
    synced.await.map_err(|_| Error::Io("raft log: closed".to_owned()))?.map_err(failed)
}

type Changed = ClientWriteResponse<TypeConfig>;
type ChangeError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

/// Converts the error of a change. If a part of the change may already be proposed, its outcome is unknown.
fn rejected(error: ChangeError, may_be_proposed: bool) -> Error {
    use openraft::errors::ChangeMembershipError::{InProgress, UncommittedLeaderLog};
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(to)) if may_be_proposed => {
            let leader = to.leader_id.map_or("nobody".to_owned(), |id| format!("node {id}"));
            Error::Unknown(format!(
                "leadership moved during the change, {leader} leads: look at the members"
            ))
        }
        RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => not_leader(&to),
        RaftError::APIError(ClientWriteError::ChangeMembershipError(InProgress(_))) => {
            Error::NoLeader("another membership change is in progress".to_owned())
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(UncommittedLeaderLog(_))) => {
            Error::NoLeader("the new leader is not ready yet".to_owned())
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            Error::Conflict(format!("membership: {error}"))
        }
        RaftError::APIError(error) => Error::Unknown(error.to_string()),
        RaftError::Fatal(error) => Error::Unknown(format!("this node stopped: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use openraft::RaftLogReader;
    use openraft::errors::ForwardToLeader;

    use super::*;
    use crate::raft::testing::append;

    #[tokio::test]
    async fn the_membership_of_a_sole_voter_follows_the_last_entry() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogStore::open(dir.path()).unwrap();
        log.append(append(0, 3).entries, IOFlushed::noop()).await.unwrap();
        let peer = Peer { peer_addr: String::new(), url: String::new(), instance: String::new() };
        append_sole_voter(&log, 7, peer).await.unwrap();
        let last = log.try_get_log_entries(1..).await.unwrap().pop().unwrap();
        let EntryPayload::Membership(membership) = last.payload else { panic!("no membership") };
        assert_eq!((last.log_id, Vec::from_iter(membership.voter_ids())), (log_id(1, 4), vec![7]));
    }

    #[test]
    fn a_change_that_has_lost_its_leader_is_refused_only_if_nothing_was_proposed() {
        let lost =
            || RaftError::APIError(ClientWriteError::ForwardToLeader(ForwardToLeader::empty()));
        assert_eq!(rejected(lost(), false), Error::NotLeader { leader: None });
        assert!(matches!(rejected(lost(), true), Error::Unknown(_)));
    }
}
