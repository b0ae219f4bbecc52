//! Checks calls with an `Idempotency-Key`: a repeated call gets the same answer, marked as a repetition. (The
//! sums of the counters prove that nothing was done twice.)

use std::collections::HashMap;

use super::{Judged, Part, response, violated};
use crate::history::{Action, Operation, Outcome, Response};

pub(super) fn check(part: &Part) -> Judged {
    let firsts = part.operations.iter().filter(|op| matches!(op.action, Action::Add { .. }));
    let firsts: HashMap<u64, &Operation> = firsts.map(|op| (op.id, *op)).collect();
    let mut judged = firsts.len();
    for operation in &part.operations {
        let Action::Repeat { of, .. } = &operation.action else { continue };
        let Some(Response::Again { number, replayed }) = response(operation) else { continue };
        let Some(first) = firsts.get(of) else { continue };
        let Some(Response::Number(told)) = response(first) else { continue };
        if number != told || revision(operation) != revision(first) {
            let what = format!(
                "{told} at {:?} was answered, and {number} at {:?} when it was asked again",
                revision(first),
                revision(operation)
            );
            return Err(violated(what, [*of, operation.id]));
        }
        if !replayed {
            let what = "a call was answered again, and the answer does not say so";
            return Err(violated(what, [*of, operation.id]));
        }
        judged += 1;
    }
    Ok(judged)
}

fn revision(operation: &Operation) -> Option<u64> {
    match operation.outcome {
        Outcome::Done { revision, .. } => revision,
        _ => None,
    }
}
