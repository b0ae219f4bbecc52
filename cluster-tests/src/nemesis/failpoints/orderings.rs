//! Schedules of several failpoints. Each forces the ordering that one bug needs.

use std::fmt;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::armed::Armed;
use super::{LOAD, follower};
use crate::lab::Needs;
use crate::launch::ADMIN_KEY;
use crate::nemesis::{
    Evidence, Fault, Kind, Task, Testbed, membership, network, node, pick, requests,
};
use crate::wait::{holds, poll};

/// The trouble of a leader that serves a linearizable read while it is cut off.
pub(crate) const STALE_CONFIRMATION: &str = "served a read without a quorum";
/// The trouble of a follower that acknowledges more than it has written.
pub(crate) const UNSYNCED_ACK: &str = "acknowledged entries that it had not written";
/// The trouble of a change of voters that no leader finishes.
pub(crate) const LEFT_JOINT: &str = "the interrupted change of voters was not finished";

/// Time for messages that are on their way.
const SETTLE: Duration = Duration::from_millis(300);
/// Time between two reads at a deposed leader. Reads that are closer together wait for each other's confirmation.
const READ_GAP: Duration = Duration::from_millis(150);
/// Time for such a read, which a correct node does not serve.
const READ_TIME: Duration = Duration::from_secs(1);
/// More entries than any campaign or trial keeps behind a snapshot.
const BEYOND_KEPT: u64 = 550;

pub(in crate::nemesis) const ORDERINGS: &[Kind] = &[
    kind(
        "old-responses",
        "a deposed leader handles its followers' last responses late",
        |testbed| {
            testbed.lab.has(Needs::Namespaces).ok()?;
            Ordering::draw(testbed, Schedule::OldResponses)
        },
    ),
    kind(
        "unseen-successor",
        "a leader hands over, and does not learn that it has succeeded",
        |testbed| {
            testbed.lab.has(Needs::Namespaces).ok()?;
            Ordering::draw(testbed, Schedule::UnseenSuccessor)
        },
    ),
    kind(
        "unsynced-snapshot",
        "a follower gets a snapshot of entries that it has not written yet",
        |testbed| Ordering::draw(testbed, Schedule::UnsyncedSnapshot),
    ),
    kind(
        "abort-joint",
        "the leader dies between the two entries of a change of voters",
        |testbed| Ordering::draw(testbed, Schedule::AbortJoint),
    ),
];

type Draw = fn(&mut Testbed) -> Option<Box<dyn Fault>>;

const fn kind(name: &'static str, about: &'static str, draw: Draw) -> Kind {
    Kind { name, about, needs: Needs::Failpoints, alone: true, draw }
}

#[derive(Clone, Copy, Debug)]
enum Schedule {
    OldResponses,
    UnseenSuccessor,
    UnsyncedSnapshot,
    AbortJoint,
}

struct Ordering {
    schedule: Schedule,
    armed: Armed,
    cut: Option<Box<dyn Fault>>,
    /// The nodes that must be removed again.
    added: Vec<u64>,
}

impl Ordering {
    fn draw(testbed: &mut Testbed, schedule: Schedule) -> Option<Box<dyn Fault>> {
        let ordering = Ordering { schedule, armed: Armed::default(), cut: None, added: Vec::new() };
        (testbed.cluster.ids().len() >= 3).then(|| Box::new(ordering) as _)
    }

