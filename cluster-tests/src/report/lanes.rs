//! The faults of a run over time: a lane for each kind, a bar for each fault, below the plot.
//!
//! A solid bar is a confirmed fault; a hollow one was not confirmed, and does not count; one with a heavy
//! edge could not be undone. The colour is the kind's group. The title of a bar describes the fault, as the
//! table below does.

use std::collections::BTreeMap;

use maud::{Html, html};

use crate::history::{FaultRecord, Micros, Run};

use super::axis::Axis;
use super::figures::{clip, count, duration, moment, px};
use super::groups::Group;

/// Distance of two lanes.
const STEP: f64 = 22.0;
/// Height of a bar.
const HEIGHT: f64 = 14.0;
/// Minimum width of a bar, so that a short fault is visible.
const LEAST: f64 = 3.0;
/// Maximum number of bars; a run has dozens.
const BARS_MAX: usize = 1000;
/// Maximum number of lanes; a run has a dozen.
const LANES_MAX: usize = 60;
/// Maximum length of a lane's name.
const NAME: usize = 24;
/// Maximum length of a bar's title.
const TITLE: usize = 300;

/// The faults by kind, in the order of their groups.
pub(super) struct Lanes<'a> {
    lanes: BTreeMap<(Group, &'a str), Vec<&'a FaultRecord>>,
    left_out: usize,
}

impl<'a> Lanes<'a> {
    pub(super) fn of(run: &'a Run) -> Self {
        let mut lanes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut left_out = 0;
        for (index, fault) in run.faults.iter().enumerate() {
            let lane = (Group::of(&fault.kind), fault.kind.as_str());
            let room = lanes.contains_key(&lane) || lanes.len() < LANES_MAX;
            if index < BARS_MAX && room {
                lanes.entry(lane).or_default().push(fault);
            } else {
                left_out += 1;
            }
        }
        Lanes { lanes, left_out }
    }

    /// The height of all lanes, in pixels.
    pub(super) fn height(&self) -> f64 {
        self.lanes.len().max(1) as f64 * STEP
    }

    /// Draws the lanes below `top`.
    pub(super) fn html(&self, axis: Axis, top: f64) -> Html {
        let note = match (self.lanes.is_empty(), self.left_out) {
            (true, _) => "Faults: none".to_owned(),
            (false, 0) => "Faults".to_owned(),
            (false, more) => format!("Faults; {} more in run.json", count(more as u64)),
        };
        html! {
            text.name x=(axis.x(0)) y=(top - 10.0) { (note) }
            @for (index, ((group, kind), faults)) in self.lanes.iter().enumerate() {
                (lane(axis, top + index as f64 * STEP, *group, kind, faults))
            }
        }
    }
}

fn lane(axis: Axis, y: f64, group: Group, kind: &str, faults: &[&FaultRecord]) -> Html {
    let (from, to, line) = (axis.x(0), axis.x(Micros::MAX), y + HEIGHT / 2.0);
    html! {
        text.tick x=(px(from - 8.0)) y=(px(y + HEIGHT - 2.0)) text-anchor="end" { (clip(kind, NAME)) }
        path.grid d=(format!("M{from:.1} {line:.1}H{to:.1}")) {}
        @for fault in faults { (bar(axis, y, group, fault)) }
    }
}

fn bar(axis: Axis, y: f64, group: Group, fault: &FaultRecord) -> Html {
    let (x, width) = stretch(axis, fault.began, fault.ended);
    let hollow = if fault.confirmed.is_err() { " hollow" } else { "" };
    let stuck = if fault.undo_failed.is_some() { " stuck" } else { "" };
    let class = format!("bar {}{hollow}{stuck}", group.name());
    html! {
        rect class=(class) x=(px(x)) y=(px(y)) width=(px(width)) height=(HEIGHT) rx="2" {
            title { (clip(&title(fault), TITLE)) }
        }
    }
}

fn title(fault: &FaultRecord) -> String {
    let shown = match &fault.confirmed {
        Ok(evidence) => format!("confirmed: {evidence}"),
        Err(why) => format!("not confirmed: {why}"),
    };
    let FaultRecord { kind, what, began, ended, .. } = fault;
    let lasted = duration(ended.saturating_sub(*began));
    format!("{kind}: {what}\nat {} for {lasted}\n{shown}", moment(*began))
}

/// The left edge and the width of an interval.
fn stretch(axis: Axis, began: Micros, ended: Micros) -> (f64, f64) {
    let x = axis.x(began);
    (x, (axis.x(ended) - x).max(LEAST))
}

/// Translucent bands behind the panels: for each group, the times in which one of its confirmed faults was
/// present. Bands that touch on the screen are merged.
pub(super) fn bands(run: &Run, axis: Axis, top: f64, bottom: f64) -> Html {
    html! {
        @for group in Group::ALL {
            @for (x, width) in merged(run, axis, group) {
                rect class=(format!("band {}", group.name())) x=(px(x)) y=(top) width=(px(width))
                    height=(bottom - top) {}
            }
        }
    }
}

fn merged(run: &Run, axis: Axis, group: Group) -> Vec<(f64, f64)> {
    let counts = |fault: &&FaultRecord| fault.confirmed.is_ok() && Group::of(&fault.kind) == group;
    let faults = run.faults.iter().filter(counts);
    let mut stretches: Vec<_> =
        faults.map(|fault| stretch(axis, fault.began, fault.ended)).collect();
    stretches.sort_by(|a, b| a.0.total_cmp(&b.0));
    let mut merged: Vec<(f64, f64)> = Vec::new();
    for (x, width) in stretches {
        match merged.last_mut() {
            Some(last) if x <= last.0 + last.1 + 1.0 => last.1 = last.1.max(x + width - last.0),
            _ => merged.push((x, width)),
        }
    }
    merged
}

/// The legend of colours, for the groups that a run has faults of.
pub(super) fn legend<'a>(kinds: impl IntoIterator<Item = &'a str>) -> Html {
    let present: Vec<Group> = kinds.into_iter().map(Group::of).collect();
    html! {
        p.legend {
            @for group in Group::ALL.into_iter().filter(|group| present.contains(group)) {
                span.entry { i class=(format!("swatch {}", group.name())) {} (group.name()) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::example;
    use super::*;

    #[test]
    fn bands_that_touch_are_one() {
        let mut run = example::run();
        let fault = |began, ended| FaultRecord {
            kind: "kill-leader".into(),
            what: "kill 1".into(),
            began,
            ended,
            confirmed: Ok("gone".into()),
            undo_failed: None,
        };
        run.faults = vec![fault(50, 60), fault(10, 30), fault(20, 40), fault(70, 70)];
        run.faults.push(FaultRecord { confirmed: Err("never".into()), ..fault(80, 90) });
        let axis = Axis::new(100);
        let x = |time| axis.x(time);
        assert_eq!(
            merged(&run, axis, Group::Process),
            [(x(10), x(40) - x(10)), (x(50), x(60) - x(50)), (x(70), LEAST)]
        );
        assert!(merged(&run, axis, Group::Disk).is_empty());
    }

    #[test]
    fn a_fault_that_was_not_confirmed_is_hollow_and_has_its_lane() {
        let mut run = example::run();
        run.faults.retain(|fault| fault.confirmed.is_err());
        assert!(!run.faults.is_empty());
        let lanes = Lanes::of(&run);
        let html = lanes.html(Axis::new(run.took), 0.0).into_string();
        assert_eq!(html.matches("hollow").count(), run.faults.len());
    }
}
