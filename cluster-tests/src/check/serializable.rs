//! Elle's rules for list-append, by the crate `adya`: strict serializability.
//!
//! A second opinion on what [`super::append`] concludes from the same transactions, written by others.
//! The rows of each node at the end are read by a last transaction.

use adya::history::History;
use adya::{Opts, Report, Valid, Workload};

use super::append::{Fate, Seen, Txn, transactions};
use super::{Judged, Part, unknown, violated};
use crate::history::Run;

/// Characters of an explanation that an objection shows.
const SHOWN_MAX: usize = 1000;

pub(super) fn check(part: &Part) -> Judged {
    let all = transactions(part)?;
    let told = all.iter().filter(|txn| txn.id.is_some() && txn.fate != Fate::Void).count();
    if told == 0 {
        return Ok(0);
    }
    let opts = Opts { models: vec!["strict-serializable".to_owned()], ..Opts::default() };
    let (edn, ids) = history(&all);
    let history = History::from_edn(&edn).map_err(|error| unknown(error.to_string()))?;
    let report = adya::check(&history, Workload::ListAppend, &opts);
    match report.valid {
        Valid::True => Ok(told),
        Valid::False => {
            let (what, operations) = smallest(&report, &ids);
            Err(violated(what, operations))
        }
        Valid::Unknown => Err(unknown(report.anomaly_types.join(", "))),
    }
}

/// The anomaly that names the fewest transactions.
fn smallest(report: &Report, ids: &[Option<u64>]) -> (String, Vec<u64>) {
    let anomalies = report.anomalies.values().flatten();
    let named = anomalies.clone().filter(|anomaly| !anomaly.ops.is_empty());
    let Some(anomaly) =
        named.min_by_key(|anomaly| anomaly.ops.len()).or_else(|| anomalies.clone().next())
    else {
        return (report.anomaly_types.join(", "), Vec::new());
    };
    let types = report.anomaly_types.join(", ");
    let explained: String = anomaly.explanation.chars().take(SHOWN_MAX).collect();
    let operations =
        anomaly.ops.iter().filter_map(|index| *ids.get(usize::try_from(*index).ok()?)?).collect();
    (format!("{types}; {}: {explained}", anomaly.kind), operations)
}

/// The transactions as events in the order of time. At the same moment, what begins comes before what
/// ends: they overlap. Each has a process of its own; a client's order is in the times.
/// Returns the events in Jepsen's EDN format, and the operation of each.
fn history(all: &[Txn]) -> (String, Vec<Option<u64>>) {
    let mut events = Vec::new();
    let last = all.iter().map(|txn| txn.ended.unwrap_or(0).max(txn.began)).max().unwrap_or(0);
    for (process, txn) in all.iter().enumerate() {
        let (kind, ended) = match (txn.fate, txn.ended) {
            (Fate::Answered, Some(ended)) => ("ok", ended),
            (Fate::Void, ended) => ("fail", ended.unwrap_or(last)),
            _ => ("info", last),
        };
        events.extend([(txn.began, "invoke", process, txn), (ended, kind, process, txn)]);
    }
    events.sort_by_key(|(micros, kind, process, _)| (*micros, *kind != "invoke", *process));
    let lines = events.into_iter().enumerate().map(|(index, (micros, kind, process, txn))| {
        let step = |step: &Seen| match step {
            Seen::Append(key, element) => format!("[:append {key} {element}]"),
            Seen::Read(key, list) if kind == "ok" => format!("[:r {key} {list:?}]"),
            Seen::Read(key, _) => format!("[:r {key} nil]"),
        };
        let (value, time) = (txn.steps.iter().map(step).collect::<String>(), micros.saturating_mul(1000));
        (format!("{{:index {index}, :time {time}, :type :{kind}, :process {process}, :f :txn, :value [{value}]}}\n"), txn.id)
    });
    lines.unzip()
}

/// The history of the workload `append`, exactly as this checker reads it.
pub fn elle_history(run: &Run) -> Option<String> {
    let all = transactions(&Part::of("append", &run.operations, &run.dumps, &[])).ok()?;
    all.iter().any(|txn| txn.id.is_some()).then(|| history(&all).0)
}
