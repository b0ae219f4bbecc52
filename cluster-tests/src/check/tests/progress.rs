//! Tests of the progress rules.

use std::ops::Range;

use crate::check::progress::judge;
use crate::history::{Finding, Micros, Observations, Period, Probe, Sample};

const SECOND: Micros = 1_000_000;

/// Thirty seconds with node 3 cut off. Second `n` has revision `n`, and node 3's watcher has moved to node 1.
fn healthy() -> Period {
    let mut seen = Observations::default();
    for (second, node) in (0..30).flat_map(|second| [1, 2, 3].map(|node| (second, node))) {
        let (at, revision) = (second * SECOND, (node != 3).then_some(second));
        let probe = Probe { node, is_write: true, began: at, ended: at, revision, error: None };
        seen.probes.push(probe);
        seen.terms.push(Sample { at, node, value: if node == 3 { second } else { 1 } });
        let position = Sample { at, node: if node == 3 { 1 } else { node }, value: second };
        seen.watchers.entry(node).or_default().push(position);
    }
    Period {
        goodput: None,
        condition: "cut".into(),
        time: 0..30 * SECOND,
        impaired: vec![3],
        silent: vec![],
        seen,
    }
}

/// The rules that do not hold after a change to the healthy period.
fn broken(change: impl FnOnce(&mut Period)) -> String {
    let mut period = healthy();
    change(&mut period);
    let names = judge(&[period]).into_iter().filter_map(|verdict| match verdict.finding {
        Finding::Holds => None,
        Finding::Violated { .. } => Some(verdict.workload),
        Finding::Unknown { .. } => Some(format!("{}?", verdict.workload)),
    });
    names.collect::<Vec<_>>().join(" ")
}

fn probes(period: &mut Period, seconds: Range<u64>, change: fn(&mut Probe)) {
    let all = period.seen.probes.iter_mut();
    all.filter(|p| p.node == 2 && seconds.contains(&(p.began / SECOND))).for_each(change);
}

#[test]
fn the_minority_need_not_make_progress() {
    assert_eq!(broken(|_| {}), "");
    assert_eq!(broken(|period| period.impaired.clear()), "requests term");
}

#[test]
fn requests_succeed_in_time_once_settled() {
    let failing = |seconds| broken(|period| probes(period, seconds, |p| p.revision = None));
    assert_eq!([0..10, 10..11, 25..26, 26..30].map(failing), ["", "requests", "requests", ""]);
    assert_eq!(broken(|period| probes(period, 12..13, |p| p.ended += 5 * SECOND)), "");
    assert_eq!(broken(|period| probes(period, 12..13, |p| p.ended += 6 * SECOND)), "requests");
}

#[test]
fn retries_are_tolerated_for_one_disruption() {
    let retried = |time| broken(|period| probes(period, time, |p| p.error = Some("503".into())));
    assert_eq!([12..18, 12..19].map(retried), ["", "requests"]);
}

#[test]
fn the_term_may_rise_for_one_election() {
    // Each rise is a node and a second.
    let rising = |rises: &[(u64, u64)]| {
        broken(|period| {
            for Sample { at, node, value } in &mut period.seen.terms {
                let past = rises.iter().filter(|(id, second)| id == node && second * SECOND <= *at);
                *value += past.count() as u64;
            }
        })
    };
    assert_eq!(rising(&[(1, 2), (1, 9), (1, 20), (1, 22)]), "");
    assert_eq!(rising(&[(1, 12), (2, 22)]), "");
    assert_eq!(rising(&[(1, 12), (1, 22)]), "term");
}

#[test]
fn a_watcher_leaves_a_node_that_can_end_its_stream() {
    let stuck = |node, until: u64, silent: &[u64]| {
        broken(|period| {
            period.silent = silent.to_vec();
            let positions = period.seen.watchers.get_mut(&3).unwrap();
            positions.retain(|position| position.at >= until * SECOND);
            positions.insert(0, Sample { at: 0, node, value: 0 });
        })
    };
    assert_eq!([stuck(3, 15, &[]), stuck(3, 16, &[])], ["", "watches"]);
    assert_eq!([stuck(3, 30, &[3]), stuck(1, 30, &[3])], ["", "watches"]);
    assert_eq!(broken(|period| period.seen.watchers.values_mut().for_each(Vec::clear)), "watches");
}

#[test]
fn a_stall_of_the_machine_excuses_only_nearby_failures() {
    let failing = |seconds| {
        broken(|period| {
            period.seen.stalls.push(12 * SECOND..13 * SECOND);
            probes(period, seconds, |probe| probe.revision = None);
        })
    };
    assert_eq!([10..23, 23..24].map(failing), ["", "requests"]);
}

#[test]
fn a_history_without_evidence_is_inconclusive() {
    let all = "requests? watches? term?";
    assert_eq!(broken(|period| period.seen = Observations::default()), all);
    assert_eq!(broken(|period| period.seen.stalls.push(0..25 * SECOND)), all);
    assert_eq!(judge(&[]), []);
}
