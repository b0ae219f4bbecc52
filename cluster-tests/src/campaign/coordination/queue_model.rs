//! The checker of `queue`: each job ends in exactly one place, and only its current receipt can acknowledge it.
//!
//! A job may end in the queue. Draining it could take an hour, because leases do not expire while a bucket's time stands still.

use std::collections::{BTreeMap, BTreeSet};

use super::checker::{Checker, Effect, Rows};
use super::journal::Journal;
use crate::wait::holds;

/// The attempts of each job.
pub(super) const ATTEMPTS: u64 = 3;
/// The beginning of the queue's keys, which the product's `queue.luau` describes.
const PREFIX: &str = "tasks@queue:";

/// One delivery of a job. A job's number is its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lease {
    pub(super) job: u64,
    pub(super) attempt: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Acknowledged,
    Dead,
    Queued,
}

#[derive(Default)]
pub(super) struct QueueModel {
    pub(super) pushes: BTreeMap<u64, Effect>,
    pub(super) takes: Vec<Lease>,
    /// Takes that are in progress or have an unknown outcome. Each may have used up an attempt of any job.
    pub(super) unknown_takes: u64,
    /// The leases that are known to have been returned.
    pub(super) nacks: BTreeSet<Lease>,
    pub(super) acks: Journal<Lease>,
}

impl QueueModel {
    /// Returns the number of a new job, from 1.
    pub(super) fn begin_push(&mut self) -> u64 {
        let job = self.pushes.len() as u64 + 1;
        self.pushes.insert(job, Effect::Unknown);
        job
    }

    /// The leases that workers have received. Each is delivered only once.
    fn leases(&self) -> Result<BTreeSet<Lease>, String> {
        let mut leases = BTreeSet::new();
        for &lease in &self.takes {
            holds(leases.insert(lease), || format!("{lease:?} was delivered twice"))?;
            holds(lease.attempt <= ATTEMPTS, || format!("{lease:?} exceeds the attempts"))?;
        }
        Ok(leases)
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

/// The dead letters, and the jobs that a take can still reach.
fn stored_jobs(rows: &Rows) -> Vec<(u64, End)> {
    let mut jobs = Vec::new();
    for (key, value) in rows {
        let (payload, end) = match key.strip_prefix(PREFIX).and_then(|rest| rest.split_once(':')) {
            Some(("dead", _)) => (Some(value), End::Dead),
            Some(("due", _)) => (rows.get(&format!("{PREFIX}job:{value}")), End::Queued),
            _ => continue,
        };
        jobs.extend(payload.map(|payload| (payload.parse::<u64>().unwrap_or(0), end)));
    }
    jobs
}

impl Checker for QueueModel {
    fn judge(&self, rows: &Rows) -> Result<usize, String> {
        let (leases, commits) = (self.leases()?, self.acks.commits(rows)?);
        let mut ends = stored_jobs(rows);
        ends.extend(commits.iter().map(|(lease, _)| (lease.job, End::Acknowledged)));
        self.account_for(&ends)?;
        for &(lease, payload) in &commits {
            holds(payload == lease.job, || format!("{lease:?} acknowledged job {payload}"))?;
            let is_taken_again = (lease.attempt + 1..=ATTEMPTS)
                .any(|attempt| leases.contains(&Lease { attempt, ..lease }));
            holds(!is_taken_again && !self.nacks.contains(&lease), || {
                format!("{lease:?} was acknowledged with an outdated receipt")
            })?;
        }
        let mut unseen = 0;
        for &(job, _) in ends.iter().filter(|(_, end)| *end == End::Dead) {
            let is_unseen = |attempt: &u64| !leases.contains(&Lease { job, attempt: *attempt });
            unseen += (1..=ATTEMPTS).filter(is_unseen).count() as u64;
            holds(unseen <= self.unknown_takes, || {
                format!("job {job} or an earlier dead letter had attempts left")
            })?;
        }
        Ok(commits.len())
    }

    fn missing(&self) -> Option<&'static str> {
        if self.acks.with(Effect::Committed).is_empty() {
            return Some("no job was acknowledged");
        }
        if self.acks.with(Effect::Conflict).is_empty() {
            return Some("no receipt was rejected");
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
    use crate::history::Finding;

    const fn lease(job: u64, attempt: u64) -> Lease {
        Lease { job, attempt }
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
        rows.insert(format!("{PREFIX}due:8"), "d".to_owned());
        rows.insert(format!("{PREFIX}job:d"), job.to_string());
    }

    #[test]
    fn an_unknown_push_may_commit_but_a_refused_one_may_not() {
        let (mut model, mut rows) = history();
        assert_eq!(model.finding(&rows), (1, Finding::Holds));
        enqueue(&mut rows, 4);
        assert_eq!(model.finding(&rows), (1, Finding::Holds));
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
        model.takes.push(lease(4, 1));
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
        model.takes.push(lease(1, 3));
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
            model.takes.push(lease(2, attempt));
            assert_violated(&model, &rows, words);
        }
    }

    #[test]
    fn only_an_unknown_take_explains_an_early_dead_letter() {
        let (mut model, rows) = history();
        model.takes.retain(|take| *take != lease(2, 2));
        assert_violated(&model, &rows, "attempts left");
        model.unknown_takes = 1;
        assert_eq!(model.finding(&rows), (1, Finding::Holds));
    }
}
