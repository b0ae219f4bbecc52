//! The settings of histories that check progress.

use std::fmt;

use crate::nemesis::{self, Kind};

/// Round trips in milliseconds, each as often as it should be drawn.
const ROUND_TRIPS: [u64; 8] = [0, 0, 0, 0, 30, 100, 200, 300];

/// The load on a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Load {
    /// The usual workloads and rate.
    Busy,
    /// One workload, with one request per second.
    Idle,
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Load::Busy { "busy" } else { "idle" })
    }
}

/// The settings of a progress campaign. Each history draws those that are `None`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    load: Option<Load>,
    round_trip_ms: Option<u64>,
}

/// The conditions of one history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conditions {
    pub(super) load: Load,
    pub(super) round_trip_ms: u64,
}

impl Progress {
    /// Fixes the settings that are given.
    pub fn new(load: Option<Load>, round_trip_ms: Option<u64>) -> Self {
        Progress { load, round_trip_ms }
    }

    /// The faults with these names, or all that the nodes must tolerate if none is named.
    pub fn kinds(&self, names: &[String]) -> Result<Vec<&'static Kind>, String> {
        let all = nemesis::held_kinds();
        if names.is_empty() { Ok(all) } else { nemesis::select(&all, names) }
    }

    /// Disables drawing a distance, which needs network namespaces.
    pub(super) fn stay_local(&mut self) {
        self.round_trip_ms.get_or_insert(0);
    }

    pub(super) fn draw(&self, rng: &mut fastrand::Rng) -> Conditions {
        let load = if rng.bool() { Load::Busy } else { Load::Idle };
        let round_trip_ms = rng.choice(ROUND_TRIPS).unwrap_or(0);
        Conditions {
            load: self.load.unwrap_or(load),
            round_trip_ms: self.round_trip_ms.unwrap_or(round_trip_ms),
        }
    }
}

/// Returns true if the nodes that this fault impairs must end their watches. A paused or hung node may be unable to.
pub(super) fn ends_watches(kind: &Kind) -> bool {
    kind.name.starts_with("kill-") || kind.name.starts_with("partition-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_campaigns_do_not_draw_the_additional_faults() {
        let mut added: Vec<_> = nemesis::held_kinds().iter().map(|kind| kind.name).collect();
        added.retain(|name| nemesis::kinds().iter().all(|kind| kind.name != *name));
        assert_eq!(
            added,
            [
                "sync-hang-one",
                "sync-hang-leader",
                "disk-hang-leader",
                "overload",
                "slow-resolver",
                "none"
            ]
        );
    }
}
