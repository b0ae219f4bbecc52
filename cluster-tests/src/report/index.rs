//! The index of a campaign: the totals, all violations, the runs, and how often each kind of fault was
//! confirmed, in all and in each run.

use std::collections::BTreeMap;

use maud::{Html, html};

use super::figures::{clip, count, counted, duration, utc};
use super::groups::Group;
use super::lanes;
use super::layout::{Table, document, long, section, text};
use super::page;
use super::sections;
use super::summary::headline;
use super::{FaultCount, Summary, Totals};

/// Maximum number of unknown findings in the index; the runs' own pages have them all.
const UNKNOWN_MAX: usize = 500;
/// Characters of such a line.
const UNKNOWN: usize = 400;

/// The whole page.
pub(super) fn html(runs: &[Summary]) -> String {
    let totals = Totals::of(runs);
    let body = html! {
        (head(runs, &totals))
        (violations(runs))
        (unknown(runs))
        (list(runs))
        (kinds(runs))
        (matrix(runs))
    };
    document(&format!("kvdb campaign: {totals}"), &body)
}

fn head(runs: &[Summary], totals: &Totals) -> Html {
    let (class, words) = match runs {
        [] => ("open", "No run yet".to_owned()),
        _ => {
            let class = page::class(totals.violations, totals.unknown);
            (class, headline(totals.violations, totals.unknown))
        }
    };
    let mut builds: Vec<&str> = runs.iter().map(|run| run.build.as_str()).collect();
    builds.sort_unstable();
    builds.dedup();
    html! {
        header {
            p.kicker { "kvdb cluster campaign" }
            h1 class=(class) { (words) }
            p.totals { code { (totals.to_string()) } }
            p.lead {
                (counted(totals.runs, "run")) ", " (duration(totals.took)) " together"
                @if let Some(first) = runs.iter().map(|run| run.started).min() {
                    ", the first at " (utc(first))
                }
                "."
            }
            dl.facts {
                @for build in builds { dt { "Build" } dd { code { (build) } } }
            }
        }
    }
}

/// Every violation of every run, in full.
fn violations(runs: &[Summary]) -> Html {
    let mut table = Table::new(&["run", "checker", "workload", "what"]);
    for run in runs {
        for (number, violation) in (1..).zip(&run.violations) {
            let address = format!("{}#violation-{number}", page::address(&run.name));
            table.row([
                html! { a href=(address) { (run.name) } },
                text(&violation.checker),
                text(&violation.workload),
                long(&violation.what),
            ]);
        }
    }
    section("violations", "Violations", &table.html("None."))
}

/// The reasons why runs without a violation did not pass.
fn unknown(runs: &[Summary]) -> Html {
    let all = || runs.iter().flat_map(|run| run.unknown.iter().map(move |line| (run, line)));
    let more = all().count().saturating_sub(UNKNOWN_MAX);
    let mut table = Table::new(&["run", "why"]);
    for (run, line) in all().take(UNKNOWN_MAX) {
        table.row([name(run), long(&clip(line, UNKNOWN))]);
    }
    let inner = html! {
        (table.html("Nothing."))
        @if more > 0 { p.quiet { (more) " more are on the pages of their runs." } }
    };
    section("unknown", "Unknown", &inner)
}

/// The runs in the order of the campaign.
fn list(runs: &[Summary]) -> Html {
    let heads = [
        "run",
        "result",
        "#seed",
        "#nodes",
        "#took",
        "workloads",
        "#operations",
        "#outcome unknown",
        "#confirmed faults",
        "#violations",
        "#unknown",
    ];
    let mut table = Table::new(&heads);
    for run in runs {
        table.row(run_row(run));
    }
    section("runs", "Runs", &table.html("No run yet."))
}

