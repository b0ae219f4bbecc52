//! The tables of a run's page: calls, faults, troubles, dumps.

use std::collections::BTreeMap;

use maud::{Html, html};

use crate::history::{Dump, FaultRecord, Micros, Operation, Outcome, Run};

use super::figures::{clip, count, duration, moment};
use super::groups::Group;
use super::layout::{Table, long, section, text};
use super::stats::{self, Tally};

/// Maximum number of faults in the table; the others are in `run.json`.
const FAULTS_MAX: usize = 1000;
/// Maximum number of reasons in the table: the most frequent ones.
const REASONS_MAX: usize = 15;
/// Maximum number of different reasons that are counted.
const REASONS_COUNTED: usize = 10_000;
/// Maximum length of a reason.
const REASON: usize = 240;

/// Calls by workload and outcome.
pub(super) fn operations(run: &Run) -> Html {
    let heads = [
        "workload",
        "#calls",
        "#done",
        "#denied or failed as meant",
        "#refused",
        "#unknown",
        "#of these applied",
        "#not applied",
        "#not told",
        "#p50",
        "#p99",
        "#max",
    ];
    let mut table = Table::new(&heads);
    let workloads = stats::by_workload(run);
    for (workload, operations) in &workloads {
        table.row(tally(workload, &Tally::of(operations.iter().copied())));
    }
    if workloads.len() > 1 {
        table.row_of(Some("sum"), tally("all", &Tally::of(&run.operations)));
    }
    let note = "Times are those of the calls that were done. What became of an unknown call was told by \
                the final reads, where it leaves a row.";
    let inner = html! { (table.html("No call was made.")) p.quiet { (note) } };
    section("operations", "Operations", &inner)
}

fn tally(workload: &str, tally: &Tally) -> Vec<Html> {
    let counts = [
        tally.all(),
        tally.done,
        tally.denied,
        tally.refused,
        tally.unknown(),
        tally.applied,
        tally.not_applied,
        tally.untold,
    ];
    let figure = |number: u64| match number {
        0 => html! { span.nil { "0" } },
        number => text(count(number)),
    };
    let time = |time: Option<Micros>| text(time.map_or_else(|| "–".to_owned(), duration));
    let times = [500, 990, 1000].map(|per_mille| time(tally.latency(per_mille)));
    [text(workload)].into_iter().chain(counts.map(figure)).chain(times).collect()
}

/// The most frequent reasons why calls were refused or are unknown.
pub(super) fn reasons(run: &Run) -> Html {
    let mut counts: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for operation in &run.operations {
        let Some(reason) = reason(operation) else { continue };
        if counts.len() < REASONS_COUNTED || counts.contains_key(&reason) {
            *counts.entry(reason).or_default() += 1;
        }
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, times)| std::cmp::Reverse(*times));
    let more = counts.len().saturating_sub(REASONS_MAX);
    let mut table = Table::new(&["outcome", "#times", "reason"]);
    for ((outcome, reason), times) in counts.into_iter().take(REASONS_MAX) {
        let reason = html! { code { (clip(reason, REASON)) } };
        table.row([text(outcome), text(count(times)), reason]);
    }
    let inner = html! {
        (table.html("Every call was done, or denied or failed as meant."))
        @if more > 0 { p.quiet { (more) " rarer reasons are in history.jsonl." } }
    };
    section("reasons", "Why calls were not done", &inner)
}

fn reason(operation: &Operation) -> Option<(&'static str, &str)> {
    match &operation.outcome {
        Outcome::Done { .. } => None,
        Outcome::Refused { reason } => Some(("refused", reason)),
        Outcome::Unknown { reason, .. } => Some(("unknown", reason)),
    }
}

/// All faults in the order in which they began.
pub(super) fn faults(run: &Run) -> Html {
    let mut faults: Vec<&FaultRecord> = run.faults.iter().collect();
    faults.sort_by_key(|fault| fault.began);
    let mut table = Table::new(&["kind", "what", "#began", "#lasted", "shown by", "undone"]);
    for fault in faults.iter().take(FAULTS_MAX) {
        table.row([
            kind(&fault.kind),
            html! { code { (fault.what) } },
            text(moment(fault.began)),
            text(duration(fault.ended.saturating_sub(fault.began))),
            shown(fault),
            undone(fault),
        ]);
    }
    let more = faults.len().saturating_sub(FAULTS_MAX);
    let inner = html! {
        (table.html("No fault."))
        @if more > 0 { p.quiet { (more) " more are in run.json." } }
    };
    section("faults", "Faults", &inner)
}

/// A kind with the colour of its group.
pub(super) fn kind(kind: &str) -> Html {
    html! { span.kind { i class=(format!("swatch {}", Group::of(kind).name())) {} (kind) } }
}

fn shown(fault: &FaultRecord) -> Html {
    match &fault.confirmed {
        Ok(evidence) => long(evidence),
        Err(why) => html! { span.open { "not confirmed:" } " " (long(why)) },
    }
}

fn undone(fault: &FaultRecord) -> Html {
    match &fault.undo_failed {
        None => html! { span.nil { "yes" } },
        Some(why) => html! { span.bad.long { "failed: " (why) } },
    }
}

/// The troubles that the harness noticed; empty if there are none.
pub(super) fn troubles(run: &Run) -> Html {
    if run.troubles.is_empty() {
        return Html::default();
    }
    let inner = html! { ul.open { @for trouble in &run.troubles { li.long { (trouble) } } } };
    section("troubles", "Troubles of the harness", &inner)
}

/// The rows of every node at the end.
pub(super) fn dumps(run: &Run) -> Html {
    let mut table = Table::new(&["#node", "#applied index", "digest", "rows"]);
    for dump in &run.dumps {
        table.row([
            text(dump.node),
            text(count(dump.applied_index)),
            html! { code { (dump.digest) } },
            long(&rows(dump)),
        ]);
    }
    let inner = html! { (agreement(&run.dumps)) (table.html("No node was read at the end.")) };
    section("digests", "What every node held", &inner)
}

fn rows(dump: &Dump) -> String {
    let bucket = |(name, rows): &(String, Vec<_>)| format!("{name} {}", count(rows.len() as u64));
    dump.buckets.iter().map(bucket).collect::<Vec<_>>().join(", ")
}

/// Says if digests of one applied index are the same.
fn agreement(dumps: &[Dump]) -> Html {
    let mut at: BTreeMap<u64, &str> = BTreeMap::new();
    let mut same = true;
    for dump in dumps {
        same &= *at.entry(dump.applied_index).or_insert(&dump.digest) == dump.digest;
    }
    let (class, text) = match (same, at.len()) {
        (_, 0) => return Html::default(),
        (false, _) => ("bad", "Nodes at the same applied index have different digests."),
        (true, 1) => ("good", "All nodes are at the same applied index, with the same digest."),
        (true, _) => ("open", "Nodes are at different indexes: not all can be compared."),
    };
    html! { p class=(class) { (text) } }
}

/// The command that repeats the run.
pub(super) fn replay(run: &Run) -> Html {
    let note = "The schedule and the clients' choices are drawn from the seed; timing is the machine's. \
                The history is in history.jsonl, everything else in run.json: both can be judged again \
                without the cluster.";
    let inner = html! { pre { (run.replay) } p.quiet { (note) } };
    section("replay", "Do it again", &inner)
}
