//! Nodes that are killed or stopped.

use std::fmt;

use super::pick::{self, Target};
use super::{Evidence, Fault, Kind, Task, Testbed, node};
use crate::lab::Needs;

/// The kinds.
pub(super) const KINDS: &[Kind] = &[
    kind("kill-one", "kill -9 of a node", |testbed| kill(pick::one(testbed).map(of_one))),
    kind("kill-leader", "kill -9 of the leader", |testbed| kill(leader(testbed))),
    kind("kill-majority", "kill -9 of so many that no quorum is left", |testbed| {
        kill(pick::majority(testbed).map(Target::Nodes))
    }),
    kind("kill-all", "kill -9 of every node", |testbed| {
        kill(pick::all(testbed).map(Target::Nodes))
    }),
    kind("pause-one", "SIGSTOP of a node", |testbed| pause(pick::one(testbed).map(of_one))),
    kind("pause-leader", "SIGSTOP of the leader", |testbed| pause(leader(testbed))),
    kind("pause-majority", "SIGSTOP of so many that no quorum is left", |testbed| {
        pause(pick::majority(testbed).map(Target::Nodes))
    }),
    kind("pause-kill", "SIGSTOP of a majority, which is then killed as it stands", |testbed| {
        let ids = pick::majority(testbed)?;
        Some(Box::new(PauseKill { ids }))
    }),
];

type Draw = fn(&mut Testbed) -> Option<Box<dyn Fault>>;

const fn kind(name: &'static str, about: &'static str, draw: Draw) -> Kind {
    Kind { name, about, needs: Needs::Processes, alone: false, draw }
}

fn of_one(id: u64) -> Target {
    Target::Nodes(vec![id])
}

/// The leader, if a node runs that could lead.
fn leader(testbed: &mut Testbed) -> Option<Target> {
    (!node::awake(testbed).is_empty()).then_some(Target::Leader)
}

fn kill(target: Option<Target>) -> Option<Box<dyn Fault>> {
    Some(Box::new(Kill(target?)))
}

fn pause(target: Option<Target>) -> Option<Box<dyn Fault>> {
    Some(Box::new(Pause(target?)))
}

/// Kills nodes, all before waiting for one.
struct Kill(Target);

impl fmt::Display for Kill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "kill -9 of {}", self.0)
    }
}

impl Fault for Kill {
    fn impaired(&self) -> Vec<u64> {
        self.0.nodes()
    }

    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let ids = self.0.resolve(testbed).await?;
            let seen = node::kill(testbed, &ids).await?;
            if seen.is_empty() { Err("they did not run any more".to_owned()) } else { Ok(seen) }
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move { node::start(testbed, &self.0.nodes()).await })
    }
}

/// Stops nodes with SIGSTOP.
struct Pause(Target);

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SIGSTOP of {}", self.0)
    }
}

impl Fault for Pause {
    fn impaired(&self) -> Vec<u64> {
        self.0.nodes()
    }

    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let ids = self.0.resolve(testbed).await?;
            node::pause(testbed, &ids).await
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            node::resume(testbed, &self.0.nodes());
            Ok(())
        })
    }
}

/// Stops nodes and then kills them: requests that they had read and not answered are lost with them.
struct PauseKill {
    ids: Vec<u64>,
}

impl fmt::Display for PauseKill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SIGSTOP, then kill -9 of {}", pick::list(&self.ids))
    }
}

impl Fault for PauseKill {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let paused = node::pause(testbed, &self.ids).await?;
            let killed = node::kill(testbed, &self.ids).await?;
            Ok(format!("{paused}; {killed}"))
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            node::resume(testbed, &self.ids);
            node::start(testbed, &self.ids).await
        })
    }
}
