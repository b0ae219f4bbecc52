//! Cuts between nodes.
//!
//! A cut is a set of ordered pairs: the second node does not receive packets of the first. The receiver's
//! rules drop them; the sender is not told.
//!
//! Invariants:
//! - Clients reach every node, on both sides.
//! - A cut is confirmed by pings that fail on every pair, and one that succeeds on a pair that is not cut.

use std::fmt;

use super::probe::{self, End};
use crate::lab::{Filter, Network, PEER_PORT};
use crate::nemesis::pick::{self, Target};
use crate::nemesis::{Evidence, Fault, Task, Testbed};

/// Attempts to have the rules drop a ping.
const ATTEMPTS: usize = 3;

/// The nodes that do not hear each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// These on one side, the others on the other.
    Sides(Vec<u64>, Vec<u64>),
    /// The leader, with fewer than half beside it; these are drawn from the rest, in this order.
    LeaderInMinority(Vec<u64>, usize),
    /// The leader is with the majority; this many of these, in this order, are not.
    LeaderInMajority(Vec<u64>, usize),
    /// The first hears both sides, which do not hear each other.
    Bridge(u64, Vec<u64>, Vec<u64>),
    /// Each hears only its neighbours, in this order.
    Ring(Vec<u64>),
    /// The others do not hear these nodes: none of their packets, or only the calls that they begin.
    Unheard(Target, Extent),
    /// These do not hear the others.
    Deaf(Target, Extent),
}

/// The packets that are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// Every packet: no new connection works, but data on an open one still arrives on one side.
    Packets,
    /// Packets to the port for peers: calls in one direction fail, those in the other work.
    Calls,
}

impl fmt::Display for Extent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Extent::Packets { "packets" } else { "calls" })
    }
}

/// The fault.
pub(super) struct Cut {
    shape: Shape,
    filter: Filter,
}

impl Cut {
    pub(super) fn new(shape: Shape) -> Self {
        Cut { shape, filter: Filter::default() }
    }
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use pick::list;
        match &self.shape {
            Shape::Sides(a, b) => write!(f, "cut {} | {}", list(a), list(b)),
            Shape::LeaderInMinority(_, with) => write!(f, "cut the leader and {with} off"),
            Shape::LeaderInMajority(_, off) => write!(f, "cut {off} off from the leader's side"),
            Shape::Bridge(on, a, b) => write!(f, "cut {} | {}, {on} sees both", list(a), list(b)),
            Shape::Ring(ids) => write!(f, "a ring {}", list(ids)),
            Shape::Unheard(target, extent) => write!(f, "{extent} of {target} arrive nowhere"),
            Shape::Deaf(target, extent) => {
                write!(f, "{extent} of others do not arrive at {target}")
            }
        }
    }
}

impl Shape {
    /// Looks up the leader if the shape needs it. The nodes stay the same from then on.
    async fn resolve(&mut self, testbed: &mut Testbed) -> Result<(), String> {
        match self {
            Shape::LeaderInMinority(ids, with) => {
                let leader = pick::leader(testbed).await?;
                let mut rest = without(ids, leader);
                let mut minority: Vec<u64> = rest.drain(..(*with).min(rest.len())).collect();
                minority.push(leader);
                minority.sort_unstable();
                rest.sort_unstable();
                *self = Shape::Sides(minority, rest);
            }
            Shape::LeaderInMajority(ids, off) => {
                let leader = pick::leader(testbed).await?;
                let mut rest = without(ids, leader);
                let mut minority: Vec<u64> = rest.drain(..(*off).min(rest.len())).collect();
                rest.push(leader);
                minority.sort_unstable();
                rest.sort_unstable();
                *self = Shape::Sides(minority, rest);
            }
            Shape::Unheard(target, _) | Shape::Deaf(target, _) => {
                target.resolve(testbed).await?;
            }
            Shape::Sides(..) | Shape::Bridge(..) | Shape::Ring(_) => {}
        }
        Ok(())
    }

    /// The pairs of which the second does not hear the first. The leader must have been looked up.
    fn pairs(&self, all: &[u64]) -> Vec<(u64, u64)> {
        let across = |a: &[u64], b: &[u64]| -> Vec<(u64, u64)> {
            a.iter().flat_map(|a| b.iter().map(|b| (*a, *b))).filter(|(a, b)| a != b).collect()
        };
        match self {
            Shape::Sides(a, b) | Shape::Bridge(_, a, b) => [across(a, b), across(b, a)].concat(),
            Shape::Ring(ids) => {
                let mut pairs = across(ids, ids);
                pairs.retain(|(a, b)| !are_neighbours(ids, *a, *b));
                pairs
            }
            Shape::Unheard(target, _) => across(&target.nodes(), all),
            Shape::Deaf(target, _) => across(all, &target.nodes()),
            Shape::LeaderInMinority(..) | Shape::LeaderInMajority(..) => Vec::new(),
        }
    }

    /// Returns the closed direction if the other one is open.
    fn one_way(&self) -> Option<Extent> {
        match self {
            Shape::Unheard(_, extent) | Shape::Deaf(_, extent) => Some(*extent),
            _ => None,
        }
    }
}

fn without(ids: &[u64], id: u64) -> Vec<u64> {
    ids.iter().copied().filter(|other| *other != id).collect()
}

fn are_neighbours(ring: &[u64], a: u64, b: u64) -> bool {
    let place = |id| ring.iter().position(|other| *other == id).unwrap_or(0);
    let apart = place(a).abs_diff(place(b));
    apart == 1 || apart == ring.len() - 1
}

