//! The timeline of a run: latency, throughput, and calls that were not done, with the faults below.
//!
//! Three panels share one time axis with the lanes of faults below them (`lanes`). Confirmed faults also
//! appear as translucent bands over the panels, and each violation is marked at the beginning of its last
//! operation. Calls are counted in bins, so the size of the drawing does not depend on their number.

use std::collections::BTreeSet;
use std::ops::Range;

use maud::{Html, html};

use crate::history::{Finding, Micros, Run};

use super::axis::{Axis, LEFT, RIGHT};
use super::figures::{count, duration, moment, px};
use super::lanes::{self, Lanes};
use super::stats::{self, Bin, Bins};

/// Width of the whole drawing.
const WIDTH: f64 = 1150.0;
/// The panels, from the top.
const LATENCY: Range<f64> = 30.0..230.0;
const DONE: Range<f64> = 266.0..356.0;
const NOT_DONE: Range<f64> = 392.0..452.0;
/// The upper edge of the lanes.
const LANES: f64 = 488.0;
/// Maximum number of marked violations; there are a dozen checkers.
const MARKS_MAX: usize = 50;
/// Rows for the numbers of the marks, so that those of one moment do not cover each other.
const MARK_ROWS: usize = 6;

/// Draws the timeline.
pub(super) fn timeline(run: &Run) -> Html {
    let bins = Bins::of(run);
    let axis = Axis::new(stats::end(run));
    let lanes = Lanes::of(run);
    let bottom = LANES + lanes.height();
    html! {
        div.scroll {
            svg.timeline viewBox=(format!("0 0 {WIDTH} {:.0}", bottom + 30.0)) role="img"
                aria-label="latency, throughput and faults over time" {
                (grid(axis, bottom))
                (lanes::bands(run, axis, LATENCY.start, NOT_DONE.end))
                (latency(&bins, axis))
                (throughput(&bins, axis))
                (not_done(&bins, axis))
                (hovers(&bins, axis))
                (marks(run, axis, bottom))
                (lanes.html(axis, LANES))
            }
        }
    }
}

fn grid(axis: Axis, bottom: f64) -> Html {
    html! {
        @for (time, label) in axis.ticks() {
            @let x = axis.x(time);
            path.grid d=(format!("M{x:.1} {}V{bottom:.1}", LATENCY.start)) {}
            text.tick x=(px(x)) y=(px(bottom + 18.0)) text-anchor="middle" { (label) }
        }
    }
}

/// A line through all panels and lanes for each violation, with its number and a link to it.
fn marks(run: &Run, axis: Axis, bottom: f64) -> Html {
    let violated = run.verdicts.iter().filter_map(|verdict| match &verdict.finding {
        Finding::Violated { operations, .. } => Some(operations),
        Finding::Holds | Finding::Unknown { .. } => None,
    });
    let mark = |(number, ids): (usize, &Vec<u64>)| {
        let ids: BTreeSet<&u64> = ids.iter().collect();
        let named = run.operations.iter().filter(|operation| ids.contains(&operation.id));
        Some((number, axis.x(named.map(|operation| operation.began).max()?)))
    };
    let top = LATENCY.start;
    html! {
        @for (number, x) in (1..).zip(violated.take(MARKS_MAX)).filter_map(mark) {
            a href=(format!("#violation-{number}")) {
                path.mark d=(format!("M{x:.1} {top}V{bottom:.1}")) {}
                text.mark x=(px(x + 4.0)) y=(top + 12.0 + (number % MARK_ROWS) as f64 * 15.0) {
                    (format!("✗ {number}"))
                }
            }
        }
    }
}

/// The frame of a panel: its name, and lines at some values with their labels.
fn panel(name: &str, at: &Range<f64>, lines: &[(f64, String)]) -> Html {
    html! {
        text.name x=(LEFT) y=(at.start - 10.0) { (name) }
        @for (y, label) in lines {
            path.grid d=(format!("M{LEFT} {y:.1}H{RIGHT}")) {}
            text.tick x=(LEFT - 8.0) y=(px(y + 4.0)) text-anchor="end" { (label) }
        }
    }
}

