//! The checker of `queue`: each job ends in exactly one place, loses attempts only by failing, and only its current receipt can
//! acknowledge it.
//!
//! A job may end in the queue. Draining it could take an hour, because leases do not expire while a bucket's time stands still.

use std::collections::{BTreeMap, BTreeSet};

use super::checker::{Checker, Effect, Rows};
use super::journal::Journal;
use super::queue_counts::{End, Timeline};
use crate::wait::holds;

/// The attempts of each job.
pub(super) const ATTEMPTS: u64 = 3;
/// The beginning of the queue's keys.
const PREFIX: &str = "tasks@queue:";

/// One delivery of a job. A job's number is its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lease {
    pub(super) job: u64,
    pub(super) attempt: u64,
    /// Tells apart the deliveries of an attempt that was deferred.
    repeat: usize,
}

#[derive(Default)]
pub(super) struct QueueModel {
    pub(super) pushes: BTreeMap<u64, Effect>,
    takes: BTreeSet<Lease>,
    /// Takes that are in progress or have an unknown outcome. Each may have used up an attempt of any job.
    pub(super) unknown_takes: u64,
    /// The leases that are known to have been returned.
    pub(super) nacks: BTreeSet<Lease>,
    /// The leases whose workers have sent nothing, and the deliveries that have said that the previous lease ended.
    pub(super) abandoned: BTreeSet<Lease>,
    pub(super) marked: BTreeSet<Lease>,
    pub(super) defers: BTreeMap<Lease, Effect>,
    pub(super) acks: Journal<Lease>,
    pub(super) timeline: Timeline,
}

impl QueueModel {
    /// Returns the number of a new job, from 1.
    pub(super) fn begin_push(&mut self) -> u64 {
        let job = self.pushes.len() as u64 + 1;
        self.pushes.insert(job, Effect::Unknown);
        job
    }

    /// Records a delivery, and returns its lease.
    pub(super) fn deliver(&mut self, job: u64, attempt: u64) -> Lease {
        let repeat = self.deliveries(job, attempt).count();
        let lease = Lease { job, attempt, repeat };
        self.takes.insert(lease);
        lease
    }

    fn deliveries(&self, job: u64, attempt: u64) -> impl Iterator<Item = &Lease> {
        let first = Lease { job, attempt, repeat: 0 };
        self.takes.range(first..=Lease { repeat: usize::MAX, ..first })
    }

    fn is_deferred(&self, lease: &Lease) -> bool {
        self.defers.get(lease) == Some(&Effect::Committed)
    }

    /// Checks that an attempt is delivered again only after a deferral.
    fn check_deliveries(&self, acknowledged: &BTreeSet<Lease>) -> Result<(), String> {
        let mut used = BTreeSet::new();
        for lease in &self.takes {
            holds((1..=ATTEMPTS).contains(&lease.attempt), || {
                format!("{lease:?} exceeds the attempts")
            })?;
            let may_be_deferred = !acknowledged.contains(lease)
                && self.defers.get(lease).is_some_and(|effect| effect.may_commit());
            holds(may_be_deferred || used.insert((lease.job, lease.attempt)), || {
                format!("{lease:?} was delivered twice")
            })?;
        }
        Ok(())
    }

    /// Checks that the delivery after an abandoned lease is marked, and that the one after a returned job is not.
    fn check_ended_leases(&self) -> Result<(), String> {
        let mut checked = self.takes.iter().filter(|lease| lease.repeat == 0);
        checked.try_for_each(|lease| {
            let follows = |set: &BTreeSet<Lease>| {
                self.deliveries(lease.job, lease.attempt - 1).any(|own| set.contains(own))
            };
            let wrong = if self.marked.contains(lease) { &self.nacks } else { &self.abandoned };
            holds(!follows(wrong), || format!("{lease:?} has a wrong `lease_ended`"))
        })
    }