impl Fault for Cut {
    fn impaired(&self) -> Vec<u64> {
        match &self.shape {
            Shape::Sides(a, b) => std::cmp::min_by_key(a, b, |side| side.len()).clone(),
            _ => Vec::new(),
        }
    }

    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            self.shape.resolve(testbed).await?;
            let all = testbed.cluster.ids();
            let pairs = self.shape.pairs(&all);
            if pairs.is_empty() {
                return Err("there is no pair to cut".to_owned());
            }
            let extent = self.shape.one_way();
            self.put_rules(&pairs, extent);
            self.filter.install()?;
            match extent {
                None => self.confirm_cut(&pairs, &all).await,
                Some(extent) => self.confirm_one_way(&pairs, extent).await,
            }
        })
    }

    fn undo<'a>(&'a mut self, _arena: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move { self.filter.remove() })
    }
}

impl Cut {
    fn put_rules(&mut self, pairs: &[(u64, u64)], extent: Option<Extent>) {
        self.filter.clear();
        for (from, to) in pairs {
            let port = match extent {
                Some(Extent::Calls) => format!("tcp dport {PEER_PORT} "),
                _ => String::new(),
            };
            let rule = format!("ip saddr {} {port}counter drop", Network::address(*from));
            self.filter.input(*to, rule);
            if extent.is_some() {
                // Drops nothing: it counts packets to show that the other direction is open.
                self.filter.input(*from, format!("ip saddr {} counter", Network::address(*to)));
            }
        }
    }

    /// Checks that nothing comes through on any cut pair, and that something does on a pair that is not cut,
    /// if there is one.
    async fn confirm_cut(&self, pairs: &[(u64, u64)], all: &[u64]) -> Result<Evidence, String> {
        let dropped = self.drops(pairs).await?;
        let open = all.iter().flat_map(|a| all.iter().map(|b| (*a, *b)));
        let open = open.into_iter().find(|(a, b)| a < b && !pairs.contains(&(*a, *b)));
        let passes = match open {
            None => String::new(),
            Some((a, b)) if probe::passes(End::Node(a), End::Node(b)).await? => {
                format!("; {a} and {b} hear each other")
            }
            Some((a, b)) => format!("; {a} and {b} are silent too, by another fault"),
        };
        Ok(format!("no ping on {} pairs, {dropped} packets dropped{passes}", pairs.len()))
    }

    /// The number of packets that the rules dropped, if they drop any and no ping comes back. Another fault
    /// may drop packets before our rules see them, for a while.
    async fn drops(&self, pairs: &[(u64, u64)]) -> Result<u64, String> {
        for _ in 0..ATTEMPTS {
            let silent = probe::silent(pairs).await?;
            if let Some((from, to)) = pairs.iter().find(|pair| !silent.contains(pair)) {
                return Err(format!("a ping from {from} to {to} came back"));
            }
            let dropped = self.filter.counted_in_all()?;
            if dropped > 0 {
                return Ok(dropped);
            }
        }
        Err("no packet came as far as these rules: another fault drops them before".to_owned())
    }

    /// Checks that packets of one direction are dropped and those of the other arrive.
    async fn confirm_one_way(
        &self,
        pairs: &[(u64, u64)],
        extent: Extent,
    ) -> Result<Evidence, String> {
        let (from, to) = *pairs.first().ok_or("there is no pair")?;
        let hears = match extent {
            // No ping succeeds in either direction: it needs an answer on the way that is cut. So the
            // arriving packets are counted.
            Extent::Packets => probe::silent(&[(from, to), (to, from)]).await?.is_empty(),
            Extent::Calls => probe::reaches(End::Node(from), to, PEER_PORT).await?,
        };
        if hears {
            return Err(format!("node {to} still hears node {from}"));
        }
        let dropped = self.filter.counted(to)?;
        if dropped == 0 {
            return Err(format!("node {to} dropped nothing of node {from}"));
        }
        let back = match extent {
            Extent::Packets => self.filter.counted(from)? > 0,
            Extent::Calls => probe::reaches(End::Node(to), from, PEER_PORT).await?,
        };
        let back = if back { "hears" } else { "by another fault does not hear" };
        Ok(format!("{to} dropped {dropped} packets of {from}, which {back} {to}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sides_are_cut_both_ways() {
        let shape = Shape::Sides(vec![1], vec![2, 3]);
        assert_eq!(shape.pairs(&[1, 2, 3]), [(1, 2), (1, 3), (2, 1), (3, 1)]);
    }

    #[test]
    fn a_bridge_hears_everybody() {
        let pairs = Shape::Bridge(3, vec![1, 2], vec![4, 5]).pairs(&[1, 2, 3, 4, 5]);
        assert_eq!(pairs.len(), 8);
        assert!(pairs.iter().all(|(a, b)| *a != 3 && *b != 3));
    }

    #[test]
    fn in_a_ring_each_hears_two() {
        let pairs = Shape::Ring(vec![3, 1, 5, 2, 4]).pairs(&[1, 2, 3, 4, 5]);
        for id in 1..=5 {
            assert_eq!(pairs.iter().filter(|(_, to)| *to == id).count(), 2, "{id}: {pairs:?}");
        }
        assert!(!pairs.contains(&(3, 4)) && !pairs.contains(&(1, 5)));
    }

    #[test]
    fn one_way_is_one_way() {
        let target = Target::Nodes(vec![2]);
        assert_eq!(
            Shape::Unheard(target.clone(), Extent::Calls).pairs(&[1, 2, 3]),
            [(2, 1), (2, 3)]
        );
        assert_eq!(Shape::Deaf(target, Extent::Calls).pairs(&[1, 2, 3]), [(1, 2), (3, 2)]);
    }
}