/// The powers of ten that enclose all latencies: at least one decade.
fn decades(bins: &Bins) -> (f64, f64) {
    let shown = |pick: fn(&Bin) -> Option<Micros>| bins.bins.iter().filter_map(pick);
    let low = shown(|bin| bin.p50).min().unwrap_or(1_000).max(1);
    let high = shown(|bin| bin.p99).max().unwrap_or(10_000).max(1);
    let floor = (low as f64).log10().floor();
    (floor, (high as f64).log10().ceil().max(floor + 1.0))
}

fn latency(bins: &Bins, axis: Axis) -> Html {
    let (floor, ceiling) = decades(bins);
    let y = |exponent: f64| {
        let part = (exponent - floor) / (ceiling - floor);
        LATENCY.end - (LATENCY.end - LATENCY.start) * part.clamp(0.0, 1.0)
    };
    let labels: Vec<(f64, String)> =
        (floor as i32..=ceiling as i32).map(|power| (y(f64::from(power)), decade(power))).collect();
    let line = |class: &str, pick: fn(&Bin) -> Option<Micros>| {
        let at = |bin: &Bin| pick(bin).map(|time| y((time.max(1) as f64).log10()));
        path(class, &steps(bins, axis, at))
    };
    html! {
        (panel("Latency of what was done", &LATENCY, &labels))
        (line("line p99", |bin| bin.p99))
        (line("line p50", |bin| bin.p50))
        (key(&LATENCY, &[("line p50", "p50"), ("line p99", "p99")]))
    }
}

/// A power of ten of microseconds, in words.
fn decade(power: i32) -> String {
    let (unit, over) = match power {
        ..3 => ("µs", power),
        3..6 => ("ms", power - 3),
        _ => ("s", power - 6),
    };
    format!("{} {unit}", count(10_u64.pow(u32::try_from(over).unwrap_or(0))))
}

fn throughput(bins: &Bins, axis: Axis) -> Html {
    let most = bins.bins.iter().map(|bin| bins.per_second(bin.done)).fold(1.0, f64::max);
    let top = nice(most);
    let at = |bin: &Bin| Some(scaled(&DONE, bins.per_second(bin.done), top));
    html! {
        (panel("Done per second", &DONE, &levels(&DONE, top)))
        (path("area done", &area(bins, axis, &DONE, at)))
    }
}

/// Refused calls and, on top of them, calls of unknown outcome.
fn not_done(bins: &Bins, axis: Axis) -> Html {
    let both = |bin: &Bin| bins.per_second(bin.refused + bin.unknown);
    let top = nice(bins.bins.iter().map(both).fold(1.0, f64::max));
    let some = |value: f64| (value > 0.0).then(|| scaled(&NOT_DONE, value, top));
    let refused = area(bins, axis, &NOT_DONE, |bin| some(bins.per_second(bin.refused)));
    let unknown = |bin: &Bin| if bin.unknown > 0 { some(both(bin)) } else { None };
    let unknown = area(bins, axis, &NOT_DONE, unknown);
    html! {
        (panel("Refused or unknown per second", &NOT_DONE, &levels(&NOT_DONE, top)))
        (path("area unknown", &unknown))
        (path("area refused", &refused))
        (key(&NOT_DONE, &[("area refused", "refused"), ("area unknown", "unknown")]))
    }
}

/// The legend of a panel, at its upper right.
fn key(at: &Range<f64>, entries: &[(&str, &str)]) -> Html {
    html! {
        @for (index, (class, label)) in entries.iter().enumerate() {
            @let x = RIGHT - 80.0 * (entries.len() - index) as f64;
            path class=(format!("{class} sample"))
                d=(format!("M{x} {}H{}", at.start - 14.0, x + 18.0)) {}
            text.tick x=(x + 23.0) y=(at.start - 10.0) { (label) }
        }
    }
}