    /// Checks that each used attempt has a delivery that was not deferred, or else an unknown take.
    fn check_attempts(&self, ends: &[(u64, End)]) -> Result<(), String> {
        let mut unexplained = Vec::new();
        for &(job, end) in ends {
            let last =
                (1..=ATTEMPTS).rfind(|attempt| self.deliveries(job, *attempt).next().is_some());
            let used = if end == End::Dead { ATTEMPTS } else { last.map_or(0, |last| last - 1) };
            let is_unexplained =
                |attempt: &u64| self.deliveries(job, *attempt).all(|lease| self.is_deferred(lease));
            unexplained.extend((1..=used).filter(is_unexplained).map(|_| job));
            let unknown = self.unknown_takes;
            holds(unexplained.len() as u64 <= unknown, || {
                format!(
                    "jobs {unexplained:?} lost attempts without failing; only {unknown} takes are unknown"
                )
            })?;
        }
        Ok(())
    }

    /// Checks that the jobs that exist are those that were pushed, once each.
    fn account_for(&self, ends: &[(u64, End)]) -> Result<(), String> {
        let mut found = BTreeMap::new();
        for &(job, end) in ends {
            let is_pushed = self.pushes.get(&job).is_some_and(|effect| effect.may_commit());
            holds(is_pushed, || format!("job {job} is {end:?}, but was never pushed"))?;
            if let Some(other) = found.insert(job, end) {
                return Err(format!("job {job} ended twice: {other:?} and {end:?}"));
            }
        }
        let pushed = self.pushes.iter().filter(|(_, effect)| **effect == Effect::Committed);
        let mut known = pushed.map(|(job, _)| *job).chain(self.takes.iter().map(|take| take.job));
        known.try_for_each(|job| holds(found.contains_key(&job), || format!("job {job} is lost")))
    }
}

/// The value of a `due` key is a small job's state and payload, or the ID of a job with three keys.
fn payload_of<'a>(rows: &'a Rows, due: &'a str) -> Option<&'a str> {
    match due.split_once('\n') {
        Some((_, payload)) => Some(payload),
        None => rows.get(&format!("{PREFIX}job:{due}")).map(String::as_str),
    }
}

/// The dead letters, and the jobs that a take can still reach.
fn stored_jobs(rows: &Rows) -> Vec<(u64, End)> {
    let mut jobs = Vec::new();
    for (key, value) in rows {
        let (payload, end) = match key.strip_prefix(PREFIX).and_then(|rest| rest.split_once(':')) {
            Some(("dead", _)) => (Some(value.as_str()), End::Dead),
            Some(("due", _)) => (payload_of(rows, value), End::Queued),
            _ => continue,
        };
        jobs.extend(payload.map(|payload| (payload.parse::<u64>().unwrap_or(0), end)));
    }
    jobs
}

impl Checker for QueueModel {
    fn judge(&self, rows: &Rows) -> Result<usize, String> {
        let commits = self.acks.commits(rows)?;
        self.check_deliveries(&commits.iter().map(|(lease, _)| *lease).collect())?;
        let mut ends = stored_jobs(rows);
        ends.extend(commits.iter().map(|(lease, _)| (lease.job, End::Acknowledged)));
        self.account_for(&ends)?;
        for &(lease, payload) in &commits {
            holds(payload == lease.job, || format!("{lease:?} acknowledged job {payload}"))?;
            let is_taken_again = (lease.attempt + 1..=ATTEMPTS)
                .any(|attempt| self.deliveries(lease.job, attempt).next().is_some());
            holds(
                !is_taken_again && !self.nacks.contains(&lease) && !self.is_deferred(&lease),
                || format!("{lease:?} was acknowledged with an outdated receipt"),
            )?;
        }
        self.check_attempts(&ends)?;
        self.check_ended_leases()?;
        self.timeline.check(&ends, self.unknown_takes)?;
        Ok(commits.len())
    }

