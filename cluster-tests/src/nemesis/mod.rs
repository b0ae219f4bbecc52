//! Faults: drawn from a seed, installed, confirmed, undone.
//!
//! A [`Fault`] describes itself before it does anything (`Display`), returns [`Evidence`] that it took
//! effect, and can be undone. A fault without evidence does not count. A table lists all kinds; a schedule
//! draws from it.
//!
//! Faults share some modules: `pick` chooses nodes, `node` acts on their processes, `ask` queries the
//! cluster, and `background` runs slow work.
//!
//! Invariants:
//! - Nothing here depends on luck: a fault that needs a state (a process is gone, a cut drops packets) waits
//!   for it with a deadline.
//! - Undoing always works, and can be done twice.
//! - At most a minority loses synced data (damaged files, a lost disk) at a time.

mod background;
mod clock;
mod corruption;
mod crash;
mod delay;
mod disk;
mod failpoints;
mod incidents;
mod membership;
mod network;
mod node;
mod pick;
mod power;
mod pressure;
mod process;
mod requests;
mod restart;

use std::fmt;
use std::future::Future;
use std::pin::Pin;

use crate::cluster::Cluster;
use crate::history::Goodput;
use crate::lab::{Lab, Needs};

pub use corruption::outcome as corruption_outcome;
pub(crate) use delay::distance;
pub(crate) use failpoints::{LEFT_JOINT, STALE_CONFIRMATION, UNSYNCED_ACK};
pub use incidents::INCIDENTS;
pub(crate) use incidents::MISHANDLED;
pub(crate) use pressure::{LASTING, PRESSURES, SLOW_RESOLVER};
pub(crate) use requests::leader as leader_status;

/// The future of an async trait method.
pub type Task<'a, T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send + 'a>>;

/// The evidence that a fault was there: a line for the report.
pub type Evidence = String;

/// The cluster under test, with all that a fault needs.
pub struct Testbed {
    /// The nodes.
    pub cluster: Cluster,
    /// The environment of the nodes: network, disks, clocks.
    pub lab: Lab,
    /// The source of all random choices.
    pub rng: fastrand::Rng,
    /// The greatest id that a node has had; no id is used again.
    pub last_id: u64,
    /// Problems that no fault explains.
    pub troubles: Vec<String>,
}

/// A fault. Its `Display` is its exact effect: `cut 2 | 1 3`.
pub trait Fault: fmt::Display + Send {
    /// Installs it, and waits until it has taken effect.
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence>;

    /// Undoes it, and waits until it is gone and the nodes that it stopped run again. It does not wait until
    /// the cluster is healthy: other faults may be present.
    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()>;

    /// The nodes that it takes out of service once it is installed. Required only of [`held_kinds`].
    fn impaired(&self) -> Vec<u64> {
        Vec::new()
    }

    /// The results of its own callers, once it is undone.
    fn goodput(&self) -> Option<Goodput> {
        None
    }
}

/// A kind of fault.
#[derive(Debug)]
pub struct Kind {
    /// Its name, in the report and on the command line.
    pub name: &'static str,
    /// Its effect, in a line.
    pub about: &'static str,
    /// Its requirement of the machine.
    pub needs: Needs,
    /// True if no other fault may be there at the same time.
    pub alone: bool,
    /// Draws a fault; `None` if it cannot strike anything now.
    pub draw: fn(&mut Testbed) -> Option<Box<dyn Fault>>,
}

/// Every kind of fault, in the order of the report.
pub fn kinds() -> Vec<&'static Kind> {
    [
        process::KINDS,
        network::KINDS,
        delay::KINDS,
        power::KINDS,
        disk::KINDS,
        clock::KINDS,
        corruption::KINDS,
        membership::KINDS,
        crash::KINDS,
        restart::KINDS,
        failpoints::KINDS,
        failpoints::ORDERINGS,
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// The kinds for progress histories: each lasts until it is undone, and leaves a known majority intact.
/// Some are not in [`kinds`], because an addition there changes the schedule of every seed.
pub fn held_kinds() -> Vec<&'static Kind> {
    const SHARED: [&str; 6] = [
        "kill-one",
        "kill-leader",
        "pause-one",
        "pause-leader",
        "partition-leader",
        "partition-minority",
    ];
    const NONE: &Kind = &Kind {
        name: "none",
        about: "no fault",
        needs: Needs::Processes,
        alone: false,
        draw: |_| None,
    };
    let shared = kinds().into_iter().filter(|kind| SHARED.contains(&kind.name));
    shared.chain(disk::HANGS).chain(PRESSURES).chain([NONE]).collect()
}

/// The kinds with these names. If none is named: all that the binary under test supports.
pub fn named(names: &[String]) -> Result<Vec<&'static Kind>, String> {
    let mut all = kinds();
    if names.is_empty() {
        all.retain(|kind| kind.needs != Needs::Failpoints || crate::process::has_failpoints());
        return Ok(all);
    }
    all.extend(LASTING.iter().chain(INCIDENTS));
    select(&all, names)
}

/// Looks up each name among these kinds.
pub(crate) fn select(
    all: &[&'static Kind],
    names: &[String],
) -> Result<Vec<&'static Kind>, String> {
    let find = |name: &String| {
        let found = all.iter().copied().find(|kind| kind.name == name);
        found.ok_or_else(|| {
            let names: Vec<&str> = all.iter().map(|kind| kind.name).collect();
            format!("no fault `{name}`; there are {}", names.join(", "))
        })
    };
    names.iter().map(find).collect()
}

/// Returns true if undoing a kind needs a quorum, so that it is undone after all others.
pub fn needs_quorum(kind: &Kind) -> bool {
    kind.name == "abort-joint" || membership::KINDS.iter().any(|other| other.name == kind.name)
}
