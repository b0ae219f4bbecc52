//! Conversions between the types of [`wire`](super) and openraft's.
//!
//! Types with a membership come back by `TryFrom`: bytes can describe a membership that openraft refuses,
//! such as a voter without an address. The conversions name every field of openraft's messages. So a field
//! that a new release adds breaks the build here, where somebody must decide what to do with it.

use crate::peer;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use kvdb_rows::error::{Error, Result};
use openraft::raft::{self, AppendError, TransferLeaderError};

use super::{
    AppendEntriesRequest, AppendEntriesResponse, Body, Entry, LogId, Membership, SnapshotMeta,
    SnapshotResponse, StoredMembership, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, Vote, VoteRequest, VoteResponse,
};
use crate::raft::types::{self, Payload, TypeConfig};

/// Raft's order: votes of one term for two nodes cannot be compared.
impl PartialOrd for Vote {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        types::Vote::from(*self).partial_cmp(&types::Vote::from(*other))
    }
}

impl From<types::LogId> for LogId {
    fn from(id: types::LogId) -> Self {
        LogId { term: id.leader_id.term, index: id.index }
    }
}

impl From<LogId> for types::LogId {
    fn from(id: LogId) -> Self {
        types::log_id(id.term, id.index)
    }
}

impl From<types::Vote> for Vote {
    fn from(vote: types::Vote) -> Self {
        let types::Vote { leader_id, committed } = vote;
        Vote { term: leader_id.term, node: leader_id.voted_for, committed }
    }
}

impl From<Vote> for types::Vote {
    fn from(vote: Vote) -> Self {
        let leader_id = types::LeaderId { term: vote.term, voted_for: vote.node };
        types::Vote { leader_id, committed: vote.committed }
    }
}

impl From<types::Entry> for Entry {
    fn from(entry: types::Entry) -> Self {
        Entry { log_id: entry.log_id.into(), body: entry.payload.into() }
    }
}

impl TryFrom<Entry> for types::Entry {
    type Error = Error;

    fn try_from(entry: Entry) -> Result<Self> {
        Ok(types::Entry { log_id: entry.log_id.into(), payload: entry.body.try_into()? })
    }
}

impl From<types::EntryPayload> for Body {
    fn from(payload: types::EntryPayload) -> Self {
        match payload {
            types::EntryPayload::Blank => Body::Blank,
            types::EntryPayload::Normal(Payload(bytes)) => Body::Command(bytes),
            types::EntryPayload::Membership(membership) => Body::Membership((&membership).into()),
        }
    }
}

impl TryFrom<Body> for types::EntryPayload {
    type Error = Error;

    fn try_from(body: Body) -> Result<Self> {
        Ok(match body {
            Body::Blank => types::EntryPayload::Blank,
            Body::Command(bytes) => types::EntryPayload::Normal(Payload(bytes)),
            Body::Membership(membership) => types::EntryPayload::Membership(membership.try_into()?),
        })
    }
}

impl From<&types::Membership> for Membership {
    fn from(membership: &types::Membership) -> Self {
        Membership {
            configs: membership.get_joint_config().clone(),
            nodes: membership.nodes().map(|(id, peer)| (*id, peer::Peer::clone(peer))).collect(),
        }
    }
}

impl TryFrom<Membership> for types::Membership {
    type Error = Error;

    fn try_from(membership: Membership) -> Result<Self> {
        let nodes: BTreeMap<_, _> =
            membership.nodes.into_iter().map(|(id, peer)| (id, Arc::new(peer))).collect();
        types::Membership::new(membership.configs, nodes)
            .map_err(|e| Error::corrupt("membership", e))
    }
}

impl From<&types::StoredMembership> for StoredMembership {
    fn from(stored: &types::StoredMembership) -> Self {
        StoredMembership {
            log_id: (*stored.log_id()).map(LogId::from),
            membership: stored.membership().into(),
        }
    }
}

impl TryFrom<StoredMembership> for types::StoredMembership {
    type Error = Error;

    fn try_from(stored: StoredMembership) -> Result<Self> {
        let log_id = stored.log_id.map(types::LogId::from);
        Ok(types::StoredMembership::new(log_id, stored.membership.try_into()?))
    }
}

impl From<&types::SnapshotMeta> for SnapshotMeta {
    fn from(meta: &types::SnapshotMeta) -> Self {
        let types::SnapshotMeta { last_log_id, last_membership } = meta;
        SnapshotMeta {
            last_log_id: last_log_id.map(LogId::from),
            last_membership: last_membership.into(),
        }
    }
}

impl TryFrom<SnapshotMeta> for types::SnapshotMeta {
    type Error = Error;

    fn try_from(meta: SnapshotMeta) -> Result<Self> {
        Ok(types::SnapshotMeta {
            last_log_id: meta.last_log_id.map(types::LogId::from),
            last_membership: meta.last_membership.try_into()?,
        })
    }
}

impl From<raft::SnapshotResponse<TypeConfig>> for SnapshotResponse {
    fn from(response: raft::SnapshotResponse<TypeConfig>) -> Self {
        let raft::SnapshotResponse { vote } = response;
        SnapshotResponse { vote: vote.into() }
    }
}

impl From<SnapshotResponse> for raft::SnapshotResponse<TypeConfig> {
    fn from(response: SnapshotResponse) -> Self {
        raft::SnapshotResponse { vote: response.vote.into() }
    }
}

