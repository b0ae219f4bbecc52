//! Changes of the members, as an operator makes them.
//!
//! Invariants:
//! - A node id is used once.
//! - A node is removed from the members before its process is ended, and an unfinished change is finished: no
//!   fault leaves the cluster between two sets of voters.
//! - A removed node has no process and no data.

use std::fmt;
use std::time::Duration;

use super::{Evidence, Fault, Kind, Task, Testbed, pick, requests};
use crate::lab::Needs;
use crate::launch::CLUSTER_SECRET;
use crate::wait::{holds, poll};

/// Maximum time of one change, with other faults present.
const CHANGE: Duration = Duration::from_secs(40);
/// Maximum time without a leader: elections under other faults take longer.
pub(super) const LEADER: Duration = Duration::from_secs(20);
/// Maximum time for attempts to remove a node.
const UNDO: Duration = Duration::from_secs(60);
/// Pause before a refused change is tried again.
const PAUSE: Duration = Duration::from_millis(250);
/// The greatest id for which a lab has an address.
const IDS_MAX: u64 = 250;
/// Minimum number of voters after a removal.
const VOTERS_MIN: usize = 3;

/// Changes of the members.
pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "grow",
        about: "a new node joins and is made a voter; then it is removed",
        needs: Needs::Processes,
        alone: false,
        draw: |testbed| Change::draw(testbed, Sort::Grow),
    },
    Kind {
        name: "shrink",
        about: "a voter is removed and runs on, outside; where it would leave two, one joins before",
        needs: Needs::Processes,
        alone: false,
        draw: |testbed| Change::draw(testbed, Sort::Shrink),
    },
    Kind {
        name: "replace",
        about: "a new node is made a voter in the place of another, which is destroyed",
        needs: Needs::Processes,
        alone: false,
        draw: |testbed| Change::draw(testbed, Sort::Replace),
    },
    Kind {
        name: "transfer",
        about: "leadership is handed to another voter",
        needs: Needs::Processes,
        alone: false,
        draw: |testbed| Change::draw(testbed, Sort::Transfer),
    },
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sort {
    Grow,
    Shrink,
    Replace,
    Transfer,
}

struct Change {
    sort: Sort,
    /// The node that is removed, or that shall lead; a new one has no id yet.
    target: u64,
    /// Nodes that must be gone at the end.
    leaving: Vec<u64>,
    /// The number of nodes at the end, if it is known.
    size: Option<usize>,
}

impl Change {
    fn draw(testbed: &mut Testbed, sort: Sort) -> Option<Box<dyn Fault>> {
        let nodes = testbed.cluster.ids();
        let target = pick::one(testbed)?;
        let enough = nodes.len() >= if sort == Sort::Grow { 1 } else { VOTERS_MIN };
        let change = Change { sort, target, leaving: Vec::new(), size: None };
        enough.then(|| Box::new(change) as Box<dyn Fault>)
    }

    async fn grow(&mut self, testbed: &mut Testbed) -> Result<Evidence, String> {
        let id = join(testbed).await?;
        self.leaving.push(id);
        promote(testbed, id).await?;
        voters(testbed).await
    }

    async fn shrink(&mut self, testbed: &mut Testbed) -> Result<Evidence, String> {
        let before = requests::await_leader(testbed, LEADER).await?.ids("voter");
        self.size = Some(before.len());
        if before.len() <= VOTERS_MIN {
            add(testbed).await?;
        }
        self.leaving.push(self.target);
        remove(testbed, self.target, CHANGE).await?;
        Ok(format!("node {} runs on outside; {}", self.target, voters(testbed).await?))
    }

    async fn replace(&mut self, testbed: &mut Testbed) -> Result<Evidence, String> {
        let led = requests::await_leader(testbed, LEADER).await?.node_id == self.target;
        let id = add(testbed).await?;
        self.leaving.push(self.target);
        remove(testbed, self.target, CHANGE).await?;
        testbed.cluster.destroy(self.target);
        let role = if led { ", the leader," } else { "" };
        Ok(format!("{id} for {}{role} which is destroyed; {}", self.target, voters(testbed).await?))
    }

