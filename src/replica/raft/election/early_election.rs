//! Asks for votes before the election timeout, if there is certainly no leader to wait for.
//!
//! # The idea
//!
//! A follower that hears nothing from its leader cannot tell a dead leader from a slow network. So it
//! respects a silent leader for an election timeout, and asks for votes after about as much again. In two
//! cases it need not wait:
//!
//! - **This process has just started.** It has no contact with a leader yet, and if the whole cluster was
//!   stopped, there is none.
//! - **The leader's process has ended.** Then the leader's machine closes its connections at once: the stream
//!   of entries ends, and new connections to the leader's address are refused. That is no silence but an
//!   answer. A leader can also die between two streams, so missed heartbeats lead to the same check.
//!
//! ```text
//!  stream ends ─► connection refused twice in a row? ─► silent for a heartbeat, and still refused?
//!                                                           └─► forget the leader's lease ─► ask for votes, in turns
//! ```
//!
//! # What must hold
//!
//! - **This decides only when a node asks for votes, never whether it wins.** Nodes that still have contact
//!   with the leader refuse the pre-vote, and the vote itself needs a majority and the newest log, as always.
//! - **One refusal proves nothing.** It may come from the network, or from a process that is just restarting.
//!   A process that ends closes its connections one after another, perhaps the stream before the listener. So
//!   the address is tried several times, and must refuse again when a heartbeat is missing.
//! - **The voters take turns**, in the order of their ids, so that they do not split the votes. They still do
//!   if saving a vote takes longer than a turn, so the turns grow. After a few rounds the election timeout decides.
//! - **A leader that returns gets its lease back.** A firewall may have refused the connections of a leader
//!   that is well. openraft would restore the forgotten lease only with the next vote, and until then grant
//!   pre-votes against that leader. [`LeaderContact::has_returned`] refuses them meanwhile.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kvdb_rows::mutant::{self, Mutant};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::sync::watch;
use tokio::time::Instant;

use super::leader_contact::LeaderContact;
use crate::peer::NodeId;
use crate::peer::{Connector, Link};
use crate::raft::state_machine::StateMachine;
use crate::raft::types::{Raft, Vote};

/// Maximum wait until a connection is refused.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of connections that are tried, with a pause between them.
const ATTEMPTS_MAX: u32 = 6;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(15);
/// Number of refusals in a row after which a process counts as ended.
const REFUSALS: u32 = 2;
/// Length of a turn in each round, in milliseconds. Each voter has one turn in a round. The first turn belongs to nobody, so
/// that all voters notice the silence before one asks for votes.
const TURNS_MS: [u64; 7] = [60, 60, 60, 120, 120, 240, 480];

/// Watches the streams of leaders, and asks for votes when one ends because its leader's process has ended.
/// Ends with its last clone.
#[derive(Clone)]
pub(in crate::raft) struct EarlyElection {
    /// The last stream that ended: its leader, and the number of messages accepted from leaders by then.
    ended: watch::Sender<Option<(NodeId, u64)>>,
    contact: Arc<LeaderContact>,
}

/// Reports the end of a leader's stream when it is dropped.
pub(in crate::raft) struct LeaderStream {
    election: EarlyElection,
    leader: NodeId,
}

impl EarlyElection {
    /// Asks for votes soon, since this process has just started, and then watches streams. A leader whose
    /// process has ended must also be silent for `heartbeat_timeout`.
    pub(in crate::raft) fn start(
        raft: Raft<StateMachine>,
        connector: Arc<Connector>,
        contact: Arc<LeaderContact>,
        heartbeat_timeout: Duration,
    ) -> Self {
        let (ended, ends) = watch::channel(None);
        let election = EarlyElection { ended, contact: Arc::clone(&contact) };
        tokio::spawn(async move {
            let silence = Silence::since(&contact, contact.count());
            // openraft gives the leader from before the restart a new lease.
            if let Ok(vote) = raft.with_raft_state(|state| *state.vote_ref()).await
                && vote.committed
                && vote.leader_id.voted_for != *raft.node_id()
                && silence.reaches(heartbeat_timeout).await
            {
                forget_lease(&raft, &silence, vote).await;
            }
            request_votes(&raft, silence, current_vote(&raft), None).await;
            let mut suspicions = Suspicions { ends, heartbeat_timeout, confirmed: None };
            while let Some((leader, count)) = suspicions.next(&raft, &contact).await {
                let (silence, vote) = (Silence::since(&contact, count), current_vote(&raft));
                // Resolved once and apart from the attempts, which a slow lookup would fail.
                let address =
                    tokio::time::timeout(CONNECT_TIMEOUT, connector.addresses.resolve(leader))
                        .await;
                let address = address.ok().and_then(|found| found.ok()).unwrap_or_default();
                if forget_if_ended(
                    &raft,
                    &silence,
                    heartbeat_timeout,
                    vote,
                    (leader, &address),
                    &*connector.link,
                )
                .await
                {
                    suspicions.confirmed = Some(count);
                    request_votes(&raft, silence, vote, Some(leader)).await;
                }
            }
        });
        election
    }

    pub(in crate::raft) fn leader_contact(&self) -> &LeaderContact {
        &self.contact
    }

    /// Notes that a stream of a leader has begun. It ends when the returned value is dropped.
    pub(in crate::raft) fn begin_stream(&self, leader: NodeId) -> LeaderStream {
        LeaderStream { election: self.clone(), leader }
    }
}

impl Drop for LeaderStream {
    fn drop(&mut self) {
        let count = self.election.contact.count();
        self.election.ended.send_replace(Some((self.leader, count)));
    }
}