    /// The first response lets the old leader commit, and announce that in a new request. The next response must not count
    /// for that request, which would confirm the reads that have arrived meanwhile.
    async fn old_responses(&mut self, testbed: &mut Testbed) -> Result<Evidence, String> {
        let old = pick::leader(testbed).await?;
        // A follower that needs a snapshot sends no responses.
        for follower in testbed.cluster.others(old) {
            caught_up(testbed, old, follower).await?;
        }
        self.armed.arm(testbed, old, "append-response", "pause")?;
        self.armed.reached(old, "append-response").await?;
        poll!(LOAD, {
            let status = testbed.cluster.try_status(old).await?;
            holds(status.last_log_index > status.committed_index, || "all is committed".to_owned())
        })?;
        // An entry without a response would stand between the old responses and the announcement.
        self.armed.arm(testbed, old, "before-proposal", "pause")?;
        sleep(SETTLE).await;
        // A running node would close its silent connections before the election ends.
        node::pause(testbed, &[old]).await?;
        self.cut
            .insert(network::isolate(old, testbed.cluster.others(old)))
            .install(testbed)
            .await?;
        let new = poll!(membership::LEADER, {
            let new = requests::leader(testbed).await?.node_id;
            holds(new != old, || format!("node {old} still leads")).map(|()| new)
        })?;
        // Clients write at the new leader, and then read at the old one.
        sleep(Duration::from_millis(testbed.rng.u64(1000..3000))).await;
        node::resume(testbed, &[old]);
        // The clients' reads do not suffice: most have timed out, or wait behind one that has.
        let mut reads = JoinSet::new();
        for _ in 0..3 {
            let read = testbed.cluster.http.get(testbed.cluster.at(old, "/no-such-bucket/key"));
            reads.spawn(read.timeout(READ_TIME).send());
            sleep(READ_GAP).await;
        }
        self.armed.disarm(old, "append-response");
        for outcome in reads.join_all().await {
            let trouble = match outcome {
                Err(failure) if failure.sent => continue,
                Ok(reply) if reply.status == 503 => continue,
                Ok(reply) if reply.status == 404 => STALE_CONFIRMATION.to_owned(),
                Ok(reply) => format!("responded to a read with {reply}"),
                Err(failure) => return Err(format!("a read was not sent: {}", failure.reason)),
            };
            testbed.troubles.push(format!("node {old} {trouble}, while node {new} led"));
        }
        Ok(format!("node {old} handled them while node {new} led"))
    }

