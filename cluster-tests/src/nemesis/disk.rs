//! Disks that stall, fill up, become read-only, are slow, or fail.
//!
//! A node may exit on such a fault, but for a full disk, where it waits for space: the rule is that it acknowledges
//! nothing that is not on disk. Undoing the fault starts it again.
//!
//! Invariants:
//! - A disk has one fault at a time, which claims it.

mod broken;
mod traced;

use std::fmt;
use std::time::Duration;

use broken::{Full, ReadOnly, Stall};
use traced::{Injection, Traced};

use super::{Evidence, Fault, Kind, Task, Testbed, node, pick};
use crate::lab::Needs;

/// The kinds.
pub(super) const KINDS: &[Kind] = &[
    kind("disk-stall", "a disk answers nothing for seconds", Needs::Disks, |testbed| {
        let id = one(testbed)?;
        let stall = Duration::from_millis(testbed.rng.u64(1000..=5000));
        Some(Box::new(Stall::new(id, stall)))
    }),
    kind("disk-full", "a disk is full", Needs::Disks, |testbed| {
        Some(Box::new(Full::new(one(testbed)?)))
    }),
    kind(
        "disk-read-only",
        "a file system meets an error and is read-only",
        Needs::Disks,
        |testbed| Some(Box::new(ReadOnly::new(one(testbed)?))),
    ),
    kind("disk-slow", "each sync takes long", Needs::Tracing, |testbed| {
        let delay = Duration::from_millis(testbed.rng.u64(50..=300));
        traced(testbed, Injection::Slow(delay))
    }),
    kind("disk-eio-once", "a sync fails, the next would not", Needs::Tracing, |testbed| {
        traced(testbed, Injection::FailOnce)
    }),
    kind("disk-eio", "every sync fails", Needs::Tracing, |testbed| {
        traced(testbed, Injection::Fail)
    }),
];

/// Disks that hang until the fault is undone.
pub(super) const HANGS: &[Kind] = &[
    kind("sync-hang-one", "a node's syncs do not return", Needs::Tracing, |testbed| {
        traced(testbed, Injection::Hang)
    }),
    kind("sync-hang-leader", "the leader's syncs do not return", Needs::Tracing, |_| {
        at_leader(|id| Box::new(Traced::new(id, Injection::Hang)))
    }),
    kind("disk-hang-leader", "the leader's file writes do not return", Needs::Disks, |_| {
        at_leader(|id| Box::new(Stall::new(id, FREEZE_MAX)))
    }),
];

/// Longer than any fault is held.
const FREEZE_MAX: Duration = Duration::from_secs(120);

type Draw = fn(&mut Testbed) -> Option<Box<dyn Fault>>;

const fn kind(name: &'static str, about: &'static str, needs: Needs, draw: Draw) -> Kind {
    Kind { name, about, needs, alone: false, draw }
}

fn one(testbed: &mut Testbed) -> Option<u64> {
    let free = pick::free(testbed);
    testbed.rng.choice(free)
}

fn traced(testbed: &mut Testbed, injection: Injection) -> Option<Box<dyn Fault>> {
    let mut awake = node::awake(testbed);
    awake.retain(|id| node::pid(testbed, *id).is_ok_and(|pid| node::tracer(pid).is_none()));
    let id = testbed.rng.choice(awake)?;
    Some(Box::new(Traced::new(id, injection)))
}

fn at_leader(make: fn(u64) -> Box<dyn Fault>) -> Option<Box<dyn Fault>> {
    Some(Box::new(AtLeader { make, fault: None }))
}

/// A fault of the node that leads when it is installed.
struct AtLeader {
    make: fn(u64) -> Box<dyn Fault>,
    fault: Option<Box<dyn Fault>>,
}

impl fmt::Display for AtLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.fault {
            Some(fault) => fault.fmt(f),
            None => f.write_str("the leader's disk hangs"),
        }
    }
}

impl Fault for AtLeader {
    fn impaired(&self) -> Vec<u64> {
        self.fault.iter().flat_map(|fault| fault.impaired()).collect()
    }

    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let leader = pick::leader(testbed).await?;
            self.fault.insert((self.make)(leader)).install(testbed).await
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        match &mut self.fault {
            Some(fault) => fault.undo(testbed),
            None => Box::pin(async { Ok(()) }),
        }
    }
}
