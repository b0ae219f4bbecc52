//! Packets that are delayed or reordered.
//!
//! The kernel hands the packets that a node receives from its peers to a thread of ours (NFQUEUE), which
//! returns them after a while. Clients' packets are not held.

mod holder;

use std::fmt;
use std::time::Duration;

use holder::{HoldRule, Holder};

use super::network::probe::{self, End};
use super::{Evidence, Fault, Kind, Task, Testbed, background, pick};
use crate::lab::Needs;

/// The kinds.
pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "delay",
        about: "packets from peers arrive late, in their order",
        needs: Needs::Namespaces,
        alone: false,
        draw: |testbed| {
            let least = Duration::from_millis(testbed.rng.u64(10..=400));
            let jitter = least.mul_f64(testbed.rng.f64() / 2.0);
            delay(testbed, HoldRule { least, jitter, share: 100, in_order: true })
        },
    },
    Kind {
        name: "reorder",
        about: "some packets from peers arrive after later ones",
        needs: Needs::Namespaces,
        alone: false,
        draw: |testbed| {
            let jitter = Duration::from_millis(testbed.rng.u64(20..=200));
            let share = testbed.rng.u8(20..=50);
            delay(testbed, HoldRule { least: Duration::ZERO, jitter, share, in_order: false })
        },
    },
];

/// Minimum number of reordered answers that confirm the fault.
const OVERTAKEN_MIN: u32 = 2;

fn delay(testbed: &mut Testbed, rule: HoldRule) -> Option<Box<dyn Fault>> {
    let running = testbed.cluster.running().len();
    if testbed.cluster.ids().len() < 2 || running == 0 {
        return None;
    }
    let count = if testbed.rng.bool() { 1 } else { running };
    let ids = pick::some(testbed, count)?;
    Some(Box::new(Delay { rule, ids, holders: Vec::new() }))
}

/// Gives all links between these nodes a constant round trip.
pub(crate) fn distance(ids: Vec<u64>, round_trip: Duration) -> Box<dyn Fault> {
    let rule =
        HoldRule { least: round_trip / 2, jitter: Duration::ZERO, share: 100, in_order: true };
    Box::new(Delay { rule, ids, holders: Vec::new() })
}

/// Nodes that receive packets of their peers late.
struct Delay {
    rule: HoldRule,
    ids: Vec<u64>,
    holders: Vec<Holder>,
}

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "hold {} at {}", self.rule, pick::list(&self.ids))
    }
}

impl Fault for Delay {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            for id in self.ids.clone() {
                let (rule, rng) = (self.rule, testbed.rng.fork());
                let holder = background::blocking(move || Holder::begin(id, rule, rng)).await?;
                self.holders.push(holder);
            }
            let mut seen = Vec::new();
            for id in self.ids.clone() {
                // Pings come from one peer after the other until one shows it: another fault may be between
                // two nodes.
                let mut confirmed = Err(format!("node {id} has no peer"));
                for other in testbed.cluster.others(id) {
                    confirmed = confirmed.or(self.confirm(other, id).await);
                    if confirmed.is_ok() {
                        break;
                    }
                }
                seen.push(format!("{id}: {}", confirmed?));
            }
            Ok(seen.join(", "))
        })
    }

    fn undo<'a>(&'a mut self, _arena: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            let mut ended = Ok(());
            for holder in self.holders.drain(..) {
                ended = ended.and(background::blocking(move || holder.end()).await);
            }
            ended
        })
    }
}

impl Delay {
    async fn confirm(&self, other: u64, id: u64) -> Result<String, String> {
        let (from, to) = (End::Node(other), End::Node(id));
        if self.rule.in_order {
            let pings = probe::ping(from, to, "-c 8 -i 0.02 -W 2").await?;
            let least = self.rule.least.as_secs_f64() * 1000.0;
            return if pings.received > 0 && pings.average >= least {
                Ok(format!("pings took {:.0} ms", pings.average))
            } else {
                Err(format!("{pings:?} of node {id}, asked for {least:.0} ms"))
            };
        }
        let pings = probe::ping(from, to, "-c 60 -i 0.003 -W 1").await?;
        if pings.overtaken < OVERTAKEN_MIN {
            return Err(format!("{pings:?} of node {id}: too few were overtaken"));
        }
        Ok(format!("{} of {} pings were overtaken", pings.overtaken, pings.sent))
    }
}
