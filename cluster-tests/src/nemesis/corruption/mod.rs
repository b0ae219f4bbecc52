//! Damaged files: a bit, a block, the end of a file, a whole file, a whole disk, or an older version of a
//! file.
//!
//! A node is killed, one of its files is damaged, and it is started again. It may refuse to start, repair
//! itself, or not need the file. It must not serve data that it no longer has, forget acknowledged writes, or
//! spread the damage: this module cannot see that, but the checkers do. A node that refused is replaced, as
//! an operator replaces a dead one.
//!
//! Invariants:
//! - One node is damaged at a time, while all others are healthy: no majority ever loses synced data. A
//!   damaged table may not have been read yet, so a node that still has it is replaced too.
//! - The damaged node's disk is claimed until the node is healthy or replaced: no other fault changes the
//!   files that this one edits. Nodes without disks of their own have none to claim.
//! - The evidence begins with `outcome=`: [`outcome()`] reads it.

pub(super) mod files;
mod harm;
mod outcome;

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use self::files::{Found, Sort};
use self::outcome::Outcome;
use super::membership;
use super::{Evidence, Fault, Kind, Task, Testbed, node, pick, requests};
use crate::lab::Needs;
use crate::wait::{holds, poll};

/// Maximum time until all nodes are ready, before one is damaged.
const HEALTHY: Duration = Duration::from_secs(30);
/// Maximum time until a file has changed, for an older copy of it.
const AGE: Duration = Duration::from_secs(15);
/// Interval of the checks of a file.
const POLL: Duration = Duration::from_millis(50);
/// Minimum number of bytes that the log must have grown.
const GROWTH_BYTES: usize = 512;
/// Minimum size of a cluster of which one node may be damaged.
const NODES_MIN: usize = 3;

/// Damages.
pub(super) const KINDS: &[Kind] = &[
    kind("flip-log", "a bit of a file of the log flips", |testbed| {
        draw(testbed, Harm::Flip, is_log)
    }),
    kind("flip-state", "a bit of a file of the database flips", |testbed| {
        draw(testbed, Harm::Flip, Sort::is_state)
    }),
    kind("flip-identity", "a bit of the file flips that says whose the directory is", |testbed| {
        draw(testbed, Harm::Flip, |sort| sort == Sort::Identity)
    }),
    kind("truncate-log", "a file of the log loses its end", |testbed| {
        draw(testbed, Harm::Truncate, is_log)
    }),
    kind("truncate-state", "a file of the database loses its end", |testbed| {
        draw(testbed, Harm::Truncate, Sort::is_state)
    }),
    kind("delete-file", "any file is gone", |testbed| draw(testbed, Harm::Delete, |_| true)),
    kind("old-log", "a file of the log is as it was a while ago", |testbed| {
        draw(testbed, Harm::Old, |sort| sort == Sort::Log)
    }),
    kind("old-state", "a file of the database is as it was a while ago", |testbed| {
        draw(testbed, Harm::Old, |sort| {
            matches!(sort, Sort::Manifest | Sort::Current | Sort::State)
        })
    }),
    kind("zero-block", "4 KiB of any file are zeros", |testbed| {
        draw(testbed, Harm::Zero, |_| true)
    }),
    kind("lost-disk", "everything is gone", |testbed| draw(testbed, Harm::Wipe, |_| true)),
];

const fn kind(
    name: &'static str,
    about: &'static str,
    draw: fn(&mut Testbed) -> Option<Box<dyn Fault>>,
) -> Kind {
    Kind { name, about, needs: Needs::Processes, alone: true, draw }
}

fn is_log(sort: Sort) -> bool {
    matches!(sort, Sort::Log | Sort::Synced)
}

/// The outcome in a damage's evidence: `refused`, `repaired` or `harmless`.
pub fn outcome(evidence: &str) -> Option<&str> {
    let rest = evidence.strip_prefix("outcome=")?;
    rest.split(|c: char| !c.is_ascii_lowercase()).next()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    Flip,
    Truncate,
    Delete,
    Old,
    Zero,
    Wipe,
}

struct Corruption {
    node: u64,
    harm: Harm,
    wanted: fn(Sort) -> bool,
    /// True while this fault has claimed the node, and its disk if it has one: from before the damage until
    /// it is undone.
    claimed: bool,
    /// True if the node has to be replaced.
    refused: bool,
    /// A damaged file that was perhaps not read as a whole.
    latent: Option<PathBuf>,
}

/// Draws a damage for one node of a healthy cluster.
fn draw(testbed: &mut Testbed, harm: Harm, wanted: fn(Sort) -> bool) -> Option<Box<dyn Fault>> {
    let nodes = testbed.cluster.ids().len();
    let whole = testbed.cluster.running().len() == nodes && nodes >= NODES_MIN;
    let free = pick::free(testbed);
    let node = testbed.rng.choice(free).filter(|_| whole)?;
    Some(Box::new(Corruption { node, harm, wanted, claimed: false, refused: false, latent: None }))
}

impl Corruption {
    async fn run(&mut self, testbed: &mut Testbed) -> Result<Evidence, String> {
        healthy(testbed, self.node).await?;
        self.claim(testbed)?;
        let data = testbed.cluster.data(self.node).to_owned();
        let older = match self.harm {
            Harm::Old => Some(age(testbed, self.node, &data, self.wanted).await?),
            _ => None,
        };
        node::kill(testbed, &[self.node]).await?;
        let done = self.harm(&mut testbed.rng, &data, older);
        let log = fs::metadata(testbed.cluster.log(self.node));
        let log_before = log.map_or(0, |about| about.len());
        node::launch(testbed, self.node);
        // After damage that failed the node runs again, and nothing else is to be done.
        let done = done?;
        // Assumed until the node has shown otherwise, in case this fault is given up.
        self.refused = true;
        let outcome = outcome::watch(testbed, self.node, log_before).await;
        self.refused = matches!(outcome, Outcome::Refused(_));
        Ok(format!("{outcome}; node {}; {done}", self.node))
    }

