//! Checks a queue's counts against the states that each job can have had while they were read.
//!
//! A job is a register, and each request writes its state. A read may see any write that was sent before the read ended, unless a
//! later write was confirmed before the read began. Times are the order of the clients' events. A short lease or delay may end at
//! any moment, so the nodes' clocks do not matter.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::checker::Effect;
use crate::wait::holds;

/// A set of states, with a bit for each.
pub(super) type States = u8;
pub(super) const DUE: States = 1;
pub(super) const DELAYED: States = 2;
pub(super) const LEASED: States = 4;
pub(super) const DEAD: States = 8;
/// The job is not pushed yet, or is acknowledged.
pub(super) const ABSENT: States = 16;

/// A request with an unknown outcome is confirmed at this time.
const NEVER: u64 = u64::MAX;

/// The place of a job at the end of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Acknowledged,
    Dead,
    Queued,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Counts {
    pub(super) due: u64,
    pub(super) delayed: u64,
    pub(super) leased: u64,
    pub(super) dead: u64,
}

#[derive(Clone, Copy)]
struct Span {
    sent: u64,
    confirmed: u64,
}

/// The requests that may have changed each job, and the reads of the counts.
#[derive(Default)]
pub(super) struct Timeline {
    clock: u64,
    writes: BTreeMap<u64, Vec<(Span, States)>>,
    reads: Vec<(Span, Counts)>,
}