    fn missing(&self) -> Option<&'static str> {
        if self.acks.with(Effect::Committed).is_empty() {
            return Some("no job was acknowledged");
        }
        if self.acks.with(Effect::Conflict).is_empty() {
            return Some("no receipt was rejected");
        }
        if self.takes.iter().all(|lease| lease.repeat == 0) {
            return Some("no deferred job was taken again");
        }
        if !self.timeline.has_counted_dead_letters() {
            return Some("the counts never showed a dead letter");
        }
        let has_dead_letter = self.nacks.iter().any(|lease| lease.attempt == ATTEMPTS);
        (!has_dead_letter).then_some("no job has used up its attempts")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::campaign::coordination::checker::assert_violated;
    use crate::campaign::coordination::journal::rows_of;
    use crate::campaign::coordination::queue_counts::{Counts, DEAD};
    use crate::history::Finding;

    const fn lease(job: u64, attempt: u64) -> Lease {
        Lease { job, attempt, repeat: 0 }
    }

    #[test]
    fn exactly_the_delivery_after_an_ended_lease_is_marked() {
        let mut model = QueueModel {
            takes: [lease(1, 1), lease(1, 2), lease(1, 3)].into(),
            ..QueueModel::default()
        };
        (model.abandoned, model.nacks) = ([lease(1, 1)].into(), [lease(1, 2)].into());
        for (marked, is_right) in [(&[2][..], true), (&[], false), (&[2, 3], false)] {
            model.marked = marked.iter().map(|attempt| lease(1, *attempt)).collect();
            assert_eq!(model.check_ended_leases().is_ok(), is_right, "{marked:?}");
        }
    }

    /// Job 1 is acknowledged by call 0, job 2 is dead, and job 3 is queued. The push of job 4 is unknown.
    fn history() -> (QueueModel, Rows) {
        let mut model = QueueModel::default();
        for effect in [Effect::Committed, Effect::Committed, Effect::Committed, Effect::Unknown] {
            let job = model.begin_push();
            model.pushes.insert(job, effect);
        }
        model.takes.extend([lease(1, 1), lease(1, 2), lease(2, 1), lease(2, 2), lease(2, 3)]);
        model.nacks.insert(lease(2, 3));
        for (attempt, effect) in [(2, Effect::Committed), (1, Effect::Conflict)] {
            let id = model.acks.begin(lease(1, attempt));
            model.acks.end(id, effect);
        }
        let mut rows = rows_of(&[(0, 1)]);
        for (key, value) in [("dead:b", "2"), ("due:7", "c"), ("job:c", "3")] {
            rows.insert(format!("{PREFIX}{key}"), value.to_owned());
        }
        (model, rows)
    }

    fn enqueue(rows: &mut Rows, job: u64) {
        rows.insert(format!("{PREFIX}due:8"), format!("{{\"id\":\"d\",\"attempt\":0}}\n{job}"));
    }

    #[test]
    fn an_unknown_push_may_commit_but_a_refused_one_may_not() {
        let (mut model, mut rows) = history();
        assert_eq!(model.judge(&rows), Ok(1));
        enqueue(&mut rows, 4);
        assert_eq!(model.judge(&rows), Ok(1));
        model.pushes.insert(4, Effect::Refused);
        assert_violated(&model, &rows, "never pushed");
    }

    #[test]
    fn a_history_without_acknowledgements_is_no_pass() {
        let finding = QueueModel::default().finding(&Rows::new());
        assert!(matches!(finding, (0, Finding::Unknown { .. })));
    }

    #[test]
    fn a_lost_job_is_found() {
        for key in ["dead:b", "due:7", "job:c"] {
            let (model, mut rows) = history();
            rows.remove(&format!("{PREFIX}{key}"));
            assert_violated(&model, &rows, "is lost");
        }
        let (mut model, rows) = history();
        model.deliver(4, 1);
        assert_violated(&model, &rows, "job 4 is lost");
    }