    fn claim(&mut self, testbed: &mut Testbed) -> Result<(), String> {
        if let Ok(disk) = testbed.lab.disk(self.node) {
            disk.claim()?;
        }
        self.claimed = true;
        Ok(())
    }

    fn release(&mut self, testbed: &mut Testbed) {
        if let Ok(disk) = testbed.lab.disk(self.node) {
            disk.release();
        }
        self.claimed = false;
    }

    fn harm(
        &mut self,
        rng: &mut fastrand::Rng,
        data: &Path,
        older: Option<(Found, Vec<u8>)>,
    ) -> Result<String, String> {
        if self.harm == Harm::Wipe {
            let bytes = files::bytes(data);
            fs::remove_dir_all(data).map_err(|e| format!("{}: {e}", data.display()))?;
            return Ok(format!("{bytes} bytes -> an empty disk"));
        }
        if let Some((file, bytes)) = older {
            return Ok(format!("{}: {}", file.name, harm::put_back(&file, &bytes)?));
        }
        let bytes_min = u64::from(self.harm != Harm::Delete);
        let file = files::draw(rng, data, bytes_min, self.wanted)?;
        self.latent = (file.sort == Sort::Table).then(|| file.path.clone());
        let done = match self.harm {
            Harm::Flip => harm::flip(rng, &file),
            Harm::Truncate => harm::truncate(rng, &file),
            Harm::Delete => harm::delete(&file),
            _ => harm::zero(rng, &file),
        };
        Ok(format!("{}: {}", file.name, done?))
    }

    /// Starts another node in the place of one that refused.
    async fn replace(&mut self, testbed: &mut Testbed) -> Result<(), String> {
        // The new node joins first: see docs/guides/membership.md.
        let short = requests::await_leader(testbed, membership::LEADER)
            .await?
            .ids("voter")
            .contains(&self.node);
        node::kill(testbed, &[self.node]).await?;
        if short {
            membership::add(testbed).await?;
        }
        membership::take_away(testbed, self.node).await
    }
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let harm = format!("{:?}", self.harm).to_lowercase();
        write!(f, "{harm}: a file of node {}", self.node)
    }
}

impl Fault for Corruption {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(self.run(testbed))
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            // If this fault damaged nothing, another one must take care of the node.
            if !self.claimed {
                return Ok(());
            }
            let there = testbed.cluster.ids().contains(&self.node);
            let latent = self.latent.as_ref().is_some_and(|path| path.exists());
            // The node may find the damage later than at its start.
            if there && (self.refused || latent || !node::runs(testbed, self.node)) {
                self.replace(testbed).await?;
            }
            self.release(testbed);
            Ok(())
        })
    }
}

/// Waits until all nodes are ready, and all of them vote.
async fn healthy(testbed: &mut Testbed, id: u64) -> Result<(), String> {
    poll!(HEALTHY, {
        let nodes = testbed.cluster.ids();
        for id in &nodes {
            holds(node::runs(testbed, *id), || format!("node {id} has exited"))?;
            testbed.cluster.try_node_ready(*id).await?;
        }
        let voters = requests::leader(testbed).await?.ids("voter");
        let whole = voters == nodes && voters.len() >= NODES_MIN && voters.contains(&id);
        holds(whole, || format!("the voters are {voters:?}, the nodes {nodes:?}"))
    })
}

/// Copies a file of a running node, and waits until the file has changed since. The database writes some of
/// its files only when it is opened, so in half of the cases the node is restarted for those.
async fn age(
    testbed: &mut Testbed,
    id: u64,
    data: &Path,
    wanted: fn(Sort) -> bool,
) -> Result<(Found, Vec<u8>), String> {
    let copies = files::list(data).into_iter().filter(|file| wanted(file.sort));
    let copies: Vec<_> =
        copies.filter_map(|file| Some((fs::read(&file.path).ok()?, file))).collect();
    if copies.iter().all(|(_, file)| file.sort != Sort::Log) && testbed.rng.bool() {
        node::kill(testbed, &[id]).await?;
        node::start(testbed, &[id]).await?;
        requests::await_ready(testbed, id, HEALTHY).await?;
    }
    let deadline = Instant::now() + AGE;
    loop {
        let changed = copies.iter().filter(|(bytes, file)| has_changed(file, bytes));
        if let Some((bytes, file)) = testbed.rng.choice(changed.collect::<Vec<_>>()) {
            return Ok((file.clone(), bytes.clone()));
        }
        holds(Instant::now() < deadline, || format!("no such file has changed in {AGE:?}"))?;
        tokio::time::sleep(POLL).await;
    }
}

/// Returns true if a file exists and has changed. The log is always being written, so it must have changed a
/// little more.
fn has_changed(file: &Found, before: &[u8]) -> bool {
    let Ok(now) = fs::read(&file.path) else { return false };
    let least = if file.sort == Sort::Log { GROWTH_BYTES } else { 1 };
    let changed = now.iter().zip(before).filter(|(now, before)| now != before).count();
    changed + now.len().abs_diff(before.len()) >= least
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outcome_is_read_off_the_evidence() {
        for (outcome, word) in [
            (Outcome::Refused("why".into()), "refused"),
            (Outcome::Repaired("what".into()), "repaired"),
            (Outcome::Harmless, "harmless"),
        ] {
            assert_eq!(super::outcome(&format!("{outcome}; node 2; x")), Some(word));
        }
        assert_eq!(super::outcome("node 2"), None);
    }
}