    /// The old leader can still ask its voters for their terms, and only those tell it that it must not serve reads.
    /// An election would be too slow: a leader stops asking when its heartbeats have failed for about that long.
    async fn unseen_successor(&mut self, testbed: &mut Testbed) -> Result<Evidence, String> {
        let old = pick::leader(testbed).await?;
        let (new, term) = (follower(testbed, old)?, testbed.cluster.try_status(old).await?.term);
        self.cut.insert(network::deafen(old)).install(testbed).await?;
        self.armed.arm(testbed, old, "before-proposal", "pause")?;
        sleep(SETTLE).await;
        caught_up(testbed, old, new).await?;
        self.armed.arm(testbed, old, "append-response", "pause")?;
        let cluster = &testbed.cluster;
        let transfer =
            cluster.http.post(cluster.at(old, "/-/cluster/leader"), format!(r#"{{"to":{new}}}"#));
        // The old leader cannot respond to this while the fault lasts.
        let _transfer = JoinSet::from_iter([transfer.bearer(ADMIN_KEY).send()]);
        let new = poll!(membership::LEADER, {
            let new = requests::leader(testbed).await?.node_id;
            holds(new != old, || format!("node {old} still leads")).map(|()| new)
        })?;
        let read = testbed.cluster.http.get(testbed.cluster.at(old, "/no-such-bucket/key"));
        let is_served = read.timeout(READ_TIME).send().await.is_ok_and(|reply| reply.status == 404);
        // A node that has learned the new term meanwhile may have served the read as a follower.
        if is_served && testbed.cluster.try_status(old).await?.term == term {
            testbed.troubles.push(format!("node {old} {STALE_CONFIRMATION}, while node {new} led"));
        }
        Ok(format!("node {old} handed over to node {new}, whose calls do not reach it"))
    }

    /// The follower holds committed entries in memory only, and the leader purges them and sends a snapshot instead.
    async fn unsynced_snapshot(&mut self, testbed: &mut Testbed) -> Result<Evidence, String> {
        let leader = pick::leader(testbed).await?;
        let slow = follower(testbed, leader)?;
        // A snapshot that is still on its way would wait for the paused log, and the leader would send no second one.
        caught_up(testbed, leader, slow).await?;
        for (id, point) in
            [(leader, "before-checkpoint"), (slow, "before-checkpoint"), (slow, "before-log-write")]
        {
            self.armed.arm(testbed, id, point, "pause")?;
        }
        self.armed.reached(slow, "before-log-write").await?;
        let written = testbed.cluster.try_status(leader).await?.last_log_index.unwrap_or(0);
        poll!(LOAD, {
            let last = testbed.cluster.try_status(leader).await?.last_log_index;
            holds(last > Some(written + BEYOND_KEPT), || format!("the log ends at {last:?}"))
        })?;
        self.armed.arm(testbed, leader, "before-proposal", "pause")?;
        sleep(SETTLE).await;
        let last = testbed.cluster.try_status(leader).await?.last_log_index;
        poll!(LOAD, {
            let committed = testbed.cluster.try_status(slow).await?.committed_index;
            holds(committed >= last, || {
                format!("node {slow} has committed {committed:?} of {last:?}")
            })
        })?;
        self.armed.arm(testbed, slow, "before-install", "delay 0")?;
        self.armed.disarm(leader, "before-checkpoint");
        requests::change(testbed, "POST", "/-/cluster/snapshot", "").await?;
        self.armed.reached(slow, "before-install").await?;
        sleep(2 * SETTLE).await;
        let index = acknowledged(testbed, leader, slow).await?;
        let seen = format!("node {slow} has written at most {written}, and acknowledged {index}");
        if index > written {
            testbed.troubles.push(format!("a follower {UNSYNCED_ACK}: {seen}"));
        }
        Ok(seen)
    }

    /// Only a replacement takes two entries. It is committed in the first, so the next leader must finish it without another request.
    async fn abort_joint(&mut self, testbed: &mut Testbed) -> Result<Evidence, String> {
        // Among an even number of voters, the majorities still overlap, and one entry would do.
        if testbed.cluster.ids().len() % 2 == 1 {
            self.added.push(membership::add(testbed).await?);
        }
        let added = membership::add(testbed).await?;
        testbed.last_id += 1;
        self.added.extend([testbed.last_id, added]);
        let old = pick::leader(testbed).await?;
        self.armed.arm(testbed, old, "joint-membership", "abort")?;
        testbed.cluster.supersede(added, testbed.last_id);
        self.armed.reached(old, "joint-membership").await?;
        self.armed.disarm_all();
        node::kill(testbed, &[old]).await?;
        node::start(testbed, &[old]).await?;
        let finished = poll!(membership::LEADER, {
            let voters = requests::leader(testbed).await?.ids("voter");
            holds(!voters.contains(&added), || format!("the voters are {voters:?}"))
        });
        if let Err(why) = finished {
            testbed.troubles.push(format!("{LEFT_JOINT}: {why}"));
        }
        Ok(format!("node {old} died while it replaced node {added}"))
    }
}

/// Waits until a follower has acknowledged all entries that the leader has now.
async fn caught_up(testbed: &mut Testbed, leader: u64, follower: u64) -> Result<(), String> {
    let last = testbed.cluster.try_status(leader).await?.last_log_index.unwrap_or(0);
    poll!(LOAD, {
        let index = acknowledged(testbed, leader, follower).await?;
        holds(index >= last, || format!("node {follower} has acknowledged {index} of {last}"))
    })
}

/// The last index that a follower has acknowledged to the leader.
async fn acknowledged(testbed: &mut Testbed, leader: u64, follower: u64) -> Result<u64, String> {
    let status = testbed.cluster.try_status(leader).await?;
    let member = status.members.iter().find(|member| member.id == follower);
    let lag = member.and_then(|member| member.lag_entries);
    let (last, lag) = status.last_log_index.zip(lag).ok_or("the leader reports no lag")?;
    Ok(last - lag)
}

impl fmt::Display for Ordering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the ordering {:?}", self.schedule)
    }
}

impl Fault for Ordering {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        match self.schedule {
            Schedule::OldResponses => Box::pin(self.old_responses(testbed)),
            Schedule::UnseenSuccessor => Box::pin(self.unseen_successor(testbed)),
            Schedule::UnsyncedSnapshot => Box::pin(self.unsynced_snapshot(testbed)),
            Schedule::AbortJoint => Box::pin(self.abort_joint(testbed)),
        }
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            self.armed.disarm_all();
            node::resume(testbed, &testbed.cluster.ids());
            if let Some(cut) = &mut self.cut {
                cut.undo(testbed).await?;
            }
            node::start(testbed, &testbed.cluster.ids()).await?;
            while let Some(added) = self.added.pop() {
                membership::take_away(testbed, added).await?;
            }
            Ok(())
        })
    }
}
