//! Faults at the failpoints of the product (`src/rows/failpoint.rs`).
//!
//! Each kind here arms one point with a random action. A point that is not reached gives no evidence, which fails `make
//! faults`. `orderings` combines points into schedules that chance would hardly produce.

mod armed;
mod orderings;

use std::fmt;
use std::time::Duration;

use armed::Armed;
pub(super) use orderings::ORDERINGS;
pub(crate) use orderings::{LEFT_JOINT, STALE_CONFIRMATION, UNSYNCED_ACK};

use super::{Evidence, Fault, Kind, Task, Testbed, node, pick, requests};
use crate::lab::Needs;
use crate::launch::ADMIN_KEY;
use crate::wait::{holds, poll};

/// Maximum time until the load has moved the log far enough.
const LOAD: Duration = Duration::from_secs(12);

/// The way to make a node reach a point.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// The clients' writes reach it on the leader.
    Leader,
    /// They reach it on any node.
    AnyNode,
    /// A follower reaches it after an absence that outlasts the leader's log.
    Absence,
    /// The leader reaches it with a send.
    Send,
}

macro_rules! at {
    ($point:literal, $reach:ident, $about:literal) => {
        Kind {
            name: $point,
            about: concat!("a node pauses, is slow, fails or dies ", $about),
            needs: Needs::Failpoints,
            alone: false,
            draw: |testbed| At::draw(testbed, $point, Reach::$reach),
        }
    };
}

/// One kind for each point, with its name. `joint-membership` has an ordering instead.
pub(super) const KINDS: &[Kind] = &[
    at!("before-proposal", Leader, "between running a call and proposing it"),
    at!("after-proposal", Leader, "after it has proposed a call"),
    at!("before-response", Leader, "between a commit and its response"),
    at!("append-response", Leader, "on a follower's response to entries"),
    at!("before-log-write", AnyNode, "before it writes to its log"),
    at!("before-checkpoint", AnyNode, "before it takes a snapshot"),
    at!("before-install", Absence, "before it installs a snapshot"),
    at!("after-install", Absence, "between installing a snapshot and acknowledging it"),
    at!("before-settle", Send, "between a job's request and the record of its response"),
];

struct At {
    point: &'static str,
    reach: Reach,
    action: String,
    /// Drawn before; replaced by the leader or a follower if the point needs one.
    node: u64,
    armed: Armed,
}

impl At {
    fn draw(testbed: &mut Testbed, point: &'static str, reach: Reach) -> Option<Box<dyn Fault>> {
        let delay = format!("delay {}", testbed.rng.u64(20..=400));
        let action = testbed.rng.choice(["pause", &delay, "fail", "abort"])?.to_owned();
        let node = pick::one(testbed)?;
        let is_possible = reach != Reach::Absence || testbed.cluster.ids().len() >= 3;
        is_possible
            .then(|| Box::new(At { point, reach, action, node, armed: Armed::default() }) as _)
    }

    async fn strike(&mut self, testbed: &mut Testbed) -> Result<Evidence, String> {
        let leader = pick::leader(testbed).await?;
        match self.reach {
            Reach::Leader | Reach::Send => self.node = leader,
            Reach::AnyNode => {}
            Reach::Absence => {
                self.node = follower(testbed, leader)?;
                outlast_log(testbed, self.node).await?;
            }
        }
        self.armed.arm(testbed, self.node, self.point, &self.action)?;
        match self.reach {
            Reach::Absence => node::launch(testbed, self.node),
            Reach::Send => send(testbed, leader).await?,
            Reach::Leader | Reach::AnyNode => {}
        }
        self.armed.reached(self.node, self.point).await?;
        Ok(format!("node {} has reached it", self.node))
    }
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` at the failpoint {}", self.action, self.point)
    }
}

impl Fault for At {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(self.strike(testbed))
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            // A node that has failed to write is about to exit. It must not do so after this check.
            let is_fatal =
                self.action == "abort" || (self.action == "fail" && self.reach == Reach::AnyNode);
            if self.armed.disarm_all() && is_fatal {
                node::kill(testbed, &[self.node]).await?;
            }
            node::start(testbed, &[self.node]).await
        })
    }
}

/// A running node other than the leader.
fn follower(testbed: &mut Testbed, leader: u64) -> Result<u64, String> {
    let others = node::awake(testbed).into_iter().filter(|id| *id != leader).collect::<Vec<_>>();
    testbed.rng.choice(others).ok_or_else(|| "no follower runs".to_owned())
}

/// Kills a follower, and waits until the leader has purged the entries that it needs next.
async fn outlast_log(testbed: &mut Testbed, id: u64) -> Result<(), String> {
    node::kill(testbed, &[id]).await?;
    let needed = requests::leader(testbed).await?.last_log_index.map(|last| last + 1);
    poll!(LOAD, {
        let purged = requests::leader(testbed).await?.purged_index;
        holds(purged > needed, || format!("the log is purged up to {purged:?}, not {needed:?}"))
    })
}

/// Schedules a send. Its address is not allowed, so the attempt fails without a connection, and is settled like any other.
async fn send(testbed: &Testbed, leader: u64) -> Result<(), String> {
    let app =
        r#"{"config":{"endpoints":{"a":{"url":"http://127.0.0.2:9"}}},"scripts":{},"files":{}}"#;
    let form = "application/x-www-form-urlencoded";
    for (method, path, key, media, body) in [
        ("POST", "/", ADMIN_KEY, form, "id=failpoint&secret_key=s"),
        ("PUT", "/-/buckets/failpoint/app", "s", "application/json", app),
        (
            "PUT",
            "/-/buckets/failpoint/jobs/x",
            "s",
            "application/json",
            r#"{"endpoint":"a","attempts":1}"#,
        ),
    ] {
        let call = testbed.cluster.http.call(method, testbed.cluster.at(leader, path));
        let call = call.bearer(key).header("content-type", media).body(body);
        // The node may abort before its last response; then the point was reached all the same.
        if let Ok(reply) = call.timeout(Duration::from_secs(3)).send().await {
            // An earlier fault has created the bucket.
            holds(reply.status < 300 || reply.status == 409, || {
                format!("{method} {path}: {reply}")
            })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::scenario::Scenario;

    #[test]
    fn every_point_of_the_product_has_a_fault() {
        let sources = tidy::read(&Scenario::checkout(), "src", &[".rs"]);
        let calls = sources.iter().flat_map(|source| source.text.split("failpoint::reach").skip(1));
        let points: BTreeSet<_> = calls
            .filter_map(|call| {
                call.trim_start_matches("_blocking").strip_prefix("(\"")?.split('"').next()
            })
            .collect();
        let faults = KINDS.iter().map(|kind| kind.name).chain(["joint-membership"]);
        assert_eq!(points, faults.collect());
    }
}
