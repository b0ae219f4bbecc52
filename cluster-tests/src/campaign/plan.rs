//! The plan of each history: nodes, workloads, faults and options, drawn from the campaign's seed.

use std::fmt;
use std::time::Duration;

use super::moves;
use super::progress::{Conditions, Load};
use super::{Knobs, OWN_RECORD, Settings};
use crate::launch::Launch;
use crate::location::Location;
use crate::nemesis::Kind;

/// The mutant that is planted from outside: `libeatmydata` makes fsync do nothing.
pub(super) const LYING_FSYNC: &str = "lying-fsync";
const EATMYDATA: &str = "libeatmydata.so";
/// Workloads that one history has at a time.
const WORKLOADS: usize = 4;
/// Clients of each workload.
const CLIENTS: usize = 5;
/// Sizes of clusters, each as often as it should be drawn.
const NODES: [u64; 8] = [3, 3, 3, 3, 3, 5, 5, 1];
/// Requests per second of a nearly idle history.
const IDLE_RATE: f64 = 1.0;
/// Workloads whose checkers reach a verdict from a few dozen operations.
const IDLE_WORKLOADS: [&str; 5] = ["register", "counter", "set", "append", "bank"];

/// The settings of one history.
#[derive(Clone, Debug)]
pub struct Plan {
    pub name: String,
    /// The seed of its schedule and its clients.
    pub seed: u64,
    /// Nodes at the start.
    pub nodes: u64,
    /// Time under load.
    pub time: Duration,
    pub workloads: Vec<String>,
    /// Clients of each.
    pub clients: usize,
    /// Calls per second, over all clients.
    pub rate: f64,
    /// Kinds of faults to draw from.
    pub kinds: Vec<&'static Kind>,
    /// The choice that its flags were drawn from.
    pub knobs: Knobs,
    /// Flags of every node.
    pub flags: Vec<String>,
    /// A planted bug, by its name.
    pub mutant: Option<String>,
    /// Set if it holds faults and checks progress.
    pub progress: Option<Conditions>,
}

impl Plan {
    /// The settings of its cluster.
    pub(super) fn launch(
        &self,
        more_flags: Option<impl IntoIterator<Item = String>>,
    ) -> Result<Launch, String> {
        let flags = self.flags.iter().cloned().chain(more_flags.into_iter().flatten()).collect();
        let host_names = self.kinds.iter().any(|kind| kind.name == crate::nemesis::SLOW_RESOLVER);
        Ok(Launch { flags, binaries: self.knobs.binaries()?, host_names, ..Launch::of(self.nodes) })
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { name, nodes, workloads, .. } = self;
        write!(f, "{name}: {nodes} nodes, {}", workloads.join(" "))?;
        self.progress.map_or(Ok(()), |Conditions { load, round_trip_ms, .. }| {
            write!(f, "; {load}, round trip {round_trip_ms} ms")
        })
    }
}

/// Gives a node the bug.
pub(super) fn plant_mutant(place: &mut Location, mutant: &str) {
    if mutant != LYING_FSYNC {
        place.env.push(("KVDB_MUTANT".to_owned(), mutant.to_owned()));
        return;
    }
    match place.env.iter_mut().find(|(name, _)| name == "LD_PRELOAD") {
        Some((_, libraries)) => libraries.push_str(&format!(":{EATMYDATA}")),
        None => place.env.push(("LD_PRELOAD".to_owned(), EATMYDATA.to_owned())),
    }
}

/// The plan of a campaign's history: it depends only on the settings and its number.
pub(super) fn plan(settings: &Settings, number: u64) -> Plan {
    let seed = settings.seed.wrapping_add(number);
    // A different random stream than the schedule's, which starts with the same seed.
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed);
    // Drawn first, so that they do not depend on the list of workloads.
    let (drawn, flags) = (rng.choice(NODES).unwrap_or(3), flags(settings.knobs, &mut rng));
    let mut workloads = settings.workloads.clone();
    if workloads.len() > WORKLOADS {
        rng.shuffle(&mut workloads);
        workloads.truncate(WORKLOADS);
    }
    if workloads.iter().all(|name| OWN_RECORD.contains(&name.as_str())) {
        // A history needs operations, and these add none.
        workloads.push("counter".to_owned());
    }
    let mut plan = Plan {
        name: format!("{:03}-seed-{seed}", number + 1),
        seed,
        nodes: settings.nodes.unwrap_or(drawn),
        time: settings.history,
        workloads,
        clients: CLIENTS,
        rate: settings.rate,
        kinds: settings.kinds.clone(),
        knobs: settings.knobs,
        flags,
        mutant: None,
        progress: settings.progress.map(|progress| progress.draw(&mut rng)),
    };
    if let Some(conditions) = plan.progress {
        // A majority must survive the loss of a node.
        plan.nodes = plan.nodes.max(3);
        if conditions.load == Load::Idle {
            (plan.workloads, plan.rate) = (vec![idle_workload(settings, &mut rng)], IDLE_RATE);
        }
    }
    plan
}

fn idle_workload(settings: &Settings, rng: &mut fastrand::Rng) -> String {
    let mut names: Vec<&str> = settings.workloads.iter().map(String::as_str).collect();
    // These ignore the rate.
    names.retain(|name| !OWN_RECORD.contains(name));
    if names.iter().any(|name| IDLE_WORKLOADS.contains(name)) {
        names.retain(|name| IDLE_WORKLOADS.contains(name));
    }
    rng.choice(names).unwrap_or("counter").to_owned()
}

fn flags(kind: Knobs, rng: &mut fastrand::Rng) -> Vec<String> {
    match kind {
        Knobs::Tiny | Knobs::Mixed => knobs(rng),
        Knobs::Moves => [knobs(rng), moves::FLAGS.map(str::to_owned).into()].concat(),
        Knobs::Bench => {
            rng.choice(Launch::benchmarks()).map(|launch| launch.flags).unwrap_or_default()
        }
    }
}

/// Tiny limits, so that rare events happen all the time.
pub(super) fn knobs(rng: &mut fastrand::Rng) -> Vec<String> {
    let mut flags = Vec::new();
    let mut flag = |name: &str, choices: &[&str]| {
        let value = rng.choice(choices).unwrap_or(&"");
        flags.extend([name.to_owned(), (*value).to_owned()]);
    };
    flag("--snapshot-entries", &["50", "100", "400"]);
    flag("--keep-entries", &["10", "50", "200"]);
    flag("--write-buffer-bytes", &["65536", "1048576"]);
    flag("--script-routing", &["redirect", "redirect", "forward"]);
    flag("--script-time-ms", &["200"]);
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn knobs_are_tiny_or_those_of_the_benchmark() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut drawn = |knobs| -> Vec<Vec<String>> {
            let mut all: Vec<_> = (0..50).map(|_| flags(knobs, &mut rng)).collect();
            all.sort();
            all.dedup();
            all
        };
        let none: Vec<String> = Vec::new();
        assert_eq!(drawn(Knobs::Bench), [none, vec!["--keep-entries".into(), "100".into()]]);
        let tiny = drawn(Knobs::Tiny);
        assert!(tiny.len() > 10 && tiny.iter().all(|flags| flags.len() == 10), "{tiny:?}");
    }
}