    #[test]
    fn a_job_ends_once() {
        let (model, mut rows) = history();
        enqueue(&mut rows, 1);
        assert_violated(&model, &rows, "Queued and Acknowledged");
        let (mut model, mut rows) = history();
        let again = model.acks.begin(lease(1, 2));
        rows.extend(rows_of(&[(0, 1), (again, 1)]));
        assert_violated(&model, &rows, "Acknowledged and Acknowledged");
    }

    #[test]
    fn only_the_current_receipt_acknowledges() {
        let (mut model, rows) = history();
        model.deliver(1, 3);
        assert_violated(&model, &rows, "outdated receipt");
        let (mut model, rows) = history();
        model.nacks.insert(lease(1, 2));
        assert_violated(&model, &rows, "outdated receipt");
        let (model, mut rows) = history();
        rows.extend(rows_of(&[(0, 3)]));
        assert_violated(&model, &rows, "acknowledged job 3");
    }

    #[test]
    fn each_attempt_is_delivered_once() {
        for (attempt, words) in [(3, "delivered twice"), (4, "exceeds the attempts")] {
            let (mut model, rows) = history();
            model.deliver(2, attempt);
            assert_violated(&model, &rows, words);
        }
    }

    /// Job 3 is deferred with this effect, and then delivered with this attempt.
    fn deferred(effect: Effect, attempt: u64) -> (QueueModel, Rows) {
        let (mut model, rows) = history();
        let first = model.deliver(3, 1);
        model.defers.insert(first, effect);
        model.deliver(3, attempt);
        (model, rows)
    }

    #[test]
    fn only_a_deferral_keeps_the_attempt() {
        use Effect::{Committed, Refused, Unknown};
        for (effect, attempt) in [(Committed, 1), (Unknown, 1), (Unknown, 2), (Refused, 2)] {
            let (model, rows) = deferred(effect, attempt);
            assert_eq!(model.judge(&rows), Ok(1), "{effect:?} {attempt}");
        }
        for (effect, attempt, words) in
            [(Committed, 2, "lost attempts"), (Unknown, 3, "lost attempts"), (Refused, 1, "twice")]
        {
            let (model, rows) = deferred(effect, attempt);
            assert_violated(&model, &rows, words);
        }
    }

    #[test]
    fn a_deferral_ends_its_receipt() {
        let (mut model, rows) = history();
        model.defers.insert(lease(1, 2), Effect::Committed);
        assert_violated(&model, &rows, "outdated receipt");
        model.defers.insert(lease(1, 2), Effect::Unknown);
        assert_eq!(model.judge(&rows), Ok(1));
        model.deliver(1, 2);
        assert_violated(&model, &rows, "delivered twice");
    }

    #[test]
    fn nodes_must_defer_and_count() {
        let (mut model, rows) = deferred(Effect::Unknown, 2);
        assert_eq!(model.missing(), Some("no deferred job was taken again"));
        model.deliver(3, 1);
        assert_eq!(model.missing(), Some("the counts never showed a dead letter"));
        let (sent, counts) =
            (model.timeline.now(), Counts { due: 0, delayed: 0, leased: 0, dead: 1 });
        model.timeline.begin(2, sent, DEAD);
        model.timeline.read(sent, counts);
        assert_eq!(model.finding(&rows), (1, Finding::Holds));
        model.timeline.read(sent, Counts { dead: 2, ..counts });
        assert_violated(&model, &rows, "dead must be in 0..=1");
    }

    #[test]
    fn only_an_unknown_take_explains_an_early_dead_letter() {
        let (mut model, rows) = history();
        model.takes.retain(|take| *take != lease(2, 2));
        assert_violated(&model, &rows, "lost attempts");
        model.unknown_takes = 1;
        assert_eq!(model.judge(&rows), Ok(1));
    }
}
