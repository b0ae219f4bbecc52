//! The environment of the nodes: a network namespace, an address, a disk image and a clock for each.
//!
//! A lab has mount, network and process namespaces of its own, which [`enter`] makes by starting this program
//! again under `unshare`. When the harness ends, however it ends, the kernel removes them with all processes,
//! mounts, loop devices and addresses in them. So a crash leaves nothing behind, except a disk that is frozen
//! when the harness is killed: see [`thaw_disks`]. Nothing in a lab can reach the machine's own network.
//!
//! Without root, or where the kernel does not allow namespaces, nodes are plain processes on loopback. Faults
//! that need more are then skipped, and the report says so.

mod clock;
mod delays;
mod disk;
mod namespaces;
mod net;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::location::Location;

pub use clock::{Clock, Offset};
pub use delays::{Delayed, Delays};
pub use disk::{Disk, fill};
pub use namespaces::{Isolation, enter, harness_name, thaw_disks};
pub use net::{CLIENT_PORT, Filter, HARNESS, Network, PEER_PORT};

/// The requirement of a kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Processes that can be signalled.
    Processes,
    /// A network namespace for each node.
    Namespaces,
    /// A disk image for each node.
    Disks,
    /// `strace` may attach.
    Tracing,
    /// A compiler for the shims of clocks and delays.
    Clock,
    /// A binary with the feature `mutants`.
    Failpoints,
}

/// The environment of one cluster.
pub struct Lab {
    isolation: Isolation,
    dir: PathBuf,
    network: Option<Network>,
    disks: BTreeMap<u64, Disk>,
    clock: Option<Clock>,
    delays: Option<Delays>,
}

impl Lab {
    /// Makes the environment of a cluster, in a directory of its own.
    pub fn new(isolation: Isolation, dir: &Path) -> Result<Self, String> {
        std::fs::create_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        let network = match isolation {
            Isolation::Namespaces => Some(Network::up()?),
            Isolation::Plain(_) => None,
        };
        let (clock, delays) = (Clock::build(dir).ok(), Delays::build(dir).ok());
        let dir = dir.to_owned();
        Ok(Lab { isolation, dir, network, disks: BTreeMap::new(), clock, delays })
    }

    /// The isolation of the nodes.
    pub fn isolation(&self) -> &Isolation {
        &self.isolation
    }

    /// Returns `Ok` if the machine meets the requirement of a fault, else the reason.
    pub fn has(&self, needs: Needs) -> Result<(), String> {
        if needs == Needs::Clock && self.clock.is_none() {
            return Err("the clock's shim cannot be compiled: install a C compiler".to_owned());
        }
        self.isolation.has(needs)
    }

    /// Makes the environment of a node: its namespace, its disk, its clock.
    pub fn place(&mut self, id: u64) -> Result<Location, String> {
        let site = self.dir.join(format!("node-{id}"));
        std::fs::create_dir_all(&site).map_err(|e| format!("{}: {e}", site.display()))?;
        let mut place = Location::on_loopback(id, site.join("data"));
        if let Some(network) = &mut self.network {
            network.join(id)?;
            self.disks.insert(id, Disk::make(&site)?);
            place.host = Network::address(id);
            (place.port, place.peer_port) = (CLIENT_PORT, PEER_PORT);
            place.data = site.join("disk").join("data");
            place.prefix = Network::prefix(id);
        }
        if let Some(clock) = &self.clock {
            place.env = clock.environment(id)?;
        }
        if let Some(delays) = &self.delays {
            place.env = delays.add_to(place.env);
        }
        let failpoints = self.failpoints(id);
        std::fs::create_dir_all(&failpoints)
            .map_err(|e| format!("{}: {e}", failpoints.display()))?;
        place.env.push(("KVDB_TEST_FAILPOINTS".to_owned(), failpoints.display().to_string()));
        Ok(place)
    }

    /// The directory in which a node's failpoints are armed. It is not on the node's disk, which other faults break.
    pub fn failpoints(&self, id: u64) -> PathBuf {
        self.dir.join(format!("node-{id}/failpoints"))
    }

    /// Returns true if a failpoint of a node has an action.
    pub fn has_armed_failpoint(&self, id: u64) -> bool {
        let mut files = std::fs::read_dir(self.failpoints(id)).into_iter().flatten().flatten();
        files.any(|file| file.path().extension().is_none())
    }

    /// A node's disk.
    pub fn disk(&mut self, id: u64) -> Result<&mut Disk, String> {
        self.disks.get_mut(&id).ok_or_else(|| format!("node {id} has no disk of its own"))
    }

    pub fn network(&self) -> Result<&Network, String> {
        self.network.as_ref().ok_or_else(|| "there are no namespaces".to_owned())
    }

    /// The delays of reads and lookups.
    pub fn delays(&self) -> Result<&Delays, String> {
        self.delays.as_ref().ok_or_else(|| "there is no shim for delays".to_owned())
    }

    /// The clocks.
    pub fn clock(&self) -> Result<&Clock, String> {
        self.clock.as_ref().ok_or_else(|| "there is no shim for clocks".to_owned())
    }

    /// Removes all that [`Lab::place`] made. No node may run.
    pub fn down(&mut self) -> Result<(), String> {
        for disk in self.disks.values_mut() {
            disk.remove()?;
        }
        self.disks.clear();
        self.network.take().map_or(Ok(()), Network::down)
    }
}

/// Runs a command to its end. Returns its output, or its error output if it failed.
pub fn run(command: &mut Command) -> Result<String, String> {
    let shown = format!("{command:?}").replace('"', "");
    let output = command.output().map_err(|e| format!("{shown}: {e}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let complaint = String::from_utf8_lossy(&output.stderr);
    Err(format!("{shown}: {}: {}", output.status, complaint.trim()))
}

/// A command from a line of words separated by blanks.
pub fn shell(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or("true"));
    command.args(words);
    command
}