/// The occasions to check if a leader's process has ended.
struct Suspicions {
    ends: watch::Receiver<Option<(NodeId, u64)>>,
    heartbeat_timeout: Duration,
    /// The number of messages before the last silence in which the leader was found to have ended.
    confirmed: Option<u64>,
}

impl Suspicions {
    /// Waits until a leader's stream ends or its heartbeats stop. Returns the leader and the number of messages by then, or
    /// `None` once the node has stopped.
    async fn next(
        &mut self,
        raft: &Raft<StateMachine>,
        contact: &LeaderContact,
    ) -> Option<(NodeId, u64)> {
        loop {
            let count = contact.count();
            let patience = self.heartbeat_timeout.saturating_mul(2);
            let suspect = match tokio::time::timeout(patience, self.ends.changed()).await {
                Ok(Err(_)) => return None,
                Ok(Ok(())) => *self.ends.borrow_and_update(),
                Err(_) if contact.count() != count || self.confirmed == Some(count) => None,
                // A process that waits for its disk can be silent for long before its port closes, so one check is not enough.
                Err(_) if contact.is_within_lease() && !mutant::is(Mutant::SilenceUnchecked) => {
                    let leader = raft.server_metrics().borrow_watched().current_leader;
                    leader.map(|leader| (leader, count))
                }
                Err(_) => None,
            };
            if suspect.is_some() {
                return suspect;
            }
        }
    }
}

/// A time without messages of a leader.
struct Silence<'a> {
    contact: &'a LeaderContact,
    /// Number of messages accepted before the silence.
    count: u64,
    began: Instant,
}

impl<'a> Silence<'a> {
    fn since(contact: &'a LeaderContact, count: u64) -> Self {
        Silence { contact, count, began: Instant::now() }
    }

    fn lasts(&self) -> bool {
        self.contact.count() == self.count
    }

    /// Waits until the silence has lasted for `length`. Returns false if a message came meanwhile.
    async fn reaches(&self, length: Duration) -> bool {
        tokio::time::sleep(length.saturating_sub(self.began.elapsed())).await;
        self.lasts()
    }
}

fn current_vote(raft: &Raft<StateMachine>) -> Vote {
    raft.server_metrics().borrow_watched().vote
}

/// Makes openraft forget the lease of a leader if this node follows it and its process has ended. Returns
/// true if so.
async fn forget_if_ended(
    raft: &Raft<StateMachine>,
    silence: &Silence<'_>,
    heartbeat_timeout: Duration,
    vote: Vote,
    (leader, address): (NodeId, &[SocketAddr]),
    link: &dyn Link,
) -> bool {
    let metrics = raft.server_metrics().borrow_watched().clone();
    if leader == metrics.id || metrics.current_leader != Some(leader) {
        return false;
    }
    if !has_ended(link, address).await || !silence.reaches(heartbeat_timeout).await {
        return false;
    }
    // Tried again now that a heartbeat is missing: the process may have restarted meanwhile.
    if !refuses(link, address).await {
        return false;
    }
    tracing::info!(leader, "the leader's process is gone");
    forget_lease(raft, silence, vote).await
}

/// Ends the lease of the leader with this vote. Returns false if Raft has stopped.
async fn forget_lease(raft: &Raft<StateMachine>, silence: &Silence<'_>, vote: Vote) -> bool {
    let leader = vote.leader_id.voted_for;
    silence.contact.forget_lease(vote, silence.count);
    // A transfer to the old leader itself makes openraft forget the lease, and no node asks for votes because
    // of it.
    raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader, None)).await.is_ok()
}

/// Asks for votes in this node's turn, for some rounds, while no leader sends a message. If the vote has
/// changed since the last round, an election is under way, and this node lets it have the round. An ended
/// leader has no turn.
async fn request_votes(
    raft: &Raft<StateMachine>,
    silence: Silence<'_>,
    mut last_vote: Vote,
    ended: Option<NodeId>,
) {
    for turn in TURNS_MS.map(Duration::from_millis) {
        let (before, after) = turns(raft, ended);
        tokio::time::sleep(turn.saturating_mul(before)).await;
        let (state, vote) = {
            let metrics = raft.server_metrics();
            let metrics = metrics.borrow_watched();
            (metrics.state, metrics.vote)
        };
        if state == ServerState::Leader || !silence.lasts() {
            return;
        }
        let is_under_way = vote != last_vote
            || state == ServerState::Candidate && mutant::is(Mutant::SplitVoteWaits);
        last_vote = vote;
        // openraft ignores this on a learner. An error means that Raft has stopped.
        if !is_under_way && raft.trigger().elect(true).await.is_err() {
            return;
        }
        tokio::time::sleep(turn.saturating_mul(after)).await;
    }
}

/// Returns the number of turns in a round before this node asks for votes, and the number after that.
fn turns(raft: &Raft<StateMachine>, ended: Option<NodeId>) -> (u32, u32) {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let voters = || metrics.membership_config.voter_ids().filter(|voter| Some(*voter) != ended);
    let lower = voters().filter(|voter| *voter < metrics.id).count();
    let count = |number| u32::try_from(number).unwrap_or(u32::MAX);
    (count(lower).saturating_add(1), count(voters().count().saturating_sub(lower)))
}

/// Returns true if no process listens on an address any more.
async fn has_ended(link: &dyn Link, address: &[SocketAddr]) -> bool {
    let mut refusals = 0;
    for _ in 0..ATTEMPTS_MAX {
        refusals = if refuses(link, address).await { refusals + 1 } else { 0 };
        if refusals == REFUSALS {
            return true;
        }
        tokio::time::sleep(ATTEMPT_PAUSE).await;
    }
    false
}

async fn refuses(link: &dyn Link, address: &[SocketAddr]) -> bool {
    tokio::time::timeout(CONNECT_TIMEOUT, link.refuses(address)).await.unwrap_or(false)
}
