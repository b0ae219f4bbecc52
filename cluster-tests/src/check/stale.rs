//! Checks reads that may be stale. `certificate` checks that each shows the state of the revision that it
//! names. Rules here:
//! - A read that asks for a revision gets that one or a newer one. So a session that names the last revision
//!   it has seen never goes back in time, on any node.
//! - The state is not older than the age in the answer: it has all writes that were acknowledged before that
//!   time.
//!
//! A node counts the age from a message of the leader, and a message that was delayed is older than its
//! arrival. So an age is checked only while no fault may delay messages, nor shortly after. Faults that drop
//! messages, such as a cut or a death, do not matter.

use super::{Effect, Judged, Objection, Part, effect, end, response, violated};
use crate::history::{Action, FaultRecord, Micros, Operation, Outcome, Response};

/// Maximum time of a message from the leader on a busy machine.
const LATENCY: Micros = 2_000_000;
/// Maximum time after a fault until messages arrive that it held up.
const SETTLE: Micros = 3_000_000;
/// Faults under which messages arrive in time or never.
const DROPPING: &[&str] = &["partition-", "kill-", "power-", "distance"];

pub(super) fn check(part: &Part) -> Judged {
    let written = Written::of(part);
    let mut judged = 0;
    for operation in &part.operations {
        let Action::GetAt { stale, min_revision, .. } = &operation.action else { continue };
        let Outcome::Done { answer: told, revision } = &operation.outcome else { continue };
        let Some(revision) = *revision else {
            return Err(violated("a read says no revision", [operation.id]));
        };
        if let Some(least) = min_revision.filter(|least| *least > revision) {
            let what = format!("at least {least} was asked for, and {revision} is answered");
            return Err(violated(what, [operation.id]));
        }
        judged += 1;
        if *stale {
            let Response::Dated { age_ms: Some(age), .. } = told else {
                return Err(violated("a stale read says no age", [operation.id]));
            };
            is_of_its_age(part, &written, operation, revision, *age)?;
        }
    }
    Ok(judged)
}

fn is_of_its_age(
    part: &Part,
    written: &Written,
    read: &Operation,
    revision: u64,
    age_ms: u64,
) -> Result<(), Objection> {
    let age = age_ms.saturating_mul(1000).saturating_add(LATENCY);
    let Some(then) = read.began.checked_sub(age) else { return Ok(()) };
    if part.faults.iter().any(|fault| holds_up(fault, then, read.ended)) {
        return Ok(());
    }
    match written.before(then) {
        Some((newer, id)) if newer > revision => {
            let what = format!(
                "a stale read says that it is {age_ms} ms old, and is of revision {revision}; \
                 {newer} had been answered before"
            );
            Err(violated(what, [id, read.id]))
        }
        _ => Ok(()),
    }
}

/// Returns true if a fault may have held up messages of the leader in that time.
fn holds_up(fault: &FaultRecord, from: Micros, until: Micros) -> bool {
    let drops = DROPPING.iter().any(|kind| fault.kind.starts_with(kind));
    let began = if drops { fault.ended } else { fault.began };
    began <= until && fault.ended.saturating_add(SETTLE) >= from
}

/// Acknowledged writes: when each had ended, and the greatest revision by then, with its operation.
struct Written(Vec<(Micros, u64, u64)>);

impl Written {
    fn of(part: &Part) -> Self {
        let certain = part.operations.iter().filter(|op| effect(op) == Effect::Certain);
        let mut all: Vec<(Micros, u64, u64)> = certain
            .filter(|operation| response(operation).is_some())
            .filter_map(|operation| match &operation.outcome {
                Outcome::Done { revision, .. } => {
                    Some((end(operation)?, (*revision)?, operation.id))
                }
                _ => None,
            })
            .collect();
        all.sort_unstable();
        let mut greatest = (0, 0);
        for (_, revision, id) in &mut all {
            greatest = greatest.max((*revision, *id));
            (*revision, *id) = greatest;
        }
        Written(all)
    }

    /// The greatest revision that was answered before a moment, and by which operation.
    fn before(&self, moment: Micros) -> Option<(u64, u64)> {
        let count = self.0.partition_point(|(ended, _, _)| *ended < moment);
        let (_, revision, id) = self.0.get(count.checked_sub(1)?)?;
        Some((*revision, *id))
    }
}
