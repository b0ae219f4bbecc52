//! The settings of histories that check progress.

use std::fmt;

use crate::lab::Needs;
use crate::nemesis::{self, Kind};
use crate::process::is_before;

/// Round trips in milliseconds, each as often as it should be drawn.
const ROUND_TRIPS: [u64; 8] = [0, 0, 0, 0, 30, 100, 200, 300];
/// The longest round trip in a history with a release before 0.5.
const OLD_ROUND_TRIP_MAX: u64 = 30;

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
    has_old_release: bool,
    fails_under_pressure: bool,
}

/// The conditions of one history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conditions {
    pub(super) load: Load,
    pub(super) round_trip_ms: u64,
    has_old_release: bool,
}

impl Progress {
    /// Validates the settings. `release` is the version that some nodes of a mixed campaign run.
    pub fn new(
        load: Option<Load>,
        round_trip_ms: Option<u64>,
        release: Option<&str>,
    ) -> Result<Self, String> {
        // Releases before 0.5 tolerate neither distance nor hung disks, and keep watches open on a node that is cut off.
        let has_old_release = release.is_some_and(|release| is_before(release, 5));
        if has_old_release && round_trip_ms > Some(OLD_ROUND_TRIP_MAX) {
            return Err(format!(
                "a round trip over {OLD_ROUND_TRIP_MAX} ms needs release 0.5 or later"
            ));
        }
        let fails_under_pressure = release.is_some_and(|release| is_before(release, 6));
        Ok(Progress { load, round_trip_ms, has_old_release, fails_under_pressure })
    }

    /// The faults with these names, or all that the nodes must tolerate if none is named.
    pub fn kinds(&self, names: &[String]) -> Result<Vec<&'static Kind>, String> {
        let mut all = nemesis::held_kinds();
        if self.has_old_release {
            all.retain(|kind| !matches!(kind.needs, Needs::Disks | Needs::Tracing));
        }
        if self.fails_under_pressure && names.is_empty() {
            all.retain(|kind| nemesis::PRESSURES.iter().all(|own| own.name != kind.name));
        }
        if names.is_empty() { Ok(all) } else { nemesis::select(&all, names) }
    }

    /// Disables drawing a distance, which needs network namespaces.
    pub(super) fn stay_local(&mut self) {
        self.round_trip_ms.get_or_insert(0);
    }

    pub(super) fn draw(&self, rng: &mut fastrand::Rng) -> Conditions {
        let load = if rng.bool() { Load::Busy } else { Load::Idle };
        let max = if self.has_old_release { OLD_ROUND_TRIP_MAX } else { u64::MAX };
        let round_trip_ms = rng.choice(ROUND_TRIPS).unwrap_or(0).min(max);
        Conditions {
            load: self.load.unwrap_or(load),
            round_trip_ms: self.round_trip_ms.unwrap_or(round_trip_ms),
            has_old_release: self.has_old_release,
        }
    }
}

impl Conditions {
    /// Returns true if the nodes that this fault impairs must end their watches. A paused or hung node may be unable to.
    pub(super) fn ends_watches(&self, kind: &Kind) -> bool {
        kind.name.starts_with("kill-")
            || (kind.name.starts_with("partition-") && !self.has_old_release)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_release_is_not_held_to_later_guarantees() {
        let mut rng = fastrand::Rng::with_seed(1);
        for (release, is_new) in [(None, true), (Some("0.5"), true), (Some("0.4"), false)] {
            assert_eq!(Progress::new(None, Some(100), release).is_ok(), is_new);
            let progress = Progress::new(None, None, release).unwrap();
            assert_eq!(progress.kinds(&["sync-hang-leader".into()]).is_ok(), is_new);
            let farthest = (0..100).map(|_| progress.draw(&mut rng).round_trip_ms).max();
            assert_eq!(farthest, Some(if is_new { 300 } else { 30 }));
            let cut = progress.kinds(&["partition-leader".into()]).unwrap()[0];
            assert_eq!(progress.draw(&mut rng).ends_watches(cut), is_new);
        }
    }

    #[test]
    fn only_releases_before_0_6_are_spared_overload() {
        for (release, is_drawn) in [("0.5", false), ("0.6", true), ("0.10", true), ("1.0", true)] {
            let kinds = Progress::new(None, None, Some(release)).unwrap().kinds(&[]).unwrap();
            assert_eq!(kinds.iter().any(|kind| kind.name == "overload"), is_drawn, "{release}");
        }
    }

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