impl From<raft::AppendEntriesRequest<TypeConfig>> for AppendEntriesRequest {
    fn from(request: raft::AppendEntriesRequest<TypeConfig>) -> Self {
        let raft::AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
        AppendEntriesRequest {
            vote: vote.into(),
            prev_log_id: prev_log_id.map(LogId::from),
            entries: entries.into_iter().map(Entry::from).collect(),
            leader_commit: leader_commit.map(LogId::from),
        }
    }
}

impl TryFrom<AppendEntriesRequest> for raft::AppendEntriesRequest<TypeConfig> {
    type Error = Error;

    fn try_from(request: AppendEntriesRequest) -> Result<Self> {
        Ok(raft::AppendEntriesRequest {
            vote: request.vote.into(),
            prev_log_id: request.prev_log_id.map(types::LogId::from),
            entries: request
                .entries
                .into_iter()
                .map(types::Entry::try_from)
                .collect::<Result<_>>()?,
            leader_commit: request.leader_commit.map(types::LogId::from),
        })
    }
}

impl From<raft::AppendResult<TypeConfig>> for AppendEntriesResponse {
    fn from(result: raft::AppendResult<TypeConfig>) -> Self {
        match result.into() {
            StreamAppendResult::Matching(_) => Self::Success,
            StreamAppendResult::Conflict(_) => Self::Conflict,
            StreamAppendResult::HigherVote(vote) => Self::HigherVote(vote),
        }
    }
}

impl From<raft::AppendResult<TypeConfig>> for StreamAppendResult {
    fn from(result: raft::AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(id) => Self::Matching(id.map(LogId::from)),
            Err(AppendError::Conflict { log_id, hint: _ }) => Self::Conflict(log_id.into()),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl From<StreamAppendResult> for raft::AppendResult<TypeConfig> {
    fn from(result: StreamAppendResult) -> Self {
        match result {
            StreamAppendResult::Matching(id) => Ok(id.map(types::LogId::from)),
            StreamAppendResult::Conflict(id) => {
                Err(AppendError::Conflict { log_id: id.into(), hint: None })
            }
            StreamAppendResult::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        }
    }
}

impl From<raft::VoteRequest<TypeConfig>> for VoteRequest {
    fn from(request: raft::VoteRequest<TypeConfig>) -> Self {
        let raft::VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        VoteRequest {
            vote: vote.into(),
            last_log_id: last_log_id.map(LogId::from),
            leadership_transfer: leadership_transfer_from.is_some(),
        }
    }
}

impl VoteRequest {
    /// Converts the request for a voter with this vote. The wire format does not name the leader that authorized a
    /// transfer. That is the leader of the term before the candidate's, since a term has only one.
    pub(in crate::raft) fn for_voter(self, own: types::Vote) -> raft::VoteRequest<TypeConfig> {
        let is_next_term = own.leader_id.term.checked_add(1) == Some(self.vote.term);
        raft::VoteRequest {
            vote: self.vote.into(),
            last_log_id: self.last_log_id.map(types::LogId::from),
            leadership_transfer_from: (self.leadership_transfer && is_next_term).then_some(own),
        }
    }
}

impl From<raft::VoteResponse<TypeConfig>> for VoteResponse {
    fn from(response: raft::VoteResponse<TypeConfig>) -> Self {
        let raft::VoteResponse { vote, vote_granted, last_log_id } = response;
        VoteResponse {
            vote: vote.into(),
            granted: vote_granted,
            last_log_id: last_log_id.map(LogId::from),
        }
    }
}

impl From<VoteResponse> for raft::VoteResponse<TypeConfig> {
    fn from(response: VoteResponse) -> Self {
        raft::VoteResponse {
            vote: response.vote.into(),
            vote_granted: response.granted,
            last_log_id: response.last_log_id.map(types::LogId::from),
        }
    }
}

impl From<raft::TransferLeaderRequest<TypeConfig>> for TransferLeaderRequest {
    fn from(request: raft::TransferLeaderRequest<TypeConfig>) -> Self {
        TransferLeaderRequest {
            from: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last_log_id: request.last_log_id().copied().map(LogId::from),
        }
    }
}

impl From<TransferLeaderRequest> for raft::TransferLeaderRequest<TypeConfig> {
    fn from(request: TransferLeaderRequest) -> Self {
        let last_log_id = request.last_log_id.map(types::LogId::from);
        raft::TransferLeaderRequest::new(request.from.into(), request.to, last_log_id)
    }
}

impl From<raft::TransferLeaderResponse<TypeConfig>> for TransferLeaderResponse {
    fn from(response: raft::TransferLeaderResponse<TypeConfig>) -> Self {
        match response {
            Ok(()) => Self::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => Self::LogNotFlushed {
                expected: expected.map(LogId::from),
                actual: actual.map(LogId::from),
            },
        }
    }
}

impl From<TransferLeaderResponse> for raft::TransferLeaderResponse<TypeConfig> {
    fn from(response: TransferLeaderResponse) -> Self {
        match response {
            TransferLeaderResponse::Accepted => Ok(()),
            TransferLeaderResponse::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged {
                    expected: expected.into(),
                    actual: actual.into(),
                })
            }
            TransferLeaderResponse::LogNotFlushed { expected, actual } => {
                Err(TransferLeaderError::LogNotFlushed {
                    expected: expected.map(types::LogId::from),
                    actual: actual.map(types::LogId::from),
                })
            }
        }
    }
}