impl Timeline {
    pub(super) fn now(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Records a request that leaves a job in one of these states. Its outcome is unknown until [`Self::end`].
    pub(super) fn begin(&mut self, job: u64, sent: u64, states: States) {
        self.writes.entry(job).or_default().push((Span { sent, confirmed: NEVER }, states));
    }

    pub(super) fn end(&mut self, job: u64, sent: u64, effect: Effect) {
        let (now, writes) = (self.now(), self.writes.entry(job).or_default());
        writes.retain(|(span, _)| span.sent != sent || effect.may_commit());
        if effect == Effect::Committed
            && let Some((span, _)) = writes.iter_mut().find(|(span, _)| span.sent == sent)
        {
            span.confirmed = now;
        }
    }

    pub(super) fn read(&mut self, sent: u64, counts: Counts) {
        let confirmed = self.now();
        self.reads.push((Span { sent, confirmed }, counts));
    }

    pub(super) fn has_counted_dead_letters(&self) -> bool {
        self.reads.iter().any(|(_, counts)| counts.dead > 0)
    }

    fn possible_states(&self, job: u64, end: End, read: Span) -> States {
        let writes = self.writes.get(&job).map_or(&[][..], Vec::as_slice);
        let earlier = || writes.iter().filter(|(span, _)| span.confirmed < read.sent);
        if let Some((_, last)) = earlier().find(|(_, states)| matches!(*states, DEAD | ABSENT)) {
            return *last;
        }
        let latest = earlier().map(|(span, _)| span.sent).max();
        let mut possible = writes
            .iter()
            .filter(|(span, _)| span.sent < read.confirmed && Some(span.confirmed) > latest)
            .fold(0, |all, (_, states)| all | states);
        // Any take buries a job whose last lease has ended, and its response does not say so.
        if possible & DUE != 0 {
            possible |= DEAD;
        }
        let lives_on =
            writes.iter().any(|(span, _)| span.sent > read.confirmed && span.confirmed != NEVER);
        if lives_on || end != End::Dead {
            possible &= !DEAD;
        }
        if lives_on || end != End::Acknowledged {
            possible &= !ABSENT;
        }
        if latest.is_none() { possible | ABSENT } else { possible }
    }

    /// Checks each count and each sum of counts. Every unknown take may have leased one due job.
    pub(super) fn check(&self, ends: &[(u64, End)], unknown_takes: u64) -> Result<(), String> {
        for &(read, counts) in &self.reads {
            let jobs: Vec<_> =
                ends.iter().map(|&(job, end)| self.possible_states(job, end, read)).collect();
            let Counts { due, delayed, leased, dead } = counts;
            let parts = [
                (DUE, "due", due),
                (DELAYED, "delayed", delayed),
                (LEASED, "leased", leased),
                (DEAD, "dead", dead),
            ];
            for set in DUE..ABSENT {
                let slack = |state| if set & (DUE | LEASED) == state { unknown_takes } else { 0 };
                let certain = jobs.iter().filter(|states| *states & !set == 0).count() as u64;
                let possible = jobs.iter().filter(|states| *states & set != 0).count() as u64;
                let range = certain.saturating_sub(slack(DUE))..=possible + slack(LEASED);
                let chosen = || parts.iter().filter(|(state, ..)| state & set != 0);
                holds(range.contains(&chosen().map(|(.., count)| count).sum::<u64>()), || {
                    let names: Vec<_> = chosen().map(|(_, name, _)| *name).collect();
                    format!(
                        "a read returned {counts:?}, but {} must be in {range:?}",
                        names.join(" + ")
                    )
                })?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Effect::{Committed, Conflict, Refused, Unknown};

    const PUSH: (States, Effect) = (DUE, Committed);
    const TAKE: (States, Effect) = (LEASED | DUE, Committed);

    /// Returns the states in which a read may count the only job, with these requests before, during and after it.
    fn accepted(phases: [&[(States, Effect)]; 3], end: End, unknown_takes: u64) -> States {
        let is_accepted = |counted: &States| {
            let run = |timeline: &mut Timeline, requests: &[(States, Effect)]| {
                for &(states, effect) in requests {
                    let sent = timeline.now();
                    timeline.begin(1, sent, states);
                    timeline.end(1, sent, effect);
                }
            };
            let [due, delayed, leased, dead] =
                [DUE, DELAYED, LEASED, DEAD].map(|state| u64::from(state & counted != 0));
            let mut timeline = Timeline::default();
            run(&mut timeline, phases[0]);
            let sent = timeline.now();
            run(&mut timeline, phases[1]);
            timeline.read(sent, Counts { due, delayed, leased, dead });
            run(&mut timeline, phases[2]);
            timeline.check(&[(1, end)], unknown_takes).is_ok()
        };
        assert!(!is_accepted(&(DUE | LEASED)), "a job must not count twice");
        [DUE, DELAYED, LEASED, DEAD, ABSENT].into_iter().filter(is_accepted).sum()
    }

    #[test]
    fn a_read_sees_earlier_requests_and_perhaps_concurrent_ones() {
        assert_eq!(accepted([&[PUSH], &[], &[TAKE]], End::Queued, 0), DUE);
        assert_eq!(accepted([&[], &[PUSH], &[]], End::Queued, 0), DUE | ABSENT);
        assert_eq!(accepted([&[], &[], &[PUSH]], End::Queued, 0), ABSENT);
    }

    #[test]
    fn only_a_short_lease_or_delay_may_have_ended() {
        for states in [LEASED | DUE, LEASED, DELAYED | DUE, DELAYED] {
            assert_eq!(
                accepted([&[PUSH, TAKE, (states, Committed)], &[], &[]], End::Queued, 0),
                states
            );
        }
    }

    #[test]
    fn an_acknowledged_job_is_not_counted() {
        let after =
            |effect, end| accepted([&[(DUE, Unknown), TAKE, (ABSENT, effect)], &[], &[]], end, 9);
        assert_eq!(after(Committed, End::Acknowledged), ABSENT);
        assert_eq!(after(Unknown, End::Acknowledged), DUE | LEASED | ABSENT);
        assert_eq!(after(Unknown, End::Queued), DUE | LEASED);
        assert_eq!(after(Conflict, End::Acknowledged), DUE | LEASED);
    }

    #[test]
    fn an_unknown_request_may_commit_late() {
        let after = |effect| {
            accepted(
                [&[PUSH, TAKE, (DELAYED, effect), (LEASED, Committed)], &[], &[]],
                End::Queued,
                0,
            )
        };
        assert_eq!([Unknown, Refused].map(after), [LEASED | DELAYED, LEASED]);
        assert_eq!(accepted([&[PUSH], &[], &[]], End::Queued, 1), DUE | LEASED);
    }

    #[test]
    fn a_job_is_dead_only_after_its_last_delivery() {
        assert_eq!(accepted([&[PUSH, TAKE], &[], &[TAKE]], End::Dead, 0), DUE | LEASED);
        assert_eq!(accepted([&[PUSH, TAKE], &[], &[]], End::Dead, 0), DUE | LEASED | DEAD);
        assert_eq!(accepted([&[PUSH, TAKE, (DEAD, Committed)], &[], &[]], End::Dead, 0), DEAD);
    }
}
