//! Graceful restarts, one node after the other, as an operator upgrades a cluster.

use std::fmt;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::{Evidence, Fault, Kind, Task, Testbed, node, requests};
use crate::lab::Needs;
use crate::wait;

/// Maximum time of a graceful stop: handing over, draining, writing out.
const STOP: Duration = Duration::from_secs(20);
/// Maximum time until a node has caught up again.
const READY: Duration = Duration::from_secs(30);

/// Restarts in order.
pub(super) const KINDS: &[Kind] = &[Kind {
    name: "rolling-restart",
    about: "SIGTERM to each node in turn; the next when it is ready again",
    needs: Needs::Processes,
    alone: false,
    draw: |testbed| {
        let mut nodes = testbed.cluster.running();
        testbed.rng.shuffle(&mut nodes);
        (!nodes.is_empty()).then(|| Box::new(Rolling { nodes }) as Box<dyn Fault>)
    },
}];

struct Rolling {
    /// In this order.
    nodes: Vec<u64>,
}

impl fmt::Display for Rolling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "restart nodes {:?} one after the other", self.nodes)
    }
}

impl Fault for Rolling {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let mut said = Vec::new();
            for id in self.nodes.clone() {
                said.push(format!("node {id}: {}", restart(testbed, id).await?));
            }
            Ok(said.join(", "))
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move { node::start(testbed, &self.nodes).await })
    }
}

/// Stops a node gracefully, and waits until it is ready again; returns its exit status.
async fn restart(testbed: &mut Testbed, id: u64) -> Result<String, String> {
    node::signal(testbed, id, Signal::SIGTERM)?;
    let exit = node::ended(testbed, id, STOP).await;
    if exit.is_err() {
        node::kill(testbed, &[id]).await?;
    }
    node::start(testbed, &[id]).await?;
    let exit = exit?;
    wait::holds(exit == "exit status: 0", || format!("node {id} stopped with {exit}"))?;
    requests::await_ready(testbed, id, READY)
        .await
        .map_err(|why| format!("after its restart: {why}"))?;
    Ok(exit)
}