fn run_row(run: &Summary) -> [Html; 11] {
    let figure = |number: usize, class: &str| {
        let class = if number == 0 { "nil" } else { class };
        html! { span class=(class) { (count(number as u64)) } }
    };
    let mark = match page::class(run.violations.len() as u64, run.unknown.len() as u64) {
        "good" => html! { span.good { "✓ held" } },
        "open" => html! { span.open { "? unknown" } },
        class => html! { span class=(class) { "✗ violated" } },
    };
    let totals = Totals::of([run]);
    let kinds = counted(totals.kinds.len() as u64, "kind");
    [
        name(run),
        mark,
        text(run.seed),
        text(run.nodes),
        text(duration(run.took)),
        text(run.workloads.keys().map(String::as_str).collect::<Vec<_>>().join(", ")),
        text(count(run.operations)),
        text(count(run.lost)),
        html! { (count(totals.faults)) " of " (kinds) },
        figure(run.violations.len(), "bad"),
        figure(run.unknown.len(), "open"),
    ]
}

/// The name of a run on one line, with a link to its page.
fn name(run: &Summary) -> Html {
    html! { span.kind { a href=(page::address(&run.name)) { (run.name) } } }
}

/// The number of confirmed faults of each kind, and of runs that had them.
fn kinds(runs: &[Summary]) -> Html {
    let kinds = by_kind(runs);
    let most = kinds.values().map(|(faults, _)| faults.confirmed).max().unwrap_or(0).max(1);
    let heads = ["kind", "strikes", "#confirmed", "", "#not confirmed", "#runs with it"];
    let mut table = Table::new(&heads);
    for ((group, kind), (faults, runs)) in &kinds {
        table.row([
            sections::kind(kind),
            text(group.name()),
            text(count(faults.confirmed)),
            bar(*group, faults.confirmed as f64 / most as f64),
            text(count(faults.unconfirmed)),
            text(count(*runs)),
        ]);
    }
    let inner = html! {
        (lanes::legend(kinds.keys().map(|(_, kind)| *kind)))
        (table.html("No fault was tried."))
    };
    section("kinds", "Faults by kind", &inner)
}

fn by_kind(runs: &[Summary]) -> BTreeMap<(Group, &str), (FaultCount, u64)> {
    let mut kinds: BTreeMap<(Group, &str), (FaultCount, u64)> = BTreeMap::new();
    for run in runs {
        for (kind, faults) in &run.faults {
            let (sum, runs) = kinds.entry((Group::of(kind), kind)).or_default();
            sum.confirmed += faults.confirmed;
            sum.unconfirmed += faults.unconfirmed;
            *runs += u64::from(faults.confirmed > 0);
        }
    }
    kinds
}

fn bar(group: Group, part: f64) -> Html {
    let (class, style) =
        (format!("gauge {}", group.name()), format!("width: {:.0}%", part * 100.0));
    html! {
        @if part > 0.0 { i class=(class) style=(style) {} }
    }
}

/// The number of confirmed faults of each kind in each run: a column for each kind.
fn matrix(runs: &[Summary]) -> Html {
    let kinds: Vec<(Group, &str)> = by_kind(runs).into_keys().collect();
    if kinds.is_empty() {
        return Html::default();
    }
    let table = html! {
        div.scroll {
            table.matrix {
                thead {
                    tr {
                        th { "run" }
                        @for (_, kind) in &kinds { th { span { (kind) } } }
                    }
                }
                tbody {
                    @for run in runs {
                        tr {
                            td { (name(run)) }
                            @for (group, kind) in &kinds { (cell(*group, run.faults.get(*kind))) }
                        }
                        "\n"
                    }
                }
            }
        }
    };
    section("matrix", "Confirmed faults by run", &table)
}

/// A number on the colour of its group; nothing if the kind was not tried.
fn cell(group: Group, faults: Option<&FaultCount>) -> Html {
    match faults {
        None => html! { td {} },
        Some(FaultCount { confirmed: 0, .. }) => html! { td.nil { "0" } },
        Some(faults) => html! {
            td class=(format!("cell {}", group.name())) { (faults.confirmed) }
        },
    }
}
