//! Faults of the network between the nodes, and to their clients: cuts, loss, slow links, resets, flapping.
//!
//! Each fault has rules of its own, so that several can be present at once.

mod cut;
mod link;
pub(super) mod probe;
mod rules;

use cut::{Cut, Extent, Shape};
use link::{Flap, SlowLink};
use rules::{Rules, Trouble};

use super::pick::{self, Target};
use super::{Fault, Kind, Testbed};
use crate::lab::Needs;

/// Cuts one node off from all others.
pub(super) fn isolate(id: u64, others: Vec<u64>) -> Box<dyn Fault> {
    Box::new(Cut::new(Shape::Sides(vec![id], others)))
}

/// Drops the others' calls to one node. Its own calls still get responses.
pub(super) fn deafen(id: u64) -> Box<dyn Fault> {
    Box::new(Cut::new(Shape::Deaf(Target::Nodes(vec![id]), Extent::Calls)))
}

/// The kinds.
pub(super) const KINDS: &[Kind] = &[
    kind("partition-leader", "the leader in the minority", |testbed| {
        let (ids, count) = shuffled(testbed)?;
        let with = testbed.rng.usize(0..((count - 1) / 2).max(1));
        cut(Shape::LeaderInMinority(ids, with))
    }),
    kind("partition-minority", "the leader in the majority, a minority cut off", |testbed| {
        let (ids, count) = shuffled(testbed)?;
        let off = testbed.rng.usize(1..=((count - 1) / 2).max(1));
        cut(Shape::LeaderInMajority(ids, off))
    }),
    kind("partition-halves", "two random sides", |testbed| {
        let (ids, _) = shuffled(testbed)?;
        let (a, b) = pick::halves(&mut testbed.rng, ids);
        cut(Shape::Sides(a, b))
    }),
    kind("partition-bridge", "two sides, and one node that hears both", bridge),
    kind("partition-ring", "each hears only its two neighbours", |testbed| {
        let (ids, count) = shuffled(testbed)?;
        if count < 4 { bridge(testbed) } else { cut(Shape::Ring(ids)) }
    }),
    kind("one-way", "one hears the other, which does not hear it", one_way),
    kind("cut-clients", "clients cannot reach a node that its peers reach", |testbed| {
        let reset = testbed.rng.bool();
        rules(Trouble::CutClients { reset }, testbed)
    }),
    kind("loss", "a share of the packets is lost", |testbed| {
        let percent = testbed.rng.u8(5..=30);
        let clients_too = testbed.rng.bool();
        rules(Trouble::Loss { percent, clients_too }, testbed)
    }),
    kind("reset", "connections between peers are reset", |testbed| {
        let percent = if testbed.rng.bool() { 100 } else { testbed.rng.u8(5..=20) };
        rules(Trouble::Reset { percent }, testbed)
    }),
    kind("flap", "a node's link goes down and up some times", |testbed| {
        let id = pick::one(testbed)?;
        Some(Box::new(Flap::draw(id, &mut testbed.rng)))
    }),
    kind("slow-link", "a node sends slowly", |testbed| {
        let id = pick::one(testbed)?;
        let kbit = testbed.rng.u32(128..=1024);
        Some(Box::new(SlowLink::new(id, kbit)))
    }),
];

type Draw = fn(&mut Testbed) -> Option<Box<dyn Fault>>;

const fn kind(name: &'static str, about: &'static str, draw: Draw) -> Kind {
    Kind { name, about, needs: Needs::Namespaces, alone: false, draw }
}

fn cut(shape: Shape) -> Option<Box<dyn Fault>> {
    Some(Box::new(Cut::new(shape)))
}

/// All nodes in a random order, if there are at least two and one runs.
fn shuffled(testbed: &mut Testbed) -> Option<(Vec<u64>, usize)> {
    let mut ids = testbed.cluster.ids();
    testbed.rng.shuffle(&mut ids);
    let count = ids.len();
    (count >= 2 && !testbed.cluster.running().is_empty()).then_some((ids, count))
}

fn bridge(testbed: &mut Testbed) -> Option<Box<dyn Fault>> {
    let (mut ids, count) = shuffled(testbed)?;
    if count < 3 {
        return None;
    }
    let on = ids.pop()?;
    let (a, b) = pick::halves(&mut testbed.rng, ids);
    cut(Shape::Bridge(on, a, b))
}

/// A one-way cut: between the two nodes of a small cluster, else between one node, or the leader, and all
/// others.
fn one_way(testbed: &mut Testbed) -> Option<Box<dyn Fault>> {
    if testbed.cluster.ids().len() < 2 {
        return None;
    }
    let target =
        if testbed.rng.bool() { Target::Leader } else { Target::Nodes(vec![pick::one(testbed)?]) };
    let extent = if testbed.rng.bool() { Extent::Packets } else { Extent::Calls };
    let heard = testbed.rng.bool();
    cut(if heard { Shape::Deaf(target, extent) } else { Shape::Unheard(target, extent) })
}

/// The same rule for one node, a few, or all.
fn rules(trouble: Trouble, testbed: &mut Testbed) -> Option<Box<dyn Fault>> {
    let running = testbed.cluster.running().len();
    if testbed.cluster.ids().len() < 2 || running == 0 {
        return None;
    }
    let count = if testbed.rng.bool() { 1 } else { testbed.rng.usize(1..=running) };
    let ids = pick::some(testbed, count)?;
    Some(Box::new(Rules::new(trouble, ids)))
}