    async fn transfer(&mut self, testbed: &mut Testbed) -> Result<Evidence, String> {
        let before = requests::await_leader(testbed, LEADER).await?;
        let others: Vec<u64> =
            before.ids("voter").into_iter().filter(|id| *id != before.node_id).collect();
        let Some(to) = testbed.rng.choice(others) else { return Err("there is one voter".into()) };
        let body = format!(r#"{{"to":{to}}}"#);
        requests::change(testbed, "POST", "/-/cluster/leader", &body).await?;
        poll!(CHANGE, {
            let now = requests::leader(testbed).await?;
            let moved = now.node_id == to && now.term > before.term;
            holds(moved, || format!("node {} leads in term {}", now.node_id, now.term))?;
            Ok(format!(
                "node {to} leads in term {}, before it {} in {}",
                now.term, before.node_id, before.term
            ))
        })
    }

    /// Removes the nodes that must be gone, and adds missing ones.
    async fn resolve(&mut self, testbed: &mut Testbed) -> Result<(), String> {
        while let Some(id) = self.leaving.last().copied() {
            take_away(testbed, id).await?;
            self.leaving.pop();
        }
        let size = self.size.unwrap_or(0);
        while testbed.cluster.ids().len() < size {
            add(testbed).await?;
        }
        self.size = None;
        Ok(())
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.sort {
            Sort::Grow => write!(f, "add a voter"),
            Sort::Shrink => write!(f, "remove node {}", self.target),
            Sort::Replace => write!(f, "replace node {}", self.target),
            Sort::Transfer => write!(f, "hand leadership over"),
        }
    }
}

impl Fault for Change {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            match self.sort {
                Sort::Grow => self.grow(testbed).await,
                Sort::Shrink => self.shrink(testbed).await,
                Sort::Replace => self.replace(testbed).await,
                Sort::Transfer => self.transfer(testbed).await,
            }
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(self.resolve(testbed))
    }
}

/// Adds a node as a voter. If it does not become one, it is removed again.
pub(super) async fn add(testbed: &mut Testbed) -> Result<u64, String> {
    let id = join(testbed).await?;
    let promoted = promote(testbed, id).await;
    if let Err(why) = promoted {
        take_away(testbed, id).await?;
        return Err(why);
    }
    Ok(id)
}

/// Starts a node with a new id, and waits until it is a learner; if it does not become one, it is removed
/// again.
async fn join(testbed: &mut Testbed) -> Result<u64, String> {
    holds(testbed.last_id < IDS_MAX, || format!("all ids up to {IDS_MAX} are used"))?;
    testbed.last_id += 1;
    let id = testbed.last_id;
    let place = testbed.lab.place(id)?;
    testbed.cluster.add_node_at(place, CLUSTER_SECRET);
    let joined = poll!(CHANGE, {
        let status = requests::leader(testbed).await?;
        let member = status.members.iter().any(|member| member.id == id);
        holds(member, || format!("node {id} has not joined"))
    });
    if let Err(why) = joined {
        take_away(testbed, id).await?;
        return Err(why);
    }
    Ok(id)
}

/// Makes a learner a voter.
async fn promote(testbed: &mut Testbed, id: u64) -> Result<(), String> {
    let path = format!("/-/cluster/members/{id}/promote");
    // It succeeds only if the members are one set of voters with this node in it.
    poll!(CHANGE, attempt(testbed, "POST", &path).await)
}

/// Asks the leader for a change, and pauses if it refuses.
async fn attempt(testbed: &mut Testbed, method: &str, path: &str) -> Result<(), String> {
    let answer = requests::change(testbed, method, path, "").await;
    if answer.is_err() {
        tokio::time::sleep(PAUSE).await;
    }
    answer.map(drop)
}

/// Removes a member, and waits until the leader no longer lists it and the change is finished.
pub(super) async fn remove(testbed: &mut Testbed, id: u64, limit: Duration) -> Result<(), String> {
    let path = format!("/-/cluster/members/{id}");
    poll!(limit, {
        let status = requests::leader(testbed).await?;
        if status.members.iter().any(|member| member.id == id) {
            attempt(testbed, "DELETE", &path).await?;
            return Err(format!("node {id} is still a member"));
        }
        // Promoting a remaining voter finishes an unfinished change.
        let stays = status.ids("voter").into_iter().find(|voter| *voter != id);
        let stays = stays.ok_or("no voter stays")?;
        attempt(testbed, "POST", &format!("/-/cluster/members/{stays}/promote")).await
    })
}

/// Removes a node from the members, then ends it and deletes its data. It can be done twice.
pub(super) async fn take_away(testbed: &mut Testbed, id: u64) -> Result<(), String> {
    remove(testbed, id, UNDO).await?;
    if testbed.cluster.ids().contains(&id) {
        testbed.cluster.destroy(id);
        // The node may have been joining at the same moment.
        remove(testbed, id, UNDO).await?;
    }
    Ok(())
}

async fn voters(testbed: &mut Testbed) -> Result<String, String> {
    Ok(format!("voters {:?}", requests::await_leader(testbed, LEADER).await?.ids("voter")))
}
