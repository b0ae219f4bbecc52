//! Checks that a connected majority with working disks makes progress.
//!
//! The cluster has [`SETTLE`] to react after a fault is injected or reverted. For the rest of that period:
//! - Every probe at a node of the majority succeeds within [`LIMIT`], including retries.
//! - Every watcher receives each acknowledged write, or a later one, within [`LIMIT`].
//! - In an overloaded bucket, seven of ten commits reach a caller who still waits.
//! - The term stops rising, and attempts stop failing. An overloaded machine can cause an election, so one
//!   disruption of up to [`LIMIT`] is tolerated.
//!
//! A stall of the test machine affects all nodes, so it interrupts the period, and the cluster may settle again.

use std::ops::Range;

use super::{Judged, Part, verdict, violated};
use crate::history::{Goodput, Micros, Period, Probe, Verdict};

/// Time for a failover. Twice the product's target, because campaigns share their machine.
const SETTLE: Micros = 10_000_000;
/// Maximum duration of a request, a delivery or an election in a settled cluster.
pub const LIMIT: Micros = 5_000_000;

/// Returns the number of observations that it checked in a settled part of a period, or the violation.
type Rule = fn(&Period, &Range<Micros>) -> Result<usize, String>;

const RULES: [(&str, Rule); 3] = [("requests", requests), ("watches", watches), ("term", term)];

/// Returns a verdict for each rule, or none for a history that did not measure progress.
pub fn judge(periods: &[Period]) -> Vec<Verdict> {
    if periods.is_empty() {
        return Vec::new();
    }
    let part = Part::of("progress", &[], &[], &[]);
    RULES.map(|(name, rule)| verdict("progress", name, &part, apply(rule, periods))).into()
}

fn apply(rule: Rule, periods: &[Period]) -> Judged {
    let mut checked = 0;
    for period in periods {
        for time in settled(period) {
            checked += rule(period, &time)
                .map_err(|what| violated(format!("{}: {what}", period.condition), []))?;
        }
    }
    Ok(checked)
}

/// The parts of a period in which progress is required.
fn settled(period: &Period) -> Vec<Range<Micros>> {
    let (mut parts, mut start) = (Vec::new(), period.time.start + SETTLE);
    for stall in &period.seen.stalls {
        parts.push(start..stall.start.min(period.time.end));
        start = start.max(stall.end + SETTLE);
    }
    parts.push(start..period.time.end);
    parts.retain(|part| !part.is_empty());
    parts
}

/// Returns true if something that starts at this moment has its whole time limit within `time`.
fn fits(time: &Range<Micros>, start: Micros) -> bool {
    time.start <= start && start + LIMIT <= time.end
}

fn majority_probes(period: &Period) -> impl Iterator<Item = &Probe> {
    period.seen.probes.iter().filter(|probe| !period.impaired.contains(&probe.node))
}

fn requests(period: &Period, time: &Range<Micros>) -> Result<usize, String> {
    if let Some(Goodput { useful, committed, .. }) = period.goodput
        && 10 * useful <= 7 * committed
    {
        return Err(format!("only {useful} of {committed} commits reached their callers"));
    }
    let mut probes: Vec<_> = majority_probes(period).filter(|p| fits(time, p.began)).collect();
    probes.sort_by_key(|probe| probe.began);
    let describe = |failed: &[&Probe], first: &Probe, what: &str| {
        format!(
            "{} of {} requests {what}, first a {} at node {} at {}: {}",
            failed.len(),
            probes.len(),
            if first.is_write { "write" } else { "read" },
            first.node,
            seconds(first.began),
            first.error.as_deref().unwrap_or("no response"),
        )
    };
    let is_late = |probe: &&Probe| probe.revision.is_none() || probe.ended > probe.began + LIMIT;
    let late: Vec<_> = probes.iter().copied().filter(is_late).collect();
    if let Some(first) = late.first() {
        return Err(describe(&late, first, &format!("did not succeed within {}", seconds(LIMIT))));
    }
    let retried: Vec<_> = probes.iter().copied().filter(|probe| probe.error.is_some()).collect();
    match retried.as_slice() {
        [first, .., last] if last.began > first.began + LIMIT => {
            Err(describe(&retried, first, "needed a retry"))
        }
        _ => Ok(probes.len()),
    }
}

fn watches(period: &Period, time: &Range<Micros>) -> Result<usize, String> {
    let mut checked = 0;
    for write in majority_probes(period).filter(|p| p.is_write && fits(time, p.ended)) {
        let Some(revision) = write.revision else { continue };
        for (origin, positions) in &period.seen.watchers {
            let at = |moment| positions.iter().rfind(|position| position.at <= moment);
            let (before, after) = (at(write.ended), at(write.ended + LIMIT));
            if before.iter().chain(&after).any(|position| period.silent.contains(&position.node)) {
                continue;
            }
            let (node, reached) = after.map_or((*origin, 0), |last| (last.node, last.value));
            if reached < revision {
                return Err(format!(
                    "revision {revision} was acknowledged at {}, but {} later the watcher that \
                     began on node {origin} is at revision {reached} on node {node}",
                    seconds(write.ended),
                    seconds(LIMIT),
                ));
            }
            checked += 1;
        }
    }
    Ok(checked)
}

fn term(period: &Period, time: &Range<Micros>) -> Result<usize, String> {
    let mut samples: Vec<_> = period.seen.terms.iter().collect();
    samples.retain(|sample| time.contains(&sample.at) && !period.impaired.contains(&sample.node));
    let checked = samples.len();
    // Keeps the first sample of each new maximum: a node that learns a term late is not an election.
    samples.dedup_by(|next, highest| next.value <= highest.value);
    match samples.as_slice() {
        [initial, first, .., last] if last.at > first.at + LIMIT => Err(format!(
            "the term rose from {} to {} between {} and {}",
            initial.value,
            last.value,
            seconds(first.at),
            seconds(last.at),
        )),
        _ => Ok(checked),
    }
}

fn seconds(time: Micros) -> String {
    format!("{:.1} s", time as f64 / 1e6)
}
