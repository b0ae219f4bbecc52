//! The page of a run: first its result, then its events.

use maud::{Html, html};

use crate::history::{Finding, Run, Verdict};

use super::figures::{count, counted, duration, utc};
use super::fragment;
use super::lanes;
use super::layout::{Table, document, long, section, text};
use super::plot;
use super::sections;
use super::{Summary, Totals};

/// The name of a page's file, which browsers open by default.
pub(super) const FILE: &str = "index.html";

/// The address of a run's page, from the index.
pub(super) fn address(run: &str) -> String {
    format!("{run}/{FILE}")
}

/// The whole page of a run.
pub(super) fn html(run: &Run) -> String {
    let summary = Summary::of(run);
    let body = html! {
        (head(run, &summary))
        (verdicts(run))
        (violations(run))
        (sections::troubles(run))
        (timeline(run))
        (sections::operations(run))
        (sections::reasons(run))
        (sections::faults(run))
        (sections::dumps(run))
        (sections::replay(run))
    };
    document(&format!("{}: {}", run.name, summary.headline()), &body)
}

/// The class of a result.
pub(super) fn class(violations: u64, unknown: u64) -> &'static str {
    match (violations, unknown) {
        (0, 0) => "good",
        (0, _) => "open",
        _ => "bad",
    }
}

fn head(run: &Run, summary: &Summary) -> Html {
    let totals = Totals::of([summary]);
    let lead = format!(
        "{}, {} of {}, in {}.",
        counted(totals.operations, "operation"),
        counted(totals.faults, "confirmed fault"),
        counted(totals.kinds.len() as u64, "kind"),
        duration(run.took)
    );
    html! {
        header {
            p.kicker { "kvdb cluster run · " (run.name) }
            h1 class=(class(totals.violations, totals.unknown)) { (summary.headline()) }
            p.lead { (lead) }
            dl.facts {
                dt { "Seed" } dd { code { (run.seed) } }
                dt { "Build" } dd { code { (run.build) } }
                dt { "Started" } dd { (utc(run.started)) }
                dt { "Nodes" } dd { (run.nodes) }
                dt { "Isolation" } dd { (run.isolation) }
                dt { "Knobs" }
                dd {
                    @for knob in &run.knobs { code.knob { (knob) } " " }
                    @if run.knobs.is_empty() { "the defaults" }
                }
            }
        }
    }
}

/// All verdicts, the worst first.
fn verdicts(run: &Run) -> Html {
    let mut verdicts: Vec<&Verdict> = run.verdicts.iter().collect();
    verdicts.sort_by_key(|verdict| rank(verdict));
    let mut violation = 0;
    let mut table = Table::new(&["checker", "workload", "#judged", "finding"]);
    for verdict in verdicts {
        table.row([
            text(&verdict.checker),
            text(&verdict.workload),
            text(count(verdict.checked as u64)),
            finding(verdict, &mut violation),
        ]);
    }
    section("verdicts", "Verdicts", &table.html("No checker judged this run."))
}

fn rank(verdict: &Verdict) -> u8 {
    match verdict.finding {
        Finding::Violated { .. } => 0,
        Finding::Unknown { .. } => 1,
        Finding::Holds => 2,
    }
}

/// A finding in a cell. A violation links to its evidence; violations are numbered in the order of the run.
fn finding(verdict: &Verdict, violation: &mut u64) -> Html {
    match &verdict.finding {
        Finding::Holds if verdict.checked == 0 => {
            html! { span.open { "held, but there was nothing to judge" } }
        }
        Finding::Holds => html! { span.good { "✓ held" } },
        Finding::Unknown { why } => html! { span.open { "? unknown" } " " (long(why)) },
        Finding::Violated { what, .. } => {
            *violation += 1;
            html! {
                span.bad { a href=(format!("#violation-{violation}")) { "✗ violated" } }
                " " (long(what))
            }
        }
    }
}

/// Each violation in full, with the operations that show it.
fn violations(run: &Run) -> Html {
    let violated = run.verdicts.iter().filter_map(|verdict| match &verdict.finding {
        Finding::Violated { what, operations } => Some((verdict, what, operations)),
        Finding::Holds | Finding::Unknown { .. } => None,
    });
    let violated: Vec<_> = (1..).zip(violated).collect();
    if violated.is_empty() {
        return Html::default();
    }
    let note = "The fewest operations that show it. Left to right is the order of events, not to \
                scale. A bar goes from the first byte sent to the last received; a dashed one has no \
                end: its outcome is unknown, and it may take effect later.";
    let inner = html! {
        p.quiet { (note) }
        p.legend {
            @for class in ["write", "read", "denied", "refused", "unknown"] {
                span.entry { i class=(format!("swatch call {class}")) {} (class) }
            }
        }
        @for (number, (verdict, what, operations)) in violated {
            article id=(format!("violation-{number}")) {
                h3.bad { (number) ". " (verdict.checker) " · " (verdict.workload) }
                p.what { (what) }
                (fragment::html(run, operations))
            }
        }
    };
    section("violations", "Violations", &inner)
}

fn timeline(run: &Run) -> Html {
    let note = "Each step is the calls that ended in it; a gap in latency is time in which nothing was \
                done. Point at it for its figures, and at a fault for what it was. Hollow bars were not \
                confirmed, and count for nothing.";
    let inner = html! {
        p.quiet { (note) }
        @if !run.faults.is_empty() {
            (lanes::legend(run.faults.iter().map(|fault| fault.kind.as_str())))
        }
        (plot::timeline(run))
    };
    section("timeline", "Timeline", &inner)
}