/// The next number of 1, 2, 4, 6, 8, 10, 20 … that is not smaller: half of it is a whole number.
pub(super) fn nice(value: f64) -> f64 {
    let power = 10_f64.powf(value.max(1.0).log10().floor());
    let steps = [1.0, 2.0, 4.0, 6.0, 8.0, 10.0].map(|step| step * power);
    steps.into_iter().find(|step| *step >= value).unwrap_or(value)
}

fn levels(at: &Range<f64>, top: f64) -> Vec<(f64, String)> {
    let label = |value: f64| (scaled(at, value, top), count(value.round() as u64));
    if top < 2.0 { vec![label(0.0), label(top)] } else { [0.0, top / 2.0, top].map(label).into() }
}

fn scaled(at: &Range<f64>, value: f64, top: f64) -> f64 {
    at.end - (at.end - at.start) * (value / top).clamp(0.0, 1.0)
}

fn path(class: &str, d: &str) -> Html {
    html! { path class=(class) d=(d) {} }
}

/// A line with a step for each bin, and a gap for a bin without a value.
fn steps(bins: &Bins, axis: Axis, y: impl Fn(&Bin) -> Option<f64>) -> String {
    let mut path = String::new();
    let mut drawing = false;
    for (from, to, bin) in spans(bins, axis) {
        let Some(y) = y(bin) else {
            drawing = false;
            continue;
        };
        let start = if drawing { format!("V{y:.1}") } else { format!("M{from:.1} {y:.1}") };
        path.push_str(&format!("{start}H{to:.1}"));
        drawing = true;
    }
    path
}

/// Columns from the bottom of a panel, one for each bin that has a value.
fn area(bins: &Bins, axis: Axis, at: &Range<f64>, y: impl Fn(&Bin) -> Option<f64>) -> String {
    let bottom = at.end;
    let column =
        |(from, to, bin)| y(bin).map(|y| format!("M{from:.1} {bottom}V{y:.1}H{to:.1}V{bottom}Z"));
    spans(bins, axis).filter_map(column).collect()
}

/// The left and right edge of each bin.
fn spans(bins: &Bins, axis: Axis) -> impl Iterator<Item = (f64, f64, &Bin)> {
    let edge = move |index: usize| axis.x(index as u64 * bins.width);
    bins.bins.iter().enumerate().map(move |(index, bin)| (edge(index), edge(index + 1), bin))
}

/// A transparent column over each bin, with its figures as the title.
fn hovers(bins: &Bins, axis: Axis) -> Html {
    let (top, height) = (LATENCY.start, NOT_DONE.end - LATENCY.start);
    html! {
        @for (index, (from, to, bin)) in (0..).zip(spans(bins, axis)) {
            rect.hover x=(px(from)) y=(top) width=(px(to - from)) height=(height) {
                title { (figures(bins, index, bin)) }
            }
        }
    }
}

fn figures(bins: &Bins, index: u64, bin: &Bin) -> String {
    let time = |time: Option<Micros>| time.map_or_else(|| "none".to_owned(), duration);
    format!(
        "from {}: {} done (p50 {}, p99 {}), {} refused, {} unknown",
        moment(index * bins.width),
        count(bin.done),
        time(bin.p50),
        time(bin.p99),
        count(bin.refused),
        count(bin.unknown)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scales_end_at_round_numbers() {
        assert_eq!([0.3, 1.0, 1.2, 37.0, 501.0, 600.0].map(nice), [1., 1., 2., 40., 600., 600.]);
        assert_eq!([2, 3, 5, 6, 7].map(decade), ["100 µs", "1 ms", "100 ms", "1 s", "10 s"]);
    }

    #[test]
    fn a_line_is_broken_where_nothing_was_done() {
        let bin = |done| Bin { done, ..Bin::default() };
        let bins = Bins { width: 1_000_000, bins: vec![bin(1), bin(0), bin(1), bin(2)] };
        let axis = Axis::new(4_000_000);
        let line = steps(&bins, axis, |bin| (bin.done > 0).then_some(bin.done as f64));
        assert_eq!(line, "M170.0 1.0H410.0M650.0 1.0H890.0V2.0H1130.0");
    }
}
